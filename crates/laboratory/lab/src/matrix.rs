//! Runs scenarios on subjects, several times each, with seeds that can be repeated.

use std::{sync::Arc, time::Duration};

use fencepost_history::{Findings, Options};
use fencepost_servers::Templates;
use tokio::{
    sync::{Semaphore, mpsc},
    task::JoinSet,
};

use crate::{
    cell::is_as_expected,
    client_process::AgentCommand,
    cut::CutBy,
    judgement::{self, Judgement},
    recorder::{self, Recorder},
    scenario::{Reached, Scenario},
    scenarios::ALL,
    stage::{Stage, Staging},
    stop::{Stop, panicked},
    time::{IDLE_LIMIT, now},
    verdict::Verdict,
    versions,
};
pub use crate::{
    cell::{Cell, Trial, save},
    fault::Faults,
    report::{
        files::{results, save as save_report, summary},
        markdown::guarantees,
        page::page,
    },
    subject::{Subject, subjects},
    topology::Topology,
};

/// The time limit of a scenario.
const LIMIT: Duration = Duration::from_secs(90);

/// The default idle limit where OK is expected. The first grant of a new server, or a reconnection, can take a second.
/// A scenario which shows that nobody waits for an expiry needs a much longer TTL.
const OK_IDLE_LIMIT: Duration = Duration::from_secs(3);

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

impl Plan {
    /// A remark for each server whose version differs from the one that gave the expected verdicts.
    pub fn remarks(&self) -> Vec<String> {
        versions::remarks(self.cells.iter().map(|(_, on)| on.store))
    }
}

/// The cells of all scenarios on all subjects to which they apply.
pub fn cells(scenarios: &[&'static dyn Scenario], subjects: &[Subject]) -> Vec<(&'static dyn Scenario, Subject)> {
    let of = |scenario: &&'static dyn Scenario| {
        let scenario = *scenario;
        subjects.iter().filter(move |on| scenario.expects(**on).is_ok()).map(move |on| (scenario, *on))
    };
    scenarios.iter().flat_map(of).collect()
}

/// All cells with their expected verdicts, without running them. The manual's results are written from these, and a
/// test runs them.
pub fn expected_cells() -> Vec<Cell> {
    let as_expected = |(scenario, subject): (&'static dyn Scenario, Subject)| {
        let expected = scenario.expects(subject).ok()?;
        let trial = Trial {
            verdict: expected.verdict,
            why: expected.because.to_owned(),
            seed: 0,
            events: Vec::new(),
            logs: Vec::new(),
            findings: Findings::default(),
            took: Duration::ZERO,
        };
        Some(Cell { scenario, subject, expected, trials: vec![trial] })
    };
    cells(ALL, &subjects()).into_iter().filter_map(as_expected).collect()
}

/// Runs the plan, and calls `progress` with each cell that is done. Returns the cells in the plan's order.
pub async fn play(plan: &Plan, progress: &mut (dyn FnMut(&Cell) + Send)) -> Vec<Cell> {
    let _templates = Templates::shared();
    let room = Arc::new(Semaphore::new(plan.at_once.max(1)));
    let mut running = JoinSet::new();
    for (place, (scenario, subject)) in plan.cells.iter().copied().enumerate() {
        let Ok(expected) = scenario.expects(subject) else { continue };
        let room = room.clone();
        let plan = plan.clone();
        running.spawn(async move {
            let mut trials = Vec::new();
            for number in 0..plan.trials.max(1) {
                let _place = room.acquire().await;
                trials.push(trial(scenario, subject, plan.seed.wrapping_add(number.into()), &plan).await);
            }
            (place, Cell { scenario, subject, expected, trials })
        });
    }

    let mut done = Vec::new();
    while let Some(cell) = running.join_next().await {
        // A task that only waits for another one does not panic.
        if let Ok((place, cell)) = cell {
            progress(&cell);
            done.push((place, cell));
        }
    }
    done.sort_by_key(|(place, _)| *place);
    done.into_iter().map(|(_, cell)| cell).collect()
}

