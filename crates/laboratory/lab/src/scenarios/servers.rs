//! Servers that stand still, are full, or come back.

use super::steps::*;

pub(super) const SERVER_FROZEN: Script = Script {
    name: "server-frozen",
    title: "The server is frozen",
    why: "No client can renew or take a lock. The holder must stop in time, and all must continue when the server \
          does.",
    steps: &[
        "A takes the lock; B waits for it",
        "the server is stopped (SIGSTOP) for longer than the TTL; where there are several, all of them",
        "A's lease ends without a reply",
        "the server continues; B gets the lock; A writes if its lease seems valid",
        "where locks do not expire: B gets the lock only after A has written and released",
    ],
    source: "Kleppmann, How to do distributed locking (2016): a server can be paused as well",
    setup: Setup::USUAL,
    expects: |subject| match (subject.store, subject.client) {
        (File, _) => subject.not_here("a directory has no server"),
        (PostgresSession, Library) => {
            expect(Verdict::Ok, "a session does not expire, and the holder relies on it for 15 s without a reply")
        }
        (_, Library) if subject.everywhere() => expect(Verdict::Blocked, "the holder stops at its deadline"),
        // Not on ZooKeeper: whether a naive client's session survives depends on what the server does first when it
        // wakes.
        (Redis | Etcd, Naive) => expect(Verdict::Overlap, "the holder does not stop"),
        _ => Err(NotPlayed::Apart),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client("a").await?;
            let mut b = stage.client("b").await?;
            let old = takes_and_reads(&mut a, TTL).await?;
            if !stage.on.expires() {
                freeze(stage).await?;
                return releases_in_the_end(&mut a, &old, &mut b).await;
            }
            let (new, waits) = b.begin_to_acquire(TTL, None).await?;
            pause(TTL / 5).await;
            freeze(stage).await?;
            waits.done().await?;
            works(&mut b, &new).await?;
            checks_and_writes(&mut a, &old).await
        })
    },
};

async fn freeze(stage: &Stage) -> Result<(), Stop> {
    stage.inflict(ServerFault::Freeze).await?;
    pause(TTL * 2).await;
    stage.inflict(ServerFault::Thaw).await
}

pub(super) const SERVER_WAKES: Script = Script {
    name: "server-wakes",
    title: "A frozen server wakes and grants to nobody",
    why: "A request that timed out is still in the server's socket buffer. The server executes it later, and then \
          nobody \
          knows that the lock is held.",
    steps: &[
        "The server is stopped (SIGSTOP)",
        "A asks for the lock and gives up",
        "the server continues and executes A's request",
        "B asks for the lock",
    ],
    source: "the manual page tcp(7): a socket keeps what it has received until the server reads it",
    setup: Setup::USUAL,
    expects: |subject| match (subject.store, subject.client) {
        (File, _) => subject.not_here("a directory has no server"),
        (Described(_), _) => subject.not_here("the client reads before it writes, so a frozen server gets no write"),
        (_, Library) if subject.everywhere() => {
            expect(Verdict::Ok, "the client releases the abandoned lock in the background (rule C1 in ARCHITECTURE.md)")
        }
        _ => Err(NotPlayed::Apart),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client("a").await?;
            let mut b = stage.client("b").await?;
            stage.inflict(ServerFault::Freeze).await?;
            let (_, asks) = a.begin_to_acquire(TTL * 8, Some(TTL / 5)).await?;
            let (outcome, why) = asks.outcome().await?;
            stage.inflict(ServerFault::Thaw).await?;
            b.acquire(TTL).await?;
            reached(outcome == Outcome::Failed, format!("A was answered: {why}"))
        })
    },
};

