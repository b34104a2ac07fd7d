//! The course of a run: clients and an administrator work under faults, and then everything must recover.

use std::{sync::Arc, time::Duration};

use fencepost::{Efficiency, LockName, Locks};
use fencepost_core::{
    clock::Moment,
    engine::Engine,
    pruning::Pruning,
    scheme::{Opening, Scheme},
    store::Store,
    task,
};
use fencepost_workload::{Broken, Fact, LOCKS, Observation, Revocation, SEMAPHORE, Task, Wanted, Workload, nanos};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{
    backend::{Simulated, capabilities},
    network::Link,
    process::{Process, ProcessClock},
    progress::{Monitored, check_loss},
    scenario::{Fault, Scenario, pick},
    spent::SpentOwners,
    world::World,
};

/// Faults end after this many TTLs at the latest.
const FAULTS_LAST: u32 = 10;
/// A run that takes longer is stuck.
const TIME_LIMIT: Duration = Duration::from_secs(1800);
const RESTARTS: u32 = 2;

tokio::task_local! {
    /// The process that opens a store. A scheme is a plain function, so it can capture none.
    static OPENER: Arc<Process>;
}

const SCHEME: Scheme = Scheme {
    names: &["sim"],
    capabilities,
    open: |Opening { url, clock, .. }| {
        let server = url.hosts()[0].parse().expect("the host is the number of a store");
        let backend = Simulated(Link::new(OPENER.get(), server, clock.clone()));
        let store: Arc<dyn Store> = Monitored::start(Engine::new(backend, capabilities(), clock));
        Box::pin(async { Ok(store) })
    },
};

pub(super) async fn play(world: &Arc<World>) {
    let timed = world.clone();
    task::spawn(async move {
        sleep(timed.scenario.mix.ttl() * FAULTS_LAST + timed.scenario.prunes_at.unwrap_or_default()).await;
        let _ = timed.healed.set(());
    });

    if world.scenario.breaks {
        task::spawn(Client::start(world, "admin".to_owned(), world.scenario.urls[0]).await.break_locks());
    }
    if let Some(time) = world.scenario.prunes_at {
        task::spawn(Client::start(world, "pruner".to_owned(), world.scenario.urls[0]).await.prune(time));
    }

    let mut failure = "an operation never ended";
    let course = async {
        let clients = join_all(('A'..).zip(&world.scenario.urls).map(|(host, url)| run_host(world, host, url))).await;
        let _ = world.healed.set(());
        // The clients stay alive, so that they keep renewing any lease that they have forgotten to release.
        let mut clients: Vec<_> =
            clients.into_iter().flatten().filter(|client| !client.process.end.initialized()).collect();
        if clients.is_empty() {
            clients.push(Client::start(world, "last".to_owned(), world.scenario.urls[0]).await);
        }

        failure = "a client did not get every lock after the faults";
        join_all(clients.iter_mut().map(Client::take_each_lock)).await;
        failure = "locks are in use after all work has ended";
        join_all(clients.iter().map(Client::wait_until_unused)).await;
    };

    if timeout(TIME_LIMIT, course).await.is_err() {
        world.report(Broken::Recovery, failure);
    }
}

/// Starts a client, and starts it again if it ends early. Returns the one that has finished its work.
async fn run_host(world: &Arc<World>, host: char, url: &str) -> Option<Client> {
    for life in 0..=RESTARTS {
        let mut client = Client::start(world, format!("{host}{life}"), url).await;
        let tasks = join_all((0..world.scenario.tasks).map(|number| task::spawn(client.work(number))));
        tokio::select! {
            biased;
            _ = client.process.end.wait() => continue,
            _ = tasks => {}
        }
        return Some(client);
    }
    None
}

struct Client {
    process: Arc<Process>,
    locks: Locks<Efficiency>,
    task: Task,
}

