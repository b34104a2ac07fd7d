//! Measurements: the locks that a failover loses, the cost of each store, and the wait after a crash.

pub mod cost;
pub mod crash;
pub mod failover;
mod plot;

use std::{fs, path::Path};

use serde::Serialize;

/// The result of a measurement.
#[derive(Clone, Debug, Serialize)]
pub struct Measured {
    /// A short name, which its files get too.
    pub name: &'static str,
    /// The question.
    pub question: &'static str,
    /// The command that measures it again.
    pub command: String,
    /// The number of processors, since times differ between machines.
    pub cores: usize,
    /// The head of each column.
    pub columns: Vec<&'static str>,
    /// The rows, each with a cell for each column.
    pub rows: Vec<Vec<String>>,
    /// Notes for the reader.
    pub notes: Vec<&'static str>,
    /// The picture.
    #[serde(skip)]
    pub(crate) plot: plot::Plot,
}

impl Measured {
    /// A heading, the command, a table and the drawing, as Markdown. `pictures` is the drawing's folder, relative to
    /// the page.
    pub fn markdown(&self, pictures: &str) -> String {
        let Self { question, cores, command, name, .. } = self;
        let head = format!("## {question}\n\nOn {cores} cores, by `{command}`.\n\n");
        let notes: String = self.notes.iter().map(|note| format!("\n{note}\n")).collect();
        format!("{head}{}{notes}\n![{}]({pictures}{name}.svg)\n", self.table(), self.plot.title)
    }

    /// The figures.
    pub fn table(&self) -> String {
        let line = |cells: &[String]| format!("| {} |\n", cells.join(" | "));
        let columns: Vec<String> = self.columns.iter().map(|head| (*head).to_owned()).collect();
        let rows: String = self.rows.iter().map(|row| line(row)).collect();
        format!("{}|{}\n{rows}", line(&columns), "---|".repeat(columns.len()))
    }

    /// Writes it into a directory: a page, the drawing, and the figures for programs.
    ///
    /// # Errors
    /// A message, if it cannot write a file.
    pub fn save(&self, into: &Path) -> Result<(), String> {
        fs::create_dir_all(into).map_err(|error| format!("{}: {error}", into.display()))?;
        let figures = serde_json::to_string_pretty(self).map_err(|error| error.to_string())?;
        for (ending, content) in [("md", self.markdown("")), ("svg", self.plot.drawn()), ("json", figures)] {
            let path = into.join(format!("{}.{ending}", self.name));
            fs::write(&path, content).map_err(|error| format!("{}: {error}", path.display()))?;
        }
        Ok(())
    }
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The median; `None` if there are no values.
fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}
