//! Compares the versions of the installed servers with the versions that gave the expected verdicts.

use std::{
    ffi::{OsStr, OsString},
    process::{Command, Stdio},
};

use fencepost_servers::{MysqlServer, PostgresServer, set_up::zookeeper_jars};

use crate::topology::Topology;

/// A server's program, and the versions on which the expected verdicts were seen.
struct Server {
    name: &'static str,
    seen_on: &'static str,
    installed: fn() -> Option<String>,
}

const REDIS: Server = Server { name: "Redis", seen_on: "7.0", installed: || version_of("redis-server", "v=") };
const ETCD: Server = Server { name: "etcd", seen_on: "3.4", installed: || version_of("etcd", "etcd Version: ") };
const POSTGRES: Server = Server {
    name: "PostgreSQL",
    seen_on: "15",
    installed: || version_of(PostgresServer::program("postgres"), "(PostgreSQL) "),
};
const MARIADB: Server =
    Server { name: "MariaDB", seen_on: "10.11", installed: || mysql_version(MysqlServer::program()) };
const MYSQL: Server = Server { name: "MySQL", seen_on: "9.6", ..MARIADB };
const ZOOKEEPER: Server = Server { name: "ZooKeeper", seen_on: "3.8", installed: zookeeper_jar };

/// A remark for each server of these stores whose version differs from the one that gave the expected verdicts.
pub(crate) fn remarks(stores: impl Iterator<Item = Topology>) -> Vec<String> {
    let mut servers: Vec<Server> = stores.filter_map(server).collect();
    servers.sort_by_key(|server| server.name);
    servers.dedup_by_key(|server| server.name);
    servers.iter().filter_map(|server| remark(server, &(server.installed)()?)).collect()
}

/// The product and the version of the store's installed server, such as `MariaDB 10.11.6`.
pub(crate) fn installed(store: Topology) -> Option<String> {
    match store {
        Topology::MysqlSemisync => Some(format!("MySQL {}", mysql_version(std::env::var_os("ORACLE_MYSQLD")?)?)),
        _ => server(store).and_then(|server| Some(format!("{} {}", server.name, (server.installed)()?))),
    }
}

fn remark(server: &Server, installed: &str) -> Option<String> {
    let same =
        installed.strip_prefix(server.seen_on).is_some_and(|rest| !rest.starts_with(|c: char| c.is_ascii_digit()));
    let Server { name, seen_on, .. } = server;
    let message =
        || format!("{name} {installed} is installed; what is expected was seen on {name} {seen_on}, and may differ");
    (!same).then(message)
}

fn server(store: Topology) -> Option<Server> {
    use Topology::{
        Cluster, Described, Etcd, EtcdCluster, File, Mysql, MysqlSemisync, PgBouncer, Postgres, PostgresSession,
        PostgresStandby, PostgresSynchronous, Redis, Redlock, Sentinel, ZooKeeper, ZooKeeperEnsemble,
    };
    match store {
        File | MysqlSemisync | Described(_) => None,
        Redis | Sentinel | Cluster | Redlock => Some(REDIS),
        Etcd | EtcdCluster => Some(ETCD),
        Mysql => Some(if version_of(MysqlServer::program(), "Ver ")?.contains("MariaDB") { MARIADB } else { MYSQL }),
        ZooKeeper | ZooKeeperEnsemble => Some(ZOOKEEPER),
        Postgres | PostgresSession | PostgresStandby | PostgresSynchronous | PgBouncer => Some(POSTGRES),
    }
}

/// The word after `mark` in the program's `--version` output. `None` for a missing program, which the deployment
/// reports.
fn version_of(program: impl AsRef<OsStr>, mark: &str) -> Option<String> {
    let output = Command::new(program).arg("--version").stdin(Stdio::null()).stderr(Stdio::null()).output().ok()?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    stdout.split_once(mark)?.1.split_whitespace().next().map(str::to_owned)
}

/// The version of MySQL or MariaDB, without the name of its distribution.
fn mysql_version(program: impl AsRef<OsStr>) -> Option<String> {
    version_of(program, "Ver ")?.split('-').next().map(str::to_owned)
}

/// The version of ZooKeeper. The package installs one jar file that has the version in its name.
fn zookeeper_jar() -> Option<String> {
    let jars = std::fs::read_dir(zookeeper_jars()).ok()?.flatten().map(|entry| entry.file_name());
    let version = |jar: OsString| Some(jar.to_str()?.strip_prefix("zookeeper-")?.strip_suffix(".jar")?.to_owned());
    jars.filter_map(version).find(|version| version.starts_with(|c: char| c.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_other_versions_are_remarked_on() {
        assert_eq!(remark(&REDIS, "7.0.15"), None);
        assert!(remark(&REDIS, "7.01").is_some_and(|message| message.contains("Redis 7.01 is installed")));
        assert_eq!(remark(&POSTGRES, "15"), None);
        assert!(remark(&POSTGRES, "151").is_some());
    }

    #[test]
    #[ignore = "needs Redis, PostgreSQL, MariaDB, etcd, ZooKeeper"]
    fn the_version_of_each_installed_server_is_found() {
        for server in [REDIS, ETCD, MARIADB, POSTGRES, ZOOKEEPER] {
            let installed = (server.installed)();
            assert!(
                installed.is_some_and(|version| version.starts_with(|c: char| c.is_ascii_digit())),
                "{}",
                server.name
            );
        }
    }
}
