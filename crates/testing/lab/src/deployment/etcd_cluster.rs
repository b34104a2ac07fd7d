//! Three etcd members.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use fencepost_core::mutex::Mutex;
use fencepost_servers::{EtcdCluster, Lan, Place, SlowDisk, happens_within, set_up};

use super::{Deployment, ServerFault, Side, move_away, not_possible, places, split};
use crate::scenario::Stop;

/// The delay of a slow disk. It is longer than the members wait for their leader.
const DELAY: Duration = Duration::from_millis(2500);

#[derive(Debug)]
pub(super) struct Members {
    cluster: EtcdCluster,
    /// The member that led before the partition.
    first_leader: OnceLock<usize>,
    slowed: Mutex<Option<SlowDisk>>,
    /// The members' network and the host of each member, if the laboratory uses network namespaces.
    lan: Option<(Lan, Vec<Place>)>,
}

impl Members {
    pub(super) fn start(lan: Option<&Lan>) -> Result<Arc<dyn Deployment>, Stop> {
        let lan = lan.map(|lan| Ok::<_, Stop>((lan.clone(), places(lan)?))).transpose()?;
        let cluster = match &lan {
            Some((_, places)) => EtcdCluster::start_in(places, &[]),
            None => set_up::ETCD_CLUSTER.start_as(&[]),
        };
        Ok(Arc::new(Self { cluster, first_leader: OnceLock::new(), slowed: Mutex::default(), lan }))
    }

    fn cut_off(&self, leader: usize) -> Result<(), Stop> {
        match &self.lan {
            Some((lan, places)) => {
                let other = (leader + 1) % self.cluster.size();
                split(lan, &places[leader], self.cluster.peer_address(other), || self.wait_for_other_than(leader))
            }
            None => {
                self.cluster.cut_off(leader);
                self.wait_for_other_than(leader)
            }
        }
    }

    fn rejoin(&self) {
        for member in 0..self.cluster.size() {
            self.cluster.reunite(member);
            if self.cluster.pid(member).is_some() { self.cluster.resume(member) } else { self.cluster.launch(member) }
        }
        (0..self.cluster.size()).for_each(|member| self.cluster.wait_for(member));
    }

    /// Waits until a member other than `old` leads. `old` may still consider itself the leader.
    fn wait_for_other_than(&self, old: usize) -> Result<(), Stop> {
        let another_leads = || (0..self.cluster.size()).any(|member| member != old && self.cluster.leads(member));
        let elected = happens_within(Duration::from_secs(20), another_leads);
        elected.then_some(()).ok_or_else(|| Stop::NotInstalled("the others have elected no leader".into()))
    }
}

impl Deployment for Members {
    fn servers(&self) -> &dyn set_up::Servers {
        &self.cluster
    }

    /// The far side has only the member that led at first.
    fn url_from(&self, side: Side) -> Result<String, Stop> {
        let leader = *self.first_leader.get_or_init(|| self.cluster.wait_for_leader());
        self.lan.as_ref().map_or(Ok(()), |(_, places)| move_away(&places[leader]))?;
        let on_it = |member: &usize| (*member == leader) == (side == Side::Far);
        let hosts: Vec<_> =
            (0..self.cluster.size()).filter(on_it).map(|member| self.cluster.address(member).to_string()).collect();
        Ok(format!("etcd://{}", hosts.join(",")))
    }

    fn shows(&self, fault: ServerFault) -> Result<Option<String>, Stop> {
        let leaders: Vec<_> = (0..self.cluster.size()).filter(|member| self.cluster.leads(*member)).collect();
        Ok(match fault {
            ServerFault::SlowDisk => Some(format!(
                "traced: {:?}",
                leaders.iter().map(|led| SlowDisk::is_of(self.cluster.pid(*led))).collect::<Vec<_>>()
            )),
            ServerFault::CrashMaster | ServerFault::FreezeLeader | ServerFault::CutOffLeader => {
                Some(format!("leaders: {leaders:?}"))
            }
            _ => None,
        })
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        if fault == ServerFault::Rejoin {
            self.rejoin();
            return Ok(());
        }
        let leader = self.cluster.wait_for_leader();
        match fault {
            ServerFault::CrashMaster => self.cluster.kill(leader),
            ServerFault::FreezeLeader => self.cluster.pause(leader),
            ServerFault::CutOffLeader => return self.cut_off(leader),
            ServerFault::CutOffFollower => {
                self.cluster.cut_off((leader + 1) % self.cluster.size());
                return Ok(());
            }
            ServerFault::RestartEmpty => {
                let other = (leader + 1) % self.cluster.size();
                self.cluster.kill(other);
                self.cluster.forget(other);
                self.cluster.launch(other);
                return Ok(());
            }
            ServerFault::SlowDisk => {
                let slowed = SlowDisk::of(self.cluster.pid(leader), DELAY).map_err(Stop::NotInstalled)?;
                *self.slowed.lock() = Some(slowed);
                return Ok(());
            }
            other => return Err(not_possible(other, "three etcd members")),
        }
        self.wait_for_other_than(leader)
    }
}
