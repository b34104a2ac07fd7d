//! A Redis Cluster: three masters with a replica each.

use std::sync::Arc;

use fencepost_servers::{ClusterSet, RedisServer, set_up};
use rustix::process::Signal;

use super::{
    Deployment, Hardware, ServerFault, not_possible,
    redis_admin::{Copies, execute, forgets_its_master, restart, takes_nothing},
};
use crate::{fault::signal, scenario::Stop, stage::LOCK};

#[derive(Debug)]
pub(super) struct Cluster {
    set: ClusterSet,
    copies: Copies,
}

impl Cluster {
    pub(super) fn start(hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
        let set: ClusterSet = set_up::CLUSTER.start_as(&[]);
        if hardware.for_a_storm {
            for node in set.nodes() {
                execute(node, &["CONFIG", "SET", "cluster-node-timeout", "60000"])?;
            }
        }
        Ok(Arc::new(Self { set, copies: Copies::default() }))
    }

    /// The slot of the lock of every scenario, whose name needs no encoding.
    fn slot(&self) -> u16 {
        self.set.slot_of(LOCK)
    }

    /// Applies `by` to the lock's master, and waits until another node is the master.
    fn replace_master(&self, by: impl FnOnce(&RedisServer) -> Result<(), Stop>) -> Result<(), Stop> {
        let slot = self.slot();
        let master = self.set.master_of(slot);
        by(master)?;
        self.set.await_other_master(slot, master.address());
        Ok(())
    }

    fn all(&self, sent: Signal) -> Result<(), Stop> {
        self.set.nodes().iter().try_for_each(|node| signal(node.pid(), sent))
    }
}

impl Deployment for Cluster {
    fn servers(&self) -> &dyn set_up::Servers {
        &self.set
    }

    /// A client notices a frozen master only after this timeout. The default of two seconds is longer than the
    /// scenarios wait.
    fn url(&self) -> String {
        format!("{}?timeout=1s", self.set.url())
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        match fault {
            ServerFault::HoldReplication => takes_nothing(self.set.replica_of(self.slot())),
            ServerFault::CrashMaster => {
                let replica = self.set.replica_of(self.slot());
                self.replace_master(|master| {
                    master.kill();
                    forgets_its_master(replica)
                })
            }
            ServerFault::FreezeLeader => self.replace_master(|master| signal(master.pid(), Signal::STOP)),
            ServerFault::FailOver => {
                self.set.fail_over(self.slot());
                Ok(())
            }
            ServerFault::Freeze => self.all(Signal::STOP),
            ServerFault::Thaw => self.all(Signal::CONT),
            // The master is back before the other nodes notice its absence.
            ServerFault::Restart | ServerFault::RestartEmpty => {
                restart(self.set.master_of(self.slot()), fault == ServerFault::Restart)?;
                // The restarted node reports the cluster as down until it has heard from a majority.
                self.set.settle();
                Ok(())
            }
            ServerFault::Snapshot => self.copies.take(self.set.nodes()),
            ServerFault::Restore => {
                self.copies.put_back(self.set.nodes())?;
                self.set.settle();
                Ok(())
            }
            other => Err(not_possible(other, "a Redis Cluster")),
        }
    }
}
