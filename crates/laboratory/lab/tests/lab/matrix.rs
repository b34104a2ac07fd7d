//! Every cell of the matrix has its expected verdict. The manual's results are generated from these expectations.
//!
//! Scenarios run in real time, so these tests run alone.

use std::path::Path;

use crate::cut::{apart, says};

use fencepost_lab::{
    AgentCommand, CutBy, Scenario, Wish,
    agent::Client,
    matrix::{Cell, Faults, Plan, Subject, Topology, cells, play, save, subjects},
    scenarios,
};

/// The laboratory cuts networks with namespaces if it can, and otherwise with relays. `FENCEPOST_LAB_CUT_BY=relays`
/// forces relays.
#[test]
#[ignore = "needs all servers; extended; alone"]
fn every_cell_comes_out_as_the_guarantees_say() {
    let wish = match std::env::var("FENCEPOST_LAB_CUT_BY").as_deref() {
        Ok("relays") => Wish::Relays,
        Ok("namespaces") => Wish::Namespaces,
        _ => Wish::Either,
    };
    apart(wish, async |cut_by| every_cell(cut_by).await);
}

#[test]
#[ignore = "needs root, all servers; extended; alone"]
fn every_cell_that_needs_root_comes_out_as_the_guarantees_say() {
    let privileged = chosen().filter(needs_root).collect();
    assert_as_expected(&apart(Wish::Namespaces, async |cut_by| played(&plan(privileged, cut_by)).await));
}

#[test]
#[ignore = "needs Debian's servers; alone"]
fn each_scenario_comes_out_once_as_the_guarantees_say() {
    assert_each_once(|cell| !needs_root(cell));
}

#[test]
#[ignore = "needs root, Debian's servers; alone"]
fn each_scenario_that_needs_root_comes_out_once_as_the_guarantees_say() {
    assert_each_once(needs_root);
}

/// Plays each scenario on one subject. The scenarios take turns among their subjects, so each store gets some.
fn assert_each_once(is_wanted: fn(&(&'static dyn Scenario, Subject)) -> bool) {
    let in_debian: Vec<_> = subjects().into_iter().filter(|on| !matches!(on.store, Topology::Described(_))).collect();
    let once = scenarios::ALL.iter().enumerate().map(|(number, scenario)| {
        let mut cells = cells(&[*scenario], &in_debian);
        // Our library without root comes first.
        let rank = |cell: &(_, Subject)| (!matches!(cell.1.client, Client::Library | Client::Fenced), needs_root(cell));
        let best = cells.iter().map(rank).min().expect("each scenario has a subject on Debian's servers");
        cells.retain(|cell| rank(cell) == best);
        cells[number % cells.len()]
    });
    let once = once.filter(is_wanted).collect();
    assert_as_expected(&apart(Wish::Either, async |cut_by| played(&plan(once, cut_by)).await));
}

async fn every_cell(cut_by: CutBy) {
    let plan = plan(chosen().filter(|cell| !needs_root(cell)).collect(), cut_by);
    let done = played(&plan).await;
    assert_as_expected(&done);
    if let CutBy::Namespaces(_) = plan.cut_by {
        let by_kernel = done.iter().filter(|cell| says(cell, "by network namespaces")).count();
        assert!(by_kernel >= 12, "the kernel cut the network of {by_kernel} cells alone");
    }
}

pub(crate) fn assert_as_expected(done: &[Cell]) {
    assert!(!done.is_empty(), "no cell was played");
    let other: Vec<_> = done.iter().filter(|cell| !cell.as_expected()).map(with_its_history).collect();
    assert!(other.is_empty(), "not as expected:\n{}", other.join("\n"));
}

pub(crate) fn needs_root((scenario, on): &(&'static dyn Scenario, Subject)) -> bool {
    scenario.privileged(*on)
}

fn chosen() -> impl Iterator<Item = (&'static dyn Scenario, Subject)> {
    cells(scenarios::ALL, &subjects()).into_iter().filter(is_chosen)
}

/// Each cell starts a server. The described stores share their engine, so the first one plays all scenarios, and the
/// others play one. With `FENCEPOST_LAB_ALL=1`, all play everything.
fn is_chosen((scenario, on): &(&dyn Scenario, Subject)) -> bool {
    !matches!(on.store, Topology::Described(store) if store != fencepost_servers::STORES[0])
        || scenario.about().name == "kleppmann-pause"
        || std::env::var_os("FENCEPOST_LAB_ALL").is_some()
}

/// Plays each cell once.
pub(crate) fn plan(cells: Vec<(&'static dyn Scenario, Subject)>, cut_by: CutBy) -> Plan {
    let agent = AgentCommand { program: env!("CARGO_BIN_EXE_fencepost-agent").into(), arguments: Vec::new() };
    Plan { cells, trials: 1, seed: 1, at_once: 6, agent, cut_by, faults: Faults::Made }
}

/// Plays a plan, and prints each verdict.
pub(crate) async fn played(plan: &Plan) -> Vec<Cell> {
    play(plan, &mut print_verdict).await
}

/// Saves the cell's history, since a race may not occur again.
fn with_its_history(cell: &Cell) -> String {
    let name = format!("{}-{}.jsonl", cell.scenario.about().name, cell.subject).replace('/', "-");
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    save(cell.most_telling().expect("a trial"), &file).expect("room for the history");
    format!("{}; the history is in {}", described(cell), file.display())
}

fn print_verdict(cell: &Cell) {
    eprintln!("{}", described(cell));
}

fn described(cell: &Cell) -> String {
    let Some(trial) = cell.most_telling() else { return "no trial".to_owned() };
    let seconds = trial.took.as_secs_f64();
    let expected = cell.expectation();
    format!("{seconds:4.1} s  {} and {expected} expected: {}: {}", trial.verdict, cell.again(trial), trial.why)
}
