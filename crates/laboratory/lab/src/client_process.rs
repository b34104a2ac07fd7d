//! Starts a client process and sends it orders. [`agent`](crate::agent) is the code of that process.

use std::{
    collections::{BTreeMap, HashMap},
    ffi::OsString,
    net::SocketAddr,
    os::unix::ffi::OsStringExt,
    path::PathBuf,
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use fencepost_core::mutex::Mutex;
use fencepost_history::{Event, Holding, Phase, What};
use fencepost_servers::{Host, Network, WallClock, end_with_us, mark};
use rustix::process::Signal;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    process::{Child, ChildStderr, ChildStdin, ChildStdout, Command},
    sync::oneshot,
};

use crate::{
    agent::protocol::{Client, Message, Order, Outcome, Role, SAME_HOST, Task},
    deployment::Route,
    fault::{Faults, signal_group, stands_still},
    lock::LOCK,
    programs,
    recorder::Recorder,
    stop::Stop,
    time::{PATIENCE, now},
};

/// The command that starts a client process. It must call [`crate::agent::run`] with the role that follows the
/// arguments as JSON.
#[derive(Clone, Debug)]
pub struct AgentCommand {
    /// The program.
    pub program: std::path::PathBuf,
    /// The arguments before the role.
    pub arguments: Vec<String>,
}

/// The time limit for the end of a killed process.
const END_WITHIN: Duration = Duration::from_secs(5);

const PAUSED: &str = "paused (SIGSTOP)";
const SUSPENDED: &str = "machine suspended";

/// The receivers of the orders' outcomes, by the numbers of the orders.
type Waiting = Arc<Mutex<HashMap<u64, oneshot::Sender<(Outcome, String)>>>>;

/// An order without an outcome yet.
#[derive(Debug)]
pub(crate) struct PendingOrder {
    what: String,
    outcome: oneshot::Receiver<(Outcome, String)>,
}

/// A client process. Killed when dropped.
#[derive(Debug)]
pub(crate) struct ClientProcess {
    pub(crate) name: String,
    child: Child,
    orders: ChildStdin,
    waiting: Waiting,
    next: u64,
    grants: u32,
    recorder: Recorder,
    resource: SocketAddr,
    /// When it was suspended.
    suspended: Option<u64>,
    pub(crate) faults: Faults,
    /// Its own host, if network namespaces are used.
    pub(crate) host: Option<Arc<Host>>,
    /// The relay to the store, if the scenario needs one.
    pub(crate) to_store: Option<Route>,
    /// The relay to the resource.
    pub(crate) to_resource: Option<Network>,
}

impl ClientProcess {
    pub(crate) async fn start(
        role: &Role,
        agent: &AgentCommand,
        clock: Option<&WallClock>,
        host: Option<Arc<Host>>,
        on_one_host: bool,
        recorder: Recorder,
        resource: SocketAddr,
    ) -> Result<Self, Stop> {
        let mut command = command(role, agent)?;
        command.envs(on_one_host.then_some((SAME_HOST, "yes")));
        if let Some(clock) = clock {
            clock.govern(command.as_std_mut());
        }

        mark(command.as_std_mut());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.process_group(0).kill_on_drop(true);

        let runtime = tokio::runtime::Handle::current();
        let mut child = match &host {
            None => command.spawn()?,
            Some(host) => host.inside(|| {
                let _within = runtime.enter();
                command.spawn()
            })??,
        };

        if let Some(pid) = child.id() {
            end_with_us(pid, "KILL"); // a stopped process ignores any other signal
        }

        let orders = child.stdin.take().expect("a pipe was asked for");
        let output = child.stdout.take().expect("a pipe was asked for");
        let stderr = child.stderr.take().expect("a pipe was asked for");
        let (ready, is_ready) = oneshot::channel();
        let waiting = Waiting::default();
        tokio::spawn(listen(output, ready, waiting.clone(), recorder.clone()));
        let name = role.name.clone();
        let stderr = tokio::spawn(record_errors(stderr, name.clone(), recorder.clone()));

        match tokio::time::timeout(PATIENCE, is_ready).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => {
                let last = tokio::time::timeout(END_WITHIN, stderr).await;
                let last = last.ok().and_then(Result::ok).unwrap_or_default();
                return Err(Stop::Failed(format!("client {name} ended before it was ready: {last}")));
            }
            Err(_) => return Err(Stop::Failed(format!("client {name} did not get ready"))),
        }

