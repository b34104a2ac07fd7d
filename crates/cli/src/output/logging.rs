//! The log on stderr: warnings, and on a terminal also the reasons for a delay. `-v` adds this program's steps, and
//! `-vv` the logs of libraries.

use std::io::{self, IsTerminal, Write};

use fencepost_core::secret::masked;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use crate::output::{exit, log_line, stderr::Stderr};

/// Starts the log. Call it in the process that does the work.
pub(crate) fn start(verbose: u8, warns: bool) {
    if let Some(logger) = logger(verbose, warns) {
        tracing_subscriber::util::SubscriberInitExt::init(logger);
    }
}

/// Logs only during `work`, which can come before a fork.
pub(crate) fn during<T>(verbose: u8, warns: bool, work: impl FnOnce() -> T) -> T {
    let _guard = logger(verbose, warns).as_ref().map(tracing::dispatcher::set_default);
    work()
}

fn logger(verbose: u8, warns: bool) -> Option<tracing::Dispatch> {
    use tracing_subscriber::{
        filter::{LevelFilter, Targets},
        fmt::format::FmtSpan,
        layer::SubscriberExt,
    };

    let (what, steps) = match verbose {
        0 if !warns => return None,
        0 if io::stderr().is_terminal() => (Targets::new().with_target("fencepost", LevelFilter::INFO), FmtSpan::NONE),
        0 => (Targets::new().with_target("fencepost", LevelFilter::WARN), FmtSpan::NONE),
        1 => (Targets::new().with_target("fencepost", LevelFilter::DEBUG), FmtSpan::CLOSE),
        _ => (Targets::new().with_default(LevelFilter::TRACE), FmtSpan::NEW | FmtSpan::CLOSE),
    };

    let is_text = !log_line::is_json();
    let lines =
        tracing_subscriber::fmt::layer().with_span_events(steps).with_ansi(is_text && io::stderr().is_terminal());
    let lines = lines.with_level(is_text).with_writer(EventWriter(Level::INFO));
    Some(if verbose == 0 || !is_text {
        tracing_subscriber::registry().with(lines.without_time().with_target(false)).with(what).into()
    } else {
        tracing_subscriber::registry().with(lines).with(what).into()
    })
}

/// Writes an event of this level. The logger passes each event in one call.
struct EventWriter(Level);

impl MakeWriter<'_> for EventWriter {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        Self(self.0)
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        Self(*event.level())
    }
}

impl Write for EventWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        if log_line::is_json() {
            exit::log(self.0, None, text.trim());
        } else {
            Stderr::WhileWorking.write_all(masked(&text).as_bytes())?;
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
