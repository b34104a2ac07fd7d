//! A process that takes and holds locks, and that a test can pause and kill.
//!
//! It is the test program itself, started again for the same test. In this process, [`prove`](crate::prove) finds the
//! store's URL in the environment, and follows orders instead of testing. So the tests of a store need no second
//! program.
//!
//! It reads one [`Order`] for each line of its standard input, and writes one report for each line of its standard
//! output, both as JSON.

mod process;
mod protocol;

use std::{path::Path, process::Stdio, time::Duration};

use fencepost::LocksBuilder;
use fencepost_core::{claim::Mode, name::Namespace};
use rustix::{
    io::retry_on_intr,
    process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid},
};
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout, Command},
};

pub use self::protocol::Order;
use self::protocol::{FAILED, Report};
use crate::{crowd::Crowd, site::Site, steps::within};

/// A running process, killed when dropped.
#[derive(Debug)]
pub struct Holder {
    child: Child,
    orders: ChildStdin,
    reports: Lines<BufReader<ChildStdout>>,
    kept: Vec<Report>,
}

/// Longer than anything a rule waits for by itself.
const PATIENCE: Duration = Duration::from_secs(60);

/// The variables that make a test program follow orders instead of testing.
const URL: &str = "FENCEPOST_HOLDER_URL";
const NAMESPACE: &str = "FENCEPOST_HOLDER_NAMESPACE";
const ON_THIS_HOST: &str = "FENCEPOST_HOLDER_ON_THIS_HOST";

/// The URL and the namespace of the store, if this process was started to follow orders.
pub(crate) fn store_to_hold_on() -> Option<(String, Namespace)> {
    let namespace = std::env::var(NAMESPACE).ok()?;
    Some((std::env::var(URL).ok()?, Namespace::new(namespace).expect("the site's namespace")))
}

/// Follows orders until the test that gives the orders ends.
pub(crate) async fn obey(locks: LocksBuilder<'_>) {
    // The process also ends when its input closes, but a paused process would not notice that.
    crate::os::end_with_parent();
    let locks = locks.open().await.expect("the store must open");
    let locks = if std::env::var_os(ON_THIS_HOST).is_some() { locks } else { locks.without_takeover() };
    process::obey_all(locks).await.expect("orders");
}

impl Holder {
    /// Starts a process that opens the site's store, and counts as on a host of its own. The test itself must call
    /// this, not a task that it has spawned: the thread tells which test it is.
    pub async fn start(site: &dyn Site) -> Self {
        Self::start_with(site, None).await
    }

    /// Like `start`, but other clients can see when this process has ended.
    pub async fn start_on_this_host(site: &dyn Site) -> Self {
        Self::start_with(site, Some((ON_THIS_HOST, "yes"))).await
    }

    async fn start_with(site: &dyn Site, variable: Option<(&str, &str)>) -> Self {
        let thread = std::thread::current();
        let test = thread.name().expect("a test's thread has the test's name");
        let mut child = Command::new(std::env::current_exe().expect("the test program"))
            .args([test, "--exact", "--include-ignored", "--nocapture"])
            .env(URL, site.url())
            .env(NAMESPACE, site.namespace().as_str())
            .envs(variable)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("the test program");
        let orders = child.stdin.take().expect("a pipe");
        let reports = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        let mut holder = Self { child, orders, reports, kept: Vec::new() };
        holder.hear::<()>("ready").await;
        holder
    }

    /// Takes a lock.
    pub async fn acquire(&mut self, name: &str, ttl: Duration) {
        self.start_acquiring(name, ttl).await;
        self.acquired(name).await;
    }

    /// Begins to take a lock.
    pub async fn start_acquiring(&mut self, name: &str, ttl: Duration) {
        self.start_acquiring_as(name, ttl, Mode::Exclusive).await;
    }

    /// Takes a lock as reader, or permits.
    pub async fn acquire_as(&mut self, name: &str, ttl: Duration, mode: Mode) {
        self.start_acquiring_as(name, ttl, mode).await;
        self.acquired(name).await;
    }

    /// Begins to take a lock as reader, or permits.
    pub async fn start_acquiring_as(&mut self, name: &str, ttl: Duration, mode: Mode) {
        self.order(&Order::Acquire { name: name.to_owned(), ttl_ms: millis(ttl), mode }).await;
    }

    /// Leads an election.
    pub async fn lead(&mut self, name: &str, ttl: Duration) {
        self.order(&Order::Lead { name: name.to_owned(), ttl_ms: millis(ttl) }).await;
        self.acquired(name).await;
    }

    /// Joins a group.
    pub async fn join(&mut self, group: &str, id: &str, ttl: Duration) {
        let group = group.to_owned();
        let id = id.to_owned();
        self.order(&Order::Join { group, id, ttl_ms: millis(ttl) }).await;
        self.hear("joined").await
    }

