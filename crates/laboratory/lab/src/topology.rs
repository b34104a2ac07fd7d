//! The stores that the laboratory can start, each with the servers that it has here.
//!
//! # Design
//!
//! **All back ends of the generic engine are one variant.** They follow the same rules, so a scenario derives its
//! expected verdict from their capabilities and their [`Description`]. The other stores have rules of their own, and
//! scenarios that are about them.

use std::time::Duration;

use fencepost::{
    capabilities::{Capabilities, FenceSource},
    registry::SCHEMES,
};
use fencepost_servers::{
    Description,
    set_up::{self, SetUp},
};

use self::Topology::*;

/// A store that the laboratory can start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Topology {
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
    /// A server of Oracle's MySQL with a semi-synchronous replica. Only storms use it.
    MysqlSemisync,
    /// One server of a store in [`fencepost_servers::STORES`].
    Described(&'static Description),
}

impl Topology {
    /// The description of its servers.
    pub(crate) fn set_up(self) -> &'static SetUp {
        match self {
            File => &set_up::FILE,
            Postgres => &set_up::POSTGRES,
            PostgresSession => &set_up::POSTGRES_SESSION,
            PostgresStandby => &set_up::POSTGRES_STANDBY,
            PostgresSynchronous => &set_up::POSTGRES_SYNCHRONOUS,
            PgBouncer => &set_up::PGBOUNCER,
            Etcd => &set_up::ETCD,
            EtcdCluster => &set_up::ETCD_CLUSTER,
            ZooKeeper => &set_up::ZOOKEEPER,
            ZooKeeperEnsemble => &set_up::ZOOKEEPER_ENSEMBLE,
            Redis => &set_up::REDIS,
            Sentinel => &set_up::SENTINEL,
            Cluster => &set_up::CLUSTER,
            Redlock => &set_up::REDLOCK,
            Mysql => &set_up::MARIADB,
            MysqlSemisync => &set_up::MYSQL_SEMISYNC,
            Described(store) => SetUp::named(store.name).expect("each described store has a set-up"),
        }
    }

    /// Its name for `--store`.
    pub fn word(self) -> &'static str {
        self.set_up().name
    }

    /// Its heading.
    pub fn title(self) -> &'static str {
        self.set_up().title
    }

    /// Whether a network lies between it and its clients.
    pub fn has_a_network(self) -> bool {
        self != File
    }

    /// Whether this build has the store.
    pub fn is_built_in(self) -> bool {
        self.capabilities().is_some()
    }

    fn capabilities(self) -> Option<Capabilities> {
        SCHEMES.iter().find(|scheme| scheme.names.contains(&self.set_up().scheme)).map(|scheme| (scheme.capabilities)())
    }

    /// Whether the store has a capability. A build can only lack stores of the engine, which have all that scenarios
    /// use.
    pub(crate) fn has(self, capability: fn(Capabilities) -> bool) -> bool {
        self.capabilities().is_none_or(capability)
    }

    /// Whether it issues a fence with each grant.
    pub fn issues_fences(self) -> bool {
        self.has(|store| matches!(store.fence, FenceSource::Issued(_)))
    }

    /// How much longer than its TTL a lease can last.
    pub(crate) fn expiry_lag(self) -> Duration {
        self.set_up().expiry_lag
    }

    /// Whether each server can have a network namespace of its own. The servers of the other stores find each other by
    /// the addresses of relays.
    pub fn takes_hosts(self) -> bool {
        !matches!(
            self,
            File | PostgresSession | PgBouncer | Sentinel | Cluster | Redlock | Mysql | MysqlSemisync | Described(_)
        )
    }

    /// Whether the cost measurement kills a leader of this store. On Redlock, any server stands for the leader.
    pub(crate) fn has_a_leader(self) -> bool {
        matches!(self, Sentinel | Redlock | PostgresSynchronous | EtcdCluster | ZooKeeperEnsemble)
    }
}
