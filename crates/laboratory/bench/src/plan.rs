//! The plan of a run: the measurements, their sizes and their duration.

use std::{fmt, path::PathBuf, str::FromStr, time::Duration};

use fencepost::Namespace;
use serde::Serialize;

/// One kind of measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Work {
    /// One task acquires and releases a free lock.
    Alone,
    /// Several tasks do the same at once, each on its own lock.
    Tasks,
    /// The time from a release until the next waiter holds the lock, with many waiters.
    HandOver,
    /// Many leases held by one client.
    Leases,
    /// The command `fencepost run` next to `flock`.
    Startup,
    /// The primitives that build on locks, each next to the plain lock. It runs only on request.
    Primitives,
    /// Many readers of one lock, and many waiters for a hundred permits. It runs only on request.
    Crowds,
    /// How often later clients overtake a waiter. It runs only on request.
    Fairness,
    /// Transfers between accounts, with a lock and without, on this store and on those [beside](Plan::beside) it. It
    /// runs only on request.
    Transfers,
}

impl Work {
    /// All works, in the order in which they run. Leases come first: they would reuse memory that another work has
    /// freed, and that memory would not count.
    pub const ALL: [Work; 9] = [
        Work::Leases,
        Work::Alone,
        Work::Tasks,
        Work::HandOver,
        Work::Startup,
        Work::Primitives,
        Work::Crowds,
        Work::Fairness,
        Work::Transfers,
    ];

    /// Its name on the command line and in the report.
    pub fn word(self) -> &'static str {
        match self {
            Work::Alone => "alone",
            Work::Tasks => "tasks",
            Work::HandOver => "handover",
            Work::Leases => "leases",
            Work::Startup => "startup",
            Work::Primitives => "primitives",
            Work::Crowds => "crowds",
            Work::Fairness => "fairness",
            Work::Transfers => "transfers",
        }
    }

    pub(crate) fn parts(self, plan: &Plan) -> Vec<Part> {
        let part = |size: &usize, weight| Part { work: self, size: *size, weight };
        match self {
            Work::Alone => vec![part(&1, 4.0)],
            Work::Tasks => plan.tasks.iter().map(|tasks| part(tasks, 2.0)).collect(),
            Work::HandOver => plan.waiters.iter().map(|waiters| part(waiters, 2.0)).collect(),
            // The time must suffice to renew every lease once at the usual TTL.
            Work::Leases => vec![part(&plan.leases, 10.0)],
            Work::Startup => vec![part(&1, 4.0)],
            Work::Primitives => vec![part(&1, 4.0)],
            Work::Crowds => vec![part(&plan.crowd, 4.0)],
            Work::Fairness => vec![part(&FAIRNESS_TASKS, 4.0)],
            Work::Transfers => plan.workers.iter().map(|workers| part(workers, 4.0)).collect(),
        }
    }
}

impl FromStr for Work {
    type Err = String;

    fn from_str(word: &str) -> Result<Self, String> {
        let found = Work::ALL.into_iter().find(|work| work.word() == word);
        found.ok_or_else(|| format!("the works are {}", Work::ALL.map(Work::word).join(", ")))
    }
}

/// Tasks for [`Work::Fairness`], among eight clients.
const FAIRNESS_TASKS: usize = 64;

/// The parameters of a run.
#[derive(Clone)]
pub struct Plan {
    /// The store's URL.
    pub url: String,
    /// A round trip to add. Relays on this machine then delay the messages of Fencepost and of the baseline, and the
    /// time of a hand-over shows its number of round trips.
    pub distance: Option<Duration>,
    /// The prefix of all names. A directory gets a namespace of its own instead, which is removed in the end.
    pub namespace: Namespace,
    /// The time for the whole run. The run can take longer, since it finishes each step that it has begun.
    pub total: Duration,
    /// The works to run. If it is empty, the run has all works except those that run only on request.
    pub only: Vec<Work>,
    /// Numbers of tasks for [`Work::Tasks`].
    pub tasks: Vec<usize>,
    /// Numbers of waiters for [`Work::HandOver`].
    pub waiters: Vec<usize>,
    /// The number of leases for [`Work::Leases`].
    pub leases: usize,
    /// The number of readers, and of waiters for permits, for [`Work::Crowds`].
    pub crowd: usize,
    /// More stores for [`Work::Transfers`], measured in turns with the first.
    pub beside: Vec<String>,
    /// Numbers of workers for [`Work::Transfers`].
    pub workers: Vec<usize>,
    /// Numbers of accounts for [`Work::Transfers`], two or more each.
    pub accounts: Vec<usize>,
    /// The command `fencepost` for [`Work::Startup`], which is left out without it.
    pub command: Option<PathBuf>,
}

/// Omits the URLs, which can have passwords.
impl fmt::Debug for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Plan").field("only", &self.only).field("total", &self.total).finish_non_exhaustive()
    }
}

impl Plan {
    /// A plan of 50 seconds, without the works that run only on request.
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            distance: None,
            namespace: Namespace::default(),
            total: Duration::from_secs(50),
            only: Vec::new(),
            tasks: vec![1, 8, 64],
            waiters: vec![1, 8, 64, 1000],
            leases: 10_000,
            crowd: 1_000,
            beside: Vec::new(),
            workers: vec![1, 4, 16],
            accounts: vec![2, 64],
            command: None,
        }
    }

    pub(crate) fn works(&self) -> impl Iterator<Item = Work> {
        Work::ALL.into_iter().filter(|work| match self.only.is_empty() {
            true => match work {
                Work::Startup => self.command.is_some(),
                Work::Primitives | Work::Crowds | Work::Fairness | Work::Transfers => false,
                Work::Leases | Work::Alone | Work::Tasks | Work::HandOver => true,
            },
            false => self.only.contains(work),
        })
    }
}

/// One work with one size.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Part {
    pub(crate) work: Work,
    /// The number of tasks, waiters or leases.
    pub(crate) size: usize,
    /// Its share of the time.
    pub(crate) weight: f64,
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.work {
            Work::Alone => f.write_str("take and release alone"),
            Work::Tasks => write!(f, "take and release by {} at once", self.size),
            Work::HandOver => write!(f, "hand-over with {} waiting", self.size),
            Work::Leases => write!(f, "{} leases held", self.size),
            Work::Startup => f.write_str("start of the command"),
            Work::Primitives => f.write_str("primitives beside the plain lock"),
            Work::Crowds => write!(f, "{} readers, and as many who wait for permits", self.size),
            Work::Fairness => write!(f, "{} who want one lock all the time", self.size),
            Work::Transfers => write!(f, "transfers by {} at once", self.size),
        }
    }
}
