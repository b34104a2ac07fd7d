//! One ZooKeeper server.

use std::sync::{Arc, OnceLock};

use fencepost_servers::{ZooKeeperServer, set_up};
use tempfile::TempDir;

use super::{Deployment, Hardware, Machine, ServerFault, no_snapshot};
use crate::scenario::Stop;

/// The size of the small disk, with room for a snapshot and a few logs.
const SMALL: u64 = 4 << 20;

#[derive(Debug)]
pub(super) struct Server {
    server: ZooKeeperServer,
    machine: Machine,
    snapshot: OnceLock<TempDir>,
}

impl Server {
    pub(super) fn start(hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
        let mut machine = Machine::new(hardware, SMALL)?;
        let server =
            machine.start(ZooKeeperServer::start_on_disk, ZooKeeperServer::start_in, ZooKeeperServer::start_on);
        Ok(Arc::new(Self { server, machine, snapshot: OnceLock::new() }))
    }

    /// Writes until the server has used up the space that it preallocated for its log.
    fn use_up_the_log(&self) -> Result<(), Stop> {
        let admin = self.server.admin();
        admin.create("/filling", b"").map_err(|refused| Stop::NotInstalled(format!("{refused:?}")))?;
        match (0..500).all(|_| admin.takes("/filling", 10_000)) {
            true => Err(Stop::NotInstalled("it takes 5 MB and is not full".to_owned())),
            false => Ok(()),
        }
    }
}

impl Deployment for Server {
    fn servers(&self) -> &dyn set_up::Servers {
        &self.server
    }

    /// ZooKeeper does not report its time.
    fn shows(&self, fault: ServerFault) -> Result<Option<String>, Stop> {
        Ok(self.machine.shows(fault, self.server.pid(), || None))
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        let machine = |fault| self.machine.inflict(fault, self.server.pid(), || None, "a ZooKeeper server");
        match fault {
            ServerFault::Fill => {
                machine(fault)?;
                return self.use_up_the_log();
            }
            // A server whose disk is full has ended itself.
            ServerFault::Clear => {
                machine(fault)?;
                self.server.kill();
            }
            ServerFault::Restart => self.server.kill(),
            ServerFault::RestartEmpty => {
                self.server.kill();
                self.server.forget();
            }
            ServerFault::Snapshot => {
                let copy = self.server.snapshot()?;
                self.snapshot.get_or_init(|| copy);
                return Ok(());
            }
            ServerFault::Restore => {
                let snapshot = self.snapshot.get().ok_or_else(no_snapshot)?;
                self.server.kill();
                self.server.restore(snapshot.path())?;
            }
            _ => return machine(fault),
        }
        self.server.launch();
        Ok(())
    }
}
