//! The texts that explain a report to somebody who is new to distributed locks.

use fencepost_history::{Findings, Kind};
use maud::{Html, html};

use crate::{agent::Client, judgement::Safety, subject::Subject};

/// Explains the words that the rest of the page uses.
pub(super) fn terms() -> Html {
    html! {
        p {
            "In each scenario, programs called " dfn { "clients" } " (A, B and so on) take turns with a lock that is kept in a "
            dfn { "store" } " such as Redis. The lock protects a " dfn { "resource" } ", which stands for your table or file. "
            "Each time the store gives the lock to a client is a " dfn { "grant" } ". A grant usually expires unless the client "
            "renews it, so that a crash doesn't block the others for ever. Such a grant is called a " dfn { "lease" } ", and its "
            "duration is the " dfn { "TTL" } "."
        }
        p {
            "A client that is merely slow can therefore lose the lock without noticing, and write while the next one is at work. "
            "A " dfn { "fence" } " protects against that. It is a number that rises with each grant, and that the client sends "
            "with each request. Once the resource has seen a fence, it rejects all lower ones, so the late write does no damage."
        }
    }
}

/// Whose client was tested. The title of a subject says that only for the clients of others.
pub(super) fn client_of(subject: Subject) -> &'static str {
    match subject.client {
        Client::Library | Client::Fenced if subject.fenced() => "Fencepost with fences",
        Client::Library | Client::Fenced => "Fencepost without fences",
        _ => "Not Fencepost, for comparison",
    }
}

/// Explains a result of "two holders" whose drawing has no overlapping bars.
pub(super) fn late_holder(findings: &Findings) -> Option<&'static str> {
    let do_bars_overlap = findings.has(Kind::BeliefOverlap) || findings.has(Kind::DoubleGrant);
    (Safety::of(findings).two_holders && !do_bars_overlap).then_some(
        "The bars don't overlap, because the first lease was over before the next one began. But its client still acted as \
         the holder after that: the dashed line marks its late request.",
    )
}
