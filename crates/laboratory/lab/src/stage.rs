//! The stage of one run: a store of its own, a resource, client processes and the recorded history.
//!
//! # Design
//!
//! **The stage checks each fault before and after.** It looks at the process, the server's clock, the leader, the disk
//! or the relay, and if nothing has changed, the cell is VACUOUS. A test pretends all faults and expects that no cell
//! counts. Rejected: trusting the call that makes the fault, since a signal to the wrong process, or a clock that
//! nobody reads, succeeds too.

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use fencepost_core::mutex::Mutex;
use fencepost_history::{Event, Phase, Verb, What};
use fencepost_servers::{Condition, HERE, Lan, Network, Side, WallClock};
use tokio::{sync::mpsc::UnboundedSender, task::JoinHandle};

use crate::{
    agent::{Client, Role},
    client_process::{AgentCommand, ClientProcess},
    cut::{CutBy, no_cut, nothing_to_cut, reaches},
    deployment::{self, Deployment, Hardware, ServerFault, UNGUARDED},
    fault::Faults,
    lock::Observer,
    recorder::Recorder,
    resource::Resource,
    stop::{Stop, blocking, panicked},
    subject::Subject,
    time::{PATIENCE, now, pause},
};

/// The speed of a correct clock, in percent.
const RIGHT_PACE: u32 = 100;

/// What one run needs from its stage.
pub(crate) struct Staging {
    pub(crate) subject: Subject,
    pub(crate) seed: u64,
    pub(crate) agent: AgentCommand,
    pub(crate) cut_by: CutBy,
    pub(crate) faults: Faults,
    pub(crate) cuts_the_network: bool,
    pub(crate) fills_the_disk: bool,
}

/// The servers, the resource and the history of one run. Its drop ends all processes.
#[derive(Debug)]
pub struct Stage {
    /// The store and the client.
    pub on: Subject,
    /// Random numbers from the seed of the trial.
    pub(crate) random: fastrand::Rng,
    /// The network of all hosts, if network namespaces are used.
    lan: Option<Lan>,
    store: Arc<dyn Deployment>,
    resource: Resource,
    recorder: Recorder,
    agent: AgentCommand,
    faults: Faults,
    /// Whether the clients that start from now on count as processes of one host.
    pub(crate) on_one_host: bool,
    /// The checks of faults that are still running.
    proofs: Mutex<Vec<JoinHandle<Result<(), Stop>>>>,
    /// Receives each fault that had no effect, so that the scenario ends at once.
    doubts: UnboundedSender<Stop>,
}

impl Stage {
    /// Starts the store and the resource.
    pub(crate) async fn set(staging: Staging, recorder: Recorder, doubts: UnboundedSender<Stop>) -> Result<Self, Stop> {
        let Staging { subject, seed, agent, cut_by, faults, cuts_the_network, fills_the_disk } = staging;
        let lan = if cuts_the_network { lan(subject, &cut_by, &recorder)? } else { None };
        let small_disk = fills_the_disk.then(|| cut_by.namespaces()).transpose()?;
        let hardware = Hardware { lan: lan.clone(), small_disk, for_a_storm: false };
        let hardware = Arc::new(hardware);
        let start = |hardware: Arc<Hardware>| blocking(move || deployment::start(subject.store, &hardware));
        let store = match start(hardware.clone()).await {
            // Another process may have taken a port. The scenario has not begun, so this hides no verdict.
            Err(Stop::Failed(_)) => start(hardware).await?,
            started => started?,
        };

        let at = if lan.is_some() { HERE } else { Ipv4Addr::LOCALHOST };
        let resource = Resource::start(recorder.clone(), at).await?;
        let random = fastrand::Rng::with_seed(seed);
        let proofs = Mutex::default();
        let on_one_host = false;

        Ok(Self { on: subject, random, lan, store, resource, recorder, agent, faults, on_one_host, proofs, doubts })
    }

    /// A client process with a direct connection to the store and the resource.
    pub(crate) async fn client(&self, name: &str) -> Result<ClientProcess, Stop> {
        self.start_client(name, self.url(), None, RIGHT_PACE).await
    }

    /// The same, with options in its URL.
    pub(crate) async fn client_with(&self, name: &str, options: &str) -> Result<ClientProcess, Stop> {
        self.start_client(name, format!("{}?{options}", self.url()), None, RIGHT_PACE).await
    }

