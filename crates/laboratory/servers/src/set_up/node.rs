//! One server of a set-up, and what an operator or a failure does to it.

use std::{
    io,
    path::{Path, PathBuf},
};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::{EtcdCluster, MysqlServer, PostgresServer, RedisServer, StoreServer, ZooKeeperServer};

/// A server that holds data. All methods block.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Node<'a> {
    /// A Redis server in any role.
    Redis(&'a RedisServer),
    /// A PostgreSQL server.
    Postgres(&'a PostgresServer),
    /// A server of MariaDB or MySQL.
    Mysql(&'a MysqlServer),
    /// The member of an etcd cluster with this number.
    Etcd(&'a EtcdCluster, usize),
    /// A ZooKeeper server.
    ZooKeeper(&'a ZooKeeperServer),
    /// The server of a store on the generic engine.
    Described(&'a dyn StoreServer),
}

/// A copy of one server's data. It can be restored once.
#[derive(Debug)]
pub struct Backup {
    path: PathBuf,
    /// Without it, the copy lies in the server's own directory.
    _folder: Option<TempDir>,
}

impl Node<'_> {
    /// Its process id while it runs.
    pub fn pid(self) -> Option<u32> {
        match self {
            Self::Redis(server) => server.pid(),
            Self::Postgres(server) => server.pid(),
            Self::Mysql(server) => server.pid(),
            Self::Etcd(cluster, member) => cluster.pid(member),
            Self::ZooKeeper(server) => server.pid(),
            Self::Described(server) => server.pid(),
        }
    }

    /// The seconds on its wall clock, if it reports them. etcd reports only the second of the day.
    pub fn seconds(self) -> Option<i64> {
        match self {
            Self::Redis(server) => server.seconds(),
            Self::Postgres(server) => {
                server.value("postgres", "SELECT extract(epoch FROM clock_timestamp())::bigint").parse().ok()
            }
            Self::Mysql(server) => server.try_sql("SELECT UNIX_TIMESTAMP()").ok()?.first()?.parse().ok(),
            Self::Etcd(cluster, member) => cluster.second_of_day(member),
            Self::ZooKeeper(_) | Self::Described(_) => None,
        }
    }

    /// Ends it as `kill -9` does. Its data stay.
    pub fn kill(self) {
        match self {
            Self::Redis(server) => server.kill(),
            Self::Postgres(server) => server.kill(),
            Self::Mysql(server) => server.kill(),
            Self::Etcd(cluster, member) => cluster.kill(member),
            Self::ZooKeeper(server) => server.kill(),
            Self::Described(server) => server.kill(),
        }
    }

    /// Starts it again on the same address, and waits until it answers. It does not wait for a member of etcd, which
    /// may need the others first.
    pub fn launch(self) {
        match self {
            Self::Redis(server) => server.launch(),
            Self::Postgres(server) => server.launch(),
            Self::Mysql(server) => server.launch(),
            Self::Etcd(cluster, member) => cluster.launch(member),
            Self::ZooKeeper(server) => server.launch(),
            Self::Described(server) => server.launch(),
        }
    }

    /// Kills it, and starts it again with the data that it had.
    pub fn restart(self) {
        self.kill();
        self.launch();
    }

    /// Kills it, and starts it again without data.
    ///
    /// # Errors
    /// If the data cannot be removed. The server then stays down.
    pub fn restart_empty(self) -> io::Result<()> {
        self.kill();
        match self {
            Self::Redis(server) => server.forget(),
            Self::Postgres(server) => server.forget()?,
            Self::Etcd(cluster, member) => cluster.forget(member),
            Self::ZooKeeper(server) => server.forget(),
            Self::Mysql(_) | Self::Described(_) => return Err(io::ErrorKind::Unsupported.into()),
        }
        self.launch();
        Ok(())
    }

    /// Stops it as a frozen machine would stop: connections stay open and nothing is answered.
    pub fn freeze(self) {
        match self {
            Self::Postgres(server) => server.freeze(), // with all its processes
            Self::Etcd(cluster, member) => cluster.pause(member),
            _ => self.signal(Signal::STOP),
        }
    }

    /// Resumes it after a freeze.
    pub fn thaw(self) {
        match self {
            Self::Postgres(server) => server.thaw(),
            _ => self.signal(Signal::CONT),
        }
    }

    fn signal(self, signal: Signal) {
        let pid = self.pid().and_then(|pid| Pid::from_raw(pid.cast_signed())).expect("the server runs");
        kill_process(pid, signal).expect("a signal to our own child");
    }

    pub(super) fn back_up(self) -> io::Result<Backup> {
        let beside_data = |path| Backup { path, _folder: None };
        let in_folder = |folder: TempDir| Backup { path: folder.path().to_owned(), _folder: Some(folder) };
        Ok(match self {
            Self::Redis(server) => in_folder(server.snapshot()?),
            Self::Postgres(server) => beside_data(server.back_up()),
            Self::Mysql(server) => beside_data(server.back_up()),
            Self::Etcd(cluster, _) => beside_data(cluster.snapshot()),
            Self::ZooKeeper(server) => in_folder(server.snapshot()?),
            Self::Described(server) => in_folder(server.back_up()?),
        })
    }

    /// Replaces the data of a killed server.
    pub(super) fn restore(self, backup: &Backup) -> io::Result<()> {
        let copy: &Path = &backup.path;
        match self {
            Self::Redis(server) => server.restore(copy)?,
            Self::Postgres(server) => server.restore(copy)?,
            Self::Mysql(server) => server.restore(copy)?,
            Self::Etcd(cluster, member) => cluster.restore_member(member, copy),
            Self::ZooKeeper(server) => server.restore(copy)?,
            Self::Described(server) => server.restore(copy)?,
        }
        Ok(())
    }
}
