//! A replica takes over from its master.

use super::steps::*;

pub(super) const PLANNED_FAILOVER: Script = Script {
    name: "planned-failover",
    title: "A planned failover",
    why: "The old master keeps running for seconds, and could still grant locks.",
    steps: &[
        "A takes the lock and reads",
        "an administrator makes another server the master; with Redis the old one keeps running",
        "B fails to get the lock",
        "A writes and releases; B gets the lock",
    ],
    source: "the Redis documentation of Sentinel; PostgreSQL: a switchover by shutting the primary down first",
    setup: Setup::USUAL,
    expects: |subject| match (subject.store, subject.client) {
        (Sentinel | Cluster | PostgresStandby | PostgresSynchronous, Library) => {
            expect(Verdict::Ok, "the grant was replicated, and the clients follow the failover")
        }
        (EtcdCluster | ZooKeeperEnsemble, Library) => {
            not_played("the leadership moves as in `leader-dies`, and no server is missing")
        }
        _ => subject.without_an_heir(),
    },
    play: |stage| Box::pin(holds_through(stage, ServerFault::FailOver, TTL * 6)),
};

pub(super) const CRASH_BEFORE_REPLICATION: Script = Script {
    name: "crash-before-replication",
    title: "The master dies before it has replicated",
    why: "Redis replies before its replicas have the grant, and so does PostgreSQL with an asynchronous standby. When \
          the master dies, the grant can be lost.",
    steps: &[
        "Replication is paused",
        "A takes the lock, reads, and is paused (SIGSTOP)",
        "the master is killed, and a replica without the grant is promoted",
        "B takes the lock, reads and writes",
        "A, which had checked its lease just before the pause, resumes and writes",
    ],
    source: "the documentation of both on replication; Kleppmann, How to do distributed locking (2016)",
    setup: Setup::USUAL,
    expects: |subject| match (subject.store, subject.client) {
        (Sentinel | Cluster, Library) => expect(Verdict::DoubleGrant, "the new master never had the grant"),
        (Sentinel, Fenced) => {
            expect(Verdict::DoubleGrant, "the new master never had the grant; the resource rejects the older fence")
        }
        (PostgresStandby, Library) => {
            expect(Verdict::DoubleGrant, "the standby never had the grant; B's fence is still higher")
        }
        (EtcdCluster | ZooKeeperEnsemble, Library) => {
            not_played("a majority has each grant before the reply: see `leader-dies`")
        }
        (PostgresSynchronous, Library) => {
            not_played("the standby has each grant before the reply: see `synchronous-standby`")
        }
        _ => subject.without_an_heir(),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client("a").await?;
            let mut b = stage.client("b").await?;
            stage.inflict(ServerFault::HoldReplication).await?;
            let old = sleeps_through(stage, ServerFault::CrashMaster, &mut a, TTL * 20).await?;
            takes_and_works(&mut b).await?;
            wakes_and_writes(&mut a, &old).await
        })
    },
};

pub(super) const ANSWERED_BY_THE_OTHER: Script = Script {
    name: "answered-by-the-other",
    title: "One replica confirms the grant, and another is promoted",
    why: "WAIT tells how many replicas have the grant. It does not decide which replica becomes master.",
    steps: &[
        "Replication to one of two replicas is paused; this one will be promoted",
        "A takes the lock with replicas=1, the other replica confirms it, and A reads and is paused (SIGSTOP)",
        "the master is killed, and the replica without the grant is promoted",
        "B takes the lock, reads and writes",
        "A, which had checked its lease just before the pause, resumes and writes",
    ],
    source: "the Redis documentation of WAIT: it does not make Redis a strongly consistent store",
    setup: Setup::USUAL,
    expects: |subject| match (subject.store, subject.client) {
        (Sentinel, Library) => expect(Verdict::DoubleGrant, "the new master never had the grant"),
        (Sentinel, Fenced) => {
            expect(Verdict::DoubleGrant, "the new master never had the grant; the resource rejects the older fence")
        }
        (Cluster, Library) => subject.not_here("each master has only one replica here"),
        (EtcdCluster | ZooKeeperEnsemble, Library) => {
            not_played("a majority has each grant, and the next leader comes from it")
        }
        (PostgresStandby | PostgresSynchronous, Library) => not_played("there is only one standby"),
        _ => subject.without_an_heir(),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client_with("a", "replicas=1").await?;
            let mut b = stage.client("b").await?;
            stage.inflict(ServerFault::HoldTheHeir).await?;
            let old = sleeps_through(stage, ServerFault::CrashMaster, &mut a, TTL * 20).await?;
            takes_and_works(&mut b).await?;
            wakes_and_writes(&mut a, &old).await
        })
    },
};

