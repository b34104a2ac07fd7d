//! The recommendations of the tree.

use super::{Answer, ByHand, Needs, examples};

pub(super) static NO_LOCK: Answer = Answer {
    word: "no-lock",
    title: "No lock",
    because: "Since no two processes change the same data, you need no distributed lock. Inside one process, use a \
              mutex, or an actor: a single task that owns the data.",
    rust: "\
async fn add(total: &tokio::sync::Mutex<u64>, amount: u64) {
    *total.lock().await += amount;
}",
    by_hand: &[],
    still: &["A deployment or a colleague can start a second copy of the process. If that would do harm, the data is \
         shared after all."],
    needs: Needs::NoLock,
};

pub(super) static CONDITIONAL_UPDATE: Answer = Answer {
    word: "conditional-update",
    title: "Conditional update",
    because: "Let the store check and change the value in one atomic step. That way no update is lost and a dead \
              client blocks nobody, and it is faster than a lock.",
    rust: include_str!("../../snippets/take.rs").trim_ascii_end(),
    by_hand: &[
        ByHand {
            language: "sql",
            text: "\
-- Each key must be unique. No row changed: sold out.
UPDATE stock SET pieces = pieces - 1 WHERE item = 4711 AND pieces >= 1;
-- With a version. No row changed: read again.
UPDATE documents SET body = $1, version = version + 1 WHERE id = $2 AND version = $3;
-- Between two rows, locked in one order. No row changed: the amount is wrong, or a balance is too low or missing.
WITH both_rows AS MATERIALIZED (SELECT name FROM accounts WHERE name IN ($1, $2) AND balance IS NOT NULL
                                ORDER BY name FOR NO KEY UPDATE),
     taken AS (UPDATE accounts SET balance = balance - $3
               WHERE name = $1 AND balance >= $3 AND $3 > 0 AND (SELECT count(*) FROM both_rows) = 2 RETURNING 1)
UPDATE accounts SET balance = balance + $3 WHERE name = $2 AND EXISTS (SELECT FROM taken);",
        },
        ByHand {
            language: "redis",
            text: "\
# 0: sold out.
EVAL \"if tonumber(redis.call('GET', KEYS[1]) or '0') < 1 then return 0 end redis.call('DECR', KEYS[1]) return 1\" 1 stock:4711",
        },
    ],
    still: &[
        "Under heavy contention, most attempts fail. In that case, split the value or give it a single owner.",
        "If a reply is lost, you cannot tell whether the change was applied unless the value has a version.",
        "A change that spans two stores is not atomic.",
        "If the change needs several statements in PostgreSQL, take a [transaction lock](#transaction-lock) instead \
         (`--need transaction`).",
    ],
    needs: Needs::NoLock,
};

