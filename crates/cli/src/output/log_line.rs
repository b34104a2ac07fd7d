//! The form of this program's own messages: text for people, or JSON for a log collector.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use fencepost::clock::{BootClock, wall_unix_ms};
use serde::Serialize;
use tracing::Level;

use crate::output::display;

static IS_JSON: AtomicBool = AtomicBool::new(false);

#[derive(Serialize)]
struct LogLine<'a> {
    /// When the host wrote it, in UTC, as RFC 3339 with milliseconds.
    time: String,
    /// `error`, `warn` or `info`; with `--verbose` also `debug` and `trace`.
    level: String,
    /// The job, for the start and the end of a run.
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<&'a str>,
    /// A human-readable message.
    message: String,
}

/// Makes all later messages JSON, also those of processes that this one forks.
pub(crate) fn use_json() {
    IS_JSON.store(true, Relaxed);
}

pub(crate) fn is_json() -> bool {
    IS_JSON.load(Relaxed)
}

/// One message, without a line break. Only JSON shows the level.
pub(crate) fn format(level: Level, job: Option<&str>, message: &str) -> String {
    if !is_json() {
        let job = job.map(|job| format!("{job}: ")).unwrap_or_default();
        return display::harmless(&format!("fencepost: {job}{message}"));
    }
    let now = wall_unix_ms(&BootClock);
    let line = LogLine {
        time: display::instant(now).replace('Z', &format!(".{:03}Z", now % 1000)),
        level: level.as_str().to_ascii_lowercase(),
        job,
        message: display::harmless(message.strip_prefix("warning: ").unwrap_or(message)),
    };
    // Strings always have a form in JSON.
    serde_json::to_string(&line).unwrap_or_default()
}
