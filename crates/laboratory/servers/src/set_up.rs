//! The one description of each set-up: a store, its servers, and the options of its URL. The suite, the laboratory, the
//! storms and the benchmarks all take their servers from here.
//!
//! # Design
//!
//! **A description has what all its users need, and no more.** That includes how to restart, wipe and restore its
//! servers ([`Servers`], [`Node`]), and how they fail over ([`Consensus`], `failover.rs`). The suite adds what an
//! administrator does to a record, and the laboratory adds special hardware and the checks of its faults. Rejected:
//! those parts here too, since they need the lock library, which this crate does not know.
//!
//! **The laboratory starts some of these servers itself,** because a fault needs a small disk, a clock, a network of
//! its own or relays between the servers. Its PgBouncer has one connection, so that all clients share it.

mod consensus;
mod failover;
mod groups;
mod node;
mod servers;
mod tools;

use std::{any::Any, time::Duration};

use tokio::runtime::Handle;

pub use self::{
    consensus::Consensus,
    groups::{MysqlPair, PooledPostgres, PostgresPair},
    node::{Backup, Node},
    servers::{Entrance, Servers},
    tools::Tool,
};
pub use crate::zookeeper::zookeeper_jars;
use crate::{
    DenoKvServer, Description, EtcdCluster, KubernetesServer, MysqlServer, ObjectServer, Place, PostgresServer,
    RedisServer, SentinelSet, ZooKeeperEnsemble, ZooKeeperServer,
};

/// A store with its servers.
#[derive(Debug)]
pub struct SetUp {
    /// Its name on command lines.
    pub name: &'static str,
    /// Its heading in tables.
    pub title: &'static str,
    /// The scheme by which its capabilities are found.
    pub scheme: &'static str,
    /// What must be installed.
    pub needs: &'static [Tool],
    /// The option that its URL has, such as `mode=session`.
    pub option: Option<&'static str>,
    /// The size of the suite's crowds of clients and locks, in percent.
    pub crowd: u64,
    /// How much longer than its TTL a lease can last.
    pub expiry_lag: Duration,
    start: Start,
}

type Start = fn(settings: &[&str]) -> Box<dyn Servers>;

impl SetUp {
    /// Finds a set-up by its name.
    pub fn named(name: &str) -> Option<&'static Self> {
        ALL.iter().copied().find(|set_up| set_up.name == name)
    }

    /// Returns what to install, if a program is missing.
    pub fn missing(&self) -> Option<&'static str> {
        self.needs.iter().find_map(|tool| (tool.missing)())
    }

    /// Starts its servers. A single server of Redis, PostgreSQL, MySQL, etcd or ZooKeeper takes additional settings.
    ///
    /// Blocks. The relays between three servers of etcd or ZooKeeper need a Tokio runtime that another thread drives.
    pub fn start(&self, settings: &[&str]) -> Box<dyn Servers> {
        (self.start)(settings)
    }

    /// As [`start`](Self::start), for a caller that knows the type of the servers.
    pub fn start_as<S: Servers>(&self, settings: &[&str]) -> S {
        let servers: Box<dyn Any> = self.start(settings);
        *servers.downcast().unwrap_or_else(|_| panic!("{} has servers of another type", self.name))
    }

    /// Adds its option to a URL of its servers.
    pub fn url(&self, url: String) -> String {
        let separator = if url.contains('?') { '&' } else { '?' };
        self.option.map_or_else(|| url.clone(), |option| format!("{url}{separator}{option}"))
    }

    const fn new(name: &'static str, title: &'static str, needs: &'static [Tool], start: Start) -> Self {
        Self { name, title, scheme: name, needs, option: None, crowd: 100, expiry_lag: Duration::ZERO, start }
    }

    /// The same store on other servers.
    const fn on(self, name: &'static str, title: &'static str, start: Start) -> Self {
        Self { name, title, start, ..self }
    }

    /// The same servers, with an option in the URL.
    const fn with(self, name: &'static str, title: &'static str, option: &'static str) -> Self {
        Self { name, title, option: Some(option), ..self }
    }

    const fn of_engine(store: &Description, needs: &'static [Tool], start: Start) -> Self {
        Self { crowd: store.crowd, expiry_lag: store.expiry_lag, ..Self::new(store.name, store.title, needs, start) }
    }
}

