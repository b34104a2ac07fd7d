//! Runs scenarios on the stores of the first releases. [`matrix`] does the same on all stores.

use super::Subject;
pub use crate::matrix::{Faults, Trial, save};
use crate::{AgentCommand, CutBy, Expected, Scenario, Verdict, cell, matrix};

/// The cells to run, and how.
#[derive(Clone)]
pub struct Plan {
    /// The cells: each a scenario on a subject.
    pub cells: Vec<(&'static dyn Scenario, Subject)>,
    /// The number of trials for each cell.
    pub trials: u32,
    /// The seed of the first trial. Each further trial adds 1.
    pub seed: u64,
    /// How many trials run at the same time. A scenario waits most of its time.
    pub at_once: usize,
    /// How client processes are started.
    pub agent: AgentCommand,
    /// How networks are cut.
    pub cut_by: CutBy,
    /// Whether faults are made. Tests only pretend, to check that the laboratory notices a fault that had no effect.
    pub faults: Faults,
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
    /// See [`matrix::Cell::verdict`].
    pub fn verdict(&self) -> Verdict {
        self.widened().verdict()
    }

    /// See [`matrix::Cell::worst`].
    pub fn worst(&self) -> Option<&Trial> {
        cell::worst(&self.trials)
    }

    /// See [`matrix::Cell::most_telling`].
    pub fn most_telling(&self) -> Option<&Trial> {
        cell::most_telling(&self.trials, self.scenario, self.subject.into(), self.expected.verdict)
    }

    /// See [`matrix::Cell::as_expected`].
    pub fn as_expected(&self) -> bool {
        self.widened().as_expected()
    }

    /// See [`matrix::Cell::again`].
    pub fn again(&self, trial: &Trial) -> String {
        self.widened().again(trial)
    }

    pub(super) fn widened(&self) -> matrix::Cell {
        let Self { scenario, subject, expected, trials } = self.clone();
        matrix::Cell { scenario, subject: subject.into(), expected, trials }
    }

    fn of(matrix::Cell { scenario, subject, expected, trials }: matrix::Cell) -> Option<Self> {
        Some(Self { scenario, subject: Subject::of(subject)?, expected, trials })
    }
}

/// See [`matrix::cells`].
pub fn cells(scenarios: &[&'static dyn Scenario], subjects: &[Subject]) -> Vec<(&'static dyn Scenario, Subject)> {
    let subjects: Vec<_> = subjects.iter().copied().map(Into::into).collect();
    let cells = matrix::cells(scenarios, &subjects).into_iter();
    cells.filter_map(|(scenario, on)| Some((scenario, Subject::of(on)?))).collect()
}

/// See [`matrix::expected_cells`].
pub fn expected_cells() -> Vec<Cell> {
    matrix::expected_cells().into_iter().filter_map(Cell::of).collect()
}

/// See [`matrix::play`].
pub async fn play(plan: &Plan, progress: &mut (dyn FnMut(&Cell) + Send)) -> Vec<Cell> {
    let Plan { cells, trials, seed, at_once, agent, cut_by, faults } = plan.clone();
    let cells = cells.into_iter().map(|(scenario, on)| (scenario, on.into())).collect();
    let plan = matrix::Plan { cells, trials, seed, at_once, agent, cut_by, faults };
    let mut progress = |cell: &matrix::Cell| Cell::of(cell.clone()).iter().for_each(&mut *progress);
    matrix::play(&plan, &mut progress).await.into_iter().filter_map(Cell::of).collect()
}
