//! The API of the first releases, whose list of stores is closed. Everything here forwards to
//! [`matrix`](crate::matrix).

pub(crate) mod reports;
pub mod run;

use std::fmt;

use fencepost_servers::DenoKvServer;

use crate::{agent::Client, subject, topology::Topology};

/// A store of the first releases. [`Topology`] has the later ones too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum StoreKind {
    /// A directory of this host.
    File,
    /// One PostgreSQL server.
    Postgres,
    /// One PostgreSQL server with `mode=session`, where a lock lives as long as its connection.
    PostgresSession,
    /// A PostgreSQL server with an asynchronous standby.
    PostgresStandby,
    /// A PostgreSQL server with a synchronous standby.
    PostgresSynchronous,
    /// A PostgreSQL server behind PgBouncer, in transaction mode with one server connection.
    PgBouncer,
    /// One etcd member.
    Etcd,
    /// Three etcd members.
    EtcdCluster,
    /// One ZooKeeper server.
    ZooKeeper,
    /// Three ZooKeeper servers.
    ZooKeeperEnsemble,
    /// One Redis server that keeps an append-only file.
    Redis,
    /// A Redis master with two replicas, watched by three sentinels.
    Sentinel,
    /// A Redis Cluster of three masters with a replica each.
    Cluster,
    /// Five independent Redis servers that keep append-only files.
    Redlock,
    /// One MariaDB server.
    Mysql,
    /// One server of Deno KV.
    DenoKv,
}

/// A [`matrix::Subject`](crate::matrix::Subject) on a store of the first releases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Subject {
    /// The store.
    pub store: StoreKind,
    /// The client.
    pub client: Client,
}

/// The subjects of the first releases. [`matrix::subjects`](crate::matrix::subjects) returns all.
pub const SUBJECTS: &[Subject] = &[
    Subject { store: StoreKind::File, client: Client::Library },
    Subject { store: StoreKind::Postgres, client: Client::Library },
    Subject { store: StoreKind::PostgresSession, client: Client::Library },
    Subject { store: StoreKind::Etcd, client: Client::Library },
    Subject { store: StoreKind::ZooKeeper, client: Client::Library },
    Subject { store: StoreKind::Redis, client: Client::Library },
    Subject { store: StoreKind::Sentinel, client: Client::Library },
    Subject { store: StoreKind::Cluster, client: Client::Library },
    Subject { store: StoreKind::Redlock, client: Client::Library },
    Subject { store: StoreKind::Mysql, client: Client::Library },
    Subject { store: StoreKind::DenoKv, client: Client::Library },
    Subject { store: StoreKind::Redis, client: Client::RedisPy },
    Subject { store: StoreKind::Redis, client: Client::Naive },
    Subject { store: StoreKind::Etcd, client: Client::Etcdctl },
    Subject { store: StoreKind::Etcd, client: Client::Naive },
    Subject { store: StoreKind::ZooKeeper, client: Client::Kazoo },
    Subject { store: StoreKind::ZooKeeper, client: Client::Naive },
    Subject { store: StoreKind::File, client: Client::Naive },
    Subject { store: StoreKind::Postgres, client: Client::Fenced },
    Subject { store: StoreKind::Redis, client: Client::Fenced },
    Subject { store: StoreKind::Sentinel, client: Client::Fenced },
    Subject { store: StoreKind::Redlock, client: Client::Fenced },
    Subject { store: StoreKind::Redis, client: Client::Monotonic },
    Subject { store: StoreKind::Sentinel, client: Client::Counter },
    Subject { store: StoreKind::EtcdCluster, client: Client::Library },
    Subject { store: StoreKind::ZooKeeperEnsemble, client: Client::Library },
    Subject { store: StoreKind::PostgresStandby, client: Client::Library },
    Subject { store: StoreKind::PostgresStandby, client: Client::Advisory },
    Subject { store: StoreKind::PostgresSynchronous, client: Client::Library },
    Subject { store: StoreKind::PgBouncer, client: Client::Library },
    Subject { store: StoreKind::PgBouncer, client: Client::Advisory },
];

