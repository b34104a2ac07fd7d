//! Arranges cells and subjects for the page and for Markdown.

use std::collections::BTreeMap;

use crate::{
    cell::Cell,
    expected::NotPlayed,
    scenario::Scenario,
    subject::{Subject, subjects},
};

/// The subjects on which a scenario is not tested, grouped by reason. Omits those that [`Subject::apart`] explains.
pub(super) fn not_played(scenario: &dyn Scenario, on: &[Subject]) -> Vec<(&'static str, Vec<Subject>)> {
    grouped(on.iter().filter_map(|subject| match scenario.expects(*subject) {
        Err(NotPlayed::Because(why)) => Some((why, *subject)),
        Err(NotPlayed::Apart) | Ok(_) => None,
    }))
}

/// The subjects that are tested in only a few scenarios, grouped by reason.
pub(super) fn apart(on: &[Subject]) -> Vec<(&'static str, Vec<Subject>)> {
    grouped(on.iter().filter_map(|subject| Some((subject.apart()?, *subject))))
}

/// Groups subjects by a value, such as a reason or a verdict.
pub(super) fn grouped<T: PartialEq>(pairs: impl Iterator<Item = (T, Subject)>) -> Vec<(T, Vec<Subject>)> {
    let mut groups: Vec<(T, Vec<Subject>)> = Vec::new();
    for (what, subject) in pairs {
        match groups.iter_mut().find(|(known, _)| *known == what) {
            Some((_, subjects)) => subjects.push(subject),
            None => groups.push((what, vec![subject])),
        }
    }
    groups
}

pub(super) fn titles(subjects: &[Subject]) -> String {
    subjects.iter().map(|on| on.title()).collect::<Vec<_>>().join("; ")
}

/// A scenario's name and its cells, by their columns.
pub(super) type Row<'a> = (&'static str, BTreeMap<usize, &'a Cell>);

/// The cells as a table: the subjects that occur, and a row for each scenario.
pub(super) fn table<'a>(cells: impl Iterator<Item = &'a Cell> + Clone) -> (Vec<Subject>, Vec<Row<'a>>) {
    let columns: Vec<Subject> =
        subjects().into_iter().filter(|on| cells.clone().any(|cell| cell.subject == *on)).collect();
    let mut rows: Vec<Row<'a>> = Vec::new();
    for cell in cells {
        let name = cell.scenario.about().name;
        let column = columns.iter().position(|on| *on == cell.subject).unwrap_or_default();
        match rows.iter_mut().find(|row| row.0 == name) {
            Some(row) => drop(row.1.insert(column, cell)),
            None => rows.push((name, BTreeMap::from([(column, cell)]))),
        }
    }
    (columns, rows)
}