async fn trial(scenario: &'static dyn Scenario, subject: Subject, seed: u64, plan: &Plan) -> Trial {
    let begin = now();
    let recorder = Recorder::default();

    let played = {
        let recorder = recorder.clone();
        let Plan { agent, cut_by, faults, .. } = plan.clone();
        let (doubts, mut doubtful) = mpsc::unbounded_channel();

        tokio::spawn(async move {
            let cuts_the_network = scenario.cuts_the_network();
            let fills_the_disk = scenario.fills_the_disk(subject);
            let staging = Staging { subject, seed, agent, cut_by, faults, cuts_the_network, fills_the_disk };
            let mut stage = Stage::set(staging, recorder, doubts).await?;
            let reached = tokio::time::timeout(LIMIT, async {
                let reached = tokio::select! {
                    reached = scenario.play(&mut stage) => reached,
                    Some(stop) = doubtful.recv() => Err(stop),
                };
                // If a fault had no effect, that explains any other failure. So it is reported first.
                stage.proven().await.and(reached)
            });

            let reached = reached.await;
            let logs = stage.logs();
            // Dropping the stage ends servers, which blocks.
            let _ended = tokio::task::spawn_blocking(move || drop(stage)).await;
            let reached = reached.unwrap_or_else(|_| Err(Stop::Failed(format!("no end within {LIMIT:?}"))));
            Ok((reached, logs))
        })
    };

    let (reached, logs) = match played.await {
        Ok(Ok(played)) => played,
        Ok(Err(stop)) => (Err(stop), Vec::new()),
        Err(error) => (Err(Stop::Failed(panicked(error))), Vec::new()),
    };
    let mut events = recorder.events();
    if subject.renews_unseen() {
        judgement::note_unseen_renewals(&mut events);
    }

    let expected = scenario.expects(subject).map(|expected| expected.verdict);
    let idle_limit = match expected {
        // On a store whose leases end late, the verdict OK allows a longer wait.
        Ok(Verdict::Ok) if scenario.idle_limit() == IDLE_LIMIT => OK_IDLE_LIMIT + subject.store.expiry_lag(),
        Ok(Verdict::Ok) => scenario.idle_limit() + subject.store.expiry_lag(),
        _ => scenario.idle_limit(),
    };
    judgement::note_idle_limit(&mut events, idle_limit);

    let Judgement { findings, verdict, .. } = Judgement::of(&recorder::history(&events), &Options::default(), None);
    let (verdict, why) = explain(reached, &findings, verdict);
    let mut trial = Trial { verdict, why, seed, events, logs, findings, took: Duration::from_nanos(now() - begin) };
    if expected.is_ok_and(|expected| is_as_expected(&trial, scenario, subject, expected)) {
        trial.logs.clear();
    }
    trial
}

/// The verdict of a trial, and its reason. That of the history counts only if the scenario has reached its danger.
fn explain(reached: Result<Reached, Stop>, findings: &Findings, verdict: Verdict) -> (Verdict, String) {
    match reached {
        Err(Stop::Missing(why)) => (Verdict::NotRun, why),
        Err(stop @ Stop::NotInstalled(_)) => (Verdict::NotRun, stop.to_string()),
        Err(stop @ Stop::Ineffective(_)) => (Verdict::Vacuous, stop.to_string()),
        Err(Stop::Failed(why)) => (Verdict::Infrastructure, why),
        Ok(Reached::No(why)) => (Verdict::Vacuous, why),
        Ok(Reached::Yes) => {
            let idle = findings.measures.longest_idle / 1_000_000;
            let messages = || findings.list.iter().map(|finding| finding.said.as_str()).collect::<Vec<_>>().join("; ");
            let why = match verdict {
                Verdict::Unknown | Verdict::Vacuous => verdict.means_for_a_history().to_owned(),
                Verdict::Blocked => format!("nobody had the lock for {idle} ms while somebody wanted it"),
                Verdict::Ok => format!("nothing was wrong; unused while wanted for {idle} ms at most"),
                _ => messages(),
            };
            (verdict, why)
        }
    }
}
