//! The deployments: each starts the servers of one set-up on the laboratory's hardware, and makes faults there.
//!
//! `fencepost_servers::set_up` restarts, wipes and restores the servers, and makes them fail over. A deployment chooses
//! the server for a fault, and shows whether the fault took effect.

mod cluster;
mod data;
mod described;
mod ensemble;
mod etcd;
mod file;
mod hardware;
mod interface;
mod machine;
mod mysql;
mod postgres;
mod postgres_standby;
mod redis;
mod redlock;
mod sentinel;
mod server_fault;
mod zookeeper;

use std::sync::Arc;

use fencepost_servers::set_up::MysqlPair;

pub(crate) use self::{
    hardware::Hardware,
    interface::{Deployment, Route},
    redlock::UNGUARDED,
    server_fault::{SLOW_WRITE, ServerFault},
};
use crate::{stop::Stop, topology::Topology};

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
        Topology::PgBouncer => postgres::start_pooled(hardware),
        Topology::Mysql => mysql::start(hardware),
        Topology::MysqlSemisync => Ok(Arc::new(kind.set_up().start_as::<MysqlPair>(&[]))),
        Topology::Described(store) => described::Server::start(store, hardware),
        Topology::Etcd => etcd::start(hardware),
        Topology::EtcdCluster => ensemble::start_etcd(hardware),
        Topology::ZooKeeper => zookeeper::start(hardware),
        Topology::ZooKeeperEnsemble => ensemble::start_zookeeper(hardware),
        Topology::Redis => redis::start(hardware),
        Topology::Sentinel => sentinel::Set::start(hardware),
        Topology::Cluster => cluster::Cluster::start(hardware),
        Topology::Redlock => redlock::Servers::start(),
    }
}
