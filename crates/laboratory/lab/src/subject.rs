//! The subjects that scenarios are tested on: a store and a client.
//!
//! # Design
//!
//! **The laboratory also tests what many programs do:** a fence by `INCR`, an advisory lock through a pool, a lock
//! file, and the locks of three other packages. They are tested only in the scenarios that are about them. Rejected:
//! every client in every scenario, which gives the same verdicts and takes minutes.

use std::fmt;

use fencepost_servers::STORES;

use crate::{
    agent::Client,
    expected::{Expected, NotPlayed},
    topology::Topology,
};

/// A store and a client: a column of the matrix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Subject {
    /// The store.
    pub store: Topology,
    /// The client.
    pub client: Client,
}

/// All subjects, in the order of the matrix.
pub fn subjects() -> Vec<Subject> {
    use Client::*;
    use Topology::*;
    let native = [File, Postgres, PostgresSession, Etcd, ZooKeeper, Redis, Sentinel, Cluster, Redlock, Mysql];
    let ours = native.into_iter().chain(STORES.iter().copied().map(Described)).map(|store| (store, Library));

    let others = [
        (Redis, RedisPy),
        (Redis, Naive),
        (Etcd, Etcdctl),
        (Etcd, Naive),
        (ZooKeeper, Kazoo),
        (ZooKeeper, Naive),
        (File, Naive),
        (Postgres, Fenced),
        (Redis, Fenced),
        (Sentinel, Fenced),
        (Redlock, Fenced),
        (Redis, Monotonic),
        (Sentinel, Counter),
        (EtcdCluster, Library),
        (ZooKeeperEnsemble, Library),
        (PostgresStandby, Library),
        (PostgresStandby, Advisory),
        (PostgresSynchronous, Library),
        (PgBouncer, Library),
        (PgBouncer, Advisory),
    ];
    ours.chain(others).map(|(store, client)| Subject { store, client }).collect()
}

impl Subject {
    /// Whether the client sends fences to the resource.
    pub fn fenced(self) -> bool {
        self.client == Client::Fenced || (self.client == Client::Library && self.store.issues_fences())
    }

    /// Whether its fences contain the time, so that they survive a loss of the store's data.
    pub(crate) fn has_clock_fences(self) -> bool {
        self.client == Client::Fenced || matches!(self.store, Topology::Mysql | Topology::Described(_))
    }

    /// Whether it is tested for its fences. Two holders then prove nothing unless the resource has rejected one.
    pub(crate) fn must_show_a_rejection(self) -> bool {
        self.client == Client::Fenced
    }

    /// Whether the client renews its lease without events in the history. The history then has only the first TTL.
    pub(crate) fn renews_unseen(self) -> bool {
        matches!((self.client, self.store), (Client::Kazoo | Client::Etcdctl, _) | (Client::Naive, Topology::ZooKeeper))
    }

    /// Whether a grant expires.
    pub fn expires(self) -> bool {
        !matches!(self.client, Client::Library | Client::Fenced) || self.store.has(|store| store.expires)
    }

    /// Whether it has shared locks and permits.
    pub fn shares(self) -> bool {
        self.client == Client::Library && self.everywhere() && self.store.has(|store| store.shared && store.permits)
    }

    /// Whether it is tested in all scenarios that apply to its store. The others are only tested in scenarios that are
    /// about them.
    pub fn everywhere(self) -> bool {
        use Topology::{EtcdCluster, PgBouncer, PostgresStandby, PostgresSynchronous, ZooKeeperEnsemble};
        let variants = [EtcdCluster, PgBouncer, PostgresStandby, PostgresSynchronous, ZooKeeperEnsemble];
        !variants.contains(&self.store)
            && !matches!(self.client, Client::Fenced | Client::Monotonic | Client::Counter | Client::Advisory)
    }

    /// The reason why this subject is tested in only a few scenarios ([`NotPlayed::Apart`]). `None` for all other
    /// subjects, for which each scenario gives a reason.
    pub fn apart(self) -> Option<&'static str> {
        use Topology::{EtcdCluster, PgBouncer, PostgresStandby, PostgresSynchronous, ZooKeeperEnsemble};
        Some(match (self.store, self.client) {
            (EtcdCluster | ZooKeeperEnsemble, Client::Library) => {
                "tested where three servers matter; otherwise it behaves like one server"
            }
            (PostgresStandby | PostgresSynchronous, Client::Library) => {
                "tested where a standby matters; otherwise it behaves like PostgreSQL alone"
            }
            (PgBouncer, Client::Library) => {
                "tested where a shared session matters; otherwise it behaves like PostgreSQL alone"
            }
            (_, Client::Library) => return None,
            (_, Client::Fenced) => "tested where fences matter; otherwise it behaves as without the option",
            (_, Client::RedisPy | Client::Kazoo | Client::Etcdctl | Client::Naive) => {
                "tested for comparison, where the client's design matters"
            }
            (_, Client::Monotonic) => "differs from the naive client only in its clock",
            (_, Client::Counter) => {
                "differs from the naive client only in its fence and in the server that it asks, which matters in a \
                 failover"
            }
            (_, Client::Advisory) => {
                "stands for one mistake: an advisory lock where a session does not belong to one client"
            }
        })
    }

    /// The result of [`Scenario::expects`](crate::Scenario::expects) if the scenario is not tested on this subject.
    pub(crate) fn not_here(self, because: &'static str) -> Result<Expected, NotPlayed> {
        Err(if self.apart().is_some() { NotPlayed::Apart } else { NotPlayed::Because(because) })
    }

    /// The same for scenarios in which one server takes over from another.
    pub(crate) fn without_an_heir(self) -> Result<Expected, NotPlayed> {
        self.not_here(match self.store {
            Topology::File => "a directory has no server",
            Topology::Postgres => "it has no standby here",
            Topology::PostgresSession => "no standby knows a session, which ends with its server: see `restart`",
            Topology::Redis => "it has no replica here: see Redis Sentinel and Redis Cluster",
            Topology::Etcd | Topology::ZooKeeper | Topology::Mysql | Topology::Described(_) => "it has one server here",
            Topology::Redlock => "its servers are independent, without failover",
            _ => "it does not apply",
        })
    }

    /// The suffixes for the store's name in `--store` and for its heading. They are empty for this library.
    fn client_names(self) -> (&'static str, &'static str) {
        match self.client {
            Client::Library => ("", ""),
            Client::Fenced => ("/fenced", ", fence=clock"),
            Client::Naive => ("/naive", ", naive client"),
            Client::Monotonic => ("/monotonic", ", TTL on CLOCK_MONOTONIC"),
            Client::Counter => ("/counter", ", INCR as the fence"),
            Client::Advisory => ("/advisory", ", advisory lock"),
            Client::RedisPy => ("/redis-py", ", redis-py"),
            Client::Kazoo => ("/kazoo", ", kazoo"),
            Client::Etcdctl => ("/etcdctl", ", etcdctl lock"),
        }
    }

    /// Its heading in the matrix.
    pub fn title(self) -> String {
        self.store.title().to_owned() + self.client_names().1
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}{}", self.store.word(), self.client_names().0))
    }
}
