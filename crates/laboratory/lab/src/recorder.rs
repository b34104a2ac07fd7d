//! Records the history of a run.

use std::{
    fs::File,
    io::{BufWriter, Write},
    path::Path,
    sync::Arc,
};

use fencepost_core::mutex::Mutex;
use fencepost_history::{Event, Head, History, Phase, What};

use crate::{stop::Stop, time::now};

/// Collects events from all clients, servers and the laboratory. Clones are the same recorder.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recorder(Arc<Mutex<Vec<Event>>>);

impl Recorder {
    /// Records an event that happens now.
    pub(crate) fn record(&self, by: &str, what: What) {
        // The time is read under the mutex, so that the events of the resource keep their order.
        let mut events = self.0.lock();
        events.push(Event { at: now(), by: by.to_owned(), what });
    }

    /// Records an event that another process reports with its time.
    pub(crate) fn add(&self, event: Event) {
        self.0.lock().push(event);
    }

    /// Records a fault that the laboratory made at this time, and returns its result unchanged.
    pub(crate) fn fault<T>(
        &self,
        at: u64,
        fault: impl Into<String>,
        target: &str,
        phase: Phase,
        done: Result<T, Stop>,
    ) -> Result<T, Stop> {
        let what = What::Fault { fault: fault.into(), target: target.to_owned(), phase, installed: done.is_ok() };
        self.add(Event { at, by: "lab".to_owned(), what });
        done
    }

    /// All events, sorted by time.
    pub(crate) fn events(&self) -> Vec<Event> {
        let mut events = self.0.lock().clone();
        events.sort_by_key(|event| event.at);
        events
    }
}

/// Writes a history as JSON lines.
pub(crate) fn write(events: &[Event], path: &Path) -> std::io::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    serde_json::to_writer(&mut file, &Head::default())?;
    file.write_all(b"\n")?;
    for event in events {
        serde_json::to_writer(&mut file, event)?;
        file.write_all(b"\n")?;
    }
    file.flush()
}

/// The history in the form that the checker reads.
pub(crate) fn history(events: &[Event]) -> History {
    History::of(events.iter().cloned())
}
