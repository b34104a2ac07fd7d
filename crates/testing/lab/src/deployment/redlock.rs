//! Five independent Redis servers. Scenarios can erase the data of the middle one, or move its clock.

use std::{net::TcpListener, sync::Arc};

use fencepost_servers::{RedisServer, WallClock, set_up};
use rustix::process::Signal;

use super::{
    Deployment, ServerFault, Side,
    machine::{jump, shows_time},
    not_possible,
    redis_admin::{Copies, restart},
};
use crate::{fault::signal, scenario::Stop};

/// The index of the server that both sides of a partition reach.
const MIDDLE: usize = 2;

#[derive(Debug)]
pub(super) struct Servers {
    servers: Vec<RedisServer>,
    clock: Arc<WallClock>,
    copies: Copies,
}

impl Servers {
    pub(super) fn start() -> Result<Arc<dyn Deployment>, Stop> {
        let clock = Arc::new(WallClock::new().map_err(Stop::Missing)?);
        let mut servers: Vec<RedisServer> = set_up::REDLOCK.start_as(&[]);
        servers[MIDDLE] = RedisServer::start_on(&clock);
        Ok(Arc::new(Self { servers, clock, copies: Copies::default() }))
    }

    fn each(&self, does: impl Fn(&RedisServer) -> Result<(), Stop>) -> Result<(), Stop> {
        self.servers.iter().try_for_each(does)
    }
}

impl Deployment for Servers {
    fn servers(&self) -> &dyn set_up::Servers {
        &self.servers
    }

    fn url_from(&self, side: Side) -> Result<String, Stop> {
        // These ports are closed again before the client connects, so they stand for unreachable servers.
        let nowhere = [TcpListener::bind(("127.0.0.1", 0))?, TcpListener::bind(("127.0.0.1", 0))?];
        let nowhere = [nowhere[0].local_addr()?, nowhere[1].local_addr()?];
        let reaches = |number: usize| match side {
            Side::Far => number <= MIDDLE,
            Side::Near => number >= MIDDLE,
        };
        let addresses = self.servers.iter().enumerate();
        let seen = |(number, server): (usize, &RedisServer)| {
            if reaches(number) { server.address() } else { nowhere[number % 2] }
        };
        Ok(self.servers().url_of(&addresses.map(seen).collect::<Vec<_>>()))
    }

    fn shows(&self, fault: ServerFault) -> Result<Option<String>, Stop> {
        Ok(match fault {
            ServerFault::RestartEmpty => Some(format!("keys: {:?}", self.servers[MIDDLE].try_command(&["DBSIZE"])?)),
            ServerFault::JumpClock => shows_time(self.servers[MIDDLE].seconds()),
            ServerFault::CrashMaster => Some(format!("it is process {:?}", self.servers[0].pid())),
            _ => None,
        })
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        match fault {
            ServerFault::Freeze => self.each(|server| signal(server.pid(), Signal::STOP)),
            ServerFault::Thaw => self.each(|server| signal(server.pid(), Signal::CONT)),
            ServerFault::Restart | ServerFault::RestartEmpty => {
                restart(&self.servers[MIDDLE], fault == ServerFault::Restart)
            }
            ServerFault::Snapshot => self.copies.take(&self.servers),
            ServerFault::Restore => self.copies.put_back(&self.servers),
            // Redlock has no leader, so any server can stand for it.
            ServerFault::CrashMaster => {
                self.servers[0].kill();
                Ok(())
            }
            ServerFault::Rejoin => restart(&self.servers[0], true),
            ServerFault::JumpClock => {
                let middle = &self.servers[MIDDLE];
                jump(&Ok(self.clock.clone()), middle.pid(), 3600, || middle.seconds())
            }
            other => Err(not_possible(other, "the servers of a Redlock")),
        }
    }
}