        let next = 0;
        let grants = 0;
        let suspended = None;
        let faults = Faults::Made;
        let to_store = None;
        let to_resource = None;

        Ok(Self {
            name,
            faults,
            child,
            orders,
            waiting,
            next,
            grants,
            recorder,
            resource,
            suspended,
            host,
            to_store,
            to_resource,
        })
    }

    /// Begins to acquire the lock, under a new grant. Without the limit `wait`, it waits as long as it takes.
    pub(crate) async fn begin_to_acquire(
        &mut self,
        ttl: Duration,
        wait: Option<Duration>,
    ) -> Result<(String, PendingOrder), Stop> {
        self.begin_to_hold(Holding::Alone, ttl, wait, true).await
    }

    /// The same for a shared lock or a permit.
    pub(crate) async fn begin_to_hold(
        &mut self,
        holding: Holding,
        ttl: Duration,
        wait: Option<Duration>,
        renews: bool,
    ) -> Result<(String, PendingOrder), Stop> {
        self.grants += 1;
        let grant = format!("{}{}", self.name, self.grants);
        let task = Task::Acquire {
            lock: LOCK.to_owned(),
            grant: grant.clone(),
            ttl_ms: millis(ttl),
            wait_ms: wait.map(millis),
            renews,
            holding,
        };
        Ok((grant, self.order(task).await?))
    }

    /// Acquires the lock, and returns the grant. Fails if the lock is busy.
    pub(crate) async fn acquire(&mut self, ttl: Duration) -> Result<String, Stop> {
        self.acquire_as(Holding::Alone, ttl).await
    }

    /// The same for a shared lock or a permit.
    pub(crate) async fn acquire_as(&mut self, holding: Holding, ttl: Duration) -> Result<String, Stop> {
        let (grant, waits) = self.begin_to_hold(holding, ttl, None, true).await?;
        waits.done().await?;
        Ok(grant)
    }

    pub(crate) async fn check(&mut self, grant: &str) -> Result<PendingOrder, Stop> {
        self.order(Task::Check { grant: grant.to_owned() }).await
    }

    pub(crate) async fn release(&mut self, grant: &str) -> Result<PendingOrder, Stop> {
        self.order(Task::Release { grant: grant.to_owned() }).await
    }

    pub(crate) async fn read(&mut self, grant: &str) -> Result<PendingOrder, Stop> {
        let resource = self.way_to_resource();
        self.order(Task::Read { grant: grant.to_owned(), resource }).await
    }

    pub(crate) async fn write(&mut self, grant: &str) -> Result<PendingOrder, Stop> {
        let resource = self.way_to_resource();
        self.order(Task::Write { grant: grant.to_owned(), resource }).await
    }

    /// Stops the process. When it wakes, it carries out the orders that arrived meanwhile.
    pub(crate) fn pause(&self) -> Result<(), Stop> {
        self.fault(PAUSED, Phase::Begin, self.stop())
    }

    /// Resumes the stopped process.
    pub(crate) fn wake(&self) -> Result<(), Stop> {
        self.fault(PAUSED, Phase::End, signal_group(self.child.id(), Signal::CONT))
    }

    /// Whether the process reads this clock.
    pub(crate) fn reads(&self, clock: &WallClock) -> bool {
        self.child.id().is_some_and(|pid| clock.governs(pid))
    }

    fn stop(&self) -> Result<(), Stop> {
        if self.faults == Faults::Made {
            signal_group(self.child.id(), Signal::STOP)?;
        }
        stands_still(self.child.id())
    }

    /// Stops the process like a suspended machine: its monotonic clock stands still until it [resumes](Self::resume).
    pub(crate) fn suspend(&mut self, clock: &WallClock) -> Result<(), Stop> {
        let reads_it = self.reads(clock);
        let done = if reads_it {
            self.stop()
        } else {
            Err(Stop::NotInstalled(format!("{} does not read the clock that is to stand still", self.name)))
        };
        self.suspended = Some(now());
        self.fault(SUSPENDED, Phase::Begin, done)
    }

    /// Resumes the suspended process.
    pub(crate) fn resume(&mut self, clock: &WallClock) -> Result<(), Stop> {
        let since = self.suspended.take().unwrap_or_else(now);
        let slept = Duration::from_nanos(now() - since);
        let done = clock.have_slept(slept).map_err(Stop::NotInstalled);
        self.fault(SUSPENDED, Phase::End, done.and_then(|()| signal_group(self.child.id(), Signal::CONT)))
    }

    /// Kills the process, and waits for its end.
    pub(crate) async fn kill(&mut self) -> Result<(), Stop> {
        // The history ends the client's beliefs at this moment, because the laboratory cannot know when the process
        // last ran.
        let at = now();
        let done = match self.faults {
            Faults::Made => signal_group(self.child.id(), Signal::KILL),
            Faults::Pretended => Ok(()),
        };
        let ended = tokio::time::timeout(END_WITHIN, self.child.wait()).await.is_ok_and(|ended| ended.is_ok());
        let done = done.and_then(|()| match ended {
            true => Ok(()),
            false => Err(Stop::Ineffective(format!("{} lives on", self.name))),
        });
        self.recorder.fault(at, "killed (SIGKILL)", &self.name, Phase::Begin, done)?;
        self.recorder.add(Event { at, by: self.name.clone(), what: What::Died });
        Ok(())
    }

    /// How many of the client's bytes have arrived at the store, if a relay counts them.
    pub(crate) fn arrived(&self) -> u64 {
        self.to_store.as_ref().map_or(0, |route| route.network.arrived())
    }

    fn fault(&self, fault: &str, phase: Phase, done: Result<(), Stop>) -> Result<(), Stop> {
        self.recorder.fault(now(), fault, &self.name, phase, done)
    }

    fn way_to_resource(&self) -> SocketAddr {
        self.to_resource.as_ref().map_or(self.resource, |network| network.address)
    }

    async fn order(&mut self, task: Task) -> Result<PendingOrder, Stop> {
        self.next += 1;
        let what = format!("{} by {}", verb(&task), self.name);
        let (sender, outcome) = oneshot::channel();
        self.waiting.lock().insert(self.next, sender);
        let mut line = serde_json::to_vec(&Order { order: self.next, task }).expect("an order as JSON");
        line.push(b'\n');
        self.orders.write_all(&line).await?;
        self.orders.flush().await?;
        Ok(PendingOrder { what, outcome })
    }
}

