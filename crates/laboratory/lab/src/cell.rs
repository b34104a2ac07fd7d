//! The results of a run: cells and their trials.

use std::{path::Path, time::Duration};

use fencepost_history::{Event, Findings, Kind};

use crate::{expected::Expected, judgement::Safety, recorder, scenario::Scenario, subject::Subject, verdict::Verdict};

/// One run of a scenario on a subject.
#[derive(Clone, Debug)]
pub struct Trial {
    /// The verdict.
    pub verdict: Verdict,
    /// The reason, in one sentence.
    pub why: String,
    /// Its seed.
    pub seed: u64,
    /// The recorded history.
    pub events: Vec<Event>,
    /// The logs of the servers by their names, if the verdict was not the expected one.
    pub logs: Vec<(String, String)>,
    /// What the checker found.
    pub findings: Findings,
    /// How long it took, with the start of the servers.
    pub took: Duration,
}

/// A cell of the matrix.
#[derive(Clone)]
pub struct Cell {
    /// The scenario.
    pub scenario: &'static dyn Scenario,
    /// The subject.
    pub subject: Subject,
    /// The expected verdict.
    pub expected: Expected,
    /// Its trials.
    pub trials: Vec<Trial>,
}

impl Cell {
    /// The worst verdict of its trials.
    pub fn verdict(&self) -> Verdict {
        self.worst().map_or(Verdict::NotRun, |trial| trial.verdict)
    }

    /// The trial with the [worst](Verdict::gravity) verdict.
    pub fn worst(&self) -> Option<&Trial> {
        self.trials.iter().max_by_key(|trial| trial.verdict.gravity())
    }

    /// The trial to show: the worst of those that did not come out as expected, or else the worst.
    pub fn most_telling(&self) -> Option<&Trial> {
        self.trials.iter().max_by_key(|trial| (!self.expects(trial), trial.verdict.gravity()))
    }

    /// Whether every trial came out [as expected](Self::expects).
    pub fn as_expected(&self) -> bool {
        !self.trials.is_empty() && self.trials.iter().all(|trial| self.expects(trial))
    }

    /// Whether `trial` has the expected verdict, and has kept the data right where the scenario promises that.
    pub fn expects(&self, trial: &Trial) -> bool {
        is_as_expected(trial, self.scenario, self.subject, self.expected.verdict)
    }

    /// The expected verdict for people. After a double grant, it adds whether the data is safe.
    pub fn expectation(&self) -> String {
        match self.expected.verdict {
            verdict @ Verdict::DoubleGrant if self.scenario.protects_data(self.subject) => {
                format!("{verdict}, data safe")
            }
            verdict @ Verdict::DoubleGrant => format!("{verdict}, data at risk"),
            verdict => verdict.to_string(),
        }
    }

    /// The command that repeats `trial`.
    pub fn again(&self, trial: &Trial) -> String {
        format!("fencepost lab run {} --store {} --seed {}", self.scenario.about().name, self.subject, trial.seed)
    }
}

pub(crate) fn is_as_expected(trial: &Trial, scenario: &dyn Scenario, subject: Subject, expected: Verdict) -> bool {
    let safety = Safety::of(&trial.findings);
    let needs_proof = safety.two_holders && subject.must_show_a_rejection();
    let is_safe = safety.data_intact.unwrap_or(!needs_proof) && !trial.findings.has(Kind::FenceTwice);
    trial.verdict == expected && (is_safe || !scenario.protects_data(subject))
}

/// Writes a trial's history as JSON lines.
///
/// # Errors
/// When the file cannot be written.
pub fn save(trial: &Trial, path: &Path) -> std::io::Result<()> {
    recorder::write(&trial.events, path)
}
