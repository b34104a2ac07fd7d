//! A Redis Cluster: three masters with a replica each.

use std::sync::Arc;

use fencepost_servers::{
    ClusterSet, RedisServer,
    set_up::{self, Node},
};
use fencepost_workload::{LOCKS, SEMAPHORE};

use super::{
    data::{Snapshot, restart},
    hardware::Hardware,
    interface::Deployment,
    server_fault::{ServerFault, not_possible},
};
use crate::{lock::LOCK, stop::Stop};

#[derive(Debug)]
pub(super) struct Cluster {
    set: ClusterSet,
    snapshot: Snapshot,
}

impl Cluster {
    pub(super) fn start(hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
        let set: ClusterSet = set_up::CLUSTER.start_as(&[]);
        if hardware.for_a_storm {
            for node in set.nodes() {
                node.execute(&["CONFIG", "SET", "cluster-node-timeout", "60000"]).map_err(Stop::NotInstalled)?;
            }
        }
        Ok(Arc::new(Self { set, snapshot: Snapshot::default() }))
    }

    /// The slot of the lock of every scenario, whose name needs no encoding.
    fn slot(&self) -> u16 {
        self.set.slot_of(LOCK)
    }

    /// The next master after that of the storm's first lock, and those slots of the storm's locks that it lacks. The
    /// answer stays the same until the move ends.
    fn next_move(&self) -> (&RedisServer, Vec<u16>) {
        let slots: Vec<_> = LOCKS.into_iter().chain([SEMAPHORE]).map(|name| self.set.slot_of(name)).collect();
        let masters: Vec<_> = self.set.masters().collect();
        let has = |master: &RedisServer, slot| self.set.master_of(slot).address() == master.address();
        let present = masters.iter().position(|master| has(master, slots[0])).unwrap_or_default();
        let to = masters[(present + 1) % masters.len()];
        (to, slots.into_iter().filter(|slot| !has(to, *slot)).collect())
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
        let Self { set, snapshot } = self;
        match fault {
            ServerFault::HoldReplication => {
                set.replica_of(self.slot()).hold_replication().map_err(Stop::NotInstalled)?
            }
            ServerFault::CrashMaster => set.crash_master(self.slot()).map_err(Stop::NotInstalled)?,
            ServerFault::FreezeLeader => set.freeze_master(self.slot()),
            ServerFault::FailOver => set.fail_over(self.slot()),
            ServerFault::Freeze => set.nodes().iter().for_each(RedisServer::freeze),
            ServerFault::Thaw => set.nodes().iter().for_each(RedisServer::thaw),
            // The master is back before the other nodes notice its absence.
            ServerFault::Restart | ServerFault::RestartEmpty => {
                restart(set, Node::Redis(set.master_of(self.slot())), fault)?
            }
            ServerFault::MoveSlots => {
                let (to, slots) = self.next_move();
                for slot in slots {
                    set.begin_moving(slot, to);
                }
            }
            ServerFault::FinishMove => {
                let (to, slots) = self.next_move();
                for slot in slots {
                    set.move_keys(slot, to);
                    set.finish_moving(slot, to);
                    set.await_agreement(slot, to);
                }
            }
            ServerFault::Snapshot => snapshot.take(set)?,
            ServerFault::Restore => snapshot.restore(set)?,
            other => return Err(not_possible(other, "a Redis Cluster")),
        }

        Ok(())
    }
}
