//! The programs that set-ups need.

use std::{env, path::Path};

use crate::{
    DenoKvServer, KubernetesServer, MysqlServer, ObjectServer, PostgresServer, installed, zookeeper::zookeeper_jars,
};

/// The programs of one product.
#[derive(Debug)]
pub struct Tool {
    /// Its name in `#[ignore = "needs …"]`.
    pub name: &'static str,
    /// Returns what to install, if a program is missing.
    pub(super) missing: fn() -> Option<&'static str>,
}

/// The advice for a program that is not installed.
macro_rules! missing {
    ($program:literal of $package:literal) => {
        installed($program).is_none().then_some(concat!($program, " is not installed: install the package ", $package))
    };
}

pub(super) const REDIS: Tool = Tool { name: "Redis", missing: || missing!("redis-server" of "redis-server") };
pub(super) const PGBOUNCER: Tool = Tool { name: "PgBouncer", missing: || missing!("pgbouncer" of "pgbouncer") };
pub(super) const POSTGRES: Tool = Tool {
    name: "PostgreSQL",
    missing: || {
        unless_file(PostgresServer::program("initdb"), "PostgreSQL is not installed: install the package postgresql")
    },
};
pub(super) const MARIADB: Tool = Tool {
    name: "MariaDB",
    missing: || unless_file(MysqlServer::program(), "MariaDB is not installed: install the package mariadb-server"),
};
pub(super) const MYSQL: Tool = Tool {
    name: "MySQL",
    missing: || {
        let program = env::var_os("ORACLE_MYSQLD").unwrap_or_default();
        let advice = "MySQL is missing: set ORACLE_MYSQLD to the path of its mysqld";
        missing!("mariadb" of "mariadb-client").or(unless_file(program, advice))
    },
};
pub(super) const ETCD: Tool =
    Tool { name: "etcd", missing: || missing!("etcd" of "etcd-server").or(missing!("etcdctl" of "etcd-client")) };
pub(super) const ZOOKEEPER: Tool = Tool {
    name: "ZooKeeper",
    missing: || {
        let advice = "ZooKeeper is not installed: install the package zookeeper";
        missing!("java" of "default-jre-headless").or(unless_file(zookeeper_jars().join("zookeeper.jar"), advice))
    },
};
pub(super) const DENO_KV: Tool = Tool { name: "Deno KV", missing: DenoKvServer::STORE.missing };
pub(super) const KUBERNETES: Tool = Tool { name: "Kubernetes", missing: KubernetesServer::STORE.missing };
pub(super) const MINIO: Tool = Tool { name: "MinIO", missing: ObjectServer::S3.missing };
pub(super) const AZURITE: Tool = Tool { name: "Azurite", missing: ObjectServer::AZURE.missing };

fn unless_file(file: impl AsRef<Path>, advice: &'static str) -> Option<&'static str> {
    (!file.as_ref().is_file()).then_some(advice)
}
