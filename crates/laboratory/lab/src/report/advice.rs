//! The end of a report, which says what to do about its results.

use fencepost_history::{Findings, Kind};
use maud::{Html, html};

use super::table::titles;
use crate::{agent::Client, cell::Cell, judgement::Safety, subject::Subject, topology::Topology};

/// The steps that these results call for, the most urgent first.
pub(super) fn what_to_do(cells: &[Cell]) -> Html {
    let is_ours = |on: Subject| matches!(on.client, Client::Library | Client::Fenced);
    let unfenced = subjects(cells, |cell| is_ours(cell.subject) && !cell.subject.fenced() && has_two_holders(cell));
    let others = subjects(cells, |cell| !is_ours(cell.subject) && has_two_holders(cell));
    let repeating = subjects(cells, |cell| cell.subject.fenced() && has_failed_despite_fences(cell));
    let (lacking_clock, with_clock): (Vec<_>, Vec<_>) = repeating.into_iter().partition(|on| can_use_clock(*on));
    let unexpected: Vec<_> = cells.iter().filter(|cell| !cell.as_expected()).collect();

    html! {
        section aria-labelledby="what-to-do" {
            h2 #what-to-do { "What to do" }
            ol.advice {
                @if !unexpected.is_empty() { (repeat(&unexpected)) }
                li {
                    strong { "Decide what your lock is for." }
                    " If a second holder would only repeat some work, any of these locks will do. If it would damage data, "
                    "you need fences, because no lock can stop a holder that was paused. "
                    code { "fencepost advise" } " helps you to choose."
                }
                @if !unfenced.is_empty() { (turn_on_fences(&unfenced)) }
                @if !others.is_empty() { li {
                    strong { "Don't rely on the other locks without a fence." }
                    " Two clients acted as holders with " (titles(&others)) ". The manual's page “Migrate from other locks” "
                    "shows how to replace them."
                } }
                @if !lacking_clock.is_empty() { li {
                    strong { "Keep the fences rising on " (titles(&lacking_clock)) "." }
                    " A store that loses its data or is restored from a backup can issue old fences again. If that can happen "
                    "to yours, add " code { "?fence=clock" } " to its URL, so that its fences follow the time."
                } }
                @if !with_clock.is_empty() { li {
                    strong { "Plan for the faults that defeated the fences of " (titles(&with_clock)) "." }
                    " Each result above gives the cause, and the store's page in the manual says how to avoid it or recover."
                } }
                li {
                    strong { "Make your resource check the fence." }
                    " A fence protects nothing until your table, file or service rejects older ones, as the resource in these "
                    "scenarios does. For an SQL table, " code { "fencepost fence-table" } " installs that check, and the "
                    "manual's page “Fence a resource” covers the others."
                }
            }
        }
    }
}

fn repeat(unexpected: &[&Cell]) -> Html {
    html! { li {
        strong { "Repeat the results that were not as expected." }
        " Install whatever a result says is missing, and use an idle machine, since the scenarios depend on timing."
        @for cell in unexpected {
            @if let Some(trial) = cell.most_telling() { p.again { code { (cell.again(trial)) } } }
        }
    } }
}

fn turn_on_fences(unfenced: &[Subject]) -> Html {
    let is_redis =
        |on: &Subject| matches!(on.store, Topology::Redis | Topology::Sentinel | Topology::Cluster | Topology::Redlock);
    let (redis, others): (Vec<_>, Vec<_>) = unfenced.iter().copied().partition(is_redis);
    html! {
        @if !redis.is_empty() { li {
            strong { "Turn on fences for " (titles(&redis)) "." }
            " Redis issues none by default, so nothing stopped the late holder. Add " code { "?fence=clock" }
            " to the store's URL, and each grant gets a fence from the server's clock. Clients with and without the option "
            "exclude each other, so you can roll it out gradually, except among the candidates of an election. "
            "In this report, results with it are marked “fence=clock”."
            p.again { code { "export FENCEPOST_STORE='redis://HOST?fence=clock'" } }
        } }
        @if !others.is_empty() { li { strong { "Use a store with fences in place of " (titles(&others)) "." } } }
    }
}

/// The subjects of the cells that `is_wanted` accepts, each of them once.
fn subjects(cells: &[Cell], is_wanted: impl Fn(&Cell) -> bool) -> Vec<Subject> {
    let mut found = crate::subject::subjects();
    found.retain(|on| cells.iter().any(|cell| cell.subject == *on && is_wanted(cell)));
    found
}

fn has_two_holders(cell: &Cell) -> bool {
    cell.trials.iter().any(|trial| Safety::of(&trial.findings).two_holders)
}

fn has_failed_despite_fences(cell: &Cell) -> bool {
    let has_wrong_fences = |findings: &Findings| findings.has(Kind::FenceBackwards) || findings.has(Kind::FenceTwice);
    cell.trials.iter().any(|trial| trial.findings.harm() || has_wrong_fences(&trial.findings))
}

/// Whether the subject counts its fences up, and has the option to take them from the clock instead.
fn can_use_clock(on: Subject) -> bool {
    on.client == Client::Library && matches!(on.store, Topology::File | Topology::Postgres)
}
