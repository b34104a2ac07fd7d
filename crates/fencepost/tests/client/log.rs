//! Captures what a test logs.

use tempfile::NamedTempFile;
use tracing::{Dispatch, subscriber::DefaultGuard};

/// The log of this thread, and so of everything that runs on a runtime of one thread.
pub(crate) struct Log {
    file: NamedTempFile,
    _guard: DefaultGuard,
    /// With a single subscriber, `tracing` would disable an event that another test's thread reaches first.
    _second: Dispatch,
}

impl Log {
    pub(crate) fn begin() -> Self {
        let file = NamedTempFile::new().unwrap();
        let second = Dispatch::new(tracing_subscriber::registry());
        let subscriber = tracing_subscriber::fmt().with_writer(file.reopen().unwrap()).finish();
        Self { file, _guard: tracing::subscriber::set_default(subscriber), _second: second }
    }

    pub(crate) fn text(&self) -> String {
        std::fs::read_to_string(&self.file).unwrap()
    }
}
