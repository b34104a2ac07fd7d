//! `lab list`: the scenarios and their expected verdicts.

use fencepost_lab::{Expected, Scenario, Verdict, matrix::Subject, scenarios};
use serde::Serialize;

use super::choice;
use crate::{arguments::Global, output::exit::Ending};

/// A scenario as the JSON output shows it.
#[derive(Serialize)]
struct Listed {
    scenario: &'static str,
    title: &'static str,
    why: &'static str,
    steps: &'static [&'static str],
    source: &'static str,
    stores: Vec<On>,
}

/// The expected verdict of a scenario on one store.
#[derive(Serialize)]
struct On {
    store: String,
    expected: Verdict,
    /// Whether the data must stay right.
    data_safe: bool,
    because: &'static str,
}

pub(super) fn list(global: &Global) -> Result<Ending, Ending> {
    let subjects = choice::subjects(global)?;
    let all = scenarios::ALL.iter().map(|scenario| listed(*scenario, &subjects));
    let all: Vec<Listed> = all.filter(|scenario| !scenario.stores.is_empty()).collect();
    let names_stores = global.stated_store().is_some_and(|store| !store.contains(':'));
    Ok(global.show(
        &all,
        |all| {
            if names_stores { all.iter().map(in_words).collect() } else { overview(all, &subjects) }
        },
    ))
}

/// One line for each scenario, and the words that `--store` takes.
fn overview(all: &[Listed], subjects: &[Subject]) -> String {
    let mut lines: Vec<_> = all.iter().map(|one| format!("{:26}{}\n", one.scenario, one.title)).collect();
    lines.push("\nFor the expected verdicts, add --store with one of these:\n".to_owned());
    let words: Vec<_> = subjects.iter().map(Subject::to_string).collect();
    lines.extend(words.chunks(4).map(|some| format!("    {}\n", some.join(", "))));
    lines.concat()
}

fn listed(scenario: &dyn Scenario, subjects: &[Subject]) -> Listed {
    let about = scenario.about();
    let on = |subject: &Subject| {
        let Expected { verdict, because } = scenario.expects(*subject).ok()?;
        Some(On { store: subject.to_string(), expected: verdict, data_safe: scenario.protects_data(*subject), because })
    };
    Listed {
        scenario: about.name,
        title: about.title,
        why: about.why,
        steps: about.steps,
        source: about.source,
        stores: subjects.iter().filter_map(on).collect(),
    }
}

fn in_words(scenario: &Listed) -> String {
    let mut text = format!("{}\n    {}: {}\n", scenario.scenario, scenario.title, scenario.why);
    for On { store, expected, data_safe, because } in &scenario.stores {
        let data = if *data_safe { "data safe" } else { "data at risk" };
        text.push_str(&format!("    {store:16} {expected:15} {data:13} {because}\n"));
    }
    text
}
