//! One Redis server.

use std::sync::Arc;

use fencepost_servers::{
    RedisServer,
    set_up::{self, Servers},
};

use super::{
    hardware::Hardware,
    interface::Deployment,
    machine::{Machine, Single},
    server_fault::ServerFault,
};
use crate::stop::Stop;

pub(super) fn start(hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
    let mut machine = Machine::new("a Redis server", hardware, 0)?;
    let server = machine.start(|_| set_up::REDIS.start_as(&[]), RedisServer::start_in, RedisServer::start_on);
    Ok(Arc::new(Single { server, machine }))
}

impl Deployment for Single<RedisServer> {
    fn servers(&self) -> &dyn Servers {
        &self.server
    }

    fn shows(&self, fault: ServerFault) -> Result<Option<String>, Stop> {
        let says = |words: &[&str]| Ok(Some(format!("{words:?}: {:?}", self.server.try_command(words)?)));
        match fault {
            ServerFault::RestartEmpty => says(&["DBSIZE"]),
            ServerFault::Fill | ServerFault::Clear => says(&["CONFIG", "GET", "maxmemory"]),
            _ => Ok(self.machine.shows(self.servers(), fault)),
        }
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        let limit_memory =
            |bytes| self.server.execute(&["CONFIG", "SET", "maxmemory", bytes]).map_err(Stop::NotInstalled);
        match fault {
            ServerFault::Fill => limit_memory("1"),
            ServerFault::Clear => limit_memory("0"),
            _ => self.machine.inflict(self.servers(), fault),
        }
    }
}
