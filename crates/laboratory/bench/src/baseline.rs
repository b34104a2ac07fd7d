//! The baseline: the cost of a store's own commands, without Fencepost.

#[cfg_attr(not(feature = "denokv"), allow(dead_code))] // all stores that use it are optional
mod conditional;
#[cfg(feature = "denokv")]
mod denokv;
mod directory;
mod etcd;
pub(crate) mod files;
#[cfg(feature = "kubernetes")]
mod kubernetes;
#[cfg(feature = "mysql")]
mod mysql;
pub(crate) mod postgres;
pub(crate) mod redis;
#[cfg(feature = "s3")]
mod s3;
pub(crate) mod schemes;
mod zookeeper;

use std::{
    fmt,
    future::Future,
    io::{self, Write},
    net::{TcpStream, ToSocketAddrs},
    path::PathBuf,
    pin::Pin,
    process::Command,
    time::Duration,
};

use fencepost::{Error, clock::Moment};

use crate::{
    report::{Against, Goal},
    samples::Samples,
};

/// The goal for a hand-over, in bare round trips.
const HAND_OVER: f64 = 3.0;
/// The share of a server's bare throughput that several tasks shall reach.
const THROUGHPUT: f64 = 0.95;
/// The name of [`Baseline::hand_over`].
const CONFIRMED: &str = "release, message and confirmation";

const MANY_SERVERS: &str =
    "no requests counted: each server tells of its own only, and which one the clients are connected to is not known";

/// The future of a measurement. It stays on its thread.
pub(crate) type Measuring<'a, T> = Pin<Box<dyn Future<Output = Result<T, Error>> + 'a>>;

/// The bare operations of one store, with which the benchmark compares Fencepost.
pub(crate) struct Baseline {
    /// The bare equivalents of acquiring and releasing a lock, the most similar one first.
    pub(crate) cycles: Vec<Measured>,
    /// The bare equivalent of waking a waiter.
    pub(crate) message: Measured,
    /// The fewest steps that a safe hand-over needs (T1).
    pub(crate) hand_over: Option<Measured>,
    count: Box<dyn Count>,
    /// The names of the two counts of [`Commands`] on this store: requests for hand-overs and renewals, and all
    /// commands.
    pub(crate) counted: [&'static str; 2],
    /// The note for the report if [`commands`](Baseline::commands) returns `None`.
    pub(crate) uncounted: &'static str,
    /// The usual alternative to `fencepost run NAME -- true` on this store.
    pub(crate) beside: Option<PeerCommandFor>,
    /// A directory that is removed after the run.
    pub(crate) leftovers: Option<PathBuf>,
}

impl Baseline {
    fn new(
        cycles: Vec<Measured>,
        message: Measured,
        count: impl AsyncFn() -> Result<Option<Commands>, Error> + 'static,
    ) -> Self {
        Self {
            cycles,
            message,
            hand_over: None,
            count: Box::new(count),
            counted: ["script calls", "commands with those inside"],
            uncounted: "no commands counted: the server did not tell",
            beside: None,
            leftovers: None,
        }
    }

    /// The server's counts so far, without the request that reads them.
    pub(crate) async fn commands(&self) -> Result<Option<Commands>, Error> {
        self.count.count().await
    }
}

impl fmt::Debug for Baseline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Baseline").finish_non_exhaustive()
    }
}

/// Reads the server's counters. The trait lets an async closure be boxed.
trait Count {
    fn count(&self) -> Measuring<'_, Option<Commands>>;
}

impl<F: AsyncFn() -> Result<Option<Commands>, Error>> Count for F {
    fn count(&self) -> Measuring<'_, Option<Commands>> {
        Box::pin(self())
    }
}

/// An operation that the benchmark repeats. The trait lets an async closure be boxed.
pub(crate) trait Cycle {
    /// Repeats the cycle on the lock `name` until `until`.
    fn run<'a>(&'a self, name: &'a str, until: Moment, samples: &'a mut Samples) -> Measuring<'a, ()>;
}

impl<F: AsyncFn(&str, Moment, &mut Samples) -> Result<(), Error>> Cycle for F {
    fn run<'a>(&'a self, name: &'a str, until: Moment, samples: &'a mut Samples) -> Measuring<'a, ()> {
        Box::pin(self(name, until, samples))
    }
}

/// Returns the closure unchanged. It makes the compiler infer the signature of a [`Cycle`].
pub(crate) fn cycle<F: AsyncFn(&str, Moment, &mut Samples) -> Result<(), Error>>(cycle: F) -> F {
    cycle
}

/// One bare operation, and Fencepost's goals relative to it.
pub(crate) struct Measured {
    pub(crate) what: &'static str,
    pub(crate) cycle: Box<dyn Cycle>,
    /// The goal for the latency of a single task.
    pub(crate) time_goal: Option<Goal>,
    /// The goal for the throughput of several tasks.
    pub(crate) throughput_goal: Option<Goal>,
    /// Whether several tasks can run the operation at the same time.
    pub(crate) at_once: bool,
}

impl Measured {
    pub(crate) fn new(
        what: &'static str,
        cycle: impl AsyncFn(&str, Moment, &mut Samples) -> Result<(), Error> + 'static,
    ) -> Self {
        Self { what, cycle: Box::new(cycle), time_goal: None, throughput_goal: None, at_once: true }
    }

    /// Returns the report's row for this operation.
    pub(crate) fn against(&self, theirs: &Samples, per_second: Option<f64>, ratio: f64, goal: Option<Goal>) -> Against {
        let met = goal.map(|goal| goal.is_met_by(ratio));
        Against { floor: self.what.into(), latency: theirs.latency(), per_second, ratio, goal, met }
    }

    /// Sets the goal that Fencepost takes at most this many times as long.
    fn time_at_most(self, times: f64) -> Self {
        Self { time_goal: Some(Goal::AtMost(times)), ..self }
    }

    /// Sets the goal that Fencepost reaches at least this share of the throughput.
    fn throughput_at_least(self, part: f64) -> Self {
        Self { throughput_goal: Some(Goal::AtLeast(part)), ..self }
    }

    fn one_at_a_time(self) -> Self {
        Self { at_once: false, ..self }
    }
}

/// Makes the [`PeerCommand`] for a lock of this name.
type PeerCommandFor = Box<dyn Fn(&str) -> PeerCommand>;

/// Another program that acquires a lock, runs `true` and releases the lock.
pub(crate) struct PeerCommand {
    pub(crate) what: &'static str,
    pub(crate) command: Command,
    /// The goal for the time of `fencepost run`, divided by the time of this program.
    pub(crate) goal: Option<Goal>,
}

/// The numbers of commands that a server has executed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Commands {
    /// Calls of scripts. The client sends hand-overs and renewals as such calls.
    pub(crate) scripts: u64,
    /// All commands, those inside scripts included.
    pub(crate) all: u64,
}

impl Commands {
    pub(crate) fn and(self, others: Commands) -> Commands {
        Commands { scripts: self.scripts + others.scripts, all: self.all + others.all }
    }

    pub(crate) fn since(self, earlier: Commands) -> Commands {
        let all = self.all.saturating_sub(earlier.all);
        Commands { scripts: self.scripts.saturating_sub(earlier.scripts), all }
    }
}

/// Sends a request on a new connection, and returns the server's whole reply.
fn reply_of(server: impl ToSocketAddrs, question: &[u8]) -> io::Result<String> {
    let mut stream = TcpStream::connect(server)?;
    stream.set_read_timeout(Some(Duration::from_secs(2)))?;
    stream.write_all(question)?;
    io::read_to_string(stream)
}
