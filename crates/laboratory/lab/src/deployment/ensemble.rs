//! Three servers that elect their leader: etcd or ZooKeeper.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use fencepost_core::mutex::Mutex;
use fencepost_servers::{
    EtcdCluster, Lan, Place, Side, SlowDisk, ZooKeeperEnsemble,
    set_up::{self, Consensus, Servers},
};
use tokio::runtime::Handle;

use super::{
    hardware::{Hardware, move_away, places, split},
    interface::Deployment,
    server_fault::{ServerFault, not_possible},
};
use crate::{fault::state, stop::Stop};

/// The delay of a slow disk. It is longer than the members of etcd wait for their leader.
const DELAY: Duration = Duration::from_millis(2500);

#[derive(Debug)]
struct Ensemble<C> {
    members: C,
    /// The members' network and the host of each member, if the laboratory uses network namespaces.
    lan: Option<(Lan, Vec<Place>)>,
    election: Election,
    /// The member that led before the partition.
    first_leader: OnceLock<usize>,
    slowed: Mutex<Option<SlowDisk>>,
}

/// How long a fault at the leader waits for the next one.
#[derive(Clone, Copy, Debug)]
enum Election {
    /// Without a new leader, the fault fails.
    Needed(Duration),
    /// The run goes on without one, and brings the old one back.
    Optional(Duration),
}

pub(super) fn start_etcd(hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
    start(hardware, Election::Needed(Duration::from_secs(20)), |places| match places {
        Some(places) => EtcdCluster::start_in(places, &[]),
        None => set_up::ETCD_CLUSTER.start_as(&[]),
    })
}

pub(super) fn start_zookeeper(hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
    // If the other servers still have a vote of the old leader, they may elect it again, and then wait five seconds for
    // it.
    let election = match hardware.for_a_storm {
        true => Election::Optional(Duration::from_secs(3)),
        false => Election::Needed(Duration::from_secs(40)),
    };
    start(hardware, election, |places| match places {
        Some(places) => Handle::current().block_on(ZooKeeperEnsemble::start_in(places)),
        None => set_up::ZOOKEEPER_ENSEMBLE.start_as(&[]),
    })
}

fn start<C: Consensus>(
    hardware: &Hardware,
    election: Election,
    start_members: impl FnOnce(Option<&[Place]>) -> C,
) -> Result<Arc<dyn Deployment>, Stop> {
    let lan = hardware.lan.as_ref().map(|lan| Ok::<_, Stop>((lan.clone(), places(lan)?))).transpose()?;
    let members = start_members(lan.as_ref().map(|(_, places)| places.as_slice()));
    Ok(Arc::new(Ensemble { members, lan, election, first_leader: OnceLock::new(), slowed: Mutex::default() }))
}

impl<C: Consensus> Ensemble<C> {
    fn await_other_than(&self, old: usize) -> Result<(), Stop> {
        let (Election::Needed(limit) | Election::Optional(limit)) = self.election;
        let goes_on = self.members.elects_other_than(old, limit) || matches!(self.election, Election::Optional(_));
        goes_on.then_some(()).ok_or_else(|| Stop::NotInstalled("the others have elected no leader".into()))
    }
}

impl<C: Consensus> Deployment for Ensemble<C> {
    fn servers(&self) -> &dyn Servers {
        &self.members
    }

    /// The far side has only the member that led at first.
    fn url_from(&self, side: Side) -> Result<String, Stop> {
        let leader = *self.first_leader.get_or_init(|| self.members.await_leader());
        self.lan.as_ref().map_or(Ok(()), |(_, places)| move_away(&places[leader]))?;
        let mut near = self.members.addresses();
        let far = near.remove(leader);
        Ok(match side {
            Side::Far => self.members.url_of(&[far]),
            Side::Near => self.members.url_of(&near),
        })
    }

    fn shows(&self, fault: ServerFault) -> Result<Option<String>, Stop> {
        let nodes = self.members.data_nodes();
        // On a busy machine the leader can change by itself, so the processes are better evidence.
        let pids = nodes.iter().map(|node| node.pid());
        Ok(match fault {
            ServerFault::SlowDisk => Some(format!("traced: {:?}", pids.map(SlowDisk::is_of).collect::<Vec<_>>())),
            ServerFault::CrashMaster | ServerFault::FreezeLeader => {
                Some(format!("the members: {:?}", pids.map(state).collect::<Vec<_>>()))
            }
            ServerFault::CutOffLeader => {
                let leaders: Vec<_> = (0..nodes.len()).filter(|member| self.members.leads(*member)).collect();
                Some(format!("leaders: {leaders:?}"))
            }
            _ => None,
        })
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        if fault == ServerFault::Rejoin {
            return self.members.rejoin().map_err(Stop::NotInstalled);
        }

        let nodes = self.members.data_nodes();
        let leader = self.members.await_leader();
        let follower = (leader + 1) % nodes.len();
        let elect = || self.await_other_than(leader);

        match (fault, &self.lan) {
            (ServerFault::CrashMaster, _) => {
                nodes[leader].kill();
                elect()?;
            }
            (ServerFault::FreezeLeader, _) => {
                nodes[leader].freeze();
                elect()?;
            }
            (ServerFault::CutOffLeader, Some((lan, places))) => {
                split(lan, &places[leader], self.members.peer_address(follower), elect)?;
            }
            (ServerFault::CutOffLeader, None) => {
                self.members.cut_off(leader);
                elect()?;
            }
            (ServerFault::CutOffFollower, _) => self.members.cut_off(follower),
            (ServerFault::RestartEmpty, _) => nodes[follower].restart_empty()?,
            (ServerFault::SlowDisk, _) => {
                *self.slowed.lock() = Some(SlowDisk::of(nodes[leader].pid(), DELAY).map_err(Stop::NotInstalled)?);
            }
            _ => return Err(not_possible(fault, "three servers that elect their leader")),
        }

        Ok(())
    }
}
