//! Five independent Redis servers. Scenarios can erase the data of the middle one, or move its clock.

use std::sync::Arc;

use fencepost_servers::{
    RedisServer, Side, WallClock, free_address,
    set_up::{self, Node},
};

use super::{
    data::{Snapshot, restart},
    interface::Deployment,
    machine::{jump, shows_time},
    server_fault::{ServerFault, not_possible},
};
use crate::stop::Stop;

/// The URL option that turns Redlock's restart guard off.
pub(crate) const UNGUARDED: &str = "&restart_guard=0";

/// The index of the server that both sides of a partition reach.
const MIDDLE: usize = 2;

#[derive(Debug)]
pub(super) struct Servers {
    servers: Vec<RedisServer>,
    clock: Arc<WallClock>,
    snapshot: Snapshot,
}

impl Servers {
    pub(super) fn start() -> Result<Arc<dyn Deployment>, Stop> {
        let clock = Arc::new(WallClock::new().map_err(Stop::Missing)?);
        let mut servers: Vec<RedisServer> = set_up::REDLOCK.start_as(&[]);
        servers[MIDDLE] = RedisServer::start_on(&clock);
        Ok(Arc::new(Self { servers, clock, snapshot: Snapshot::default() }))
    }
}

impl Deployment for Servers {
    fn servers(&self) -> &dyn set_up::Servers {
        &self.servers
    }

    fn url_from(&self, side: Side) -> Result<String, Stop> {
        // Nothing listens on these ports, so they stand for unreachable servers.
        let nowhere = [free_address(), free_address()];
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
            ServerFault::JumpClock => shows_time(Node::Redis(&self.servers[MIDDLE])),
            ServerFault::CrashMaster => Some(format!("it is process {:?}", self.servers[0].pid())),
            _ => None,
        })
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        let Self { servers, clock, snapshot } = self;
        let middle = Node::Redis(&servers[MIDDLE]);
        match fault {
            ServerFault::Freeze => servers.iter().for_each(RedisServer::freeze),
            ServerFault::Thaw => servers.iter().for_each(RedisServer::thaw),
            ServerFault::Restart | ServerFault::RestartEmpty => restart(servers, middle, fault)?,
            ServerFault::Snapshot => snapshot.take(servers)?,
            ServerFault::Restore => snapshot.restore(servers)?,
            // Redlock has no leader, so any server can stand for it.
            ServerFault::CrashMaster => servers[0].kill(),
            ServerFault::Rejoin => Node::Redis(&servers[0]).restart(),
            ServerFault::JumpClock => jump(clock, middle, 3600)?,
            other => return Err(not_possible(other, "the servers of a Redlock")),
        }
        Ok(())
    }
}
