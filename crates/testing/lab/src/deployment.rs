//! The deployments: each starts the servers of one set-up on the laboratory's hardware, and makes faults there.

mod cluster;
mod described;
mod etcd;
mod etcd_cluster;
mod file;
mod machine;
mod mysql;
mod mysql_semisync;
mod pgbouncer;
mod postgres;
mod postgres_standby;
mod redis;
mod redis_admin;
mod redlock;
mod sentinel;
mod zookeeper;
mod zookeeper_ensemble;

use std::{fmt, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use fencepost::{Error, LockName, Namespace, claim::Forced, clock::BootClock, registry, store::Store};
use fencepost_servers::{
    Lan, Network, Place, Side, StoreServer, installed,
    set_up::{Entrance, MysqlPair, Servers},
};
use tokio::runtime::Handle;

pub(crate) use self::machine::Hardware;
use self::machine::Machine;
pub(crate) use self::redis_admin::{execute, forgets_its_master, takes_nothing};

use crate::{
    scenario::Stop,
    stage::{LOCK, no_cut, nothing_to_cut, reaches},
    topology::Topology,
};

/// A fault at a store's servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServerFault {
    /// Stops the server (SIGSTOP).
    Freeze,
    /// Resumes it (SIGCONT).
    Thaw,
    /// Kills it (SIGKILL) and starts it again with the data that it had.
    Restart,
    /// Kills it and starts it again without data. If there are several servers, only one of them.
    RestartEmpty,
    /// Moves its wall clock forward by an hour.
    JumpClock,
    /// Sets its wall clock back by a few seconds.
    SetClockBack,
    /// Stops replication to all replicas.
    HoldReplication,
    /// Stops replication to the replica that would become master.
    HoldTheHeir,
    /// An administrator cancels the statements that wait for a replica.
    CancelWaits,
    /// Stops the leader (SIGSTOP), and waits until another server leads.
    FreezeLeader,
    /// Cuts the leader off from the other servers, but not from clients. Waits until another server leads.
    CutOffLeader,
    /// The same for a follower, by relays.
    CutOffFollower,
    /// Makes each sync of the leader's disk take seconds.
    SlowDisk,
    /// Makes each write take [`SLOW_WRITE`].
    SlowWrites,
    /// Lets writes run at full speed again.
    QuickWrites,
    /// Fills the server's memory or disk.
    Fill,
    /// Makes room again.
    Clear,
    /// Kills the leader, and waits until another server leads.
    CrashMaster,
    /// Brings back the server that was killed, stopped or cut off by relays.
    Rejoin,
    /// Makes the server refuse writes.
    ReadOnly,
    /// Lets it accept writes again.
    Writable,
    /// Takes a snapshot of the store's data.
    Snapshot,
    /// Restores the snapshot, as an administrator restores a backup.
    Restore,
    /// An administrator makes another server the master. The old one goes on running.
    FailOver,
    /// An administrator ends the holders' sessions.
    EndSessions,
    /// An administrator breaks the scenario's lock.
    Break,
}

impl ServerFault {
    /// Its name in the history.
    pub(crate) fn word(self) -> &'static str {
        match self {
            ServerFault::Freeze | ServerFault::Thaw => "frozen (SIGSTOP)",
            ServerFault::Restart => "killed and restarted",
            ServerFault::RestartEmpty => "killed and restarted without data",
            ServerFault::JumpClock => "wall clock + 1 h",
            ServerFault::SetClockBack => "wall clock - 6 s",
            ServerFault::HoldReplication => "replication held back",
            ServerFault::HoldTheHeir => "replication to one replica held back",
            ServerFault::CancelWaits => "the wait for the standby cancelled",
            ServerFault::FreezeLeader => "leader frozen (SIGSTOP), another leads",
            ServerFault::CutOffLeader => "leader cut off, another leads",
            ServerFault::CutOffFollower => "follower cut off",
            ServerFault::SlowDisk => "leader's disk slow (fdatasync + 2.5 s)",
            ServerFault::SlowWrites | ServerFault::QuickWrites => "writes take 3 s",
            ServerFault::Fill | ServerFault::Clear => "full",
            ServerFault::CrashMaster => "leader killed, another leads",
            ServerFault::Rejoin => "the old leader returns",
            ServerFault::ReadOnly | ServerFault::Writable => "read-only",
            ServerFault::Snapshot => "snapshot taken",
            ServerFault::Restore => "snapshot restored",
            ServerFault::FailOver => "planned failover",
            ServerFault::EndSessions => "sessions ended by an administrator",
            ServerFault::Break => "lock broken by force",
        }
    }
}