pub(super) static TRANSACTION_LOCK: Answer = Answer {
    word: "transaction-lock",
    title: "Transaction lock",
    because: "PostgreSQL holds this lock until your transaction ends, so no holder can write after it has lost the \
              lock. You therefore need no lease, fence, table or second connection. In Python, call \
              `transaction_lock` from `fencepost.sql`, `fencepost.django` or `fencepost.sqlalchemy`.",
    rust: "\
use fencepost::sqlx::{Error, transaction_lock};
use std::time::Duration;

/// Needs the feature sqlx-postgres.
async fn settle(pool: &sqlx::PgPool) -> Result<(), Error> {
    let mut transaction = pool.begin().await?;
    transaction_lock(&mut transaction, [\"orders/1001\"], Duration::from_secs(5)).await?;
    // Read and write through `transaction`.
    Ok(transaction.commit().await?)
}",
    by_hand: &[ByHand {
        language: "sql",
        text: "\
-- Takes the same lock for the name $1. Run it after BEGIN, and read only afterwards. Prisma needs the cast to text.
SELECT pg_advisory_xact_lock(('x' || encode(sha256('fencepost' || decode('00', 'hex') || convert_to($1, 'UTF8')), 'hex'))::bit(64)::bigint)::text;",
    }],
    still: &[
        "It does not exclude a lease with the same name, such as one taken by `fencepost run`, so all writers must \
         take the same kind of lock.",
        "It needs the isolation level `READ COMMITTED`, because an older snapshot would hide the previous holder's \
         writes.",
        "A rollback does not undo effects outside the database, such as a mail that you have sent.",
        "A paused holder keeps the lock. Set PostgreSQL's `idle_in_transaction_session_timeout` to limit how long.",
    ],
    needs: Needs::NoLock,
};

pub(super) static ONCE: Answer = Answer {
    word: "once",
    title: "Once for each key",
    because: "Give all retries of a request the same idempotency key. The first one does the work, and the others \
              get its stored result.",
    rust: include_str!("../../snippets/once.rs").trim_ascii_end(),
    by_hand: &[
        ByHand {
            language: "sh",
            text: "\
# Set FENCEPOST_STORE to the same store for every caller.
fencepost once --keep 40d invoice/2026-11 -- ./send-invoice.sh 2026-11",
        },
        ByHand {
            language: "sql",
            text: "\
-- Two customers can choose the same key.
CREATE TABLE seen (account bigint, key text CHECK (key <> ''), request text NOT NULL, result text NOT NULL,
                   PRIMARY KEY (account, key));
-- Run this in the transaction that does the work. No row: the key was used before, so roll back.
INSERT INTO seen VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING RETURNING key;
-- In that case, return the stored result. No row: another request has used the key, so answer 422.
SELECT result FROM seen WHERE account = $1 AND key = $2 AND request = $3;",
        },
        examples::ONCE_IN_PYTHON,
        examples::ONCE_OVER_HTTP,
    ],
    still: &[
        "A key expires after 24 hours by default, and a retry that comes later repeats the work.",
        "The work is also repeated if the worker crashes or loses its lease before the result is stored. To be safe \
         from that, have the provider check the key too, or commit the work and the result in one transaction, as \
         `transaction_once` does on PostgreSQL.",
        "A caller that makes up a new key for each attempt is not protected.",
    ],
    needs: Needs::Cells,
};

pub(super) static CLAIM: Answer = Answer {
    word: "claim",
    title: "Claim",
    because: "Let workers claim tasks for a limited time. The store gives each task to one worker, and if that \
              worker dies, its tasks return to the queue when the time is up.",
    rust: include_str!("../../snippets/tickets.rs").trim_ascii_end(),
    by_hand: &[ByHand {
        language: "sql",
        text: "\
-- Claim a task that is free or has timed out.
UPDATE pieces SET worker = $1, until = clock_timestamp() + interval '1 minute'
WHERE id = (SELECT id FROM pieces WHERE done IS NULL AND (until IS NULL OR until < clock_timestamp())
            ORDER BY id LIMIT 1 FOR NO KEY UPDATE SKIP LOCKED)
RETURNING id;
-- Done, if it is still ours.
UPDATE pieces SET done = clock_timestamp() WHERE id = $2 AND worker = $1 AND done IS NULL;",
    }],
    still: &[
        "A paused worker can still carry out a task that has gone to another. The store rejects only its \
         acknowledgement, so run side effects [once for each key](#once-for-each-key), with the task as the key.",
        "A task that crashes its worker keeps coming back unless you limit its attempts.",
    ],
    needs: Needs::NoLock,
};

pub(super) static RATE: Answer = Answer {
    word: "rate",
    title: "Rate limit",
    because: "For each key, the store remembers when the next call is allowed, and it checks and advances that time \
              in one atomic step.",
    rust: include_str!("../../snippets/rates.rs").trim_ascii_end(),
    by_hand: &[ByHand {
        language: "redis",
        text: "\
# Once in 15 minutes; nil: not yet.
SET report:due 1 NX EX 900",
    }],
    still: &[
        "A caller can be paused after it was allowed, and then act later than the limit intended.",
        "A failover that loses writes lets extra calls through.",
    ],
    needs: Needs::NoLock,
};

pub(super) static PARTITION: Answer = Answer {
    word: "partition",
    title: "Shards",
    because: "Split the data into shards, and give each shard a single writer. That writer holds one lock for all \
              its changes, and is notified when the shard moves to another process.",
    rust: "\
use fencepost::{Correctness, Locks, members::ShardEvent};
use std::{collections::HashMap, time::Duration};

async fn own_a_share(locks: &Locks<Correctness>, name: &str) -> Result<(), fencepost::Error> {
    let ttl = Duration::from_secs(10);
    let member = locks.members(\"accounts\")?.join(name, ttl).await?;
    let mut shards = member.shards(64, ttl)?;
    let mut ours = HashMap::new();
    loop {
        match shards.next().await? {
            ShardEvent::Gained { shard, lease } => drop(ours.insert(shard, lease)), // write with lease.fence()
            ShardEvent::Leave { shard } => drop(ours.remove(&shard)),               // finish first
        }
    }
}",
    by_hand: &[],
    still: &[
        "A former owner that was paused can still write. Check the shard's fence at the resource, or make such \
         writes harmless.",
        "A very busy key can overload its owner, since no other process can help with it.",
    ],
    needs: Needs::Fence,
};

pub(super) static WORKFLOW_ID: Answer = Answer {
    word: "workflow-id",
    title: "Workflow id",
    because: "Give the job a fixed workflow id. Temporal runs only one workflow with that id at a time, so you need \
              no lock.",
    rust: "",
    by_hand: &[ByHand {
        language: "python",
        text: "\
try:
    await client.start_workflow(Report.run, day, id=\"nightly-report\", task_queue=\"reports\")
except WorkflowAlreadyStartedError:
    print(\"it runs already\")",
    }],
    still: &[
        "An activity that has timed out can overlap with its retry or with the next run. If that would damage data, \
         take a fenced lock inside the activity.",
        "The id only excludes workflows in the same namespace.",
    ],
    needs: Needs::NoLock,
};

/// For each answer about a job.
const RUNS_ON_EACH_HOST: &str = "A lock only keeps runs from overlapping. If a job finishes before another host's \
    timer fires, that host runs it again. For one run per scheduled time, use `fencepost cron` or \
    `fencepost run --schedule`, without `--wait`.";

pub(super) static EFFICIENCY_LOCK: Answer = Answer {
    word: "efficiency-lock",
    title: "Efficiency lock",
    because: "Since a second holder would only waste effort, you need a lock that makes that rare, but no fence.",
    rust: "\
use fencepost::{Acquired, Locks};
use std::time::Duration;

async fn rebuild_cache(url: &str) -> Result<(), fencepost::Error> {
    let locks = Locks::open(url).await?.for_efficiency();
    let Acquired(mut lease) = locks.lock(\"cache\").wait(Duration::ZERO).attempt().await? else {
        return Ok(()); // another process does it
    };
    lease.run(async { /* the work, which is dropped if the lease is lost */ }).await?;
    lease.release().await?.check()
}",
    by_hand: &[
        ByHand {
            language: "sh",
            text: "\
# From a timer on every host, with the same FENCEPOST_STORE: only one of them runs the job each time.
fencepost run --schedule '0 3 * * *' cache -- ./rebuild-cache.sh
# On demand: skip the work while another process does it.
fencepost run --wait 0s cache -- ./rebuild-cache.sh",
        },
        ByHand {
            language: "redis",
            text: "\
# nil: another process has it. Otherwise do the work within 30 s, and then release the lock.
SET lock:cache $random NX PX 30000
EVAL \"if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0\" 1 lock:cache $random",
        },
        examples::LOCK_IN_PYTHON,
        examples::LOCK_OVER_HTTP,
    ],
    still: &[
        RUNS_ON_EACH_HOST,
        "A pause that outlasts the TTL, or a failover, can produce two holders.",
        "A dead holder blocks the work for up to one TTL.",
    ],
    needs: Needs::AnyStore,
};

pub(super) static FENCED_LOCK: Answer = Answer {
    word: "fenced-lock",
    title: "Correctness lock with a fence",
    because: "The lock keeps other clients out, and the resource rejects the late writes of a client that has lost \
              it. Each new holder advances the resource's fence, then reads, then writes, and the resource checks \
              the fence atomically with the write. If the work is one PostgreSQL transaction, a transaction lock is \
              simpler and faster: see `fencepost advise --shared yes --need transaction`.",
    rust: "\
use fencepost::{Locks, patterns::fenced::FencedFile};
use std::time::Duration;

async fn settle(url: &str) -> Result<(), Box<dyn std::error::Error>> {
    let locks = Locks::open(url).await?.fenced()?;
    locks.lock(\"orders/1001\").wait(Duration::from_secs(5)).run(async |lease| {
        let order = FencedFile::at(\"/var/lib/shop/orders/1001\");
        let fence = lease.fence();
        tokio::task::spawn_blocking(move || {
            let before = order.advance(fence)?; // shuts out older holders
            let after = [before.unwrap_or_default().as_slice(), b\"settled\"].concat();
            order.replace(fence, &after) // fails if the fence is stale
        })
        .await??;
        Ok(())
    })
    .await
}",
    by_hand: &[
        ByHand {
            language: "sql",
            text: "\
-- For a table without triggers. A strict table rejects these writes.
ALTER TABLE invoices ADD COLUMN fence bigint NOT NULL DEFAULT 0;
-- 1. Advance and read. No row: the fence is stale, so stop.
UPDATE invoices SET fence = $1 WHERE id = $2 AND fence <= $1 RETURNING *;
-- 2. Write: no row means the same.
UPDATE invoices SET state = 'settled' WHERE id = $2 AND fence = $1;",
        },
        ByHand {
            language: "sh",
            text: "\
# From a timer on every host, with the same FENCEPOST_STORE: only one of them runs the job each time.
fencepost run --fenced --schedule '0 3 * * *' settle -- sh -c './your-job.sh --fence \"$FENCEPOST_FENCE\"'
# On demand: each call runs, one at a time.
fencepost run --fenced settle -- sh -c './your-job.sh --fence \"$FENCEPOST_FENCE\"'",
        },
        examples::FENCE_IN_PYTHON,
        examples::FENCE_OVER_HTTP,
    ],
    still: &[
        "The resource accepts older holders until you advance its fence, so do that before you read.",
        "Writes that carry no fence are not checked, so forbid them.",
        "A lost lease can leave the work half done, so make it atomic or resumable.",
        RUNS_ON_EACH_HOST,
    ],
    needs: Needs::Fence,
};

pub(super) static UNCHECKED: Answer = Answer {
    word: "unchecked",
    title: "Put a check in front, or accept the risk",
    because: "No lock can make this safe on its own, because the resource would accept a late write. Either route \
              all writes through a fence check, such as the HTTP layer in `fencepost::patterns::fenced`, or make \
              them idempotent.",
    rust: "\
use fencepost::Locks;
use std::time::Duration;

/// Cancelling the work at a loss makes overlaps rare, but not impossible.
async fn drive(url: &str) -> Result<(), fencepost::Error> {
    let locks = Locks::open(url).await?.fenced()?;
    locks.lock(\"robot\").wait(Duration::from_secs(5)).run(async |lease| {
        lease.check() // call it between short steps
    })
    .await
}",
    by_hand: &[ByHand {
        language: "sh",
        text: "\
# From a timer on every host, with the same FENCEPOST_STORE: only one of them runs the job each time.
fencepost run --fenced --on-lost kill --schedule '0 3 * * *' robot -- ./drive.sh
# On demand: each call runs, one at a time.
fencepost run --fenced --on-lost kill robot -- ./drive.sh",
    }],
    still: &[
        "A holder can be paused between checking its lease and writing.",
        "A request that is already in flight can arrive after the lease has ended.",
        RUNS_ON_EACH_HOST,
    ],
    needs: Needs::Fence,
};
