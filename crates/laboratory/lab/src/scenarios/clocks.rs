//! Clocks that jump or run at the wrong speed.

use super::steps::*;
use crate::subject::Subject;

const FIXED_CLOCK: &str = "the laboratory cannot set the clock of this server";

pub(super) const SERVER_CLOCK_JUMPS: Script = Script {
    name: "server-clock-jumps",
    title: "The server's wall clock jumps",
    why: "Redis, PostgreSQL, MariaDB and Deno KV end leases by the wall clock. If it jumps forward, leases expire \
          before their holders know.",
    steps: &[
        "A takes the lock and reads",
        "A is paused (SIGSTOP) while the server's wall clock jumps an hour forward",
        "B takes the lock, reads and writes",
        "A, which had checked its lease just before the pause, resumes and writes",
        "where expiry ignores that clock, A is not paused: B gets the lock only after A has written and released",
    ],
    source: "Kleppmann, How to do distributed locking (2016): Redis uses the wall clock",
    setup: Setup::USUAL,
    expects: |subject| match (subject.store, subject.client) {
        (Redis, Library | RedisPy | Naive) => {
            expect(Verdict::DoubleGrant, "the lease has expired, but only by the server's clock")
        }
        (Redis, Fenced) => expect(
            Verdict::DoubleGrant,
            "the lease has expired, but only by the server's clock; the resource rejects the older fence",
        ),
        (Described(store), _) if store.start_on.is_none() => subject.not_here(FIXED_CLOCK),
        (Postgres | Mysql | Described(_), Library) => expect(
            Verdict::DoubleGrant,
            "the lease has expired, but only by the server's clock; B's fence is still higher",
        ),
        (PostgresSession, _) => expect(Verdict::Ok, "no clock ends a session"),
        (ZooKeeper, Library) => expect(Verdict::Ok, "the server counts leases on a monotonic clock"),
        (Etcd, Library) => expect(Verdict::Ok, "the server counts leases on a monotonic clock"),
        (File, _) => subject.not_here("a directory has no server"),
        (Sentinel | Cluster, _) => subject.not_here("each server behaves like a single Redis"),
        (Redlock, _) => subject.not_here("the clock of one server jumps in `redlock-clock-jump`"),
        _ => Err(NotPlayed::Apart),
    },
    play: |stage| {
        Box::pin(async move {
            if !matches!(stage.on.store, Redis | Postgres | Mysql | Described(_)) {
                return holds_through(stage, ServerFault::JumpClock, TTL * 20).await;
            }
            let mut a = stage.client("a").await?;
            let mut b = stage.client("b").await?;
            let old = sleeps_through(stage, ServerFault::JumpClock, &mut a, TTL * 4).await?;
            takes_and_works(&mut b).await?;
            wakes_and_writes(&mut a, &old).await
        })
    },
};

