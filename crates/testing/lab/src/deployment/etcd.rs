//! One etcd member.

use std::{
    path::PathBuf,
    slice,
    sync::{Arc, OnceLock},
};

use fencepost_servers::{EtcdCluster, Place, set_up};

use super::{Deployment, Hardware, Machine, ServerFault, no_snapshot};
use crate::scenario::Stop;

/// A small quota, so that the store fills up quickly.
const QUOTA: &str = "--quota-backend-bytes=4194304";

#[derive(Debug)]
pub(super) struct Member {
    cluster: EtcdCluster,
    machine: Machine,
    snapshot: OnceLock<PathBuf>,
}

impl Member {
    pub(super) fn start(hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
        let mut machine = Machine::new(hardware, 0)?;
        let settings: &[&str] = if hardware.for_a_storm { &[] } else { &[QUOTA] };
        let on_host = |place: &Place| EtcdCluster::start_in(slice::from_ref(place), settings);
        let cluster =
            machine.start(|_| set_up::ETCD.start_as(settings), on_host, |clock| EtcdCluster::start_on(clock, settings));
        Ok(Arc::new(Self { cluster, machine, snapshot: OnceLock::new() }))
    }
}

impl Deployment for Member {
    fn servers(&self) -> &dyn set_up::Servers {
        &self.cluster
    }

    fn shows(&self, fault: ServerFault) -> Result<Option<String>, Stop> {
        Ok(match fault {
            ServerFault::Fill | ServerFault::Clear => {
                Some(format!("alarms: {}", self.cluster.etcdctl(&["alarm", "list"])))
            }
            _ => self.machine.shows(fault, self.cluster.pid(0), || self.cluster.second_of_day(0)),
        })
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        match fault {
            ServerFault::Restart | ServerFault::RestartEmpty => {
                self.cluster.kill(0);
                if fault == ServerFault::RestartEmpty {
                    self.cluster.forget(0);
                }
                self.cluster.launch(0);
                self.cluster.wait_for(0);
            }
            ServerFault::Fill => self.cluster.fill().map_err(Stop::NotInstalled)?,
            ServerFault::Clear => self.cluster.clear(),
            ServerFault::Snapshot => drop(self.snapshot.get_or_init(|| self.cluster.snapshot())),
            ServerFault::Restore => self.cluster.restore(self.snapshot.get().ok_or_else(no_snapshot)?),
            _ => {
                let pid = self.cluster.pid(0);
                let time = || self.cluster.second_of_day(0);
                self.machine.inflict(fault, pid, time, "an etcd member")?;
            }
        }
        Ok(())
    }
}