impl Drop for ClientProcess {
    fn drop(&mut self) {
        // This also ends its child processes. An error means that the process has ended already.
        let _ = signal_group(self.child.id(), Signal::KILL);
    }
}

impl PendingOrder {
    /// Waits for the outcome.
    pub(crate) async fn outcome(self) -> Result<(Outcome, String), Stop> {
        match tokio::time::timeout(PATIENCE, self.outcome).await {
            Ok(Ok(outcome)) => Ok(outcome),
            Ok(Err(_)) => Err(Stop::Failed(format!("{}: the process ended", self.what))),
            Err(_) => Err(Stop::Failed(format!("{}: no end within {PATIENCE:?}", self.what))),
        }
    }

    /// Waits for success. Anything else ends the scenario.
    pub(crate) async fn done(self) -> Result<(), Stop> {
        let what = self.what.clone();
        match self.outcome().await? {
            (Outcome::Yes, _) => Ok(()),
            (outcome, why) => Err(Stop::Failed(format!("{what}: {outcome:?} ({why}), and it should have succeeded"))),
        }
    }

    /// Waits for the answer. A failure ends the scenario.
    pub(crate) async fn accepted(self) -> Result<bool, Stop> {
        match self.outcome().await? {
            (Outcome::Failed, why) => Err(Stop::Failed(why)),
            (outcome, _) => Ok(outcome == Outcome::Yes),
        }
    }

