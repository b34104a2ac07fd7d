//! The course of a storm: start, faults, recovery, judgement.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use fastrand::Rng;
use fencepost_core::mutex::Mutex;
use fencepost_servers::{Network, WallClock};
use fencepost_workload::{Exemptions, Fact, judge};
use tokio::{sync::broadcast, time::sleep};

use super::{
    Broken, Outcome, Planned, Storm, Violation,
    client::{Order, Role},
    cloud::Cloud,
    faults::{Host, Site},
    process::{Log, Process},
    stalls::{PROBE, TICK},
};
use crate::{
    deployment::{self, Deployment, Hardware},
    recorder::Recorder,
    stop::{Stop, blocking},
    time::now,
    topology::Topology,
};

/// The ticks that clients have for each step of the recovery: three times the 40 s for which a dead waiter can keep its
/// place. The storm counts ticks, so a machine that stands still uses up none of that time.
const PATIENCE: u32 = 2400;

/// An idle client with more open files than this has leaked some.
const MOST_FILES: usize = 100;

impl Storm {
    /// Runs the storm with these of its [faults](Storm::faults). Calls `progress` about once a second with the number
    /// of grants so far.
    ///
    /// # Errors
    /// If a server or a client does not start, or a fault cannot be made.
    ///
    /// # Cancel safety
    /// Dropping the future ends the servers and the clients.
    pub async fn play(&self, faults: &[Planned], progress: impl FnMut(usize)) -> Result<Outcome, Stop> {
        let directory = tempfile::TempDir::with_prefix("storm-")?;
        let site = Site::start(self).await?;
        let mut hosts = site.start_clients(directory.path()).await?;
        let course = async {
            site.inflict(faults, &mut hosts).await?;
            Ok::<_, Stop>(site.recover(&hosts).await)
        };

        let recovery = tokio::select! {
            recovery = course => recovery?,
            never = site.keep_pruning() => match never {},
            never = site.keep_ticking() => match never {},
            never = count_grants(&site.log, progress) => match never {},
        };

        for host in &mut hosts {
            site.kill(host).await?;
        }

        let mut observations = std::mem::take(&mut *site.log.lock());
        observations.sort_by_key(|observation| observation.at);
        let mut judgement = judge(&observations, &site.exemptions.lock());
        let (stalls, too_long) = site.course.lock().judge(&observations, site.exemptions.lock().unreliable_since);
        judgement.violations.extend(too_long);
        if let Err(message) = recovery {
            judgement.violations.push(Violation::new(Broken::Recovery, now(), message));
        }
        let logs = site.stores.iter().flat_map(|store| store.logs()).collect();
        Ok(Outcome { judgement, observations, faults: site.faults.events(), stalls, logs })
    }
}

impl<'a> Site<'a> {
    async fn start(storm: &'a Storm) -> Result<Self, Stop> {
        let hardware = Hardware { for_a_storm: true, ..Hardware::default() };
        let kinds = &storm.setup.stores;
        Ok(Self {
            storm,
            stores: blocking(move || kinds.iter().map(|kind| deployment::start(*kind, &hardware)).collect()).await?,
            orders: broadcast::Sender::new(16),
            log: Log::default(),
            faults: Recorder::default(),
            course: Mutex::default(),
            exemptions: Mutex::new(Exemptions { sessions: storm.setup.has_sessions(), ..Exemptions::default() }),
        })
    }

    async fn start_clients(&self, directory: &Path) -> Result<Vec<Host>, Stop> {
        let Storm { setup, seed, program, .. } = self.storm;
        let mut seeds = Rng::with_seed(*seed);
        let mut hosts = Vec::new();

        for (number, (name, front_end)) in self.storm.clients().into_iter().enumerate() {
            let mut networks = Vec::new();
            let mut urls = Vec::new();
            let mut cloud = None;
            for (kind, store) in setup.stores.iter().zip(&self.stores) {
                urls.push(if setup.has_a_cloud(number) {
                    clouded(store.clone(), directory.join(format!("{name}-login")), &mut networks, &mut cloud).await?
                } else {
                    relayed(*kind, store.clone(), &mut networks).await?
                });
            }

            let url = setup.url(number, &urls);
            let role = Role { name, front_end, url, seed: seeds.u64(..), directory: directory.to_owned() };
            let clock = setup.has_a_network().then(WallClock::new).transpose().map_err(Stop::Missing)?;
            let process = Process::start(program, &role, clock.as_ref(), &self.orders, &self.log)?;
            hosts.push(Host { role, process, networks, clock, cloud });
        }

        self.expect(&hosts, "did not start", |process| process.steps_done() >= 1).await.map_err(Stop::Failed)?;
        Ok(hosts)
    }