/// As on a disk that stalls, or behind an admission webhook of Kubernetes that times out.
pub(crate) const SLOW_WRITE: Duration = Duration::from_secs(3);

/// The URL option that turns Redlock's restart guard off.
pub(crate) const UNGUARDED: &str = "&restart_guard=0";

/// A relay in front of a store, for one client. It ends when dropped.
#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) network: Network,
    /// The store's URL through the relay.
    pub(crate) url: String,
    _entrance: Entrance,
}

/// The servers of a store, or its directory. They end when dropped.
pub(crate) trait Deployment: fmt::Debug + Send + Sync {
    fn servers(&self) -> &dyn Servers;

    /// Adds the options that all its URLs have.
    fn with_options(&self, url: String) -> String {
        url
    }

    /// Its URL for clients.
    fn url(&self) -> String {
        self.with_options(self.servers().store_url())
    }

    /// The address of its server, if there is only one.
    fn address(&self) -> Option<SocketAddr> {
        <[_; 1]>::try_from(self.servers().addresses()).ok().map(|[only]| only)
    }

    /// Its server, if the store has a description. All such stores speak HTTP.
    fn described(&self) -> Option<&dyn StoreServer> {
        None
    }

    /// A new relay for one client. Blocks.
    ///
    /// # Errors
    /// If the store has no network, or no port is free.
    fn route(&self) -> Result<Route, Stop> {
        let network = Handle::current().block_on(self.servers().relay())?;
        let entrance = self.servers().through(&network);
        Ok(Route { url: self.with_options(entrance.url.clone()), network, _entrance: entrance })
    }

    /// Its URL for clients that know only one server.
    fn url_of_one(&self) -> String {
        self.url()
    }

    /// The URL of a replica.
    ///
    /// # Errors
    /// [`Stop::NotInstalled`] if there is none.
    fn url_of_replica(&self) -> Result<String, Stop> {
        Err(Stop::NotInstalled("there is no replica here".into()))
    }

    /// Its URL for clients on one side of a partition. The first leader is on the far side. Blocks.
    ///
    /// # Errors
    /// [`Stop::NotInstalled`] if no partition is possible.
    fn url_from(&self, side: Side) -> Result<String, Stop> {
        Err(Stop::NotInstalled(format!("no partition is possible here, so that there is no {side:?} side")))
    }

    /// The logs of its servers, by their names.
    fn logs(&self) -> Vec<(String, String)> {
        self.servers().logs()
    }

    /// A description that changes when the fault takes effect. `None` if nothing shows the fault. Blocks.
    ///
    /// # Errors
    /// If the state cannot be read.
    fn shows(&self, _fault: ServerFault) -> Result<Option<String>, Stop> {
        Ok(None)
    }

    /// Makes the fault. Blocks.
    ///
    /// # Errors
    /// [`Stop::NotInstalled`] if this store cannot have it.
    fn inflict(&self, fault: ServerFault) -> Result<(), Stop>;
}

/// Starts a store. Blocks.
///
/// # Errors
/// [`Stop::Missing`] names the package that has to be installed.
pub(crate) fn start(kind: Topology, hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
    let feature = match kind {
        Topology::Described(store) => store.feature,
        _ => kind.set_up().scheme,
    };
    if !kind.is_built_in() {
        return Err(Stop::Missing(format!(
            "this build has no {} store: add the Cargo feature `{feature}`",
            kind.title()
        )));
    }
    if let Some(advice) = kind.set_up().missing() {
        return Err(Stop::Missing(advice.to_owned()));
    }
    let lan = hardware.lan.as_ref();
    match kind {
        Topology::File => file::Directory::start(hardware),
        Topology::Postgres | Topology::PostgresSession => postgres::Server::start(kind.set_up(), hardware),
        Topology::PostgresStandby => postgres_standby::Pair::asynchronous(lan),
        Topology::PostgresSynchronous => postgres_standby::Pair::synchronous(lan),
        Topology::PgBouncer => pgbouncer::start(hardware),
        Topology::Mysql => mysql::Server::start(hardware),
        Topology::MysqlSemisync => Ok(Arc::new(kind.set_up().start_as::<MysqlPair>(&[]))),
        Topology::Described(store) => described::Server::start(store, hardware),
        Topology::Etcd => etcd::Member::start(hardware),
        Topology::EtcdCluster => etcd_cluster::Members::start(lan),
        Topology::ZooKeeper => zookeeper::Server::start(hardware),
        Topology::ZooKeeperEnsemble => zookeeper_ensemble::Servers::start(hardware),
        Topology::Redis => redis::Server::start(hardware),
        Topology::Sentinel => sentinel::Set::start(hardware),
        Topology::Cluster => cluster::Cluster::start(hardware),
        Topology::Redlock => redlock::Servers::start(),
    }
}

