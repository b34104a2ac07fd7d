//! Keeps the [gauges](super::gauges) of a program's own jobs in its recorder of metrics.
//!
//! A recorder cannot ask for a value at a scrape, so one task for each client reads the store at intervals. A recorder
//! cannot drop a series either, so one that has no value any more becomes NaN, which raises no alert.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};

use fencepost_core::{
    clock::{self, Clock, wall_unix_ms},
    error::ErrorKind,
    mutex::Mutex,
    name::LockName,
    task,
};
use tokio::sync::Notify;

use super::{GAUGES, Jobs, Reading};
use crate::{
    client::Client,
    observe::{ClientMetrics, Series},
};

/// The shipped alerts wait for five minutes, so a faster pace would only cost requests.
const READ_EVERY: Duration = Duration::from_secs(30);
const READ_WITHIN: Duration = Duration::from_secs(5);
/// How soon the task notices that the program has begun to use its metrics.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// The jobs for which this client has started a timer.
#[derive(Default)]
struct OwnJobs {
    names: Mutex<BTreeSet<String>>,
    has_grown: Notify,
    are_wanted: OnceLock<fn() -> bool>,
}

/// The value for each gauge and job.
type Values = BTreeMap<(&'static str, String), f64>;

impl Jobs {
    /// For the Python package, whose metrics are always on: reads the store for them only while `are_wanted` says so.
    #[doc(hidden)]
    pub fn report_only_if(&self, are_wanted: fn() -> bool) {
        self.client.shared::<OwnJobs>().are_wanted.get_or_init(|| are_wanted);
    }

    /// Reports this job from now on, if the client has metrics. A service reads its jobs at each scrape instead.
    pub(crate) fn report(&self, name: &LockName) {
        if !self.client.shared::<ClientMetrics>().is_on() || self.client.serves_other_processes.load(Relaxed) {
            return;
        }
        let own = self.client.shared::<OwnJobs>();
        let mut names = own.names.lock();
        if names.is_empty() {
            task::spawn(keep_current(Arc::downgrade(&self.client), self.client.clock.clone(), own.clone()));
        }
        if names.insert(name.to_string()) {
            own.has_grown.notify_one();
        }
    }
}

/// Ends when the client has been closed or dropped.
async fn keep_current(client: Weak<Client>, clock: Arc<dyn Clock>, own: Arc<OwnJobs>) {
    let Some(of_store) = client.upgrade().map(|client| Series::of_store(client.store.capabilities().store)) else {
        return;
    };
    let mut reported = Values::new();
    loop {
        clock::within(&*clock, READ_EVERY, own.has_grown.notified()).await;
        while own.are_wanted.get().is_some_and(|are_wanted| !are_wanted()) && client.strong_count() > 0 {
            clock::sleep(&*clock, ASK_EVERY).await;
        }

        let Some(jobs) = client.upgrade().map(|client| Jobs { client }) else { break };
        let names = Vec::from_iter(own.names.lock().iter().cloned());
        let reading = match clock::within(&*clock, READ_WITHIN, jobs.read_for_gauges(Some(&names))).await {
            Some(Err(error)) if error.kind() == ErrorKind::Closed => break,
            reading => reading.and_then(Result::ok),
        };

        for value in reported.values_mut() {
            *value = f64::NAN;
        }
        reported.extend(reading.iter().flat_map(|reading| values_of(reading, wall_unix_ms(&*clock))));
        for ((gauge, name), value) in &reported {
            Series::of_job(name).set(gauge, *value);
        }
        reported.retain(|_, value| !value.is_nan());
        of_store.set("fencepost_jobs_readable", reading.is_some().into());
    }
    of_store.set("fencepost_jobs_readable", 0.0);
}

fn values_of(reading: &Reading, now_unix_ms: u64) -> Values {
    let mut values = Values::new();
    for job in &reading.jobs {
        let health = job.health(now_unix_ms);
        for (gauge, _, value_of) in GAUGES {
            values.extend(value_of(job, &health).map(|value| ((gauge, job.name.clone()), value)));
        }
    }
    values.extend(reading.forgotten.iter().map(|name| (("fencepost_job_forgotten", name.clone()), 1.0)));
    values
}