    /// Waits until a lock it began to take is held.
    pub async fn acquired(&mut self, name: &str) {
        self.hear(&format!("holds {name}")).await
    }

    /// Resumes the process, and checks its lease at once. Returns the reason if the lease is lost.
    /// The order is in the pipe before the process runs again, so that the check races with the watchdog.
    pub async fn look_after_resuming(&mut self, name: &str) -> Option<String> {
        self.order(&Order::Check { name: name.to_owned() }).await;
        self.resume();
        self.hear(&format!("looked at {name}")).await
    }

    /// Checks a lease. Returns the reason if the lease is lost.
    pub async fn look(&mut self, name: &str) -> Option<String> {
        self.order(&Order::Check { name: name.to_owned() }).await;
        self.hear(&format!("looked at {name}")).await
    }

    /// Waits until it reports a loss, and returns the reason.
    pub async fn lost(&mut self, name: &str) -> String {
        self.hear(&format!("lost {name}")).await
    }

    /// Releases a lock.
    pub async fn release(&mut self, name: &str) {
        self.order(&Order::Release { name: name.to_owned() }).await;
        self.hear(&format!("released {name}")).await
    }

    /// Begins to log fences.
    pub async fn start_logging(&mut self, name: &str, count: u64, log: &Path) {
        self.order(&Order::LogFences { name: name.to_owned(), count, log: log.to_owned() }).await;
    }

    /// Logs fences, and returns when the process is done, however long that takes.
    pub async fn log_fences(&mut self, name: &str, count: u64, log: &Path) {
        self.start_logging(name, count, log).await;
        self.next("logged the fences").await;
    }

    /// Adds to a ledger, and returns how many writes were refused.
    pub async fn increment(&mut self, name: &str, count: u64, ledger: &Path) -> u64 {
        self.order(&Order::Increment { name: name.to_owned(), count, ledger: ledger.to_owned() }).await;
        self.hear("added").await
    }

    /// Begins to work through keys that are to be done once.
    pub async fn start_working_once(&mut self, keys: u64, log: &Path) {
        self.order(&Order::WorkOnce { keys, log: log.to_owned() }).await;
    }

    /// Works through keys that are to be done once, and returns when the process is done.
    pub async fn work_once(&mut self, keys: u64, log: &Path) {
        self.start_working_once(keys, log).await;
        self.hear("worked").await
    }

    /// Runs a crowd in the process, and returns what went wrong.
    pub async fn crowd(&mut self, crowd: Crowd) -> Vec<String> {
        self.order(&Order::Crowd(crowd)).await;
        self.hear("served the crowd").await
    }

    /// Resumes the process.
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Pauses the process, and returns once all its threads have stopped. On a busy machine, some run on long enough after
    /// the signal to confirm an offer.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        let pid = Pid::from_raw(self.pid().cast_signed()).expect("it runs");
        let stopped = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        retry_on_intr(|| waitid(WaitId::Pid(pid), stopped)).expect("a child of ours");
    }

    /// Ends it as `kill -9` does.
    pub fn kill(self) {
        self.signal(Signal::KILL);
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id().expect("it runs")
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.pid().cast_signed()).expect("it runs");
        kill_process(pid, signal).expect("a process of ours");
    }

    async fn order(&mut self, order: &Order) {
        let mut line = serde_json::to_vec(order).expect("an order as JSON");
        line.push(b'\n');
        if self.orders.write_all(&line).await.is_err() {
            self.report_end().await;
        }
    }

    async fn report_end(&mut self) -> ! {
        let status = within(PATIENCE, "the end of the holder", self.child.wait()).await.expect("our child");
        panic!("the holder's process has ended early, with {status}")
    }

    /// Waits for the report about `what` and returns its answer; the others are kept for later.
    async fn hear<T: DeserializeOwned>(&mut self, what: &str) -> T {
        let report = match self.kept.iter().position(|report| report.what == what) {
            Some(place) => self.kept.remove(place),
            None => within(PATIENCE, what, self.next(what)).await,
        };
        serde_json::from_value(report.answer).expect("an answer of this type")
    }

    async fn next(&mut self, what: &str) -> Report {
        loop {
            let Some(line) = self.reports.next_line().await.expect("a pipe") else { self.report_end().await };
            // Other lines are the test harness's.
            let Ok(report) = serde_json::from_str::<Report>(&line) else { continue };
            assert_ne!(report.what, FAILED, "{}", report.answer);
            if report.what == what {
                return report;
            }
            self.kept.push(report);
        }
    }
}

fn millis(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_millis()).expect("a TTL")
}