/// A host for one server. Without a network of hosts, it is this machine.
fn place(lan: Option<&Lan>) -> Result<Place, Stop> {
    let host = lan.map(Lan::host).transpose().map_err(Stop::NotInstalled)?;
    Ok(host.map_or_else(Place::default, |host| Place::on(Arc::new(host))))
}

/// A host for each of three servers.
fn places(lan: &Lan) -> Result<Vec<Place>, Stop> {
    (0..3).map(|_| place(Some(lan))).collect()
}

/// Separates the two sides of a network, calls `then`, and checks that no connection crosses the cut.
fn split(lan: &Lan, from: &Place, to: SocketAddr, then: impl FnOnce() -> Result<(), Stop>) -> Result<(), Stop> {
    let host = from.host().ok_or_else(|| Stop::NotInstalled("the server is on no host of its own".to_owned()))?;
    if !reaches(host, to)? {
        return Err(nothing_to_cut());
    }
    lan.split().map_err(Stop::NotInstalled)?;
    then()?;
    if reaches(host, to)? { Err(no_cut()) } else { Ok(()) }
}

/// Moves a server to the far side of its network, if it has a host of its own.
fn move_away(place: &Place) -> Result<(), Stop> {
    place.host().map_or(Ok(()), |host| host.stand_on(Side::Far).map_err(Stop::NotInstalled))
}

/// Looks for a program. If it is missing, the verdict is NOT-RUN and names the package.
pub(crate) fn needs(program: &str, package: &str) -> Result<(), Stop> {
    let missing = || Stop::Missing(format!("{program} is not installed: install the package {package}"));
    installed(program).map(drop).ok_or_else(missing)
}

/// All executables of this name on the path, in its order.
pub(crate) fn all_found(executable: &str) -> impl Iterator<Item = PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let files = std::env::split_paths(&path).map(|folder| folder.join(executable));
    files.filter(|file| file.is_file()).collect::<Vec<_>>().into_iter()
}

/// An administrator breaks a lock, as `fencepost break` does.
fn break_by_force(url: &str) -> Result<(), Stop> {
    match at_the_store(url, async |store, lock| store.force(lock, None).await)? {
        Forced::Broken(_) => Ok(()),
        other => Err(Stop::Failed(format!("the lock could not be broken: {other:?}"))),
    }
}

/// Calls the store once, with a client of its own. Blocks.
fn at_the_store<A>(url: &str, ask: impl AsyncFnOnce(&dyn Store, &LockName) -> Result<A, Error>) -> Result<A, Stop> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let answer = runtime.block_on(async {
        let store = registry::open_store(url, Namespace::default(), BootClock::shared()).await?;
        ask(&*store, &LockName::new(LOCK)?).await
    });
    answer.map_err(|error| Stop::Failed(error.to_string()))
}

/// The holders of a lock, in words.
fn holders(url: &str) -> Result<String, Stop> {
    let states = at_the_store(url, async |store, lock| store.inspect(Some(lock)).await)?;
    let holders = states.into_iter().flat_map(|state| state.holders);
    Ok(format!("held by {:?}", holders.map(|holder| holder.claimant.labels).collect::<Vec<_>>()))
}

fn no_snapshot() -> Stop {
    Stop::NotInstalled("there is no snapshot".into())
}

fn not_possible(fault: ServerFault, on: &str) -> Stop {
    Stop::NotInstalled(format!("\"{}\" means nothing on {on}", fault.word()))
}
