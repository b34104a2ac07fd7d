//! One MariaDB server.

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use fencepost_servers::{MysqlServer, set_up};

use super::{Deployment, Hardware, Machine, ServerFault, no_snapshot};
use crate::scenario::Stop;

#[derive(Debug)]
pub(super) struct Server {
    server: MysqlServer,
    machine: Machine,
    snapshot: OnceLock<PathBuf>,
}

impl Server {
    pub(super) fn start(hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
        let mut machine = Machine::new(hardware, 0)?;
        // A storm makes writes slow at the binary log.
        let settings: &[&str] = if hardware.for_a_storm { &["log-bin=binlog", "server-id=1"] } else { &[] };
        let start = || set_up::MARIADB.start_as(settings);
        let server = machine.start(|_| start(), |_| start(), |clock| MysqlServer::start_on_with(clock, settings));
        Ok(Arc::new(Self { server, machine, snapshot: OnceLock::new() }))
    }

    /// The time by its wall clock.
    fn seconds(&self) -> Option<i64> {
        self.server.try_sql("SELECT UNIX_TIMESTAMP()").ok()?.first()?.parse().ok()
    }
}

impl Deployment for Server {
    fn servers(&self) -> &dyn set_up::Servers {
        &self.server
    }

    fn shows(&self, fault: ServerFault) -> Result<Option<String>, Stop> {
        Ok(self.machine.shows(fault, self.server.pid(), || self.seconds()))
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        match fault {
            ServerFault::Restart => {
                self.server.kill();
                self.server.launch();
            }
            ServerFault::ReadOnly | ServerFault::Writable => {
                self.server.sql(&format!("SET GLOBAL read_only = {}", fault == ServerFault::ReadOnly));
            }
            ServerFault::Snapshot => drop(self.snapshot.get_or_init(|| self.server.back_up())),
            ServerFault::Restore => {
                let snapshot = self.snapshot.get().ok_or_else(no_snapshot)?;
                self.server.kill();
                self.server.restore(snapshot)?;
                self.server.launch();
            }
            _ => {
                let pid = self.server.pid();
                let time = || self.seconds();
                return self.machine.inflict(fault, pid, time, "a MariaDB server");
            }
        }
        Ok(())
    }
}