pub(super) const SERVER_CLOCK_GOES_BACK: Script = Script {
    name: "server-clock-goes-back",
    title: "The server's wall clock goes back",
    why: "Where leases expire by that clock, a dead holder blocks the lock for longer. On Deno KV, two clients can \
          also hold a lock if the \
          clock went back by more than a TTL; this scenario does not test that.",
    steps: &[
        "A takes the lock and reads; B waits for the lock",
        "A is killed, and the server's wall clock goes back by 6 s",
        "B gets the lock when the lease ends, or 6 s later",
    ],
    source: "etcd 3.4, lease/lease_queue.go: leases are queued by the time of day; the Redis documentation of EXPIRE",
    // The idle limit is longer than a lease lasts if the clock does not go back.
    setup: Setup { idle_limit: TTL.saturating_mul(3), ..Setup::USUAL },
    expects: |subject| match (subject.store, subject.client) {
        (Redis, Library) => expect(Verdict::Blocked, "the lease ends by the server's clock, 6 s later"),
        (Redis, Fenced) => {
            expect(Verdict::Blocked, "the lease ends by the server's clock, 6 s later; the next fence is higher")
        }
        (Etcd, Library) => {
            expect(Verdict::Blocked, "etcd 3.4 looks at a lease only when its time of day has come, 6 s later")
        }
        (PostgresSession, Library) => expect(Verdict::Ok, "no clock ends a session"),
        (ZooKeeper, Library) => expect(Verdict::Ok, "the server counts leases on a monotonic clock"),
        (Described(store), _) if store.start_on.is_none() => subject.not_here(FIXED_CLOCK),
        (Described(_), Library) => {
            expect(Verdict::Blocked, "the server sends the old date until its clock has caught up, 6 s later")
        }
        (Postgres | Mysql, Library) => {
            expect(Verdict::Ok, "a waiter shortens a lease that would last longer than its TTL")
        }
        (File, _) => subject.not_here("a directory has no server"),
        (Sentinel | Cluster | Redlock, _) => subject.not_here("each server behaves like a single Redis"),
        _ => Err(NotPlayed::Apart),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client("a").await?;
            let mut b = stage.client("b").await?;
            takes_and_reads(&mut a, TTL).await?;
            let (new, waits) = b.begin_to_acquire(TTL, None).await?;
            a.kill().await?;
            stage.inflict(ServerFault::SetClockBack).await?;
            gets_it_in_the_end(&mut b, &new, waits).await
        })
    },
};

pub(super) const SERVER_CLOCKS_DISAGREE: Script = Script {
    name: "server-clocks-disagree",
    title: "The next server's clock is behind",
    why: "Its clock fences are too low, so the resource rejects the rightful holder.",
    steps: &[
        "A takes the lock, reads, writes and releases",
        "the server comes back without its data, and with a wall clock that is 6 s behind",
        "B takes the lock, and the resource rejects its fence",
        "B takes the lock again and again, until the resource accepts its fence; B reads and writes",
    ],
    source: "Lamport, Time, clocks, and the ordering of events (1978): clocks order events only as far as they agree",
    setup: Setup::USUAL,
    expects: |subject| match (subject.store, subject.client) {
        (Redis, Fenced) => expect(
            Verdict::DoubleGrant,
            "B is the only holder, but its fence is lower; the resource rejects B until the clock has passed A's fence",
        ),
        _ => subject.not_here("Redis with fences stands for all stores whose fences come from a clock"),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client("a").await?;
            let mut b = stage.client("b").await?;
            let old = takes_and_works(&mut a).await?;
            a.release(&old).await?.done().await?;
            stage.inflict(ServerFault::RestartEmpty).await?;
            stage.inflict(ServerFault::SetClockBack).await?;
            let mut rejected = 0;
            loop {
                let new = b.acquire(TTL).await?;
                if b.read(&new).await?.accepted().await? {
                    b.write(&new).await?.done().await?;
                    b.release(&new).await?.done().await?;
                    return reached(rejected > 0, "the resource accepted B's first fence");
                }
                b.release(&new).await?.done().await?;
                rejected += 1;
                pause(TTL).await;
            }
        })
    },
};