/// Defines a constant for each set-up, and lists them in `ALL`.
macro_rules! set_ups {
    ($($(#[$doc:meta])* $name:ident = $set_up:expr;)+) => {
        $($(#[$doc])* pub const $name: SetUp = $set_up;)+

        /// All set-ups.
        pub const ALL: &[&SetUp] = &[$(&$name),+];
    };
}

set_ups! {
    /// A directory.
    FILE = SetUp::new("file", "directory", &[], |_| Box::new(tempfile::tempdir().expect("a directory")));

    /// One Redis server that keeps an append-only file.
    REDIS = SetUp::new("redis", "Redis", &[tools::REDIS], |settings| Box::new(RedisServer::start_with(settings)));
    /// The same with fences.
    REDIS_FENCED = REDIS.with("redis/fenced", "Redis, fence=clock", "fence=clock");
    /// A master with two replicas, watched by three sentinels.
    SENTINEL = SetUp {
        scheme: "redis+sentinel",
        ..REDIS.on("sentinel", "Redis Sentinel", |_| Box::new(SentinelSet::start()))
    };
    /// The same with fences.
    SENTINEL_FENCED = SENTINEL.with("sentinel/fenced", "Redis Sentinel, fence=clock", "fence=clock");
    /// Three masters with a replica each.
    CLUSTER = SetUp {
        scheme: "redis+cluster",
        ..REDIS.on("cluster", "Redis Cluster", |_| Box::new(groups::cluster()))
    };
    /// The same with fences.
    CLUSTER_FENCED = CLUSTER.with("cluster/fenced", "Redis Cluster, fence=clock", "fence=clock");
    /// Five independent Redis servers.
    REDLOCK = SetUp::new("redlock", "Redlock", &[tools::REDIS], |_| Box::new(groups::redlock()));
    /// The same with fences.
    REDLOCK_FENCED = REDLOCK.with("redlock/fenced", "Redlock, fence=clock", "fence=clock");

    /// One PostgreSQL server. It lacks Fencepost's tables, as in all set-ups with PostgreSQL.
    POSTGRES = SetUp::new("postgres", "PostgreSQL", &[tools::POSTGRES], |settings| {
        Box::new(PostgresServer::start_with(settings))
    });
    /// The same, where a lock lives as long as its connection.
    POSTGRES_SESSION = SetUp {
        scheme: "postgres+session",
        ..POSTGRES.with("postgres-session", "PostgreSQL, mode=session", "mode=session")
    };
    /// A server with an asynchronous standby.
    POSTGRES_STANDBY = POSTGRES.on("postgres-standby", "PostgreSQL with a standby", |_| {
        Box::new(PostgresPair::of(PostgresServer::start(), &Place::default()))
    });
    /// A server with a synchronous standby.
    POSTGRES_SYNCHRONOUS = POSTGRES.on("postgres-synchronous", "PostgreSQL with a synchronous standby", |_| {
        Box::new(POSTGRES_STANDBY.start_as::<PostgresPair>(&[]).synchronous())
    });
    /// A server behind PgBouncer, in transaction mode.
    PGBOUNCER = SetUp {
        needs: &[tools::PGBOUNCER, tools::POSTGRES],
        ..POSTGRES.on("pgbouncer", "PostgreSQL behind PgBouncer", |settings| {
            Box::new(PooledPostgres::of(PostgresServer::start_with(settings), 20))
        })
    };

    /// One MariaDB server.
    MARIADB = SetUp {
        crowd: 20,
        ..SetUp::new("mysql", "MariaDB", &[tools::MARIADB], |settings| Box::new(MysqlServer::start_with(settings)))
    };
    /// The same, where a lock lives as long as its connection.
    MARIADB_SESSION = MARIADB.with("mysql-session", "MariaDB, mode=session", "mode=session");
    /// One server of Oracle's MySQL.
    MYSQL = SetUp {
        needs: &[tools::MYSQL],
        ..MARIADB.on("oracle-mysql", "MySQL", |settings| {
            Box::new(MysqlServer::start_oracle(&[&["performance_schema=ON"], settings].concat()))
        })
    };
    /// The same with a semi-synchronous replica.
    MYSQL_SEMISYNC = MYSQL.on("mysql-semisync", "MySQL with a semi-synchronous replica", |_| {
        Box::new(MysqlPair::start())
    });

    /// One etcd member.
    ETCD = SetUp::new("etcd", "etcd", &[tools::ETCD], |settings| Box::new(EtcdCluster::start_with(1, settings)));
    /// Three members that can be cut off from each other.
    ETCD_CLUSTER = ETCD.on("etcd-cluster", "etcd, three members", |_| {
        Box::new(Handle::current().block_on(EtcdCluster::start_apart(3)))
    });

    /// One ZooKeeper server.
    ZOOKEEPER = SetUp::new("zookeeper", "ZooKeeper", &[tools::ZOOKEEPER], |settings| {
        Box::new(ZooKeeperServer::start_with(&[settings.join("\n")]))
    });
    /// Three servers that can be cut off from each other.
    ZOOKEEPER_ENSEMBLE = ZOOKEEPER.on("zookeeper-ensemble", "ZooKeeper, three servers", |_| {
        Box::new(Handle::current().block_on(ZooKeeperEnsemble::start(3)))
    });

    /// One server of Deno KV.
    DENO_KV = SetUp::of_engine(DenoKvServer::STORE, &[tools::DENO_KV], |_| Box::new(DenoKvServer::start()));
    /// One API server of Kubernetes.
    KUBERNETES = SetUp::of_engine(KubernetesServer::STORE, &[tools::KUBERNETES], |_| {
        Box::new(KubernetesServer::start())
    });
    /// S3, on MinIO.
    S3 = SetUp::of_engine(ObjectServer::S3, &[tools::MINIO], |_| Box::new(ObjectServer::minio()));
    /// Azure Blob Storage, on Azurite.
    AZURE = SetUp::of_engine(ObjectServer::AZURE, &[tools::AZURITE], |_| Box::new(ObjectServer::azurite()));
}
