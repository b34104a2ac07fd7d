//! The interface of a scenario, and its results.
//!
//! # Design
//!
//! **The type forces each scenario to give each subject a verdict or a reason.** No default can hide a forgotten cell.
//! A subject for comparison, or a variant of a store, states one reason for all scenarios that omit it. Rejected: a
//! dash, which can mean "does not apply" or "not written yet".
//!
//! **A fault that needs a permission can be refused.** The cell is then NOT-RUN, the page keeps the expectation, and
//! its test needs root. Rejected: leaving such scenarios out of the page.

use std::time::Duration;

use fencepost_core::store::BoxFuture;

use crate::{
    expected::{Expected, NotPlayed},
    stage::Stage,
    stop::Stop,
    subject::Subject,
    time::IDLE_LIMIT,
    topology::Topology,
    verdict::Verdict,
};

/// Steps that lead into a danger, and the verdict that each subject is expected to get.
pub trait Scenario: Sync {
    /// Its name and its texts for the page.
    fn about(&self) -> About;

    /// The expected verdict on `subject`, with the reason.
    ///
    /// # Errors
    /// The reason if the scenario is not tested on this subject.
    fn expects(&self, subject: Subject) -> Result<Expected, NotPlayed>;

    /// Whether the fault can make the store issue a fence twice. By default it can, wherever the store grants twice.
    fn repeats_fences(&self, _on: Subject) -> bool {
        true
    }

    /// Whether the data must stay right on `subject`, even if two clients hold the lock.
    fn protects_data(&self, subject: Subject) -> bool {
        match self.expects(subject).map(|expected| expected.verdict) {
            Ok(Verdict::Ok | Verdict::Blocked | Verdict::OverlapFenced) => true,
            Ok(Verdict::DoubleGrant) => subject.fenced() && !self.repeats_fences(subject),
            _ => false,
        }
    }

    /// If no client can get the lock for this time, the verdict is BLOCKED. Where OK is expected, the default counts as
    /// 3 s.
    fn idle_limit(&self) -> Duration {
        IDLE_LIMIT
    }

    /// Whether a fault needs privileges. The verdict may then be NOT-RUN although all servers are installed.
    fn privileged(&self, _on: Subject) -> bool {
        false
    }

    /// Whether it cuts the network. If possible, each server and each client then has a network namespace of its own.
    fn cuts_the_network(&self) -> bool {
        false
    }

    /// Whether it fills the disk. The data of this subject are then on a small disk of their own.
    fn fills_the_disk(&self, _on: Subject) -> bool {
        false
    }

    /// Runs the steps, and returns whether the fault took effect. A run without the danger proves nothing.
    fn play<'a>(&'a self, stage: &'a mut Stage) -> BoxFuture<'a, Result<Reached, Stop>>;
}

/// A scenario of the laboratory, as `scenarios/` writes it.
pub(crate) struct Script {
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) why: &'static str,
    pub(crate) steps: &'static [&'static str],
    pub(crate) source: &'static str,
    pub(crate) setup: Setup,
    pub(crate) expects: fn(Subject) -> Result<Expected, NotPlayed>,
    pub(crate) play: for<'a> fn(&'a mut Stage) -> BoxFuture<'a, Result<Reached, Stop>>,
}

/// What a scenario needs beyond servers and clients.
#[derive(Clone, Copy)]
pub(crate) struct Setup {
    pub(crate) idle_limit: Duration,
    pub(crate) cuts_the_network: bool,
    pub(crate) fills_the_disk: bool,
    /// Whether it delays the system calls of a server, which needs permission to trace it.
    pub(crate) traces_a_server: bool,
    /// Whether the store forgets its latest fences.
    pub(crate) forgets_fences: bool,
}

impl Setup {
    pub(crate) const USUAL: Self = Self {
        idle_limit: IDLE_LIMIT,
        cuts_the_network: false,
        fills_the_disk: false,
        traces_a_server: false,
        forgets_fences: false,
    };
}

impl Scenario for Script {
    fn about(&self) -> About {
        let Self { name, title, why, steps, source, .. } = *self;
        About { name, title, why, steps, source }
    }

    fn expects(&self, subject: Subject) -> Result<Expected, NotPlayed> {
        (self.expects)(subject)
    }

    fn repeats_fences(&self, on: Subject) -> bool {
        self.setup.forgets_fences && !on.has_clock_fences()
    }

    fn idle_limit(&self) -> Duration {
        self.setup.idle_limit
    }

    fn privileged(&self, on: Subject) -> bool {
        self.setup.traces_a_server || self.fills_the_disk(on)
    }

    fn cuts_the_network(&self) -> bool {
        self.setup.cuts_the_network
    }

    /// etcd and Redis need no small disk, since the scenario fills their quota or their memory.
    fn fills_the_disk(&self, on: Subject) -> bool {
        self.setup.fills_the_disk && matches!(on.store, Topology::File | Topology::Postgres | Topology::ZooKeeper)
    }

    fn play<'a>(&'a self, stage: &'a mut Stage) -> BoxFuture<'a, Result<Reached, Stop>> {
        (self.play)(stage)
    }
}

/// The texts of a scenario, for people.
#[derive(Clone, Copy, Debug)]
pub struct About {
    /// Its name on the command line.
    pub name: &'static str,
    /// A heading.
    pub title: &'static str,
    /// Why it matters.
    pub why: &'static str,
    /// The steps.
    pub steps: &'static [&'static str],
    /// The source of the danger: a paper, a bug report or a manual.
    pub source: &'static str,
}

/// Whether the fault took effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reached {
    /// The fault took effect.
    Yes,
    /// The fault had no effect, for this reason.
    No(String),
}

/// The result of a scenario whose danger may not have occurred.
pub(crate) fn reached(danger: bool, otherwise: impl Into<String>) -> Result<Reached, Stop> {
    Ok(if danger { Reached::Yes } else { Reached::No(otherwise.into()) })
}
