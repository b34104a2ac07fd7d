//! One etcd member.

use std::{slice, sync::Arc};

use fencepost_servers::{
    EtcdCluster, Place,
    set_up::{self, Servers},
};

use super::{
    hardware::Hardware,
    interface::Deployment,
    machine::{Machine, Single},
    server_fault::ServerFault,
};
use crate::stop::Stop;

/// A small quota, so that the store fills up quickly.
const QUOTA: &str = "--quota-backend-bytes=4194304";

pub(super) fn start(hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
    let mut machine = Machine::new("an etcd member", hardware, 0)?;
    let settings: &[&str] = if hardware.for_a_storm { &[] } else { &[QUOTA] };
    let on_host = |place: &Place| EtcdCluster::start_in(slice::from_ref(place), settings);
    let server =
        machine.start(|_| set_up::ETCD.start_as(settings), on_host, |clock| EtcdCluster::start_on(clock, settings));
    Ok(Arc::new(Single { server, machine }))
}

impl Deployment for Single<EtcdCluster> {
    fn servers(&self) -> &dyn Servers {
        &self.server
    }

    fn shows(&self, fault: ServerFault) -> Result<Option<String>, Stop> {
        Ok(match fault {
            ServerFault::Fill | ServerFault::Clear => {
                Some(format!("alarms: {}", self.server.etcdctl(&["alarm", "list"])))
            }
            _ => self.machine.shows(self.servers(), fault),
        })
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        match fault {
            ServerFault::Fill => self.server.fill().map_err(Stop::NotInstalled)?,
            ServerFault::Clear => self.server.clear(),
            _ => self.machine.inflict(self.servers(), fault)?,
        }
        Ok(())
    }
}