pub(super) const STORE_IS_FULL: Script = Script {
    name: "store-is-full",
    title: "The store is full",
    why: "A full store answers reads and refuses writes. It must not leave half a grant, and a refused write is \
          neither a grant nor a renewal.",
    steps: &[
        "A takes the lock and reads",
        "the store is full: etcd's quota is used up, Redis has no memory left, or the disk is full",
        "B tries to get the lock and gets an error",
        "after more than a TTL, A checks its lease, writes if the check succeeds, and releases the lock",
        "the store has room again: C takes the lock, reads and writes",
    ],
    source: "the etcd documentation of space quotas; the Redis documentation of maxmemory; the PostgreSQL \
             documentation of disk full failures",
    // Nobody can get the lock while the store is full.
    setup: Setup { idle_limit: TTL.saturating_mul(8), fills_the_disk: true, ..Setup::USUAL },
    expects: |subject| match (subject.store, subject.client) {
        (Redis | Etcd | Postgres, Library) => expect(
            Verdict::Ok,
            "B gets the error that the store is full; the holder can renew, or learns of the loss in time",
        ),
        (File, Library) => {
            expect(Verdict::Ok, "B gets the error that the disk is full; the holder's record was written before")
        }
        (ZooKeeper, Library) => {
            expect(Verdict::Ok, "the server exits when it cannot write, and the holder learns of the loss in time")
        }
        (PostgresSession, _) => subject
            .not_here("the server is that of the column PostgreSQL, and a session that holds a lock writes nothing"),
        (Mysql | Described(_), _) => subject.not_here("the laboratory cannot start this server on a small disk"),
        (Sentinel | Cluster | Redlock, _) => subject.not_here("each server behaves like a single Redis"),
        _ => Err(NotPlayed::Apart),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client("a").await?;
            let mut b = stage.client("b").await?;
            let mut c = stage.client("c").await?;
            let old = takes_and_reads(&mut a, TTL).await?;
            stage.inflict(ServerFault::Fill).await?;
            let (_, tries) = b.begin_to_acquire(TTL, Some(TTL / 5)).await?;
            let (outcome, why) = tries.outcome().await?;
            pause(TTL).await;
            checks_and_writes(&mut a, &old).await?;
            a.release(&old).await?.outcome().await?;
            stage.inflict(ServerFault::Clear).await?;
            takes_and_works(&mut c).await?;
            reached(outcome == Outcome::Failed, format!("B was not refused for want of room: {outcome:?} {why}"))
        })
    },
};

pub(super) const RESTART: Script = Script {
    name: "restart",
    title: "The server is killed and restarted with its data",
    why: "A store that has each acknowledged grant on disk keeps the lock.",
    steps: &[
        "A takes the lock and reads",
        "the server is killed and restarted with the data on its disk; where there are several, one of them, and the \
         master if there is one",
        "B fails to get the lock",
        "A writes and releases; B gets the lock",
    ],
    source: "the Redis documentation of persistence",
    setup: Setup::USUAL,
    expects: |subject| match (subject.store, subject.client) {
        (File, Library) => subject.not_here(
            "a directory has no server; a restart of its host ends all holders, as in `holder-killed`, and the fences \
             are on disk",
        ),
        (PostgresSession, _) => expect(
            Verdict::OverlapFenced,
            "the session ends with the server; the holder learns of the loss, and has a fence",
        ),
        (Redlock, Library) => expect(Verdict::Ok, "the other four servers are a majority"),
        (Redis, Library | RedisPy | Naive) => expect(
            Verdict::Ok,
            "the server had the grant in its files, with `appendonly yes`, which is not its default",
        ),
        (_, Library) if subject.everywhere() => {
            expect(Verdict::Ok, "the server had the grant in its files; for a crash of its host, see the store's page")
        }
        _ => Err(NotPlayed::Apart),
    },
    play: |stage| Box::pin(holds_through(stage, ServerFault::Restart, TTL * 10)),
};

