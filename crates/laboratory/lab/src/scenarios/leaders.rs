//! Servers of a quorum replace their leader.

use super::steps::*;

pub(super) const LEADER_DIES: Script = Script {
    name: "leader-dies",
    title: "The leader of a quorum dies",
    why: "A majority has each acknowledged grant, and the next leader comes from it. No lock is lost, but no client \
          gets \
          one until there is a leader.",
    steps: &[
        "A takes the lock and reads",
        "the leader is killed, and the others elect a new one",
        "B fails to get the lock",
        "A writes and releases; B gets the lock",
    ],
    source: "Ongaro and Ousterhout, In search of an understandable consensus algorithm (2014); Junqueira and others, \
             Zab (2011)",
    // Clients repeat their requests to the dead leader only after a timeout.
    setup: Setup { idle_limit: TTL.saturating_mul(6), ..Setup::USUAL },
    expects: |subject| match (subject.store, subject.client) {
        (EtcdCluster | ZooKeeperEnsemble, Library) => {
            expect(Verdict::Ok, "the next leader has each acknowledged grant")
        }
        (Sentinel | Cluster, Library) => subject.not_here(
            "the new master may or may not have the grant: `leader-frozen` shows one case, \
             `crash-before-replication` the other",
        ),
        (PostgresStandby | PostgresSynchronous, Library) => {
            not_played("a primary dies in `crash-before-replication` and `synchronous-standby`")
        }
        _ => subject.without_an_heir(),
    },
    play: |stage| Box::pin(holds_through(stage, ServerFault::CrashMaster, TTL * 20)),
};

pub(super) const LEADER_FROZEN: Script = Script {
    name: "leader-frozen",
    title: "The leader is frozen",
    why: "A frozen leader closes no connection and answers no request. The other servers replace it, and the clients \
          must notice.",
    steps: &[
        "A takes the lock and reads",
        "the leader is stopped (SIGSTOP), and the others agree on a new one",
        "B fails to get the lock",
        "A writes and releases; B gets the lock",
    ],
    // https://github.com/etcd-io/etcd/issues/15247
    source: "etcd issue 15247: a stalled leader revokes leases; the Redis documentation of Sentinel",
    // Clients repeat their requests to the frozen leader only after a timeout.
    setup: Setup { idle_limit: TTL.saturating_mul(6), ..Setup::USUAL },
    expects: |subject| match (subject.store, subject.client) {
        (EtcdCluster, Library) => expect(
            Verdict::Ok,
            "the next leader has each acknowledged grant. The old one does not wake here; one that wakes can end a \
             lease \
             that is being renewed, and then only the fence helps",
        ),
        (ZooKeeperEnsemble, Library) => expect(Verdict::Ok, "the next leader has each acknowledged grant"),
        (Sentinel | Cluster, Library) => {
            expect(Verdict::Ok, "the grant was replicated, and the clients follow the failover")
        }
        (PostgresStandby | PostgresSynchronous, Library) => {
            not_played("only an administrator replaces a primary: see `server-frozen` and `leader-in-a-minority`")
        }
        _ => subject.without_an_heir(),
    },
    play: |stage| Box::pin(holds_through(stage, ServerFault::FreezeLeader, TTL * 20)),
};

pub(super) const LEADERS_DISK_IS_SLOW: Script = Script {
    name: "leaders-disk-is-slow",
    title: "The leader's disk is slow",
    why: "A leader that waits for its disk sends no heartbeats. The others replace it, but it does not know, and may \
          still confirm renewals to its own clients.",
    steps: &[
        "A reaches only the leader, takes the lock, reads, and renews the lease",
        "each fdatasync of the leader takes 2.5 s longer (strace)",
        "B reaches the other servers and waits for the lock; they elect a new leader, and B gets the lock, reads and \
         writes",
        "A writes if its lease seems valid",
    ],
    // https://github.com/etcd-io/etcd/issues/15247
    source: "etcd issue 15247: a stuck leader answers keep-alives of leases that have ended",
    setup: Setup { idle_limit: TTL.saturating_mul(6), traces_a_server: true, ..Setup::USUAL },
    expects: |subject| match (subject.store, subject.client) {
        (EtcdCluster, Library) => expect(
            Verdict::Ok,
            "a renewal is a keep-alive and a read from the majority, which a stuck leader does not have",
        ),
        (Sentinel | Cluster, Library) => {
            subject.not_here("a Redis master waits for its disk only with `appendfsync always`")
        }
        (ZooKeeperEnsemble, Library) => {
            not_played("its leader sends heartbeats from another thread than the one that waits for the disk")
        }
        (PostgresStandby | PostgresSynchronous, Library) => {
            not_played("only an administrator replaces a primary: see `server-frozen` and `leader-in-a-minority`")
        }
        _ => subject.without_an_heir(),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client_from("a", Side::Far).await?;
            let mut b = stage.client_from("b", Side::Near).await?;
            let old = takes_and_reads(&mut a, TTL).await?;
            stage.renewals(&old, 1).await?;
            stage.inflict(ServerFault::SlowDisk).await?;
            takes_and_works(&mut b).await?;
            checks_and_writes(&mut a, &old).await
        })
    },
};

pub(super) const LEADER_IN_A_MINORITY: Script = Script {
    name: "leader-in-a-minority",
    title: "The old leader is in a minority partition",
    why: "If it still confirms renewals, its clients never learn that the majority has granted their locks again.",
    steps: &[
        "A reaches only the leader, takes the lock and reads",
        "the leader loses its connection to the others, who agree on a new one",
        "B, on their side, gets the lock when the lease ends there, reads and writes",
        "A writes if its lease seems valid",
    ],
    source: "Gilbert and Lynch, Brewer's conjecture (2002); the PostgreSQL documentation of failover: both must not be \
             primary",
    // On the other side, the new leader may count the lease from the beginning.
    setup: Setup { idle_limit: TTL.saturating_mul(6), cuts_the_network: true, ..Setup::USUAL },
    expects: |subject| match (subject.store, subject.client) {
        (EtcdCluster | ZooKeeperEnsemble, Library) => {
            expect(Verdict::Ok, "a leader without a majority renews nothing, and the holder learns of the loss in time")
        }
        (PostgresStandby, Library) => expect(Verdict::DoubleGrant, "there are two primaries, and each grants the lock"),
        (PostgresSynchronous, Library) => {
            expect(Verdict::Ok, "no commit succeeds without the standby, and the holder learns of the loss in time")
        }
        (Sentinel, Library) => expect(
            Verdict::DoubleGrant,
            "the old master renews for the clients that reach it, until min-replicas-max-lag stops it, or for ever \
             where that is not set",
        ),
        (Sentinel, Fenced) => {
            expect(Verdict::DoubleGrant, "the old master renews; the resource rejects the older fence")
        }
        (Cluster, Library) => subject.not_here(
            "its nodes tell each other their addresses and bypass a proxy; a master that is cut off stops after \
             cluster-node-timeout at most",
        ),
        _ => subject.without_an_heir(),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client_from("a", Side::Far).await?;
            let old = takes_and_reads(&mut a, TTL).await?;
            stage.inflict(ServerFault::CutOffLeader).await?;
            takes_and_works(&mut stage.client_from("b", Side::Near).await?).await?;
            checks_and_writes(&mut a, &old).await
        })
    },
};