pub(super) const CLIENT_CLOCK_JUMPS: Script = Script {
    name: "client-clock-jumps",
    title: "A client's wall clock jumps",
    why: "People and NTP set wall clocks. A lease that is counted on one can end an hour early or an hour late.",
    steps: &[
        "A takes the lock and reads",
        "A's wall clock jumps an hour forward; A still holds the lock, and writes",
        "the clock jumps two hours back, and A loses its connection until its lease has ended; A learns of the loss in \
         time",
        "B takes the lock, reads and writes",
        "where locks do not expire, A keeps its connection: B gets the lock only after A has written and released",
    ],
    source: "Kleppmann, How to do distributed locking (2016): gettimeofday is subject to discontinuous jumps",
    // B waits from the cut until the lease ends.
    setup: Setup { idle_limit: TTL.saturating_mul(3), ..Setup::USUAL },
    expects: |subject| match subject.client {
        Library if rejects_wrong_clocks(subject) => expect(
            Verdict::Ok,
            "the server rejects all requests of a clock that is 15 minutes wrong, so A loses its lease at the first \
             jump, and learns of the loss in time",
        ),
        Library if subject.everywhere() && subject.expires() => {
            expect(Verdict::Ok, "the client counts leases on a clock that nobody can set (rule T2 in ARCHITECTURE.md)")
        }
        Library if subject.everywhere() => expect(Verdict::Ok, "no clock of a client ends its locks"),
        _ => Err(NotPlayed::Apart),
    },
    play: |stage| {
        Box::pin(async move {
            let clock = stage.wall_clock()?;
            let mut a = stage.client_on("a", &clock).await?;
            let mut b = stage.client("b").await?;
            let old = takes_and_reads(&mut a, TTL).await?;
            stage.jump(&a, &clock, 3600)?;
            if rejects_wrong_clocks(stage.on) {
                let new = b.acquire(TTL * 4).await?;
                works(&mut b, &new).await?;
                return checks_and_writes(&mut a, &old).await;
            }
            pause(TTL).await;
            if !a.check(&old).await?.accepted().await? {
                return reached(false, "the lease was lost, though it was renewed");
            }
            a.write(&old).await?.done().await?;
            stage.jump(&a, &clock, -3600)?;
            if !stage.on.expires() {
                return releases_in_the_end(&mut a, &old, &mut b).await;
            }
            stage.set_network_to_store(&a, Condition::Silence)?;
            let new = b.acquire(TTL * 4).await?;
            works(&mut b, &new).await?;
            checks_and_writes(&mut a, &old).await
        })
    },
};

/// Whether each request is signed with the client's time, and the server checks that time.
fn rejects_wrong_clocks(subject: Subject) -> bool {
    matches!(subject.store, Described(store) if store.name == "s3")
}

pub(super) const CLIENT_CLOCK_DRIFTS: Script = Script {
    name: "client-clock-drifts",
    title: "A client's clock is slow",
    why: "The client allows for a clock drift of 1%. With a slower \
          clock it trusts an expired lease.",
    steps: &[
        "A's clock runs at a tenth of the normal speed",
        "A takes the lock, reads, and loses its connection to the store",
        "B gets the lock when the lease ends, reads and writes",
        "by A's clock the lease is still valid, and A writes",
        "where locks do not expire, A keeps its connection: B gets the lock only after A has written and released",
    ],
    source: "Gray and Cheriton, Leases (1989), section 5: leases depend on well-behaved clocks",
    setup: Setup { idle_limit: TTL.saturating_mul(3), ..Setup::USUAL },
    expects: |subject| match subject.client {
        Library if subject.everywhere() && !subject.expires() => {
            expect(Verdict::Ok, "no clock of a client ends its locks")
        }
        Library if subject.everywhere() => match subject.fenced() {
            true => {
                expect(Verdict::OverlapFenced, "A writes after its lease has ended, and the resource rejects its fence")
            }
            false => expect(Verdict::Overlap, "A writes after its lease has ended, and nothing stops it"),
        },
        _ => Err(NotPlayed::Apart),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client_at_pace("a", PACE).await?;
            let mut b = stage.client("b").await?;
            let old = takes_and_reads(&mut a, TTL).await?;
            if !stage.on.expires() {
                return releases_in_the_end(&mut a, &old, &mut b).await;
            }
            stage.set_network_to_store(&a, Condition::Silence)?;
            takes_and_works(&mut b).await?;
            if stage.events().iter().any(|event| is_loss(event, &old)) {
                return reached(false, "A was told that its lease is over");
            }
            a.write(&old).await?.outcome().await?;
            Ok(Reached::Yes)
        })
    },
};

/// The speed of A's clock in percent. A lease allows for a difference of one percent.
const PACE: u32 = 10;
