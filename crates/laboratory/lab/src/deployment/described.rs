//! One server of a store that has a [`Description`].

use std::{net::SocketAddr, sync::Arc};

use fencepost_servers::{
    Description, StoreServer,
    set_up::{Node, Servers},
};

use super::{hardware::Hardware, interface::Deployment, machine::Machine, server_fault::ServerFault};
use crate::stop::Stop;

#[derive(Debug)]
pub(super) struct Server {
    store: &'static Description,
    server: Box<dyn StoreServer>,
    machine: Machine,
}

impl Server {
    pub(super) fn start(store: &'static Description, hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
        let Description { start, start_on, .. } = store;
        let mut machine = Machine::new(store.title, hardware, 0)?;
        let server = start_on.map_or_else(start, |start_on| machine.start(|_| start(), |_| start(), start_on));
        Ok(Arc::new(Self { store, server, machine }))
    }
}

impl Servers for Server {
    fn addresses(&self) -> Vec<SocketAddr> {
        vec![self.server.address()]
    }

    fn data_nodes(&self) -> Vec<Node<'_>> {
        vec![Node::Described(&*self.server)]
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
        Ok(self.machine.shows(self.servers(), fault))
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        self.machine.inflict(self.servers(), fault)
    }
}