impl Client {
    async fn start(world: &Arc<World>, name: String, url: &str) -> Self {
        let process = Process::start(world, name.clone());
        let clock = ProcessClock::drifting(&process);
        let locks = open(&process, clock.clone(), url).await.for_efficiency();
        task::spawn(close_on_fault(process.clone(), locks.clone()));

        let observer = process.clone();
        let sink = Arc::new(move |mut observation: Observation| {
            if let Fact::Held { until: Some(until), .. } = &mut observation.fact {
                *until = nanos(clock.true_time(Moment::from_nanos(*until)));
            }
            check_loss(&observer, &observation);
            observer.world.observe(observation);
        });

        let rng = world.rng.lock().fork();
        let task = Task { name, rng, mix: world.scenario.mix, clock: ProcessClock::exact(&process), sink };
        Self { process, locks, task }
    }

    fn work(&mut self, number: usize) -> impl Future<Output = ()> + use<> {
        let mut task = self.task.fork(number);
        let locks = self.locks.clone();
        let Scenario { operations, prunes_at, .. } = self.process.world.scenario;
        async move {
            for done in 0..operations {
                if let Some(time) = prunes_at.filter(|_| done == operations / 2) {
                    task.clock.sleep_until(Moment::default().after(time)).await;
                }
                task.rest(2).await;
                Workload { locks: &locks, task: &mut task }.step().await;
            }
        }
    }

    async fn prune(mut self, time: Duration) {
        self.task.sleep(time).await;
        self.task.rest(1).await;
        let pruned = self.locks.store().prune(&Pruning::new(Duration::ZERO)).await;
        Workload { locks: &self.locks, task: &mut self.task }.note(pruned);
    }

    async fn break_locks(mut self) {
        let world = &self.process.world;
        for _ in 0..world.scenario.operations {
            self.task.rest(15).await;
            let name = LockName::new(pick(&mut self.task.rng, &LOCKS)).expect("the names of the workload are valid");
            let revocation = revoke(world, None);
            let forced = self.locks.store().force(&name, None).await;
            let until = world.now().max(self.process.health.lock().calm_from);
            world.log.lock().exemptions.revocations[revocation].until = nanos(until);
            Workload { locks: &self.locks, task: &mut self.task }.note(forced);
        }
    }

    async fn take_each_lock(&mut self) {
        self.task.mix = self.task.mix.with_short_holds();
        let ttl = self.task.mix.ttl();
        let mut workload = Workload { locks: &self.locks, task: &mut self.task };
        for lock in LOCKS.into_iter().chain(self.locks.capabilities().permits.then_some(SEMAPHORE)) {
            loop {
                workload.task.rest(5).await;
                let taken = workload.take(Wanted::patiently(lock, ttl)).await;
                if workload.note(taken) == Some(true) {
                    break;
                }
            }
        }
    }

    async fn wait_until_unused(&self) {
        while !self.locks.store().inspect(None).await.is_ok_and(|locks| locks.iter().all(|lock| !lock.is_in_use())) {
            self.task.sleep(self.task.mix.ttl() * 2).await;
        }
    }
}

/// Connects a process to the simulated stores that `url` names.
pub(super) async fn open(process: &Arc<Process>, clock: Arc<ProcessClock>, url: &str) -> Locks {
    let builder = Locks::builder(url).scheme(SCHEME).clock(clock).layer(SpentOwners::new);
    let opened = OPENER.scope(process.clone(), builder.open()).await;
    // Takeover would look at the real processes of this machine.
    opened.expect("opening sends no request").without_takeover()
}

async fn close_on_fault(process: Arc<Process>, locks: Locks<Efficiency>) {
    if *process.end.wait().await == Fault::Close {
        revoke(&process.world, Some(process.name.clone()));
        locks.close().await;
    }
}

/// Lets leases end early from now on. Returns the index of the revocation.
fn revoke(world: &World, client: Option<String>) -> usize {
    let revocations = &mut world.log.lock().exemptions.revocations;
    revocations.push(Revocation { client, from: nanos(world.now()), until: u64::MAX });
    revocations.len() - 1
}
