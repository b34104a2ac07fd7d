//! A Redis master with two replicas, watched by three sentinels.

use std::sync::{Arc, OnceLock};

use fencepost_servers::{
    RedisServer, Reply, SentinelSet, Side, sentinel_beside,
    set_up::{self, Node},
};
use tokio::runtime::Handle;

use super::{
    data::{Snapshot, restart},
    hardware::Hardware,
    interface::Deployment,
    server_fault::{ServerFault, not_possible},
};
use crate::stop::Stop;

#[derive(Debug)]
pub(super) struct Set {
    set: SentinelSet,
    snapshot: Snapshot,
    /// An extra sentinel and its URL. It leads clients to the first master directly, not through the master's relay.
    first_master: OnceLock<(RedisServer, String)>,
}

impl Set {
    pub(super) fn start(hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
        // The servers reach each other through relays. So the laboratory can cut off a master together with the clients
        // that know its direct address.
        let set = Handle::current().block_on(SentinelSet::start_apart());
        if hardware.for_a_storm {
            set.never_fail_over();
        }
        Ok(Arc::new(Self { set, snapshot: Snapshot::default(), first_master: OnceLock::new() }))
    }
}

impl Deployment for Set {
    fn servers(&self) -> &dyn set_up::Servers {
        &self.set
    }

    fn url_of_one(&self) -> String {
        self.set.master().url()
    }

    /// The far side has only the first master.
    fn url_from(&self, side: Side) -> Result<String, Stop> {
        Ok(match side {
            Side::Far => self.first_master.get_or_init(|| sentinel_beside(self.set.master().address())).1.clone(),
            Side::Near => self.set.url(),
        })
    }

    fn shows(&self, fault: ServerFault) -> Result<Option<String>, Stop> {
        Ok(match fault {
            ServerFault::HoldReplication | ServerFault::HoldTheHeir => {
                let heir =
                    self.set.replicas().next().ok_or_else(|| Stop::NotInstalled("there is no replica".into()))?;
                Some(format!("the replica takes what its master sends: {}", takes(heir, self.set.master())?))
            }
            ServerFault::CrashMaster
            | ServerFault::FreezeLeader
            | ServerFault::CutOffLeader
            | ServerFault::FailOver => Some(format!("the master is {}", self.set.master().address())),
            _ => None,
        })
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        let Self { set, snapshot, .. } = self;
        // The sentinels freeze too, so that they start no failover meanwhile.
        let all = set.sentinels().iter().chain(set.servers());

        match fault {
            ServerFault::Freeze => all.for_each(RedisServer::freeze),
            ServerFault::Thaw => all.for_each(RedisServer::thaw),
            ServerFault::HoldReplication => set.hold_replication().map_err(Stop::NotInstalled)?,
            ServerFault::HoldTheHeir => set.hold_the_heir().map_err(Stop::NotInstalled)?,
            ServerFault::CrashMaster => set.crash_master().map_err(Stop::NotInstalled)?,
            ServerFault::FreezeLeader => set.replace_master(RedisServer::freeze),
            ServerFault::CutOffLeader => set.replace_master(|master| set.cut_off(master)),
            ServerFault::FailOver => set.fail_over(),
            // The master is back before the sentinels notice its absence.
            ServerFault::Restart | ServerFault::RestartEmpty => restart(set, Node::Redis(set.master()), fault)?,
            ServerFault::Snapshot => snapshot.take(set)?,
            ServerFault::Restore => {
                snapshot.restore(set)?;
                set.settle();
            }
            other => return Err(not_possible(other, "a Sentinel set")),
        }

        Ok(())
    }
}

/// Whether the replica processes commands from its master. It tests that with a `PUBLISH`, which changes no data.
fn takes(replica: &RedisServer, master: &RedisServer) -> Result<bool, Stop> {
    let taken = || {
        let Reply::Text(info) = replica.try_command(&["INFO", "replication"])? else { return Ok(None) };
        Ok::<_, Stop>(info.lines().find_map(|line| line.strip_prefix("slave_repl_offset:")).map(str::to_owned))
    };
    let before = taken()?;
    master.try_command(&["PUBLISH", "fencepost-lab", "x"])?;
    for _ in 0..30 {
        if taken()? != before {
            return Ok(true);
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    Ok(false)
}
