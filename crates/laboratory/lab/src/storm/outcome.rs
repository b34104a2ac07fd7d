//! The result of a storm, and its files.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write},
    path::Path,
};

use fencepost_history::{Event, History};
use fencepost_workload::{Broken, Judgement, Observation, Violation};

use super::stalls::Stall;
use crate::{Verdict, recorder, report};

/// What a storm has found.
#[derive(Debug)]
pub struct Outcome {
    pub(super) judgement: Judgement,
    pub(super) observations: Vec<Observation>,
    pub(super) faults: Vec<Event>,
    pub(super) stalls: Vec<Stall>,
    /// The logs of the servers, by their names.
    pub(super) logs: Vec<(String, String)>,
}

impl Outcome {
    /// The violations, the most important first.
    pub fn violations(&self) -> &[Violation] {
        &self.judgement.violations
    }

    /// How many grants the clients have proven.
    pub fn grants(&self) -> usize {
        self.judgement.grants
    }

    /// How many of these grants the store was allowed to end early.
    pub fn exempt(&self) -> usize {
        self.judgement.exempt
    }

    /// How many faults were made. Slow servers skip some.
    pub fn faults(&self) -> usize {
        self.faults.len() / 2 // each has a beginning and an end
    }

    /// The longest stall after each fault of the store or of a client that uses the library.
    pub fn stalls(&self) -> &[Stall] {
        &self.stalls
    }

    /// The verdict of the most important violation. A storm without grants proves nothing.
    pub fn verdict(&self) -> Verdict {
        match self.violations().first().map(|violation| violation.broken) {
            Some(Broken::Exclusion | Broken::Fences) => Verdict::DoubleGrant,
            Some(Broken::Recovery) => Verdict::Blocked,
            Some(_) => Verdict::Overlap,
            None if self.grants() == 0 => Verdict::Vacuous,
            None => Verdict::Ok,
        }
    }

    /// Writes the history, the observations, the logs, and a timeline with this title into a directory.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn keep(&self, directory: &Path, title: &str) -> io::Result<()> {
        fs::create_dir_all(directory)?;
        recorder::write(&self.events(None), &directory.join("history.jsonl"))?;
        let mut file = BufWriter::new(File::create(directory.join("observations.jsonl"))?);
        for observation in &self.observations {
            writeln!(file, "{}", serde_json::to_string(observation)?)?;
        }
        file.flush()?;
        for (server, log) in &self.logs {
            fs::write(directory.join(format!("{server}.log")), log)?;
        }
        let lock = self.violations().first().and_then(|violation| violation.lock.as_ref());
        let page = report::page::storm(title, &History::of(self.events(lock)), self.violations());
        fs::write(directory.join("timeline.html"), page)
    }

    /// The faults, and the history of one lock or of all.
    fn events(&self, only: Option<&String>) -> Vec<Event> {
        let histories = self.judgement.histories.iter().filter(|(lock, _)| only.is_none_or(|only| only == *lock));
        let mut events: Vec<_> = histories.flat_map(|(_, events)| events).chain(&self.faults).cloned().collect();
        events.sort_by_key(|event| event.at);
        events
    }
}