pub(super) const RESTART_WITHOUT_DATA: Script = Script {
    name: "restart-without-data",
    title: "The store comes back without its data",
    why: "A server without persistence forgets its locks when it ends. A holder may not learn of it before its \
          next renewal.",
    steps: &[
        "A takes the lock and reads",
        "A is paused (SIGSTOP) while the store loses all data",
        "B takes the lock, reads and writes",
        "A, which had checked its lease just before the pause, resumes and writes",
        "where a majority decides, one of its servers loses all data and A is not paused: B gets the lock only after \
         A has written and released",
    ],
    source: "Sanfilippo, Distributed locks with Redis: delayed restarts",
    setup: Setup { forgets_fences: true, ..Setup::USUAL },
    expects: |subject| match (subject.store, subject.client) {
        (File, Library) => expect(Verdict::DoubleGrant, "the store has forgotten the grant"),
        (Sentinel | Cluster, Library) => expect(
            Verdict::DoubleGrant,
            "the master restarts before a failover begins, and the replicas copy its empty data",
        ),
        (Described(store), _) if !store.has_backups => {
            subject.not_here("the laboratory cannot replace the data of this server")
        }
        (Mysql | Described(_), _) => subject.not_here("`snapshot-restored` shows a server that has forgotten a grant"),
        (Redlock, Library) => expect(Verdict::Ok, "the other four servers are a majority"),
        (EtcdCluster | ZooKeeperEnsemble, Library) => {
            expect(Verdict::Ok, "the other two servers are a majority and have the grant")
        }
        (Etcd | ZooKeeper, Library) => {
            expect(Verdict::DoubleGrant, "a single server has forgotten the grant and its last fence")
        }
        (Postgres | Redis, Fenced) => {
            expect(Verdict::DoubleGrant, "the store has forgotten the grant; the resource rejects the older fence")
        }
        (_, Library) if subject.everywhere() => expect(Verdict::DoubleGrant, "the store has forgotten the grant"),
        (Redis, RedisPy | Naive) => expect(Verdict::DoubleGrant, "the store has forgotten the grant"),
        _ => Err(NotPlayed::Apart),
    },
    play: |stage| {
        Box::pin(async move {
            if matches!(stage.on.store, Redlock | EtcdCluster | ZooKeeperEnsemble) {
                return holds_through(stage, ServerFault::RestartEmpty, TTL * 20).await;
            }
            let mut a = stage.client("a").await?;
            let old = sleeps_through(stage, ServerFault::RestartEmpty, &mut a, TTL * 20).await?;
            takes_and_works(&mut stage.client("b").await?).await?;
            wakes_and_writes(&mut a, &old).await
        })
    },
};

pub(super) const SNAPSHOT_RESTORED: Script = Script {
    name: "snapshot-restored",
    title: "The store is restored from a backup",
    why: "A backup has neither the locks that were granted after it nor their fences.",
    steps: &[
        "An administrator makes a backup",
        "A takes the lock, reads, and is paused (SIGSTOP)",
        "the store is stopped and restored from the backup",
        "B takes the lock, reads and writes",
        "A, which had checked its lease just before the pause, resumes and writes",
    ],
    // https://github.com/etcd-io/etcd/issues/16028
    source: "the etcd documentation of disaster recovery; etcd issue 16028, revisions after a restore",
    setup: Setup { forgets_fences: true, ..Setup::USUAL },
    expects: |subject| match subject.client {
        Library if matches!(subject.store, Described(store) if !store.has_backups) => {
            subject.not_here("the laboratory cannot replace the data of this server")
        }
        Library if matches!(subject.store, Mysql | Described(_)) => expect(
            Verdict::DoubleGrant,
            "the backup does not have the grant; B's fence is still higher, since it contains the time",
        ),
        Library if subject.everywhere() => expect(Verdict::DoubleGrant, "the backup does not have the grant"),
        Fenced if matches!(subject.store, Postgres | Redis) => {
            expect(Verdict::DoubleGrant, "the backup does not have the grant; the resource rejects the older fence")
        }
        _ => Err(NotPlayed::Apart),
    },
    play: |stage| {
        Box::pin(async move {
            stage.inflict(ServerFault::Snapshot).await?;
            let mut a = stage.client("a").await?;
            let old = sleeps_through(stage, ServerFault::Restore, &mut a, TTL * 20).await?;
            takes_and_works(&mut stage.client("b").await?).await?;
            wakes_and_writes(&mut a, &old).await
        })
    },
};
