//! Captures what a client logs during a test.

use tempfile::NamedTempFile;
use tracing::{Dispatch, subscriber::DefaultGuard};

/// The `tracing` log of this thread, and so of everything that runs on a single-threaded runtime.
#[derive(Debug)]
pub struct ClientLog {
    file: NamedTempFile,
    _guard: DefaultGuard,
    /// With a single subscriber, `tracing` would disable an event that another test's thread reaches first.
    _second: Dispatch,
}

impl ClientLog {
    /// Captures the events from the level `INFO` up, until the result is dropped.
    pub fn begin() -> Self {
        let file = NamedTempFile::new().expect("a temporary file");
        let writer = file.reopen().expect("the file was just created");
        let second = Dispatch::new(tracing_subscriber::registry());
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(writer).finish();
        Self { file, _guard: tracing::subscriber::set_default(subscriber), _second: second }
    }

    /// Returns everything that has been logged so far.
    pub fn text(&self) -> String {
        std::fs::read_to_string(&self.file).expect("the log is readable text")
    }

    /// Counts the warnings that contain these words.
    pub fn warnings(&self, words: &str) -> usize {
        self.text().lines().filter(|line| line.contains("WARN") && line.contains(words)).count()
    }
}
