//! What all parts of a run share: the true time, the random numbers, the servers and the records for the judge.

use std::{
    fmt::{self, Write},
    mem,
    sync::Arc,
    time::Duration,
};

use fastrand::Rng;
use fencepost_core::mutex::Mutex;
use fencepost_workload::{Broken, Exemptions, Observation, Violation, judge, nanos};
use tokio::{sync::SetOnce, time::Instant};

use super::{scenario::Scenario, server::Server, time::Time};

/// The result of one seed.
#[derive(Debug)]
pub struct Outcome {
    /// The broken promises.
    pub violations: Vec<Violation>,
    /// How many grants the clients have proven.
    pub grants: usize,
    /// How many faults there were.
    pub faults: usize,
    /// The scenario, and a line for each request, fault and observation. Only [`trace`](super::trace) fills it.
    pub history: String,
}

#[derive(Debug)]
pub(super) struct World {
    pub(super) scenario: Scenario,
    pub(super) servers: Vec<Mutex<Server>>,
    pub(super) rng: Mutex<Rng>,
    pub(super) log: Mutex<Log>,
    /// No fault begins after this is set.
    pub(super) healed: SetOnce<()>,
    began: Instant,
    history: Option<Mutex<String>>,
}

#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) exemptions: Exemptions,
    pub(super) faults: usize,
    pub(super) observations: Vec<Observation>,
    violations: Vec<Violation>,
}

impl Log {
    /// Whether the administrator may have broken a lock at this time, in nanoseconds, or later.
    pub(super) fn has_break_since(&self, time: u64) -> bool {
        self.exemptions.revocations.iter().any(|revocation| revocation.client.is_none() && revocation.until >= time)
    }
}

impl World {
    #[expect(clippy::disallowed_methods, reason = "Tokio's paused clock is the true time of a run")]
    pub(super) fn new(scenario: Scenario, rng: Rng, history: Option<String>) -> Arc<Self> {
        Arc::new(Self {
            servers: scenario.stores.iter().map(|traits| Mutex::new(Server::new(*traits))).collect(),
            history: history.map(|history| Mutex::new(format!("{history}{scenario:?}\n"))),
            scenario,
            rng: Mutex::new(rng),
            log: Mutex::default(),
            healed: SetOnce::new(),
            began: Instant::now(),
        })
    }

    pub(super) fn now(&self) -> Time {
        self.began.elapsed()
    }

    pub(super) async fn sleep_until(&self, time: Time) {
        match self.began.checked_add(time) {
            Some(instant) => tokio::time::sleep_until(instant).await,
            None => std::future::pending().await,
        }
    }

    pub(super) fn one_in(&self, odds: u32) -> bool {
        self.rng.lock().u32(..odds) == 0
    }

    /// A random span of whole milliseconds, which are the steps of Tokio's timers.
    pub(super) fn up_to(&self, most: Duration) -> Duration {
        Duration::from_millis(self.rng.lock().u64(1..=most.as_millis() as u64))
    }

    /// Adds a line to the history, if the run keeps one.
    pub(super) fn trace(&self, by: &str, event: impl FnOnce() -> String) {
        if let Some(history) = &self.history {
            let _ = writeln!(history.lock(), "{:8.3} {by:6} {}", self.now().as_secs_f64(), event());
        }
    }

    pub(super) fn observe(&self, observation: Observation) {
        self.trace(&observation.by, || format!("{:?}", observation.fact));
        self.log.lock().observations.push(observation);
    }

    pub(super) fn report(&self, broken: Broken, message: impl fmt::Display) {
        self.log.lock().violations.push(Violation::new(broken, nanos(self.now()), message.to_string()));
    }

    pub(super) fn outcome(&self) -> Outcome {
        let log = mem::take(&mut *self.log.lock());
        let judgement = judge(&log.observations, &log.exemptions);
        Outcome {
            violations: [judgement.violations, log.violations].concat(),
            grants: judgement.grants,
            faults: log.faults,
            history: self.history.as_ref().map(|history| history.lock().clone()).unwrap_or_default(),
        }
    }
}