    async fn keep_ticking(&self) -> std::convert::Infallible {
        loop {
            sleep(TICK).await;
            self.course.lock().ticks.push(now());
        }
    }

    /// The clients stay alive during these checks, so that they keep renewing any lease that they have forgotten to
    /// release.
    async fn recover(&self, hosts: &[Host]) -> Result<(), String> {
        self.order(Order::Settle);
        self.expect(hosts, "did not finish its work and get every lock", |process| process.steps_done() >= 2).await?;
        self.order(Order::Inspect);
        self.expect(hosts, "found locks in use after all work had ended", |process| process.steps_done() >= 3).await?;
        let leak = format!("keeps more than {MOST_FILES} files and connections open");
        self.expect(hosts, &leak, |process| process.open_files() <= MOST_FILES).await
    }

    /// Waits until all clients are ready. Otherwise, describes the first one that is not.
    async fn expect(&self, hosts: &[Host], failure: &str, is_ready: impl Fn(&Process) -> bool) -> Result<(), String> {
        let mut ticks = 0..PATIENCE;
        while let Some(Host { role, process, .. }) = hosts.iter().find(|host| !is_ready(&host.process)) {
            if ticks.next().is_none() || process.has_ended() {
                let log = self.log.lock();
                let last = log.iter().rev().find_map(|observation| match &observation.fact {
                    Fact::Failed { why } if observation.client() == role.name => Some(why.as_str()),
                    _ => None,
                });
                return Err(format!("{} {failure}; its last error: {}", role.name, last.unwrap_or("none")));
            }
            sleep(TICK).await;
        }
        Ok(())
    }
}

/// Adds a relay and a gateway, and returns the URL that leads through them.
async fn clouded(
    store: Arc<dyn Deployment>,
    folder: PathBuf,
    networks: &mut Vec<Network>,
    cloud: &mut Option<Cloud>,
) -> Result<String, Stop> {
    let start = move || Cloud::before(store.described().expect("only a described store has a cloud"), &folder);
    let (started, network, url) = blocking(start).await?;
    *cloud = Some(started);
    networks.push(network);
    Ok(url)
}

/// Adds a relay for each server in the store's URL, and returns the URL that leads through them.
async fn relayed(kind: Topology, store: Arc<dyn Deployment>, networks: &mut Vec<Network>) -> Result<String, Stop> {
    if matches!(kind, Topology::Cluster | Topology::Described(_)) {
        let route = blocking(move || store.route()).await?;
        networks.push(route.network);
        return Ok(route.url);
    }

    const SEPARATORS: [char; 4] = ['/', '@', ',', '?'];
    let mut url = String::new();
    for part in store.url().split_inclusive(SEPARATORS) {
        match part.trim_end_matches(SEPARATORS).parse::<SocketAddr>() {
            Ok(server) => {
                let network = Network::before(server).await?;
                url += &part.replace(&server.to_string(), &network.address.to_string());
                networks.push(network);
            }
            Err(_) => url += part,
        }
    }
    Ok(url)
}

async fn count_grants(log: &Log, mut progress: impl FnMut(usize)) -> std::convert::Infallible {
    let mut seen = 0;
    let mut grants = 0;
    loop {
        sleep(Duration::from_secs(1)).await;
        for observation in &log.lock()[seen..] {
            seen += 1;
            grants += usize::from(matches!(&observation.fact, Fact::Granted { lock, .. } if lock != PROBE));
        }
        progress(grants);
    }
}
