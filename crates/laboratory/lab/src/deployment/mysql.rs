//! One MariaDB server, or a primary of Oracle's MySQL with its semi-synchronous replica.

use std::sync::Arc;

use fencepost_servers::{
    MysqlServer,
    set_up::{self, MysqlPair, Servers},
};

use super::{
    hardware::Hardware,
    interface::Deployment,
    machine::{Machine, Single},
    server_fault::{ServerFault, not_possible},
};
use crate::stop::Stop;

pub(super) fn start(hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
    let mut machine = Machine::new("a MariaDB server", hardware, 0)?;
    // A storm makes writes slow at the binary log.
    let settings: &[&str] = if hardware.for_a_storm { &["log-bin=binlog", "server-id=1"] } else { &[] };
    let start = || set_up::MARIADB.start_as(settings);
    let server = machine.start(|_| start(), |_| start(), |clock| MysqlServer::start_on_with(clock, settings));
    Ok(Arc::new(Single { server, machine }))
}

impl Deployment for Single<MysqlServer> {
    fn servers(&self) -> &dyn Servers {
        &self.server
    }

    fn shows(&self, fault: ServerFault) -> Result<Option<String>, Stop> {
        Ok(self.machine.shows(self.servers(), fault))
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        match fault {
            ServerFault::ReadOnly | ServerFault::Writable => {
                self.server.sql(&format!("SET GLOBAL read_only = {}", fault == ServerFault::ReadOnly));
                Ok(())
            }
            _ => self.machine.inflict(self.servers(), fault),
        }
    }
}

impl Deployment for MysqlPair {
    fn servers(&self) -> &dyn Servers {
        self
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        match fault {
            // All commits wait meanwhile.
            ServerFault::Freeze => self.replica.freeze(),
            ServerFault::Thaw => self.replica.thaw(),
            ServerFault::CrashMaster => self.crash_primary(),
            ServerFault::Rejoin => self.primary.launch(),
            other => return Err(not_possible(other, "MySQL with a replica")),
        }
        Ok(())
    }
}
