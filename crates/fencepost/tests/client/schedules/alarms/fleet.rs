//! The real hosts and store of a history. Whatever they do is also written into the ledger.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use fencepost::{
    Acquired, Correctness, Lease, LockName, Locks,
    clock::{self, ManualClock, instant, wall_unix_ms},
    jobs::{Outcome, Problem, Recording},
    scheduler::{LatestTick, Scheduled, TickBegun, TickTurn, Timer},
};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
};

use super::ledger::{Alarm, Every, Ledger};
use crate::{
    faults::settle,
    schedules::{HOUR, SECOND, job, open},
};

/// Longer than any history, since the clock moves in jumps that no renewal could follow.
const TTL: Duration = Duration::from_secs(100 * 3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timers {
    /// As in `fencepost cron`, Rust and Python.
    Own,
    /// As in Node and Java, which call the service's `next`.
    OfTheService,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Ending {
    Succeeds,
    Fails,
    Vanishes,
}

pub(super) struct Fleet {
    ledger: Ledger,
    locks: Locks<Correctness>,
    clock: ManualClock,
    timers: Timers,
    attempts: u32,
    deployed: Every,
    /// The oldest first.
    hosts: VecDeque<Host>,
    due: (mpsc::UnboundedSender<Due>, mpsc::UnboundedReceiver<Due>),
    run: Option<Run>,
    /// The records of vanished runs, which would note a failure if they were dropped.
    unfinished: Vec<Recording>,
    log: Vec<String>,
    /// The history up to the first wrong alarm.
    wrong: Option<String>,
}

struct Host {
    schedule: Every,
    /// When a rollout stops it.
    leaves_at: u64,
    requests: Arc<Mutex<Requests>>,
    task: JoinHandle<()>,
}

/// When a client of the service has called `next`, and when it wakes again.
#[derive(Default)]
struct Requests {
    last: Option<u64>,
    next: u64,
}

/// A host's turn. The host goes on when `ended` is dropped.
struct Due {
    lease: Lease<Correctness>,
    turn: TickTurn,
    schedule: Every,
    ended: oneshot::Sender<()>,
}

struct Run {
    lease: Lease<Correctness>,
    recording: Recording,
    origin: Origin,
}

enum Origin {
    Host { turn: Box<TickTurn>, ended: oneshot::Sender<()> },
    Operator { tick_unix_ms: u64, is_loaded: bool },
}

impl Fleet {
    pub(super) async fn open(name: &str, timers: Timers, attempts: u32, deployed: Every) -> Self {
        let (locks, clock) = open(&format!("alarms-{name}")).await;
        clock.advance(48 * HOUR + 6 * SECOND);
        Self {
            ledger: Ledger::new(seconds(&clock), attempts),
            locks,
            clock,
            timers,
            attempts,
            deployed,
            hosts: VecDeque::new(),
            due: mpsc::unbounded_channel(),
            run: None,
            unfinished: Vec::new(),
            log: vec![format!("timers: {timers:?}, attempts: {attempts}")],
            wrong: None,
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.run.is_some()
    }

    pub(super) fn has_hosts(&self) -> bool {
        !self.hosts.is_empty()
    }

    /// What `jobs --check` and the gauges report.
    pub(super) async fn problems(&self) -> Vec<&'static str> {
        let jobs = self.locks.jobs().list().await.unwrap();
        jobs.iter().flat_map(|job| job.health(wall_unix_ms(&self.clock)).problems).map(Problem::as_str).collect()
    }

    /// Fails with the history up to the first wrong alarm, if there is one now or was one during a wait.
    pub(super) async fn verdict(&mut self) -> Result<(), String> {
        self.compare().await;
        self.wrong.take().map_or(Ok(()), Err)
    }

    pub(super) async fn assert_ledger_agrees(&mut self) {
        self.verdict().await.unwrap_or_else(|history| panic!("{history}"));
    }

    async fn compare(&mut self) {
        let problems = self.problems().await;
        let mistake = match self.ledger.alarm() {
            Alarm::On if problems.is_empty() => "the alarm is missing".to_owned(),
            Alarm::Off if !problems.is_empty() => format!("false alarm: {problems:?}"),
            _ => return,
        };
        self.note(&format!("{mistake}\n{:?}", self.ledger));
        self.wrong.get_or_insert_with(|| self.log.join("\n"));
    }

    /// Lets this many seconds pass, or fewer if a run begins.
    pub(super) async fn pass(&mut self, span: u64) {
        let end = self.now() + span;
        let was_running = self.is_running();
        while self.now() < end && self.is_running() == was_running {
            let now = self.now();
            let stops = self.hosts.iter().flat_map(|host| {
                // A host whose last run has failed begins a second after the tick.
                let ticks = [host.schedule.tick_after(now), host.schedule.tick_after(now - 1) + 1];
                ticks.into_iter().chain([host.leaves_at, host.requests.lock().unwrap().next])
            });
            let next = stops.chain(self.ledger.retry_at()).filter(|stop| *stop > now).fold(end, u64::min);

            self.clock.advance(Duration::from_secs(next - now));
            self.ledger.pass_until(next);
            self.settle().await;
            while self.hosts.front().is_some_and(|host| host.leaves_at <= next) {
                self.stop_oldest_host().await;
            }
            self.compare().await;
        }
    }

    pub(super) async fn start_host(&mut self) {
        let schedule = self.deployed;
        self.note(&format!("a host starts with {schedule:?}"));
        self.ledger.deploy(schedule);

        let requests = Arc::<Mutex<Requests>>::default();
        let process = Process {
            locks: self.locks.clone(),
            job: self.job(schedule),
            schedule,
            due: self.due.0.clone(),
            requests: requests.clone(),
        };
        let task = match self.timers {
            Timers::Own => tokio::spawn(process.with_own_timer()),
            Timers::OfTheService => tokio::spawn(process.run_as_client_of_the_service()),
        };
        self.hosts.push_back(Host { schedule, leaves_at: u64::MAX, requests, task });
        self.settle().await;
    }

    pub(super) async fn stop_oldest_host(&mut self) {
        let Some(host) = self.hosts.pop_front() else { return };
        self.note(&format!("a host with {:?} stops", host.schedule));
        if host.schedule == self.deployed {
            self.ledger.host_left();
        }
        drop(host);
        self.settle().await;

        if let Some(Run { origin: Origin::Host { ended, .. }, .. }) = &self.run
            && ended.is_closed()
        {
            self.end_run(Ending::Vanishes).await;
        }
    }

    /// Starts a host with this schedule. The earlier hosts go on for `rollout` seconds.
    pub(super) async fn roll_out(&mut self, schedule: Every, rollout: u64) {
        let leaves_at = self.now() + rollout + 1;
        self.hosts.iter_mut().for_each(|host| host.leaves_at = host.leaves_at.min(leaves_at));
        self.deployed = schedule;
        self.start_host().await;
    }

    pub(super) async fn preview(&mut self, schedule: Every) {
        self.note(&format!("a preview of {schedule:?}"));
        self.job(schedule).outlook().await.unwrap();
        self.ledger.preview(schedule);
        // People look twice. Only a longer series of requests is a timer's.
        self.pass(2).await;
        self.job(schedule).outlook().await.unwrap();
        self.pass(6).await;
    }

    pub(super) async fn pause(&mut self, span: u64) {
        if self.locks.jobs().pause("report", Duration::from_secs(span), None).await.is_ok() {
            self.note(&format!("a pause of {span} s"));
            self.ledger.pause(self.now() + span);
        }
    }

    pub(super) async fn resume(&mut self) {
        if self.locks.jobs().resume("report").await.unwrap() {
            self.note("the pause is ended");
            self.ledger.resume();
        }
    }

    /// Takes the steps of `fencepost cron --run`.
    pub(super) async fn run_by_hand(&mut self) {
        let tick_unix_ms = (self.deployed.tick_after(self.now()) - self.deployed.0) * 1000;
        let is_loaded = self.locks.jobs().get("report").await.unwrap().schedule.is_some();
        let attempt = self.locks.lock("report").ttl(TTL).wait(Duration::ZERO).attempt();
        let Acquired(lease) = attempt.await.unwrap() else { return };

        self.note("a manual run begins");
        self.ledger.begin(None);
        let recording = lease.record_run(None);
        self.run = Some(Run { lease, recording, origin: Origin::Operator { tick_unix_ms, is_loaded } });
        settle().await;
    }

    pub(super) async fn end_run(&mut self, ending: Ending) {
        self.note(&format!("the run ends: {ending:?}"));
        let Run { mut lease, recording, origin } = self.run.take().unwrap();
        match ending {
            Ending::Succeeds => {
                self.ledger.succeed();
                self.finish(Outcome::Succeeded, &lease, recording, origin).await;
            }
            Ending::Fails => {
                self.ledger.fail();
                self.finish(Outcome::Failed, &lease, recording, origin).await;
            }
            Ending::Vanishes => {
                self.ledger.vanish();
                self.unfinished.push(recording);
                drop(origin);
            }
        }
        let _ = lease.release().await.unwrap();
        self.settle().await;
    }

    async fn finish(&self, outcome: Outcome, lease: &Lease<Correctness>, recording: Recording, origin: Origin) {
        match origin {
            Origin::Host { turn, ended: _ended } => turn.finish_with_record(outcome, None, recording).await.unwrap(),
            Origin::Operator { tick_unix_ms, is_loaded } => {
                if outcome == Outcome::Succeeded {
                    self.job(self.deployed).settle(lease, tick_unix_ms).await.unwrap();
                }
                recording.finish(outcome, None).await;
                if !is_loaded {
                    self.locks.jobs().note_trial(&LockName::new("report").unwrap()).await.unwrap();
                }
            }
        }
    }

    /// Lets the hosts act, and begins the run that one of them has claimed.
    async fn settle(&mut self) {
        settle().await;
        let current = self.hosts.iter().filter(|host| host.schedule == self.deployed);
        if let Some(asked) = current.filter_map(|host| host.requests.lock().unwrap().last).max() {
            self.ledger.client_asked(asked);
        }
        let rarer = self.hosts.iter().filter(|host| host.schedule.0 > self.deployed.0);
        if let Some(asked) = rarer.filter_map(|host| host.requests.lock().unwrap().last).max() {
            self.ledger.rival_asked(asked);
        }

        if let Ok(Due { lease, turn, schedule, ended }) = self.due.1.try_recv() {
            self.note(&format!("attempt {} at {} of {schedule:?}", turn.attempt(), instant(turn.tick_unix_ms())));
            self.ledger.begin(Some((turn.tick_unix_ms() / 1000, schedule)));
            let recording = turn.record_run();
            self.run = Some(Run { lease, recording, origin: Origin::Host { turn: Box::new(turn), ended } });
            settle().await;
        }
    }

    fn job(&self, Every(seconds): Every) -> Scheduled<Correctness> {
        let expression = match seconds / 60 {
            minutes @ ..60 => format!("*/{minutes} * * * *"),
            60 => "@hourly".into(),
            _ => "@daily".into(),
        };
        job(&self.locks, &expression, "UTC").attempts(self.attempts)
    }

    fn note(&mut self, event: &str) {
        self.log.push(format!("{} {event}", instant(self.now() * 1000)));
    }

    fn now(&self) -> u64 {
        seconds(&self.clock)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The task of a host.
struct Process {
    locks: Locks<Correctness>,
    job: Scheduled<Correctness>,
    schedule: Every,
    due: mpsc::UnboundedSender<Due>,
    requests: Arc<Mutex<Requests>>,
}

impl Process {
    async fn with_own_timer(self) {
        let mut timer = Timer::starting_at(wall_unix_ms(&**self.locks.clock()));
        loop {
            let due = timer.next(&self.job, |wait| self.locks.lock("report").ttl(TTL).wait(wait).attempt());
            let due = due.await.unwrap();
            self.run(due.lease, due.turn).await;
        }
    }

    /// Follows the manual's rules for the fields of `next`.
    async fn run_as_client_of_the_service(self) {
        let clock = &**self.locks.clock();
        let started = seconds(clock);
        let mut handled = 0;
        loop {
            let outlook = self.job.outlook().await.unwrap();
            let now = seconds(clock);
            let next = self.schedule.tick_after(now);
            let latest = next - self.schedule.0;
            let is_due = latest > handled && (latest > started || outlook.catch_up);
            let pause = match outlook.latest {
                _ if is_due => 0,
                LatestTick::Joinable => 1,
                LatestTick::Undecided(pause) => pause.as_secs(),
                _ => next - now,
            };
            *self.requests.lock().unwrap() = Requests { last: Some(now), next: now + pause };
            clock::sleep(clock, Duration::from_secs(pause)).await;
            if !is_due && outlook.latest != LatestTick::Joinable {
                continue;
            }

            let call = self.job.call().await.unwrap();
            handled = call.tick_unix_ms() / 1000;
            let begun = call.begin(|wait| self.locks.lock("report").ttl(TTL).wait(wait).attempt());
            if let TickBegun::Ours { lease, turn, .. } = begun.await.unwrap() {
                self.run(lease, *turn).await;
            }
        }
    }

    async fn run(&self, lease: Lease<Correctness>, turn: TickTurn) {
        let (ended, end) = oneshot::channel();
        let _ = self.due.send(Due { lease, turn, schedule: self.schedule, ended });
        let _ = end.await;
    }
}

fn seconds(clock: &dyn clock::Clock) -> u64 {
    wall_unix_ms(clock) / 1000
}