impl StoreKind {
    /// See [`Topology::word`].
    pub fn word(self) -> &'static str {
        Topology::from(self).word()
    }

    /// See [`Topology::title`].
    pub fn title(self) -> &'static str {
        Topology::from(self).title()
    }

    /// See [`Topology::has_a_network`].
    pub fn has_a_network(self) -> bool {
        Topology::from(self).has_a_network()
    }

    /// See [`Topology::is_built_in`].
    pub fn is_built_in(self) -> bool {
        Topology::from(self).is_built_in()
    }

    /// See [`Topology::takes_hosts`].
    pub fn takes_hosts(self) -> bool {
        Topology::from(self).takes_hosts()
    }

    /// See [`Topology::issues_fences`].
    pub fn issues_fences(self) -> bool {
        Topology::from(self).issues_fences()
    }
}

impl Subject {
    /// See [`matrix::Subject::fenced`](crate::matrix::Subject::fenced).
    pub fn fenced(self) -> bool {
        subject::Subject::from(self).fenced()
    }

    /// See [`matrix::Subject::expires`](crate::matrix::Subject::expires).
    pub fn expires(self) -> bool {
        subject::Subject::from(self).expires()
    }

    /// See [`matrix::Subject::shares`](crate::matrix::Subject::shares).
    pub fn shares(self) -> bool {
        subject::Subject::from(self).shares()
    }

    /// See [`matrix::Subject::everywhere`](crate::matrix::Subject::everywhere).
    pub fn everywhere(self) -> bool {
        subject::Subject::from(self).everywhere()
    }

    /// See [`matrix::Subject::apart`](crate::matrix::Subject::apart).
    pub fn apart(self) -> Option<&'static str> {
        subject::Subject::from(self).apart()
    }

    /// See [`matrix::Subject::title`](crate::matrix::Subject::title).
    pub fn title(self) -> String {
        subject::Subject::from(self).title()
    }

    /// The same subject, if its store has a [`StoreKind`].
    pub(crate) fn of(subject: subject::Subject) -> Option<Self> {
        let store = SUBJECTS.iter().map(|on| on.store).find(|kind| Topology::from(*kind) == subject.store)?;
        Some(Self { store, client: subject.client })
    }

    /// As [`Subject::of`]. Deno KV stands for the later stores, which run on the same engine.
    pub(crate) fn nearest(subject: subject::Subject) -> Self {
        Self::of(subject).unwrap_or(Self { store: StoreKind::DenoKv, client: subject.client })
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        subject::Subject::from(*self).fmt(f)
    }
}

impl From<Subject> for subject::Subject {
    fn from(Subject { store, client }: Subject) -> Self {
        Self { store: store.into(), client }
    }
}

impl From<StoreKind> for Topology {
    fn from(kind: StoreKind) -> Self {
        match kind {
            StoreKind::File => Self::File,
            StoreKind::Postgres => Self::Postgres,
            StoreKind::PostgresSession => Self::PostgresSession,
            StoreKind::PostgresStandby => Self::PostgresStandby,
            StoreKind::PostgresSynchronous => Self::PostgresSynchronous,
            StoreKind::PgBouncer => Self::PgBouncer,
            StoreKind::Etcd => Self::Etcd,
            StoreKind::EtcdCluster => Self::EtcdCluster,
            StoreKind::ZooKeeper => Self::ZooKeeper,
            StoreKind::ZooKeeperEnsemble => Self::ZooKeeperEnsemble,
            StoreKind::Redis => Self::Redis,
            StoreKind::Sentinel => Self::Sentinel,
            StoreKind::Cluster => Self::Cluster,
            StoreKind::Redlock => Self::Redlock,
            StoreKind::Mysql => Self::Mysql,
            StoreKind::DenoKv => Self::Described(DenoKvServer::STORE),
        }
    }
}
