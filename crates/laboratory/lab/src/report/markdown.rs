//! Writes results as Markdown: the report of a run, and `docs/reference/fault-results.md`, which has nothing that
//! differs from run to run.

use std::{collections::BTreeMap, fmt::Write};

use super::{
    advice,
    table::{Row, grouped, not_played, table, titles},
};
use crate::{
    agent::Client,
    cell::Cell,
    scenario::Scenario,
    subject::{Subject, subjects},
    verdict::Verdict,
};

const HEAD: &str = "\
# Results of the fault laboratory

Use this page to look up how a store behaves under a particular fault, such as a paused holder or a failover. It is
generated from the laboratory's scenarios, which run on real servers with real processes. To repeat one, and see its
steps, its timeline and the source that it comes from, run `fencepost lab run NAME --out DIR`, and open `DIR/report.html`.

The tests check these verdicts, and never retry a scenario. Kubernetes, S3 and Azure share their engine with Deno KV, so
`./test --all` runs only `kleppmann-pause` on them, and `./release stores` runs the rest.

";

const REPORT_HEAD: &str = "\
# What holds, and what breaks

These scenarios ran on real servers with real processes, and report.html has the steps and the timeline of each. This
report ends with [what to do](#what-to-do).

";

const RULE: &str = "\
All stores are judged by the same rule. Your data stays right if the verdict is OK, BLOCKED or OVERLAP-FENCED, although
even OK can include a wait that no lock could avoid. With OVERLAP, the data is at risk. After a DOUBLE-GRANT, it is safe
only if the holders have different fences, so those results add either \"data safe\" or \"data at risk\".

";

const MATRIX: &str = "\
## Matrix

In these tables, a verdict in **bold** puts the data at risk. A dash means not tested, and the scenario or the list below
the matrix says why.
";

const SPECIAL: &str = "
### Failovers and special set-ups

This table has the scenarios that need replicas, several servers or a lock that never expires. It also has the variants
of each store, which run only where they differ from it. Those with `CLOCK_MONOTONIC`, `INCR` or an advisory lock are
not Fencepost, but common mistakes. The laboratory tests no failover on MariaDB, Deno KV, Kubernetes, S3 or Azure.
";

const OTHER_CLIENTS: &str = "
### Other clients

These run for comparison, in the scenarios where the client's design matters.
";

const SCENARIOS: &str = "\
## Scenarios

A, B and C are client processes that share one lock and one resource, and A is the first to ask for the lock. The
resource is a number behind a socket, and it rejects any fence that is older than one it has seen. In a list of verdicts,
\"the others\" are the remaining set-ups that ran the scenario.
";

const SETTINGS: &str = "\
Each client simulates a separate host, except in `killed-beside-others`. Redlock runs with `node_timeout=2s`, and with
`restart_guard=0` except in `redlock-restart-guard`.
";

/// The manual's page about all stores and scenarios.
pub fn guarantees(cells: &[Cell]) -> String {
    let mut text = [HEAD, RULE].concat();
    verdicts(&mut text);
    matrix(&mut text, cells);
    line(&mut text, SCENARIOS);
    line(&mut text, SETTINGS);
    scenarios(&mut text, cells);
    text
}

/// The report of a user's runs, which has only what they ran, side by side in one matrix.
pub(super) fn report(cells: &[Cell]) -> String {
    let mut text = [REPORT_HEAD, RULE].concat();
    verdicts(&mut text);
    line(&mut text, "## Matrix\n\nA verdict in **bold** puts the data at risk, and a dash means not tested.\n");
    one_matrix(&mut text, cells.iter());
    line(&mut text, "");
    line(&mut text, SCENARIOS);
    scenarios(&mut text, cells);
    text + &from_html(&advice::what_to_do(cells).into_string())
}

/// Converts the few elements that the advice has, so that both reports give the same.
fn from_html(html: &str) -> String {
    let mut text = String::new();
    for (tag, content) in html.split('<').filter_map(|piece| piece.split_once('>')) {
        text += match tag.split(' ').next().unwrap_or_default() {
            "h2" => "\n## ",
            "/h2" => "\n\n",
            "li" => "1. ",
            "/li" => "\n",
            "p" => "\n\n   ",
            "strong" | "/strong" => "**",
            "code" | "/code" => "`",
            _ => "",
        };
        text += &content.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"").replace("&amp;", "&");
    }
    text
}

fn verdicts(text: &mut String) {
    line(text, "| verdict | meaning |\n|---|---|");
    for verdict in Verdict::ALL.into_iter().filter(|verdict| verdict.tells()) {
        line(text, &format!("| {verdict} | {} |", verdict.means()));
    }
    line(
        text,
        "\nVACUOUS (the fault did not take effect) and NOT-RUN (a server or a permission is missing) never count as \
         success.\n",
    );
}

fn matrix(text: &mut String, cells: &[Cell]) {
    let general = cells.iter().filter(|cell| is_general(cell));
    line(text, MATRIX);
    one_matrix(text, general.clone().filter(|cell| cell.subject.client == Client::Library));

    line(text, "\nThese reasons for a dash apply to several scenarios:\n");
    let (columns, rows) = table(general.clone());
    for (why, on) in common(&columns, &rows) {
        line(text, &format!("- {}: {why}", titles(&on)));
    }

    line(text, SPECIAL);
    sparse_matrix(text, cells.iter().filter(|cell| !is_general(cell)));
    line(text, OTHER_CLIENTS);
    one_matrix(text, general.filter(|cell| cell.subject.client != Client::Library));
    line(text, "");
}

/// Whether a cell belongs in a full matrix, because neither its row nor its column would be mostly dashes.
fn is_general(cell: &Cell) -> bool {
    cell.subject.everywhere() && concerns_many_stores(cell.scenario)
}

