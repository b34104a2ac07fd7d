//! Saves runs in a folder, and reads them again.

use std::{fs, io::BufReader, path::Path, time::Duration};

use fencepost_history::Options;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use super::{
    markdown::report,
    page::{page, picture},
};
use crate::{
    cell::{Cell, Trial, save as save_history},
    judgement::{Judgement, Safety},
    scenarios,
    subject::{Subject, subjects},
    verdict::Verdict,
};

/// The summary of the latest run in a folder, for programs.
const RESULTS: &str = "results.json";
/// The summary of the runs before it, which only the report needs.
const EARLIER: &str = ".earlier-results.json";

/// The summary of a cell, for programs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CellSummary {
    /// The scenario's name.
    pub scenario: String,
    /// The subject.
    pub subject: String,
    /// The expected verdict.
    pub expected: Verdict,
    /// The worst verdict of all trials.
    pub verdict: Verdict,
    /// The trials.
    pub trials: Vec<TrialSummary>,
}

/// The summary of a trial, for programs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TrialSummary {
    /// The verdict.
    pub verdict: Verdict,
    /// The reason for the verdict.
    pub why: String,
    /// Its seed.
    pub seed: u64,
    /// How long it took, in milliseconds.
    pub took_ms: u64,
    /// The file with its history.
    pub history: String,
}

/// The cells for programs.
pub fn summary(cells: &[Cell]) -> Vec<CellSummary> {
    let trial = |cell: &Cell, trial: &Trial| TrialSummary {
        verdict: trial.verdict,
        why: trial.why.clone(),
        seed: trial.seed,
        took_ms: u64::try_from(trial.took.as_millis()).unwrap_or(u64::MAX),
        history: history_file(cell, trial),
    };
    let of = |cell: &Cell| CellSummary {
        scenario: cell.scenario.about().name.to_owned(),
        subject: cell.subject.to_string(),
        expected: cell.expected.verdict,
        verdict: cell.verdict(),
        trials: cell.trials.iter().map(|one| trial(cell, one)).collect(),
    };
    cells.iter().map(of).collect()
}

/// The [`summary`] of each cell, with the [`Safety`] of its [most telling](Cell::most_telling) trial.
pub fn results(cells: &[Cell]) -> impl Serialize {
    #[derive(Serialize)]
    struct Row {
        #[serde(flatten)]
        summary: CellSummary,
        #[serde(flatten)]
        safety: Option<Safety>,
    }
    let safety = cells.iter().map(|cell| cell.most_telling().map(|trial| Safety::of(&trial.findings)));
    summary(cells).into_iter().zip(safety).map(|(summary, safety)| Row { summary, safety }).collect::<Vec<_>>()
}

fn history_file(cell: &Cell, trial: &Trial) -> String {
    format!("{}.{}.jsonl", cell_name(cell), trial.seed)
}

fn cell_name(cell: &Cell) -> String {
    format!("{}.{}", cell.scenario.about().name, cell.subject.to_string().replace('/', "-"))
}

/// Makes a directory for a report, and checks that it is writable.
///
/// # Errors
/// A message, if it cannot create the directory or write into it.
pub fn prepare(into: &Path) -> Result<(), String> {
    let at = |error: std::io::Error| format!("{}: {error}", into.display());
    fs::create_dir_all(into).map_err(at)?;
    tempfile::tempfile_in(into).map_err(at).map(drop)
}

/// Writes the report with its histories, drawings and summary, and the servers' logs of each unexpected verdict.
///
/// If the folder already has results, the report lists them after the new ones. It leaves out those that this build
/// cannot read, for example because their histories were deleted.
///
/// # Errors
/// A message, if it cannot write a file.
pub fn save(cells: &[Cell], into: &Path) -> Result<(), String> {
    let at = |error: std::io::Error| format!("{}: {error}", into.display());
    fs::create_dir_all(into).map_err(at)?;
    // Runs that end at the same moment would lose each other's results. A file system without locks still gets a
    // report.
    let _lock = fs::File::open(into).ok().filter(|folder| flock(folder, FlockOperation::LockExclusive).is_ok());
    let earlier = merged(readable(into, RESULTS), readable(into, EARLIER));

    for cell in cells {
        for trial in &cell.trials {
            save_history(trial, &into.join(history_file(cell, trial))).map_err(at)?;
            for (server, log) in &trial.logs {
                let name = format!("{}.{}.{server}.log", cell_name(cell), trial.seed);
                fs::write(into.join(name), log).map_err(at)?;
            }
        }
    }

    for cell in cells {
        if let Some(trial) = cell.most_telling().filter(|trial| !trial.events.is_empty()) {
            let name = format!("{}.svg", cell_name(cell));
            fs::write(into.join(name), picture(&trial.events)).map_err(at)?;
        }
    }
    for (name, cells) in [(EARLIER, &earlier[..]), (RESULTS, cells)] {
        let results = serde_json::to_vec_pretty(&results(cells)).map_err(|error| error.to_string())?;
        fs::write(into.join(name), results).map_err(at)?;
    }
    write(&merged(cells.to_vec(), earlier), into)
}