    /// Waits for the outcome. A failure counts as a negative answer.
    pub(crate) async fn succeeded(self) -> Result<bool, Stop> {
        Ok(self.outcome().await?.0 == Outcome::Yes)
    }
}

fn command(role: &Role, agent: &AgentCommand) -> Result<Command, Stop> {
    let scheme = role.url.split_once(':').map_or("", |(scheme, _)| scheme);
    let (peer, module, package) = match (role.client, scheme) {
        (Client::RedisPy, _) => ("redis", "redis", "python3-redis"),
        (Client::Kazoo, _) => ("kazoo", "kazoo", "python3-kazoo"),
        (Client::Etcdctl, _) => ("etcdctl", "json", "python3"),
        (Client::Naive, "etcd") => ("naive-etcd", "json", "python3"),
        (Client::Naive, "zookeeper") => ("naive-zookeeper", "kazoo", "python3-kazoo"),
        (Client::Naive, "file") => ("naive-file", "json", "python3"),
        (
            Client::Library | Client::Fenced | Client::Naive | Client::Monotonic | Client::Counter | Client::Advisory,
            _,
        ) => {
            let mut command = Command::new(&agent.program);
            command.args(&agent.arguments).arg(serde_json::to_string(role).expect("a role as JSON"));
            return Ok(command);
        }
    };

    if role.client == Client::Etcdctl {
        programs::needs("etcdctl", "etcd-client")?;
    }

    let missing = || Stop::Missing(format!("no Python here knows {module}: install the package {package}"));
    let mut command = Command::new(python_with(module).ok_or_else(missing)?);
    command.args(["-u", "-c", include_str!("agent/peer.py"), peer, &role.name, &role.url]);
    Ok(command)
}

/// The first Python on the path that has a module. The system's packages belong to the system's Python, which need not
/// be the first one. The answers are kept, because starting Python takes long.
fn python_with(module: &str) -> Option<PathBuf> {
    static FOUND: Mutex<BTreeMap<String, Option<PathBuf>>> = Mutex::new(BTreeMap::new());
    // The `python3` on the path may be a slow wrapper script. So ask for the real executable.
    let program_that_knows_it = |python: PathBuf| {
        let ask = format!("import sys, {module}; print(sys.executable, end='')");
        let answer = std::process::Command::new(python).args(["-c", &ask]).output().ok()?;
        answer.status.success().then(|| PathBuf::from(OsString::from_vec(answer.stdout)))
    };
    let mut found = FOUND.lock();
    found
        .entry(module.to_owned())
        .or_insert_with(|| programs::all_found("python3").find_map(program_that_knows_it))
        .clone()
}

/// Reads the process's output until the process ends.
async fn listen(output: ChildStdout, ready: oneshot::Sender<()>, waiting: Waiting, recorder: Recorder) {
    let mut ready = Some(ready);
    let mut lines = BufReader::new(output).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        match serde_json::from_str(&line) {
            Ok(Message::Event(event)) => recorder.add(event),
            Ok(Message::Done { order, came, why }) => {
                let waiting = waiting.lock().remove(&order);
                // The scenario may have dropped the order.
                drop(waiting.map(|waiting| waiting.send((came, why))));
            }
            Ok(Message::Ready { .. }) => drop(ready.take().map(|ready| ready.send(()))),
            Err(error) => recorder.record("lab", What::Note { text: format!("a client said {line:?}: {error}") }),
        }
    }
    waiting.lock().clear();
}

/// Adds the process's error output to the history, under its name. Returns the last line.
async fn record_errors(stderr: ChildStderr, name: String, recorder: Recorder) -> String {
    let mut last = String::new();
    let mut lines = BufReader::new(stderr).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        recorder.record("lab", What::Note { text: format!("{name} complains: {line}") });
        last = line;
    }
    last
}

fn verb(task: &Task) -> &'static str {
    match task {
        Task::Acquire { .. } => "acquire",
        Task::Check { .. } => "check",
        Task::Release { .. } => "release",
        Task::Read { .. } => "read",
        Task::Write { .. } => "write",
    }
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
