//! A storm: clients do random operations on real servers under random faults, and a judge reads what they observed.
//!
//! | part | its job | needs |
//! |---|---|---|
//! | `schedule`, `shorten` | draws faults from the seed; looks for fewer faults that fail | |
//! | `setup` | the servers, their faults, and what the store promises | |
//! | `stalls` | judges how long nobody got a lock after each fault | |
//! | `client`, `process` | a client process from inside and from outside | processes |
//! | `play`, `faults`, `cloud` | starts everything, makes the faults, and checks the recovery | servers and relays |
//!
//! [`fencepost_workload`] has the operations and the judge.

pub mod client;
mod cloud;
mod faults;
mod outcome;
mod play;
mod process;
mod pruner;
mod schedule;
mod setup;
mod shorten;
mod stalls;

use std::{path::PathBuf, time::Duration};

pub use fencepost_workload::{Broken, Violation};

use self::client::FrontEnd;
pub use self::{
    outcome::Outcome,
    schedule::Planned,
    setup::{SETUPS, Setup},
    shorten::shorten,
    stalls::Stall,
};

/// The plan of one storm.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Storm {
    /// The servers.
    pub setup: &'static Setup,
    /// Decides the faults, and the operations of each task.
    pub seed: u64,
    /// The time in which faults begin.
    pub length: Duration,
    /// The command `fencepost`, which runs the client processes.
    pub program: PathBuf,
    /// The clients beside the two that use the library.
    pub front_ends: Vec<FrontEnd>,
}

impl Storm {
    /// A storm whose clients all use the library.
    pub fn new(setup: &'static Setup, seed: u64, length: Duration, program: PathBuf) -> Self {
        Self { setup, seed, length, program, front_ends: Vec::new() }
    }

    /// The faults of this seed.
    pub fn faults(&self) -> Vec<Planned> {
        let names: Vec<_> = self.clients().into_iter().map(|(name, _)| name).collect();
        schedule::draw(self.setup, &names, self.seed, self.length)
    }

    /// The client processes with their names.
    fn clients(&self) -> Vec<(String, FrontEnd)> {
        let all = [FrontEnd::Library, FrontEnd::Library].into_iter().chain(self.front_ends.iter().cloned());
        let most = if self.setup.is_in_memory() { 1 } else { usize::MAX };
        (1..).zip(all).take(most).map(|(number, client)| (format!("{}{number}", client.prefix()), client)).collect()
    }
}