/// Adds the results of earlier runs to those of later ones.
///
/// A cell that was run again keeps its earlier trials, except those that the new ones overwrite, and those that proved
/// nothing. Otherwise it would still be NOT-RUN after the missing server has been installed.
fn merged(mut all: Vec<Cell>, earlier_cells: Vec<Cell>) -> Vec<Cell> {
    for mut earlier in earlier_cells {
        match all.iter_mut().find(|cell| cell_name(cell) == cell_name(&earlier)) {
            Some(cell) => {
                earlier.trials.retain(|old| old.verdict.tells() && cell.trials.iter().all(|new| new.seed != old.seed));
                cell.trials.splice(..0, earlier.trials); // of equal trials, the report shows the last
            }
            None => all.push(earlier),
        }
    }
    all
}

/// The reason for each earlier result that the next report in this folder will leave out.
pub fn unreadable(dir: &Path) -> Vec<String> {
    [RESULTS, EARLIER].into_iter().flat_map(|name| saved_cells(dir, name)).filter_map(Result::err).collect()
}

fn readable(dir: &Path, name: &str) -> Vec<Cell> {
    saved_cells(dir, name).into_iter().flatten().collect()
}

/// The cells of one of the folder's summaries, with an error for each part that this build cannot read.
fn saved_cells(dir: &Path, name: &str) -> Vec<Result<Cell, String>> {
    if !dir.join(RESULTS).exists() {
        return Vec::new(); // `rm DIR/*` leaves the hidden file behind
    }
    let summaries = match summaries(dir, name) {
        Ok(summaries) => summaries,
        Err(why) if dir.join(name).exists() => return vec![Err(why)],
        Err(_) => return Vec::new(),
    };

    let mut cells = Vec::new();
    for summary in summaries {
        let (trials, missing): (Vec<_>, Vec<_>) =
            summary.trials.into_iter().partition(|trial| dir.join(&trial.history).exists());
        cells.extend(missing.iter().map(|trial| Err(format!("{} is missing", dir.join(&trial.history).display()))));
        if !trials.is_empty() {
            cells.push(loaded(dir, CellSummary { trials, ..summary }));
        }
    }
    cells
}

/// Writes the report of earlier runs anew, from their histories.
///
/// # Errors
/// A message, if it cannot read or write a file.
pub fn render(dir: &Path) -> Result<(), String> {
    let latest = summaries(dir, RESULTS)?.into_iter().map(|cell| loaded(dir, cell));
    write(&merged(latest.collect::<Result<_, _>>()?, readable(dir, EARLIER)), dir)
}

fn write(cells: &[Cell], into: &Path) -> Result<(), String> {
    let put = |name: &str, text: String| {
        fs::write(into.join(name), text).map_err(|error| format!("{}: {error}", into.join(name).display()))
    };
    put("report.html", page(cells))?;
    put("report.md", report(cells))
}

fn summaries(dir: &Path, name: &str) -> Result<Vec<CellSummary>, String> {
    let path = dir.join(name);
    let text = fs::read(&path).map_err(|error| {
        format!("{}: {error}; `fencepost lab run --out {}` writes it", path.display(), dir.display())
    })?;
    serde_json::from_slice(&text).map_err(|error| format!("{}: {error}", path.display()))
}

fn loaded(dir: &Path, cell: CellSummary) -> Result<Cell, String> {
    let CellSummary { scenario: name, subject: on, trials, .. } = cell;
    let scenario = scenarios::named(&name).map_err(|_| format!("this build knows no scenario {name:?}"))?;
    let subject = subjects().into_iter().find(|subject| subject.to_string() == on);
    let subject: Subject = subject.ok_or_else(|| format!("this build knows no store {on:?}"))?;
    let expected = scenario.expects(subject).map_err(|_| format!("{name} does not apply to {on} in this build"))?;

    let of = |trial: TrialSummary| {
        let path = dir.join(&trial.history);
        let file = fs::File::open(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        let history = fencepost_history::read(BufReader::new(file));
        let history = history.whole().map_err(|broken| format!("{}: {broken}", path.display()))?;
        let event =
            |recorded: &fencepost_history::Recorded| recorded.event.clone().map(|name| history.text(name).to_owned());
        let events = history.events().iter().map(event).collect();
        let Judgement { findings, verdict: judged, .. } = Judgement::of(&history, &Options::default(), None);
        let TrialSummary { verdict, why, seed, took_ms, .. } = trial;
        // Older results have a milder verdict for a double grant with `fence=clock`.
        let verdict = if verdict.tells() && judged == Verdict::DoubleGrant { judged } else { verdict };
        Ok(Trial { verdict, why, seed, events, logs: Vec::new(), findings, took: Duration::from_millis(took_ms) })
    };
    let trials = trials.into_iter().map(of).collect::<Result<_, String>>()?;
    Ok(Cell { scenario, subject, expected, trials })
}
