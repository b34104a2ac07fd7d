//! The HTML page.

use fencepost_history::{Event, Finding, Findings, History, Measures, Options, Recorded};
use fencepost_workload::Violation;
use maud::{DOCTYPE, Html, html};

use super::{
    advice, introduction,
    table::{apart, not_played, table, titles},
    timeline,
};
use crate::{
    cell::Cell,
    judgement::{Judgement, Safety},
    subject::Subject,
    verdict::Verdict,
};

const STYLE: &str = include_str!("style.css");

/// How many columns of results the matrix can show on a wide screen.
const COLUMNS_THAT_FIT: usize = 4;

/// One self-contained page: no script, no font, no picture from anywhere.
pub fn page(cells: &[Cell]) -> String {
    let (columns, rows) = table(cells.iter());
    let has_gap = |column: &usize| rows.iter().any(|(_, row)| !row.contains_key(column));
    let with_gaps: Vec<_> = (0..columns.len()).filter(has_gap).map(|column| columns[column]).collect();
    let unexpected = cells.iter().filter(|cell| !cell.as_expected()).count();
    let title = "What holds, and what breaks";

    framed(
        title,
        &html! {
            a.skip href="#matrix" { "To the matrix" }
            header {
                h1 { (title) }
                p {
                    "These scenarios ran on real servers with real processes. "
                    (cells.len()) @if cells.len() == 1 { " result, " } @else { " results, " }
                    @if unexpected == 0 { "all as expected." } @else { strong { (unexpected) " not as expected." } }
                    " Damage counts as expected where a client is known to have no protection against the fault. "
                    "The report ends with " a href="#what-to-do" { "what to do" } "."
                }
                (introduction::terms())
            }
            main {
                section aria-labelledby="matrix" {
                    h2 id="matrix" { "The matrix" }
                    @if columns.len() > 1 {
                        p.sideways.always[columns.len() > COLUMNS_THAT_FIT] { "Scroll the table sideways to see all results →" }
                    }
                    (matrix(cells))
                    @for (why, on) in apart(&with_gaps) { p { "Some scenarios leave out " (titles(&on)) " (" (why) ")." } }
                    (verdicts())
                    (drawing_key())
                }
                @for (name, row) in &rows { (story(name, &row.values().copied().collect::<Vec<_>>(), &columns)) }
                (advice::what_to_do(cells))
            }
        },
    )
}

/// The page for a single history, such as a user's own.
pub fn history(title: &str, history: &History, findings: &Findings, verdict: Verdict) -> String {
    let shown = excerpt(history, findings.list.first().map(|finding| finding.at), MAX_DRAWN);
    let Measures { grants, operations, unknown, longest_idle, orphans, .. } = findings.measures;

    framed(
        title,
        &html! {
            a.skip href="#findings" { "To the findings" }
            header {
                h1 { (title) }
                p { span class=(class(verdict)) { (verdict.word()) } " " (verdict.means_for_a_history()) "." }
                p { "Result: " (Safety::of(findings)) "." }
                p {
                    (grants) " grants, " (operations) " operations at resources, " (unknown) " of unknown outcome; unused while wanted for "
                    (longest_idle / 1_000_000) " ms at most."
                }
            }
            main {
                section aria-labelledby="drawing" {
                    h2 id="drawing" { "What happened" }
                    @if shown.len() < history.events().len() {
                        p {
                            "The drawing shows " (shown.len()) " of " (history.events().len()) " events, "
                            @if findings.list.is_empty() { "from the beginning." } @else { "around the first finding." }
                        }
                    }
                    (figure("What happened", history, shown))
                    (drawing_key())
                }
                section aria-labelledby="findings" {
                    h2 id="findings" { "What was found" }
                    @if findings.list.is_empty() { p { "Nothing was wrong." } }
                    @if orphans > 0 { p { (orphans) " responses have no request and are ignored." } }
                    ul.findings { @for finding in findings.list.iter().take(MAX_FOUND) {
                        li { (lines_of(finding)) ": " (finding.said) }
                    } }
                    @if findings.list.len() > MAX_FOUND {
                        p { "And " (findings.list.len() - MAX_FOUND) " more; " code { "fencepost lab check" } " lists them all." }
                    }
                    (verdicts())
                }
            }
        },
    )
}

