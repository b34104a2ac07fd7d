//! The reports on cells of the first releases.

use std::path::Path;

use super::run::Cell;
use crate::{
    matrix,
    report::{files::CellSummary, markdown},
};

/// See [`matrix::guarantees`].
pub fn guarantees(cells: &[Cell]) -> String {
    matrix::guarantees(&widened(cells))
}

/// The matrix of this library alone.
#[deprecated(note = "`guarantees` has the same matrix")]
pub fn short(cells: &[Cell]) -> String {
    markdown::short(&widened(cells))
}

/// See [`matrix::page`].
pub fn page(cells: &[Cell]) -> String {
    matrix::page(&widened(cells))
}

/// See [`matrix::summary`].
pub fn summary(cells: &[Cell]) -> Vec<CellSummary> {
    matrix::summary(&widened(cells))
}

/// See [`matrix::save_report`].
///
/// # Errors
/// A message, if it cannot write a file.
pub fn save(cells: &[Cell], into: &Path) -> Result<(), String> {
    matrix::save_report(&widened(cells), into)
}

fn widened(cells: &[Cell]) -> Vec<matrix::Cell> {
    cells.iter().map(Cell::widened).collect()
}