pub(super) const DEPOSED_MASTER: Script = Script {
    name: "deposed-master",
    title: "The former master keeps granting locks",
    why: "After a failover the old master learns of it some ten seconds later. Until then it accepts writes that will \
          be lost.",
    steps: &[
        "A connects, and learns where the master is",
        "an administrator makes another server the master; the old one keeps running",
        "A takes the lock and reads",
        "B connects, tries to get the lock, and reads and writes if it gets it",
        "A writes and releases",
    ],
    source: "the Redis documentation of Sentinel: old masters are reconfigured when they are reachable again",
    setup: Setup::USUAL,
    expects: |subject| match (subject.store, subject.client) {
        (Sentinel, Library) => {
            expect(Verdict::Ok, "clients leave the old master when the sentinels report the new one")
        }
        (Sentinel, Counter) => {
            expect(Verdict::DoubleGrant, "the old master grants a lock that the new one does not know")
        }
        (Cluster, Library) => subject.not_here("its nodes agree on a failover before the old master answers again"),
        (EtcdCluster | ZooKeeperEnsemble, Library) => {
            not_played("an old leader grants nothing without a majority: see `leader-in-a-minority`")
        }
        (PostgresStandby | PostgresSynchronous, Library) => {
            not_played("an old primary that keeps running: see `leader-in-a-minority`")
        }
        _ => subject.without_an_heir(),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client("a").await?;
            stage.inflict(ServerFault::FailOver).await?;
            let old = takes_and_reads(&mut a, TTL * 6).await?;
            tries_and_works(&mut stage.client("b").await?, TTL).await?;
            finishes(&mut a, &old).await
        })
    },
};

pub(super) const COUNTER_GOES_BACK: Script = Script {
    name: "counter-goes-back",
    title: "A failover sets the fence's counter back",
    why: "A failover can lose the last INCRs. The new master repeats those fences, and the resource rejects the \
          rightful holder.",
    steps: &[
        "A takes and releases the lock, so that the counter is 1 on every server",
        "replication is paused",
        "A takes and releases the lock five times and takes it again: its fence is 7",
        "A reads and writes",
        "the master is killed, and a replica is promoted whose counter is 1",
        "B takes the lock; its fence is 2, but the resource has seen 7",
    ],
    source: "Kleppmann, How to do distributed locking (2016): a counter on one Redis node is not enough",
    setup: Setup::USUAL,
    expects: |subject| match (subject.store, subject.client) {
        (Sentinel, Counter) => expect(
            Verdict::DoubleGrant,
            "the new master repeats old fences, so the resource rejects 2 to 6, and would accept both holders of 7",
        ),
        _ => subject.not_here("it needs a separate fence counter"),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client("a").await?;
            takes_and_releases(&mut a, TTL * 20).await?;
            pause(THINKS).await; // until the replicas have the counter
            stage.inflict(ServerFault::HoldReplication).await?;
            for _ in 0..FORGOTTEN {
                takes_and_releases(&mut a, TTL * 20).await?;
            }
            let old = takes_and_reads(&mut a, TTL * 20).await?;
            a.write(&old).await?.done().await?;
            stage.inflict(ServerFault::CrashMaster).await?;
            let mut b = stage.client("b").await?;
            let new = b.acquire(TTL).await?;
            let accepted = b.read(&new).await?.accepted().await?;
            reached(!accepted, "the counter did not go back")
        })
    },
};

/// How many fences the master issues that the replicas do not learn of.
const FORGOTTEN: usize = 5;

pub(super) const SYNCHRONOUS_STANDBY: Script = Script {
    name: "synchronous-standby",
    title: "The primary dies, and its synchronous standby takes over",
    why: "Both servers have each acknowledged grant. PostgreSQL needs such a standby for a correctness lock to \
          survive a failover.",
    steps: &[
        "A takes the lock and reads",
        "the primary is killed, and the standby is promoted",
        "B fails to get the lock",
        "A writes and releases; B gets the lock",
    ],
    source: "the PostgreSQL documentation of synchronous replication",
    setup: Setup::USUAL,
    expects: |subject| match (subject.store, subject.client) {
        (PostgresSynchronous, Library) => expect(Verdict::Ok, "the standby confirmed the grant before the reply"),
        (EtcdCluster | ZooKeeperEnsemble, Library) => not_played("a leader dies in `leader-dies`"),
        (PostgresStandby, Library) => not_played("no commit waits for this standby: see `crash-before-replication`"),
        _ => subject.without_an_heir(),
    },
    play: |stage| Box::pin(holds_through(stage, ServerFault::CrashMaster, TTL * 20)),
};

pub(super) const CANCELLED_COMMIT: Script = Script {
    name: "cancelled-commit",
    title: "The wait for the synchronous standby is cancelled",
    why: "PostgreSQL then reports success, with a warning that few clients read. After a failover the commit is lost.",
    steps: &[
        "The standby loses its connection, so that commits wait for it",
        "A asks for the lock; somebody cancels the statement that waits",
        "A reads, if it got the lock",
        "the primary is killed, and the standby, which never had the grant, is promoted",
        "B takes the lock, reads and writes",
        "A writes, if it got the lock",
    ],
    source: "the PostgreSQL documentation: canceling the wait for synchronous replication",
    setup: Setup::USUAL,
    expects: |subject| match (subject.store, subject.client) {
        (PostgresSynchronous, Library) => expect(
            Verdict::Ok,
            "the client treats that warning as an unknown outcome, and grants nothing (rule T1 in ARCHITECTURE.md)",
        ),
        _ => subject.not_here("it needs a synchronous standby"),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client("a").await?;
            let mut b = stage.client("b").await?;
            stage.inflict(ServerFault::HoldReplication).await?;
            let (old, tries) = a.begin_to_acquire(TTL * 20, Some(Duration::ZERO)).await?;
            stage.inflict(ServerFault::CancelWaits).await?;
            let granted = tries.succeeded().await?;
            if granted {
                a.read(&old).await?.done().await?;
            }
            stage.inflict(ServerFault::CrashMaster).await?;
            takes_and_works(&mut b).await?;
            if granted {
                a.write(&old).await?.outcome().await?;
            }
            Ok(Reached::Yes)
        })
    },
};