/// A failover concerns at most two columns of the matrix, Sentinel and Cluster, so "many" begins above that.
fn concerns_many_stores(scenario: &dyn Scenario) -> bool {
    let stores = subjects().into_iter().filter(|on| on.everywhere() && on.client == Client::Library);
    stores.filter(|on| scenario.expects(*on).is_ok()).count() > 2
}

/// The reasons for which several scenarios are not tested on a subject.
fn common(columns: &[Subject], rows: &[Row<'_>]) -> Vec<(&'static str, Vec<Subject>)> {
    let scenarios = rows.iter().filter_map(|(_, row)| row.values().next().map(|cell| cell.scenario));
    let reasons = scenarios.flat_map(|scenario| not_played(scenario, columns));
    let pairs: Vec<_> = reasons.flat_map(|(why, on)| on.into_iter().map(move |subject| (why, subject))).collect();
    let again = pairs
        .iter()
        .enumerate()
        .filter(|(place, one)| pairs[..*place].iter().filter(|other| other == one).count() == 1);
    grouped(again.map(|(_, one)| *one))
}

/// A row for each scenario. Subjects with the same results share a column.
fn one_matrix<'a>(text: &mut String, cells: impl Iterator<Item = &'a Cell> + Clone) {
    let (subjects, rows) = table(cells);
    let entries = |column: usize| -> Vec<String> {
        rows.iter().map(|(_, row)| row.get(&column).map_or_else(|| "–".to_owned(), |cell| entry(cell))).collect()
    };
    let columns = grouped(subjects.iter().enumerate().map(|(column, subject)| (entries(column), *subject)));

    let heads: Vec<_> = columns.iter().map(|(_, on)| titles(on)).collect();
    line(text, &format!("| scenario | {} |", heads.join(" | ")));
    line(text, &format!("|---|{}", "---|".repeat(columns.len())));
    for (number, (name, _)) in rows.iter().enumerate() {
        let cells: Vec<_> = columns.iter().map(|(entries, _)| entries[number].as_str()).collect();
        line(text, &format!("| [{name}](#{name}) | {} |", cells.join(" | ")));
    }
}

/// A row for each subject and verdict, where a full matrix would be mostly empty.
fn sparse_matrix<'a>(text: &mut String, cells: impl Iterator<Item = &'a Cell> + Clone) {
    let (columns, rows) = table(cells);
    line(text, "| set-up | verdict | scenarios |\n|---|---|---|");
    for (column, subject) in columns.iter().enumerate() {
        let mut links: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (name, cell) in rows.iter().filter_map(|(name, row)| Some((name, row.get(&column)?))) {
            links.entry((cell.verdict(), entry(cell))).or_default().push(format!("[{name}](#{name})"));
        }
        for ((_, result), links) in links {
            line(text, &format!("| {} | {result} | {} |", subject.title(), links.join(", ")));
        }
    }
}

/// A cell's verdict in a table, in bold if the data is at risk.
fn entry(cell: &Cell) -> String {
    let verdict = cell.verdict();
    let has_two_holders = matches!(verdict, Verdict::Overlap | Verdict::DoubleGrant);
    let is_protected = cell.as_expected() && cell.scenario.protects_data(cell.subject);
    if has_two_holders && !is_protected { format!("**{verdict}**") } else { verdict.to_string() }
}

fn result(cell: &Cell) -> String {
    if cell.as_expected() { cell.expectation() } else { cell.verdict().to_string() }
}

fn scenarios(text: &mut String, cells: &[Cell]) {
    let (columns, matrix) = table(cells.iter().filter(|cell| is_general(cell)));
    let common = common(&columns, &matrix);
    let said_above =
        |why: &str, on: &Subject| common.iter().any(|(reason, subjects)| *reason == why && subjects.contains(on));

    let (_, rows) = table(cells.iter());
    for (name, row) in &rows {
        let Some(cell) = row.values().next() else { continue };
        let about = cell.scenario.about();
        line(text, &format!("### {name}\n\n**{}.** {}\n", about.title, about.why));
        let outcome = |cell: &Cell| match cell.most_telling().filter(|_| !cell.as_expected()) {
            Some(trial) => {
                (trial.verdict.to_string(), format!("expected {}, since {}", cell.expectation(), cell.expected.because))
            }
            None => (result(cell), cell.expected.because.to_owned()),
        };
        let mut outcomes = grouped(row.values().map(|cell| (outcome(cell), cell.subject)));
        let most = outcomes.iter().map(|(_, on)| on.len()).max().filter(|most| *most > FEW);
        outcomes.sort_by_key(|(_, on)| Some(on.len()) == most);

        for (number, ((verdict, because), on)) in (1..).zip(&outcomes) {
            let on = match on.len() {
                _ if outcomes.len() == 1 => String::new(),
                count if count > FEW && number == outcomes.len() => " on the others".to_owned(),
                _ => format!(" on {}", titles(on)),
            };
            line(text, &format!("- **{verdict}**{on}: {because}"));
        }

        let dashes = if concerns_many_stores(cell.scenario) { not_played(cell.scenario, &columns) } else { Vec::new() };
        for (why, mut on) in dashes {
            on.retain(|subject| !said_above(why, subject));
            match on.len() {
                0 => {}
                count if count > FEW => line(text, &format!("- not tested elsewhere: {why}")),
                _ => line(text, &format!("- not tested on {}: {why}", titles(&on))),
            }
        }
        line(text, "");
    }

    while text.ends_with("\n\n") {
        text.pop();
    }
}

/// The page names at most this many subjects one by one.
const FEW: usize = 5;

fn line(text: &mut String, line: &str) {
    // Writing into a string does not fail.
    let _ = writeln!(text, "{line}");
}
