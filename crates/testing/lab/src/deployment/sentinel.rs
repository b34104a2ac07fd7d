//! A Redis master with two replicas, watched by three sentinels.

use std::sync::{Arc, OnceLock};

use fencepost_servers::{RedisServer, Reply, SentinelSet, sentinel_beside, set_up};
use rustix::process::Signal;
use tokio::runtime::Handle;

use super::{
    Deployment, Hardware, ServerFault, Side, not_possible,
    redis_admin::{Copies, execute, forgets_its_master, restart, takes_nothing},
};
use crate::{fault::signal, scenario::Stop};

#[derive(Debug)]
pub(super) struct Set {
    set: SentinelSet,
    copies: Copies,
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
        Ok(Arc::new(Self { set, copies: Copies::default(), first_master: OnceLock::new() }))
    }

    /// Applies `by` to the master, and waits until every sentinel names another one.
    fn replace_master(&self, by: impl FnOnce(&RedisServer) -> Result<(), Stop>) -> Result<(), Stop> {
        let master = self.set.master();
        by(master)?;
        self.set.await_other_master(self.set.known_at(master));
        Ok(())
    }

    /// Sends the signal to the sentinels too, so that they start no failover while the servers are frozen.
    fn all(&self, sent: Signal) -> Result<(), Stop> {
        self.set.sentinels().iter().chain(self.set.servers()).try_for_each(|server| signal(server.pid(), sent))
    }

    /// Pauses the writes of the replicas. The commands from their master then wait unprocessed.
    fn hold_replication(&self) -> Result<(), Stop> {
        self.set.replicas().try_for_each(takes_nothing)
    }

    /// Pauses the writes of the replica that the sentinels will promote. The other replica still confirms writes.
    fn hold_the_heir(&self) -> Result<(), Stop> {
        let mut replicas = self.set.replicas();
        let (Some(heir), Some(other)) = (replicas.next(), replicas.next()) else {
            return Err(Stop::NotInstalled("there are not two replicas".into()));
        };
        execute(heir, &["CONFIG", "SET", "replica-priority", "1"])?;
        execute(other, &["CONFIG", "SET", "replica-priority", "0"])?; // never to be promoted
        takes_nothing(heir)
    }

    /// Kills the master before the replicas continue, so that they lose the commands that were waiting.
    fn crash_master(&self) -> Result<(), Stop> {
        let replicas: Vec<&RedisServer> = self.set.replicas().collect();
        self.replace_master(|master| {
            master.kill();
            replicas.into_iter().try_for_each(forgets_its_master)
        })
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
        match fault {
            ServerFault::HoldReplication => self.hold_replication(),
            ServerFault::HoldTheHeir => self.hold_the_heir(),
            ServerFault::CrashMaster => self.crash_master(),
            ServerFault::FreezeLeader => self.replace_master(|master| signal(master.pid(), Signal::STOP)),
            ServerFault::CutOffLeader => self.replace_master(|master| {
                self.set.cut_off(master);
                Ok(())
            }),
            ServerFault::Freeze => self.all(Signal::STOP),
            ServerFault::Thaw => self.all(Signal::CONT),
            // The master is back before the sentinels notice its absence.
            ServerFault::Restart | ServerFault::RestartEmpty => {
                restart(self.set.master(), fault == ServerFault::Restart)
            }
            ServerFault::Snapshot => self.copies.take(self.set.servers()),
            ServerFault::Restore => {
                self.copies.put_back(self.set.servers())?;
                self.set.settle();
                Ok(())
            }
            ServerFault::FailOver => {
                self.set.fail_over();
                Ok(())
            }
            other => Err(not_possible(other, "a Sentinel set")),
        }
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