/// The page of a storm. It draws fewer events than that of a history, since each task of a client has a lane.
pub(crate) fn storm(title: &str, history: &History, violations: &[Violation]) -> String {
    let shown = excerpt(history, violations.first().map(|violation| violation.at), MAX_DRAWN / 5);
    framed(
        title,
        &html! {
            header { h1 { "A storm" } p { code { (title) } } }
            main {
                h2 { @if violations.is_empty() { "The first events" } @else { "Around the first violation" } }
                (figure("What happened", history, shown))
                h2 { "Violations: " (violations.len()) }
                ul.findings { @for violation in violations.iter().take(MAX_FOUND) { li { (violation.message) } } }
            }
        },
    )
}

/// The most findings that a page lists.
const MAX_FOUND: usize = 500;

/// The most events that a page draws.
const MAX_DRAWN: usize = 400;

/// Returns at most `most` events around a time, or from the beginning.
fn excerpt(history: &History, around: Option<u64>, most: usize) -> &[Recorded] {
    let events = history.events();
    let count = most.min(events.len());
    let middle = events.partition_point(|one| Some(one.event.at) < around);
    let begin = middle.saturating_sub(count / 2).min(events.len() - count);
    &events[begin..begin + count]
}

fn lines_of(finding: &Finding) -> String {
    let lines: Vec<_> = finding.lines.iter().map(u32::to_string).collect();
    format!("line{} {}", if lines.len() == 1 { "" } else { "s" }, lines.join(" and "))
}

/// Wraps the body in a complete page.
fn framed(title: &str, body: &Html) -> String {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) }
                style { (Html::from_already_escaped_const(STYLE)) }
            }
            body { (body) }
        }
    }
    .into_string()
}

/// An element that can be wider than the screen. The keyboard can scroll it.
fn scrolled(label: &str, what: &Html) -> Html {
    html! { div.scroll tabindex="0" role="region" aria-label=(label) { (what) } }
}

/// A drawing, after the legend of its marks.
fn figure(label: &str, history: &History, events: &[Recorded]) -> Html {
    let drawing = timeline::drawing(history, events);
    html! {
        (timeline::legend(&drawing))
        @if let Some(compact) = timeline::compact_drawing(history, events) {
            (scrolled(label, &html! { div.roomy { (drawing) } div.compact { (compact) } }))
        } @else {
            p.sideways.always[timeline::is_wide(events)] { "Scroll the drawing sideways to see all of it →" }
            (scrolled(label, &drawing))
        }
    }
}

/// The history of a scenario, with its clients in capitals, as its steps have them.
fn with_capitals(events: &[Event]) -> History {
    let capital = |name: String| if name.len() == 1 { name.to_ascii_uppercase() } else { name };
    History::of(events.iter().cloned().map(|event| event.map(capital)))
}

fn matrix(cells: &[Cell]) -> Html {
    let (columns, rows) = table(cells.iter());
    scrolled(
        "The matrix",
        &html! {
            table {
                thead { tr {
                    th scope="col" { "scenario" }
                    @for on in &columns { th scope="col" { (on.title()) span.client { (introduction::client_of(*on)) } } }
                } }
                tbody { @for (name, row) in &rows {
                    tr {
                        th scope="row" { a href={"#" (name)} { (name) } }
                        @for column in 0..columns.len() {
                            td { @match row.get(&column) {
                                Some(cell) => (verdict_link(cell)),
                                None => span.none title="not run on this store" { "–" },
                            } }
                        }
                    }
                } }
            }
        },
    )
}

