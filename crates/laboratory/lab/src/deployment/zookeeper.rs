//! One ZooKeeper server.

use std::sync::Arc;

use fencepost_servers::{
    ZooKeeperServer,
    set_up::{Node, Servers},
};

use super::{
    hardware::Hardware,
    interface::Deployment,
    machine::{Machine, Single},
    server_fault::ServerFault,
};
use crate::stop::Stop;

/// The size of the small disk, with room for a snapshot and a few logs.
const SMALL: u64 = 4 << 20;

pub(super) fn start(hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
    let mut machine = Machine::new("a ZooKeeper server", hardware, SMALL)?;
    let server = machine.start(ZooKeeperServer::start_on_disk, ZooKeeperServer::start_in, ZooKeeperServer::start_on);
    Ok(Arc::new(Single { server, machine }))
}

impl Deployment for Single<ZooKeeperServer> {
    fn servers(&self) -> &dyn Servers {
        &self.server
    }

    fn shows(&self, fault: ServerFault) -> Result<Option<String>, Stop> {
        Ok(self.machine.shows(self.servers(), fault))
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        self.machine.inflict(self.servers(), fault)?;
        match fault {
            ServerFault::Fill => use_up_the_log(&self.server)?,
            // A server whose disk is full has ended itself.
            ServerFault::Clear => Node::ZooKeeper(&self.server).restart(),
            _ => {}
        }
        Ok(())
    }
}

/// Writes until the server has used up the space that it preallocated for its log.
fn use_up_the_log(server: &ZooKeeperServer) -> Result<(), Stop> {
    let admin = server.admin();
    admin.create("/filling", b"").map_err(|refused| Stop::NotInstalled(format!("{refused:?}")))?;
    match (0..500).all(|_| admin.takes("/filling", 10_000)) {
        true => Err(Stop::NotInstalled("it takes 5 MB and is not full".to_owned())),
        false => Ok(()),
    }
}
