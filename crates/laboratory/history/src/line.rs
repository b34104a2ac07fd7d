//! Parses a line in one pass. The derived parser of [`Event`] must buffer all fields until it knows the kind of the
//! event; `Line` has a place for every field instead. If `Line` fails, the reader uses the derived parser, which also
//! describes the mistake.

use std::borrow::Cow;

use serde::Deserialize;

use crate::event::{Answer, Event, Holding, Phase, Verb, What};

/// The fields of [`Line`] that hold only numbers without a sign, and the others.
pub(crate) const NUMBERS: &[&str] = &["at", "ttl", "from", "until", "asked", "version", "basis"];
#[rustfmt::skip]
pub(crate) const OTHERS: &[&str] = &[
    "by", "event", "verb", "lock", "grant", "holding", "answer", "slots", "why", "taken", "fault", "target", "phase",
    "fence", "installed", "of", "offset_ms", "text",
];

/// The name of an event.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Kind {
    Invoke,
    Ok,
    Fail,
    Unknown,
    Lost,
    Died,
    Freed,
    Sighting,
    Read,
    Write,
    Fault,
    Clock,
    Note,
}

/// A place for each field of any event.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Line<'a> {
    at: u64,
    #[serde(borrow)]
    by: Text<'a>,
    event: Kind,
    verb: Option<Verb>,
    #[serde(borrow)]
    lock: Option<Text<'a>>,
    #[serde(borrow)]
    grant: Option<Text<'a>>,
    #[serde(default)]
    holding: Holding,
    answer: Option<Answer>,
    #[serde(default, deserialize_with = "crate::fence::read")]
    fence: Option<u64>,
    ttl: Option<u64>,
    from: Option<u64>,
    until: Option<u64>,
    slots: Option<Box<[u32]>>,
    #[serde(borrow)]
    why: Option<Text<'a>>,
    asked: Option<u64>,
    version: Option<u64>,
    basis: Option<u64>,
    taken: Option<bool>,
    #[serde(borrow)]
    fault: Option<Text<'a>>,
    #[serde(borrow)]
    target: Option<Text<'a>>,
    phase: Option<Phase>,
    installed: Option<bool>,
    #[serde(borrow)]
    of: Option<Text<'a>>,
    offset_ms: Option<i64>,
    #[serde(borrow)]
    text: Option<Text<'a>>,
}

impl<'a> Line<'a> {
    /// Converts the fields to an event. Returns `None` if a field is missing.
    pub(crate) fn event(self) -> Option<Event<Text<'a>>> {
        let Self { answer, fence, ttl, from, until, slots, holding, .. } = self;
        let what = match self.event {
            Kind::Invoke => What::Invoke { verb: self.verb?, lock: self.lock?, grant: self.grant?, holding },
            Kind::Ok => What::Ok { answer: answer?, fence, ttl, from, until, slots },
            Kind::Fail => What::Fail { why: self.why? },
            Kind::Unknown => What::Unknown { why: self.why? },
            Kind::Lost => What::Lost { grant: self.grant?, why: self.why? },
            Kind::Died => What::Died,
            Kind::Freed => What::Freed { grant: self.grant?, why: self.why? },
            Kind::Sighting => What::Sighting { lock: self.lock?, grant: self.grant, asked: self.asked? },
            Kind::Read => What::Read { grant: self.grant?, fence, version: self.version?, taken: self.taken? },
            Kind::Write => {
                let basis = self.basis?;
                let version = self.version?;
                let taken = self.taken?;
                What::Write { grant: self.grant?, fence, basis, version, taken }
            }
            Kind::Fault => {
                let phase = self.phase?;
                let installed = self.installed?;
                What::Fault { fault: self.fault?, target: self.target?, phase, installed }
            }
            Kind::Clock => What::Clock { of: self.of?, offset_ms: self.offset_ms? },
            Kind::Note => What::Note { text: self.text? },
        };

        Some(Event { at: self.at, by: self.by, what })
    }
}

/// Text that is copied only when it is a new name.
#[derive(Deserialize)]
pub(crate) struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

impl AsRef<str> for Text<'_> {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl From<Text<'_>> for String {
    fn from(text: Text<'_>) -> Self {
        text.0.into_owned()
    }
}
