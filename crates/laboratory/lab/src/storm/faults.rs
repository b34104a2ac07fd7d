//! Makes the faults of a storm, and notes what the store need not promise because of them.

use std::{sync::Arc, time::Duration};

use fencepost::{LockName, Locks};
use fencepost_core::mutex::Mutex;
use fencepost_history::Phase;
use fencepost_servers::{Condition, Network, WallClock};
use fencepost_workload::{Exemptions, Fact, Observation, Revocation, TTL, nanos};
use futures_util::future::try_join_all;
use rustix::process::Signal;
use tokio::{
    sync::broadcast,
    time::{sleep, timeout},
};

use super::{
    Planned, Storm,
    client::{FrontEnd, Order, Role},
    cloud::Cloud,
    process::{Log, Process},
    schedule::{ClientFault, Fault, STORE},
    setup,
    stalls::{Course, Disturbance},
};
use crate::{
    deployment::{Deployment, ServerFault},
    recorder::Recorder,
    stop::{Stop, blocking},
    time::now,
};

/// How long a relay gathers the requests that others will overtake.
const GATHERING: Duration = Duration::from_millis(150);

/// How long a `break` can still take effect after it has timed out. It passes no relay.
const LATEST_BREAK: Duration = Duration::from_secs(30);

/// The servers of a storm that is under way, and its records.
pub(super) struct Site<'a> {
    pub(super) storm: &'a Storm,
    pub(super) stores: Vec<Arc<dyn Deployment>>,
    pub(super) orders: broadcast::Sender<Order>,
    pub(super) log: Log,
    pub(super) faults: Recorder,
    pub(super) course: Mutex<Course>,
    pub(super) exemptions: Mutex<Exemptions>,
}

/// A client with its own relays and its own wall clock.
pub(super) struct Host {
    pub(super) role: Role,
    pub(super) process: Process,
    pub(super) networks: Vec<Network>,
    pub(super) clock: Option<WallClock>,
    pub(super) cloud: Option<Cloud>,
}

