//! Log records and the changes of metrics, for Python to fetch.

use std::{
    collections::VecDeque,
    fmt::{self, Write},
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
};

use fencepost::fork::PerProcess;
use pyo3::prelude::*;
use tracing::{
    Event, Level, Subscriber,
    field::{Field, Visit},
    span,
    subscriber::Interest,
};

use crate::locked;

/// How many records can wait for Python. Beyond that, the oldest ones are dropped.
const MAX_RECORDS: usize = 1_000;
/// The same for samples. Taking and releasing one lock produces four to ten of them.
const MAX_SAMPLES: usize = 100_000;

/// A log record: the level as `logging` counts, the name of the logger, and the message.
type Record = (u8, String, String);
/// A change of a metric: the number of its series, and a value.
pub(crate) type Sample = (usize, f64);

static OUTBOX: PerProcess<Outbox> = PerProcess::new(Outbox::default);

/// Collects log records from now on.
pub(crate) fn install() {
    // This cannot fail, since nobody else installs one: the module has its own copy of the library.
    let _ = tracing::subscriber::set_global_default(ToPython);
}

#[derive(Default)]
struct Outbox {
    pending: Mutex<Pending>,
    changed: Condvar,
}

#[derive(Default)]
struct Pending {
    records: VecDeque<Record>,
    samples: VecDeque<Sample>,
    has_dropped_samples: bool,
    has_ended: bool,
}

impl Outbox {
    fn pending(&self) -> MutexGuard<'_, Pending> {
        locked(&self.pending)
    }
}

/// Fetches log records and samples. With `wait` it waits for some, except after `end_log`.
#[pyfunction]
pub(crate) fn next_records(py: Python<'_>, wait: bool) -> (Vec<Record>, Vec<Sample>) {
    py.detach(|| {
        let outbox = OUTBOX.get();
        let must_wait = |pending: &mut Pending| {
            wait && pending.records.is_empty() && pending.samples.is_empty() && !pending.has_ended
        };
        let mut pending =
            outbox.changed.wait_while(outbox.pending(), must_wait).unwrap_or_else(PoisonError::into_inner);
        (pending.records.drain(..).collect(), pending.samples.drain(..).collect())
    })
}

#[pyfunction]
pub(crate) fn end_log() {
    OUTBOX.get().pending().has_ended = true;
    OUTBOX.get().changed.notify_all();
}

/// Queues a sample for Python's hook.
pub(crate) fn post(sample: Sample) {
    let mut pending = OUTBOX.get().pending();
    if pending.samples.len() == MAX_SAMPLES {
        pending.samples.pop_front();
        if !std::mem::replace(&mut pending.has_dropped_samples, true) {
            let warning = "the hook of `on_metric` is too slow, so it misses events; make it faster";
            pending.records.push_back((30, "fencepost".to_owned(), warning.to_owned()));
        }
    }
    pending.samples.push_back(sample);
    OUTBOX.get().changed.notify_all();
}

struct ToPython;

impl Subscriber for ToPython {
    fn register_callsite(&self, metadata: &'static tracing::Metadata<'static>) -> Interest {
        if self.enabled(metadata) { Interest::always() } else { Interest::never() }
    }

    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= Level::DEBUG && metadata.target().starts_with("fencepost")
    }

    fn event(&self, event: &Event<'_>) {
        let mut text = Text::default();
        event.record(&mut text);
        let level = match *event.metadata().level() {
            Level::ERROR => 40,
            Level::WARN => 30,
            Level::INFO => 20,
            _ => 10,
        };
        // `fencepost_redis::room` belongs to the logger `fencepost.redis.room`.
        let name = event.metadata().target().replace("::", ".").replacen('_', ".", 1);
        let mut pending = OUTBOX.get().pending();
        if pending.records.len() >= MAX_RECORDS {
            pending.records.pop_front();
        }
        pending.records.push_back((level, name, text.message + &text.fields));
        OUTBOX.get().changed.notify_all();
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

#[derive(Default)]
struct Text {
    message: String,
    fields: String,
}

impl Visit for Text {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a string does not fail.
        let _ = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.fields, " {name}={value:?}"),
        };
    }
}