    /// A client process that is connected to a replica.
    pub(crate) async fn client_at_replica(&self, name: &str) -> Result<ClientProcess, Stop> {
        self.start_client(name, self.store.url_of_replica()?, None, RIGHT_PACE).await
    }

    /// A client process with a wall clock of its own, behind a network that can fail.
    pub(crate) async fn client_on(&self, name: &str, clock: &WallClock) -> Result<ClientProcess, Stop> {
        self.start_behind_network(name, Some(clock), RIGHT_PACE).await
    }

    /// A client process whose clock runs at `pace` percent, behind a network that can fail.
    pub(crate) async fn client_at_pace(&self, name: &str, pace: u32) -> Result<ClientProcess, Stop> {
        let client = self.start_behind_network(name, None, pace).await;
        self.recorder.fault(now(), format!("clock runs at {pace} %"), name, Phase::Begin, client)
    }

    /// A wall clock that can be made to jump.
    pub(crate) fn wall_clock(&self) -> Result<WallClock, Stop> {
        WallClock::new().map_err(Stop::NotInstalled)
    }

    /// Moves a client's clock by `seconds`.
    pub(crate) fn jump(&self, client: &ClientProcess, clock: &WallClock, seconds: i64) -> Result<(), Stop> {
        let done = match (client.reads(clock), self.faults) {
            (false, _) => Err(Stop::NotInstalled(format!("{} does not read the clock that is to jump", client.name))),
            (true, Faults::Made) => clock.stand_apart(seconds).map_err(Stop::NotInstalled),
            (true, Faults::Pretended) => Ok(()),
        };
        let done = done.and_then(|()| match clock.apart().map_err(Stop::NotInstalled)? == seconds * 1_000_000_000 {
            true => Ok(()),
            false => Err(Stop::Ineffective(format!("{} has the time that it had", client.name))),
        });
        self.recorder.fault(now(), format!("wall clock {seconds:+} s"), &client.name, Phase::Begin, done)
    }

    fn url(&self) -> String {
        match self.on.client {
            Client::Library | Client::Fenced => self.store.url(),
            _ => self.store.url_of_one(),
        }
    }

    /// A client process behind a network that can fail.
    pub(crate) async fn client_behind_network(&self, name: &str) -> Result<ClientProcess, Stop> {
        self.start_behind_network(name, None, RIGHT_PACE).await
    }

    async fn start_behind_network(
        &self,
        name: &str,
        clock: Option<&WallClock>,
        pace: u32,
    ) -> Result<ClientProcess, Stop> {
        if self.lan.is_some() {
            // The client gets a host of its own, which can be cut off.
            return self.start_client(name, self.url(), clock, pace).await;
        }

        let to_store = if self.on.store.has_a_network() {
            let store = self.store.clone();
            Some(blocking(move || store.route()).await?)
        } else {
            None
        };

        let url = to_store.as_ref().map_or_else(|| self.url(), |route| route.url.clone());
        let mut client = self.start_client(name, url, clock, pace).await?;
        client.to_store = to_store;
        client.to_resource = Some(Network::before(self.resource.address).await?);
        Ok(client)
    }

    /// A client process on one side of a partition of the store's servers.
    pub(crate) async fn client_from(&self, name: &str, side: Side) -> Result<ClientProcess, Stop> {
        self.start_client_from(name, side, |url| url).await
    }

    /// The same with the restart guard of Redlock: a server does not count until it has been up for a TTL.
    pub(crate) async fn guarded_client_from(&self, name: &str, side: Side) -> Result<ClientProcess, Stop> {
        self.start_client_from(name, side, |url| url.replace(UNGUARDED, "")).await
    }

    async fn start_client_from(
        &self,
        name: &str,
        side: Side,
        rule: fn(String) -> String,
    ) -> Result<ClientProcess, Stop> {
        let store = self.store.clone();
        let url = blocking(move || store.url_from(side)).await.map(rule);
        let url = self.recorder.fault(now(), "partition", name, Phase::Begin, url)?;
        let client = self.start_client(name, url, None, RIGHT_PACE).await?;
        if let (Side::Far, Some(host)) = (side, &client.host) {
            host.stand_on(Side::Far).map_err(Stop::NotInstalled)?;
        }
        Ok(client)
    }

