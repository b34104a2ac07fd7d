//! Three ZooKeeper servers.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use fencepost_servers::{Lan, Place, ZooKeeperEnsemble, ZooKeeperServer, happens_within, set_up};
use tokio::runtime::Handle;

use super::{Deployment, Hardware, ServerFault, Side, move_away, not_possible, places, split};
use crate::scenario::Stop;

#[derive(Debug)]
pub(super) struct Servers {
    ensemble: ZooKeeperEnsemble,
    /// The server that led before the partition.
    first_leader: OnceLock<usize>,
    /// The servers' network and the host of each server, if the laboratory uses network namespaces.
    lan: Option<(Lan, Vec<Place>)>,
    /// A scenario needs the new leader. A storm goes on without one, and brings the old one back.
    needs_an_election: bool,
}

impl Servers {
    pub(super) fn start(hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
        let lan = hardware.lan.as_ref().map(|lan| Ok::<_, Stop>((lan.clone(), places(lan)?))).transpose()?;
        let ensemble = match &lan {
            Some((_, places)) => Handle::current().block_on(ZooKeeperEnsemble::start_in(places)),
            None => set_up::ZOOKEEPER_ENSEMBLE.start_as(&[]),
        };
        Ok(Arc::new(Self { ensemble, first_leader: OnceLock::new(), lan, needs_an_election: !hardware.for_a_storm }))
    }

    fn cut_off(&self, leader: usize) -> Result<(), Stop> {
        match &self.lan {
            Some((lan, places)) => {
                let other = (leader + 1) % self.ensemble.servers().len();
                split(lan, &places[leader], self.ensemble.election_address(other), || self.wait_for_other_than(leader))
            }
            None => {
                self.ensemble.cut_off(leader);
                self.wait_for_other_than(leader)
            }
        }
    }

    fn rejoin(&self) -> Result<(), Stop> {
        for (number, server) in self.ensemble.servers().iter().enumerate() {
            self.ensemble.reunite(number);
            if server.pid().is_some() { server.thaw() } else { server.launch() }
        }
        let serves = || Handle::current().block_on(self.ensemble.serves_within(Duration::from_secs(60)));
        // After quick elections, all servers can report their roles although none answers a client.
        if serves() && !self.ensemble.servers().iter().any(ZooKeeperServer::commits) {
            let leader = &self.ensemble.servers()[self.leader()];
            leader.kill();
            leader.launch();
        }
        serves().then_some(()).ok_or_else(|| Stop::NotInstalled("the servers do not find each other again".into()))
    }

    fn leader(&self) -> usize {
        Handle::current().block_on(self.ensemble.leader())
    }

    /// Waits until a server other than `old` leads. `old` may still consider itself the leader.
    /// If the other servers still have a vote of `old`, they may elect it again, and then wait five seconds for it.
    fn wait_for_other_than(&self, old: usize) -> Result<(), Stop> {
        let others = || (0..).zip(self.ensemble.servers()).filter(|(number, _)| *number != old);
        let another_leads = || others().any(|(_, server)| server.mode().as_deref() == Some("leader"));
        let limit = Duration::from_secs(if self.needs_an_election { 40 } else { 3 });
        let elected = happens_within(limit, another_leads) || !self.needs_an_election;
        elected.then_some(()).ok_or_else(|| Stop::NotInstalled("the others have elected no leader".into()))
    }
}

impl Deployment for Servers {
    fn servers(&self) -> &dyn set_up::Servers {
        &self.ensemble
    }

    /// The far side has only the server that led at first.
    fn url_from(&self, side: Side) -> Result<String, Stop> {
        let leader = *self.first_leader.get_or_init(|| self.leader());
        self.lan.as_ref().map_or(Ok(()), |(_, places)| move_away(&places[leader]))?;
        let servers = (0..).zip(self.ensemble.servers());
        let on_it = servers.filter(|(number, _)| (*number == leader) == (side == Side::Far));
        let hosts: Vec<_> = on_it.map(|(_, server)| server.address().to_string()).collect();
        Ok(format!("zookeeper://{}", hosts.join(",")))
    }

    fn shows(&self, fault: ServerFault) -> Result<Option<String>, Stop> {
        let of_the_leader =
            matches!(fault, ServerFault::CrashMaster | ServerFault::FreezeLeader | ServerFault::CutOffLeader);
        let modes = || self.ensemble.servers().iter().map(ZooKeeperServer::mode).collect::<Vec<_>>();
        Ok(of_the_leader.then(|| format!("modes: {:?}", modes())))
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        if fault == ServerFault::Rejoin {
            return self.rejoin();
        }
        let leader = self.leader();
        match fault {
            ServerFault::CrashMaster => self.ensemble.servers()[leader].kill(),
            ServerFault::FreezeLeader => self.ensemble.servers()[leader].freeze(),
            ServerFault::CutOffLeader => return self.cut_off(leader),
            ServerFault::CutOffFollower => {
                self.ensemble.cut_off((leader + 1) % self.ensemble.servers().len());
                return Ok(());
            }
            ServerFault::RestartEmpty => {
                let other = &self.ensemble.servers()[(leader + 1) % self.ensemble.servers().len()];
                other.kill();
                other.forget();
                other.launch();
                return Ok(());
            }
            other => return Err(not_possible(other, "three ZooKeeper servers")),
        }
        self.wait_for_other_than(leader)
    }
}