impl Site<'_> {
    /// Makes each fault at its time, or after the target's previous fault. In the end, all faults are healed.
    ///
    /// Servers that come back slowly skip faults, though never their last one. Otherwise they would hardly be up.
    pub(super) async fn inflict(&self, faults: &[Planned], hosts: &mut [Host]) -> Result<(), Stop> {
        let began = now();
        let until = |after| sleep(Duration::from_nanos((began + nanos(after)).saturating_sub(now())));

        let on_target = async |mut host: Option<&mut Host>| {
            let target = host.as_ref().map_or(STORE, |host| &host.role.name).to_owned();
            let mut rested = began;
            let mut own = faults.iter().filter(|planned| planned.target == target).peekable();
            while let Some(planned) = own.next() {
                let is_too_soon = began + nanos(planned.after) < rested;
                if is_too_soon && own.peek().is_some() {
                    continue;
                }

                until(planned.after).await;
                self.order(Order::Burst);
                aim(host.as_ref().and_then(|host| host.networks.last()), planned.replies).await;
                let from = now();
                self.make(planned, host.as_deref_mut()).await?;
                if host.as_ref().is_none_or(|host| matches!(host.role.front_end, FrontEnd::Library)) {
                    let is_kill = planned.fault == Fault::Client(ClientFault::Kill);
                    let disturbance = Disturbance { fault: planned.to_string(), from, until: now(), is_kill };
                    self.course.lock().disturbances.push(disturbance);
                }

                if matches!(planned.fault, Fault::Server(..)) {
                    let coming_back = (now() - from).saturating_sub(nanos(planned.lasts));
                    rested = now() + 2 * coming_back;
                }
            }

            Ok::<_, Stop>(())
        };

        try_join_all(hosts.iter_mut().map(Some).chain([None]).map(&on_target)).await?;
        until(self.storm.length).await;
        Ok(())
    }

    pub(super) fn order(&self, order: Order) {
        let _ = self.orders.send(order); // the storm notices elsewhere that all clients have ended
    }

    /// Kills a client. Others on its machine may then take its locks at once.
    pub(super) async fn kill(&self, host: &mut Host) -> Result<(), Stop> {
        let from = now();
        if host.process.has_ended() {
            let fact = Fact::Malfunction { why: "the process ended by itself".to_owned() };
            self.log.lock().push(Observation { at: from, by: host.role.name.clone(), fact });
        }
        host.process.kill().await?;
        self.revoke(Some(host.role.name.clone()), from, now());
        Ok(())
    }

    async fn make(&self, planned: &Planned, host: Option<&mut Host>) -> Result<(), Stop> {
        let Planned { target, fault, lasts, .. } = planned;
        let client = host.is_some().then(|| target.clone());
        let from = now();
        match (*fault, host) {
            (Fault::Client(fault), Some(host)) => self.at_client(host, fault, planned).await?,
            (Fault::Client(_), None) => unreachable!("the target of a client's fault is that client"),
            (Fault::Server(store, fault), _) => self.at_server(store, fault, *lasts).await?,
            (Fault::Break(lock), _) => self.break_lock(lock).await,
        }

        let ends_connections = matches!(
            fault,
            Fault::Server(..) | Fault::Client(ClientFault::Reset | ClientFault::Network(_) | ClientFault::Reorder)
        );
        if ends_connections && self.storm.setup.has_sessions() {
            // The relays close their connections a little later.
            self.revoke(client, from, now() + nanos(TTL / 4));
        }
        self.faults.fault(from, fault.to_string(), target, Phase::Begin, Ok(()))?;
        self.faults.fault(now(), fault.to_string(), target, Phase::End, Ok(()))
    }

    async fn at_client(&self, host: &mut Host, fault: ClientFault, planned: &Planned) -> Result<(), Stop> {
        let Planned { lasts, servers, .. } = *planned;
        let networks = chosen(&host.networks, servers);

        match fault {
            ClientFault::Kill => {
                self.kill(host).await?;
                host.role.seed = host.role.seed.wrapping_add(1);
                let clock = host.clock.as_ref();
                host.process = Process::start(&self.storm.program, &host.role, clock, &self.orders, &self.log)?;
            }
            ClientFault::Pause => {
                host.process.signal(Signal::STOP)?;
                sleep(lasts).await;
                host.process.signal(Signal::CONT)?;
            }
            ClientFault::Reset => networks.into_iter().for_each(Network::break_connections),
            ClientFault::Network(condition) => {
                networks.iter().for_each(|network| network.set(condition));
                sleep(lasts).await;
                networks.iter().for_each(|network| network.set(Condition::Fair));
                // A relay passes nothing more on a connection that has lost data.
                if !matches!(condition, Condition::SlowReplies(_) | Condition::SlowRequests(_)) {
                    networks.into_iter().for_each(Network::break_connections);
                }
            }
            ClientFault::Reorder => {
                networks.iter().for_each(|network| network.set(Condition::SlowRequests(GATHERING + lasts)));
                sleep(GATHERING).await;
                networks.iter().for_each(|network| network.set(Condition::Fair));
                networks.into_iter().for_each(Network::hang_up);
                sleep(GATHERING + lasts).await;
            }
            ClientFault::Cloud(fault) => {
                let cloud = host.cloud.as_ref().expect("only a client with a cloud has its faults");
                cloud.suffer(fault, lasts).await?;
            }
            ClientFault::Clock(seconds) => {
                let set = |seconds| host.clock.iter().try_for_each(|clock| clock.stand_apart(seconds));
                set(seconds).map_err(Stop::NotInstalled)?;
                sleep(lasts).await;
                set(0).map_err(Stop::NotInstalled)?;
            }
        }

        Ok(())
    }

    async fn at_server(&self, store: usize, fault: ServerFault, lasts: Duration) -> Result<(), Stop> {
        if setup::is_unreliable_after(self.storm.setup.stores[store], fault) {
            self.exemptions.lock().unreliable_since.get_or_insert(now());
        }
        let inflict = |fault| {
            let store = self.stores[store].clone();
            blocking(move || store.inflict(fault))
        };
        inflict(fault).await?;
        if let Some(remedy) = setup::remedy(fault) {
            sleep(lasts).await;
            inflict(remedy).await?;
        }
        Ok(())
    }

    async fn break_lock(&self, lock: &str) {
        let urls: Vec<_> = self.stores.iter().map(|store| store.url()).collect();
        let Ok(locks) =
            Locks::builder(&self.storm.setup.url(0, &urls)).namespace(fencepost::Namespace::default()).open().await
        else {
            return;
        };
        let from = now();
        let answer = async { locks.store().force(&LockName::new(lock)?, None).await }.await;
        // A request may have timed out and been repeated. No store's time limit is below a second.
        let is_over = answer.is_ok() && now() - from < nanos(Duration::from_secs(1));
        locks.close().await;
        self.revoke(None, from, if is_over { now() } else { now() + nanos(LATEST_BREAK) });
    }

    fn revoke(&self, client: Option<String>, from: u64, until: u64) {
        self.exemptions.lock().revocations.push(Revocation { client, from, until });
    }
}

/// The relays that [`Planned::servers`] stands for.
fn chosen(networks: &[Network], servers: u8) -> Vec<&Network> {
    let is_set = |(bit, network)| (servers >> bit & 1 == 1).then_some(network);
    let some: Vec<_> = (0..u8::BITS).zip(networks).filter_map(is_set).collect();
    if some.is_empty() { networks.iter().collect() } else { some }
}

/// Waits until this many replies have passed the relay. Without a relay, or if none come, it waits for a moment.
async fn aim(network: Option<&Network>, replies: u32) {
    for _ in 0..replies {
        match network {
            Some(network) => drop(timeout(Duration::from_millis(50), network.next_reply()).await),
            None => sleep(Duration::from_millis(2)).await,
        }
    }
}
