//! The laboratory notices a fault that has no effect, and such a cell never counts as passed.

use fencepost_lab::{
    Scenario, Verdict, Wish,
    matrix::{Cell, Faults, Plan, Subject, play, subjects},
    scenarios,
};

use crate::{
    cut::apart,
    matrix::{needs_root, plan},
};

/// A scenario for each kind of fault, on a store that starts quickly.
const FAULTS: [(&str, &str); 22] = [
    ("kleppmann-pause", "redis"),
    ("holder-killed", "redis"),
    ("cut-off", "redis"),
    ("server-frozen", "redis"),
    ("restart", "redis"),
    ("restart-without-data", "redis"),
    ("restart-without-data", "file"),
    ("snapshot-restored", "redis"),
    ("store-is-full", "redis"),
    ("store-is-full", "file"),
    ("server-clock-jumps", "redis"),
    ("server-clock-goes-back", "etcd"),
    ("client-clock-jumps", "redis"),
    ("machine-suspended", "redis"),
    ("late-reply", "redis"),
    ("duplicate-request", "redis"),
    ("leader-dies", "etcd-cluster"),
    ("leader-in-a-minority", "etcd-cluster"),
    ("leaders-disk-is-slow", "etcd-cluster"),
    ("planned-failover", "sentinel"),
    ("crash-before-replication", "sentinel"),
    ("redlock-clock-jump", "redlock"),
];

#[test]
#[ignore = "needs Redis, etcd; extended; alone"]
fn every_cell_is_vacuous_without_its_fault() {
    assert_vacuous(cells().filter(|cell| !needs_root(cell)).collect());
}

#[test]
#[ignore = "needs root, Redis, etcd; extended; alone"]
fn every_cell_that_needs_root_is_vacuous_without_its_fault() {
    assert_vacuous(cells().filter(needs_root).collect());
}

fn cells() -> impl Iterator<Item = (&'static dyn Scenario, Subject)> {
    FAULTS.into_iter().map(|(scenario, on)| {
        let on = subjects().into_iter().find(|subject| subject.to_string() == on).expect("a subject");
        (scenarios::named(scenario).expect("a scenario"), on)
    })
}

fn assert_vacuous(cells: Vec<(&'static dyn Scenario, Subject)>) {
    let count = cells.len();
    let done = apart(Wish::Either, async |cut_by| {
        let plan = Plan { faults: Faults::Pretended, ..plan(cells, cut_by) };
        play(&plan, &mut |cell| eprintln!("{}", name(cell))).await
    });
    assert_eq!(done.len(), count);
    for cell in &done {
        assert_eq!(cell.verdict(), Verdict::Vacuous, "{}", name(cell));
    }
}

fn name(cell: &Cell) -> String {
    let why = cell.worst().map_or("", |trial| &trial.why);
    format!("{} on {}: {} {why}", cell.scenario.about().name, cell.subject, cell.verdict())
}
