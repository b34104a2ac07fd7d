//! The report for people.

use std::fmt;

use super::{Against, Figure, Latency, Outcome, Report, SHARED_MEMORY, Transfer};
use crate::plan::Work;

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} on {} cores; only ratios measured in one run can be compared", self.store, self.cores)?;
        writeln!(f, "\n{:<48}{:>10}{:>10}{:>10}{:>8}", "", "p50", "p99", "per s", "ratio")?;
        self.outcomes.iter().try_for_each(|outcome| write!(f, "{outcome}"))?;
        let mut meanings: Vec<_> = self.outcomes.iter().filter_map(meaning_of_ratio).collect();
        meanings.dedup();
        if !meanings.is_empty() {
            writeln!(f, "\nThe ratio is the median over rounds in which both sides take turns:")?;
        }
        meanings.iter().try_for_each(|(work, meaning)| writeln!(f, "  {work:<11}{meaning}"))
    }
}

/// The name of the work and what its ratios compare, if it has any.
fn meaning_of_ratio(outcome: &Outcome) -> Option<(&'static str, &'static str)> {
    let meaning = match outcome.work {
        Work::Transfers => "the row's rate divided by that of the Fencepost lock; above 1, Fencepost is slower",
        _ if outcome.against.is_empty() => return None,
        Work::Tasks => "the row's rate divided by Fencepost's; above 1, Fencepost is slower",
        _ => "Fencepost's p50 divided by the row's; above 1, Fencepost is slower",
    };
    Some((outcome.work.word(), meaning))
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let title = format!("{} {}", self.work.word(), self.size);
        writeln!(f, "{}", Row { title: &title, latency: self.latency, per_second: self.per_second, end: "" })?;
        for against in &self.against {
            // All ratios of the table have one direction. Some ratios in the JSON have the other.
            let ratio = if self.work == Work::Tasks { against.ratio.recip() } else { against.ratio };
            write!(f, "{}", Against { ratio, ..against.clone() })?;
        }
        if self.latency.is_some() && self.against.is_empty() && self.figures.is_empty() {
            writeln!(f, "  no baseline")?;
        }
        self.figures
            .iter()
            .filter(|figure| figure.name != SHARED_MEMORY)
            .try_for_each(|figure| write!(f, "{figure}"))?;
        self.transfers.iter().try_for_each(|transfer| write!(f, "{transfer}"))?;
        self.notes.iter().try_for_each(|note| writeln!(f, "  ({note})"))
    }
}

impl fmt::Display for Against {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let title = format!("  {}", self.floor);
        let end = format!("{:>8.2}", self.ratio);
        let row = Row { title: &title, latency: Some(self.latency), per_second: self.per_second, end: &end };
        writeln!(f, "{row}")
    }
}

impl fmt::Display for Figure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = if self.value.fract() == 0.0 { 0 } else { 2 };
        let value = format!("{:.digits$} {}", self.value, self.unit);
        let name = self.name.replace("floor", "baseline"); // the JSON calls it `floor`
        writeln!(f, "  {name:<46}{:>20}", value.trim_end())
    }
}

/// The ratio is to the lock of the same store.
impl fmt::Display for Transfer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let title = format!("  {} in {}: {}", self.accounts, self.store, self.way.says());
        let conflicts =
            if self.conflicts > 0.0 { format!("{:.2} conflicts each", self.conflicts) } else { String::new() };
        let lost = if self.lost == 0 { String::new() } else { format!("wrong by {}", self.lost) };
        let end = format!("{:>8.2}  {conflicts}{lost}", self.by_lock);
        let row = Row { title: &title, latency: Some(self.latency), per_second: Some(self.per_second), end: &end };
        writeln!(f, "{row}")
    }
}

/// One line of the table.
struct Row<'a> {
    title: &'a str,
    latency: Option<Latency>,
    per_second: Option<f64>,
    end: &'a str,
}

impl fmt::Display for Row<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<48}", self.title)?;
        if let Some(latency) = self.latency {
            let per_second = self.per_second.map(|rate| format!("{rate:.0}")).unwrap_or_default();
            write!(f, "{:>10}{:>10}{per_second:>10}", time(latency.p50_us), time(latency.p99_us))?;
        }
        f.write_str(self.end)
    }
}

fn time(us: f64) -> String {
    if us < 1000.0 { format!("{us:.1} µs") } else { format!("{:.2} ms", us / 1000.0) }
}