    async fn start_client(
        &self,
        name: &str,
        url: String,
        clock: Option<&WallClock>,
        pace: u32,
    ) -> Result<ClientProcess, Stop> {
        let host = match self.lan.clone() {
            Some(lan) => Some(blocking(move || lan.host().map(Arc::new).map_err(Stop::NotInstalled)).await?),
            None => None,
        };

        let url = match self.on.client {
            Client::Fenced => format!("{url}{}fence=clock", if url.contains('?') { '&' } else { '?' }),
            _ => url,
        };
        let role = Role { name: name.to_owned(), client: self.on.client, url, pace };
        let recorder = self.recorder.clone();
        let resource = self.resource.address;
        let mut client =
            ClientProcess::start(&role, &self.agent, clock, host, self.on_one_host, recorder, resource).await?;
        client.faults = self.faults;
        Ok(client)
    }

    /// Makes a fault at the store's servers.
    pub(crate) async fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        let ends = matches!(fault, ServerFault::Thaw | ServerFault::Clear);
        let phase = if ends { Phase::End } else { Phase::Begin };
        let store = self.store.clone();
        let begin = now();
        let faults = self.faults;

        let done = blocking(move || {
            let before = store.shows(fault)?;
            if faults == Faults::Made {
                store.inflict(fault)?;
            }

            // The effect can take a moment: a process still runs shortly after SIGSTOP.
            let Some(before) = before else { return Ok(()) };
            for _ in 0..25 {
                if store.shows(fault)?.as_ref() != Some(&before) {
                    return Ok(());
                }
                std::thread::sleep(Duration::from_millis(20));
            }
            Err(Stop::Ineffective(before))
        })
        .await;
        let by = if fault == ServerFault::CutOffLeader { self.cut_by() } else { "" };
        self.recorder.fault(begin, format!("{}{by}", fault.word()), "store", phase, done)
    }

    /// Cuts a client off from the store, but not from the resource. Data is lost, and connections stay open.
    pub(crate) async fn cut_off(&self, client: &ClientProcess) -> Result<(), Stop> {
        let Some(host) = &client.host else { return self.set_network_to_store(client, Condition::Silence) };
        let server = self.store.address();
        let server =
            server.ok_or_else(|| Stop::NotInstalled("there is no one server to be cut off from".to_owned()))?;
        let passes = reaches(host, server)?;
        let at = now();
        if self.faults == Faults::Made {
            host.unplug().map_err(Stop::NotInstalled)?;
        }

        let fault = format!("cut off from the store{}", self.cut_by());
        let target = client.name.clone();
        let host = host.clone();
        let recorder = self.recorder.clone();
        // It takes a while to see that nothing arrives, so the scenario goes on meanwhile.
        self.prove(async move {
            let looked = blocking(move || if reaches(&host, server)? { Err(no_cut()) } else { Ok(()) }).await;
            recorder.fault(at, fault, &target, Phase::Begin, if passes { looked } else { Err(nothing_to_cut()) })
        });
        Ok(())
    }

    /// Checks the effect of a fault, while the scenario goes on.
    fn prove(&self, check: impl Future<Output = Result<(), Stop>> + Send + 'static) {
        let doubts = self.doubts.clone();
        let check = tokio::spawn(async move {
            let looked = check.await;
            if let Err(stop) = &looked {
                let _ = doubts.send(stop.clone()); // nobody listens when the scenario is over
            }
            looked
        });
        self.proofs.lock().push(check);
    }

    /// Waits for the checks of all faults.
    ///
    /// # Errors
    /// The first fault that had no effect.
    pub(crate) async fn proven(&self) -> Result<(), Stop> {
        let proofs = std::mem::take(&mut *self.proofs.lock());
        for proof in proofs {
            proof.await.unwrap_or_else(|error| Err(Stop::Failed(panicked(error))))?;
        }
        Ok(())
    }

    /// How networks are cut, as an addition to the name of a fault.
    fn cut_by(&self) -> &'static str {
        if self.lan.is_some() { ", by network namespaces" } else { ", by relays" }
    }

    /// Changes the state of the network between a client and the store.
    pub(crate) fn set_network_to_store(&self, client: &ClientProcess, condition: Condition) -> Result<(), Stop> {
        let network = client.to_store.as_ref().map(|route| &route.network);
        let network = network.ok_or_else(|| Stop::NotInstalled("there is no network before this store".to_owned()))?;
        self.set_network(network, &format!("{} to store", client.name), condition);
        Ok(())
    }

    /// Changes the state of the network between a client and the resource.
    pub(crate) fn set_network_to_resource(&self, client: &ClientProcess, condition: Condition) -> Result<(), Stop> {
        let network = client.to_resource.as_ref();
        let network =
            network.ok_or_else(|| Stop::NotInstalled("there is no network before the resource".to_owned()))?;
        self.set_network(network, &format!("{} to resource", client.name), condition);
        Ok(())
    }

    fn set_network(&self, network: &Network, target: &str, condition: Condition) {
        if self.faults == Faults::Made {
            network.set(condition);
        }
        let at = now();
        let fault = format!("network: {condition:?}");
        let target = target.to_owned();
        if condition == Condition::Fair {
            return drop(self.recorder.fault(at, fault, &target, Phase::End, Ok(())));
        }

        let witness = network.witness();
        let recorder = self.recorder.clone();
        self.prove(async move {
            let done = match witness.sees(condition).await? {
                true => Ok(()),
                false => Err(Stop::Ineffective(format!("{fault}, {target}"))),
            };
            recorder.fault(at, fault, &target, Phase::Begin, done)
        });
    }

    /// The laboratory's own view of the store.
    pub(crate) async fn observer(&self) -> Result<Observer, Stop> {
        Observer::open(&self.store.url()).await
    }

    /// Records that an administrator ends a grant. Call it before the action, because the next client can have the lock
    /// before the action returns.
    pub(crate) fn freed(&self, grant: &str, why: &str) {
        self.recorder.record("lab", What::Freed { grant: grant.to_owned(), why: why.to_owned() });
    }

    /// The logs of the store's servers.
    pub(crate) fn logs(&self) -> Vec<(String, String)> {
        self.store.logs()
    }

    /// The events so far.
    pub(crate) fn events(&self) -> Vec<Event> {
        self.recorder.events()
    }

    /// Waits until the history has an event that `wanted` accepts.
    pub(crate) async fn until(&self, what: &str, mut wanted: impl FnMut(&Event) -> bool) -> Result<(), Stop> {
        self.until_all(what, |events| events.iter().any(&mut wanted)).await
    }

    /// Waits until `enough` accepts the events so far.
    pub(crate) async fn until_all(&self, what: &str, mut enough: impl FnMut(&[Event]) -> bool) -> Result<(), Stop> {
        let deadline = now() + u64::try_from(PATIENCE.as_nanos()).unwrap_or(u64::MAX);
        while !enough(&self.recorder.events()) {
            if now() > deadline {
                return Err(Stop::Failed(format!("not within {PATIENCE:?}: {what}")));
            }
            pause(Duration::from_millis(5)).await;
        }
        Ok(())
    }

    /// Waits for the answers to `count` renewals of this grant.
    pub(crate) async fn renewals(&self, grant: &str, count: usize) -> Result<(), Stop> {
        let is_one = |event: &Event| matches!(&event.what, What::Invoke { verb: Verb::Renew, grant: renewed, .. } if renewed == grant);
        self.until_all("renewals", |events| events.iter().filter(|event| is_one(event)).count() >= count).await
    }
}

/// The network of hosts, if there are network namespaces and the store's servers can use them.
fn lan(subject: Subject, cut_by: &CutBy, recorder: &Recorder) -> Result<Option<Lan>, Stop> {
    let (lan, note) = match cut_by {
        CutBy::Nothing { .. } => return Err(Stop::NotInstalled(cut_by.said())),
        CutBy::Namespaces(_) if !subject.store.takes_hosts() => {
            let title = subject.store.title();
            (None, format!("the servers of {title} are not put on hosts of their own; cut by relays instead"))
        }
        CutBy::Namespaces(within) => (Some(Lan::new(*within).map_err(Stop::NotInstalled)?), cut_by.said()),
        CutBy::Relays { .. } => (None, cut_by.said()),
    };
    recorder.record("lab", What::Note { text: note });
    Ok(lan)
}
