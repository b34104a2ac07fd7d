//! The faults that restart servers: with their data, without data, or with the data of a snapshot.

use std::sync::OnceLock;

use fencepost_servers::set_up::{Backup, Node, Servers};

use super::server_fault::ServerFault;
use crate::stop::Stop;

/// Restarts one of these servers, without its data if that is the fault. Then waits until all are ready.
pub(super) fn restart(servers: &dyn Servers, node: Node<'_>, fault: ServerFault) -> Result<(), Stop> {
    if fault == ServerFault::RestartEmpty {
        node.restart_empty()?
    } else {
        node.restart()
    }
    servers.await_ready();
    Ok(())
}

/// The first copy that a scenario has taken of its servers' data.
#[derive(Debug, Default)]
pub(super) struct Snapshot(OnceLock<Vec<Backup>>);

impl Snapshot {
    pub(super) fn take(&self, servers: &dyn Servers) -> Result<(), Stop> {
        if self.0.get().is_none() {
            let backups = servers.back_up_all()?;
            self.0.get_or_init(|| backups);
        }
        Ok(())
    }

    pub(super) fn restore(&self, servers: &dyn Servers) -> Result<(), Stop> {
        let backups = self.0.get().ok_or_else(|| Stop::NotInstalled("there is no snapshot".into()))?;
        Ok(servers.restore_all(backups)?)
    }
}
