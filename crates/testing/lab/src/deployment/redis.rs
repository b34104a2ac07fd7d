//! One Redis server.

use std::{slice, sync::Arc};

use fencepost_servers::{RedisServer, set_up};

use super::{
    Deployment, Hardware, Machine, ServerFault,
    redis_admin::{Copies, execute, restart},
};
use crate::scenario::Stop;

#[derive(Debug)]
pub(super) struct Server {
    server: RedisServer,
    machine: Machine,
    copies: Copies,
}

impl Server {
    pub(super) fn start(hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
        let mut machine = Machine::new(hardware, 0)?;
        let server = machine.start(|_| set_up::REDIS.start_as(&[]), RedisServer::start_in, RedisServer::start_on);
        Ok(Arc::new(Self { server, machine, copies: Copies::default() }))
    }
}

impl Deployment for Server {
    fn servers(&self) -> &dyn set_up::Servers {
        &self.server
    }

    fn shows(&self, fault: ServerFault) -> Result<Option<String>, Stop> {
        let says = |words: &[&str]| Ok(Some(format!("{words:?}: {:?}", self.server.try_command(words)?)));
        match fault {
            ServerFault::RestartEmpty => says(&["DBSIZE"]),
            ServerFault::Fill | ServerFault::Clear => says(&["CONFIG", "GET", "maxmemory"]),
            _ => Ok(self.machine.shows(fault, self.server.pid(), || self.server.seconds())),
        }
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        match fault {
            ServerFault::Restart | ServerFault::RestartEmpty => restart(&self.server, fault == ServerFault::Restart),
            ServerFault::Snapshot => self.copies.take(slice::from_ref(&self.server)),
            ServerFault::Restore => self.copies.put_back(slice::from_ref(&self.server)),
            ServerFault::Fill => execute(&self.server, &["CONFIG", "SET", "maxmemory", "1"]),
            ServerFault::Clear => execute(&self.server, &["CONFIG", "SET", "maxmemory", "0"]),
            _ => self.machine.inflict(fault, self.server.pid(), || self.server.seconds(), "a Redis server"),
        }
    }
}