/// A history's drawing as a file of its own.
pub fn picture(events: &[Event]) -> String {
    let history = with_capitals(events);
    let drawing = timeline::drawing(&history, history.events()).into_string();
    // The file uses the style of the page, so that it has the same colours in light and dark mode.
    let styled = format!("><style>{STYLE}svg {{ background: var(--card); }}</style>");
    drawing.replacen('>', &styled, 1)
}

fn anchor(cell: &Cell) -> String {
    format!("{}-{}", cell.scenario.about().name, cell.subject.to_string().replace('/', "-"))
}

fn class(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Ok => "verdict ok",
        Verdict::Blocked => "verdict blocked",
        Verdict::OverlapFenced => "verdict fenced",
        Verdict::Overlap | Verdict::DoubleGrant => "verdict broken",
        Verdict::Unknown | Verdict::Vacuous | Verdict::NotRun | Verdict::Infrastructure => "verdict nothing",
    }
}

fn verdict_link(cell: &Cell) -> Html {
    let verdict = cell.verdict();
    html! {
        a class=(class(verdict)) href={"#" (anchor(cell))} { (verdict.word()) }
        @if !cell.as_expected() { span.unexpected { "expected " (cell.expectation()) } }
    }
}

fn verdicts() -> Html {
    html! {
        details {
            summary { "What the verdicts mean" }
            dl { @for verdict in Verdict::ALL {
                dt { span class=(class(verdict)) { (verdict.word()) } }
                dd { (verdict.means()) }
            } }
        }
    }
}

fn drawing_key() -> Html {
    html! {
        details {
            summary { "How to read the drawings" }
            p {
                "Each client has a lane and a colour. The thick bar is how long it " em { "believes" } " that it holds the lock; the thin bar "
                "below is how long the store " em { "guarantees" } " the lock. A thick bar without a thin one is a "
                "stale holder. A client's faults are in its lane, and the store's span all lanes. The resource's lane "
                "shows accepted and rejected operations in their client's colour. Hover over a mark for details."
            }
        }
    }
}

fn story(name: &str, cells: &[&Cell], columns: &[Subject]) -> Html {
    let Some(first) = cells.first() else { return html! {} };
    let about = first.scenario.about();
    html! {
        section aria-labelledby=(name) {
            h2 id=(name) { (about.title) }
            p { (about.why) }
            ol { @for step in about.steps { li { (step) } } }
            p.source { "Source: " (about.source) }
            @for cell in cells { (played(cell)) }
            @for (why, on) in not_played(first.scenario, columns) { p { "Not tested on " (titles(&on)) ": " (why) "." } }
            p.up { a href="#matrix" { "Back to the matrix" } }
        }
    }
}

fn played(cell: &Cell) -> Html {
    let Some(trial) = cell.most_telling() else { return html! {} };
    let as_expected = cell.trials.iter().filter(|trial| cell.expects(trial)).count();
    let history = with_capitals(&trial.events);
    // Judged again, so that the findings name the clients as the drawing does.
    let Judgement { findings, .. } = Judgement::of(&history, &Options::default(), None);

    html! {
        article id=(anchor(cell)) {
            h3 { (introduction::client_of(cell.subject)) ": " (cell.subject.title()) " " span class=(class(trial.verdict)) { (trial.verdict.word()) } }
            @if trial.verdict.tells() { p { "Result: " (Safety::of(&trial.findings)) "." } }
            p {
                @if cell.as_expected() { "As expected: " } @else { "Expected " (cell.expectation()) ", since " }
                (cell.expected.because) "."
                @if cell.trials.len() > 1 { " " (as_expected) " of " (cell.trials.len()) " trials had the expected result." }
            }
            @if !trial.events.is_empty() {
                @let label = format!("What happened: {}", cell.subject.title());
                (figure(&label, &history, history.events()))
                @if let Some(explanation) = introduction::late_holder(&findings) { p { (explanation) } }
            }
            @if !findings.list.is_empty() {
                ul.findings { @for finding in &findings.list { li { (finding.said) } } }
            } @else {
                p { (trial.why) "." }
            }
            p.again { code { (cell.again(trial)) } }
        }
    }
}
