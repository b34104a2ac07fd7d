//! Real servers for tests, on free ports of the loopback interface and in temporary directories. Dropping a server ends
//! it by its process id. A network in front of them can fail.
//!
//! Only [`Description`] and [`STORES`] are a public API, so any release can change the rest.
//!
//! Tests, benchmarks and the fault laboratory use them. Nothing here knows locks.
//!
//! A function without a `Result` panics if a package is missing, or if the server fails to do the function's job.
//! Errors are messages for people.

mod certificates;
mod client_log;
mod cluster;
mod denokv;
mod description;
mod etcd;
mod gateway;
mod kubernetes;
mod lan;
mod log;
pub mod manual;
mod mysql;
mod mysql_replication;
mod namespaces;
mod network;
mod nginx;
mod objects;
mod patience;
mod pgbouncer;
mod port;
mod postgres;
mod process;
mod redis;
mod sentinel;
pub mod set_up;
mod shared;
mod slow_disk;
mod small_disk;
mod stray_replies;
mod survivors;
mod templates;
mod unprivileged;
mod wall_clock;
mod zookeeper;

pub use certificates::Certificates;
pub use client_log::ClientLog;
pub use cluster::ClusterSet;
pub use denokv::DenoKvServer;
pub use description::{Description, StoreServer};
pub use etcd::{EtcdCluster, keys_only::LeaselessKeys};
pub use gateway::{Gateway, Treatment};
pub use kubernetes::KubernetesServer;
pub use lan::{Host, Lan, Place, Side};
pub use mysql::MysqlServer;
pub use namespaces::{HERE, Namespaces};
pub use network::{Condition, Network, Witness};
pub use nginx::Nginx;
pub use objects::ObjectServer;
pub use patience::{eventually, give_up, happens_within};
pub use pgbouncer::PgBouncer;
pub use port::free_address;
pub use postgres::{Administrator, PostgresServer, Rows};
pub use process::KilledOnDrop;
pub use redis::{RedisServer, Reply};
pub use sentinel::{SERVICE, SentinelSet, sentinel_beside, sentinel_naming, sentinel_naming_with};
pub use shared::Shared;
pub use slow_disk::SlowDisk;
pub use small_disk::SmallDisk;
pub use stray_replies::StrayReplies;
pub use survivors::{end_with_us, mark};
pub use templates::Templates;
pub use wall_clock::WallClock;
pub use zookeeper::{Admin, Refused, TICK, ZooKeeperServer, ensemble::ZooKeeperEnsemble};

/// The described stores. Each gets a column in the laboratory, a storm, and the tests of the command.
pub const STORES: &[&Description] =
    &[DenoKvServer::STORE, KubernetesServer::STORE, ObjectServer::S3, ObjectServer::AZURE];

/// Finds a program on the `PATH` or in the `sbin` folders, which the `PATH` of most users lacks.
pub fn installed(program: &str) -> Option<std::path::PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]);
    folders.map(|folder| folder.join(program)).find(|file| file.is_file())
}

/// A directory for a server's data. It is in memory if there is room; a container often has only 64 MB there.
/// Benchmarks set `SERVERS_ON_DISK` to get one in `TMPDIR`.
fn in_memory(prefix: &str) -> tempfile::TempDir {
    const MEMORY: &str = "/dev/shm";
    let has_room = rustix::fs::statvfs(MEMORY).is_ok_and(|room| room.f_bavail.saturating_mul(room.f_frsize) > 1 << 30);
    let prefix = format!("{prefix}{}-", survivors::us()); // so that it is removed if this process is killed
    let builder = || tempfile::Builder::new().prefix(&prefix).to_owned();
    let on_disk = std::env::var_os("SERVERS_ON_DISK").is_some();
    let made = (has_room && !on_disk).then(|| builder().tempdir_in(MEMORY).ok()).flatten();
    made.unwrap_or_else(|| builder().tempdir().expect("a temporary directory"))
}

/// Copies a server's data directory.
fn snapshot(data: &std::path::Path) -> std::io::Result<tempfile::TempDir> {
    let copy = tempfile::tempdir()?;
    copy_files(data, copy.path())?;
    Ok(copy)
}

/// Replaces a server's data with a copy.
fn restore(copy: &std::path::Path, data: &std::path::Path) -> std::io::Result<()> {
    let _ = std::fs::remove_dir_all(data); // there may be none
    std::fs::create_dir(data)?;
    copy_files(copy, data)
}

/// Copies the files of one directory into another.
fn copy_files(from: &std::path::Path, to: &std::path::Path) -> std::io::Result<()> {
    for file in std::fs::read_dir(from)? {
        let file = file?;
        std::fs::copy(file.path(), to.join(file.file_name()))?;
    }
    Ok(())
}
