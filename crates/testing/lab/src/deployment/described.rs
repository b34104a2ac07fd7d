//! One server of a store that has a [`Description`].

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

use fencepost_servers::{Description, StoreServer, set_up::Servers};
use tempfile::TempDir;

use super::{Deployment, Hardware, Machine, ServerFault, no_snapshot};
use crate::scenario::Stop;

#[derive(Debug)]
pub(super) struct Server {
    store: &'static Description,
    server: Box<dyn StoreServer>,
    machine: Machine,
    snapshot: OnceLock<TempDir>,
}

impl Server {
    pub(super) fn start(store: &'static Description, hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
        let Description { start, start_on, .. } = store;
        let mut machine = Machine::new(hardware, 0)?;
        let server = start_on.map_or_else(start, |start_on| machine.start(|_| start(), |_| start(), start_on));
        Ok(Arc::new(Self { store, server, machine, snapshot: OnceLock::new() }))
    }
}

impl Servers for Server {
    fn addresses(&self) -> Vec<SocketAddr> {
        vec![self.server.address()]
    }

    fn url_of(&self, addresses: &[SocketAddr]) -> String {
        self.server.url_at(addresses[0])
    }

    fn logs(&self) -> Vec<(String, String)> {
        vec![(self.store.name.to_owned(), self.server.log())]
    }
}

impl Deployment for Server {
    fn servers(&self) -> &dyn Servers {
        self
    }

    fn described(&self) -> Option<&dyn StoreServer> {
        Some(&*self.server)
    }

    fn shows(&self, fault: ServerFault) -> Result<Option<String>, Stop> {
        Ok(self.machine.shows(fault, self.server.pid(), || None))
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        match fault {
            ServerFault::Restart => {
                self.server.kill();
                self.server.launch();
            }
            ServerFault::Snapshot => {
                let snapshot = self.server.back_up()?;
                self.snapshot.get_or_init(|| snapshot);
            }
            ServerFault::Restore => {
                let snapshot = self.snapshot.get().ok_or_else(no_snapshot)?;
                self.server.kill();
                self.server.restore(snapshot.path())?;
                self.server.launch();
            }
            _ => return self.machine.inflict(fault, self.server.pid(), || None, self.store.title),
        }
        Ok(())
    }
}
