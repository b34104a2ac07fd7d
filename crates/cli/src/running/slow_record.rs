//! Logs how a run has ended if the store is slow to record that.
//!
//! During an outage, the attempts to record a run can last longer than a service manager waits for `fencepost`. After
//! the KILL, this line is the only evidence of whether the work was done.

use std::{pin::pin, time::Duration};

use fencepost::clock::{self, BootClock};
use tracing::Level;

use crate::{arguments::Global, output::exit, running::supervisor::Outcome};

/// Long enough for a healthy store, so that the system's cron has nothing to mail.
const USUAL_WITHIN: Duration = Duration::from_secs(2);

/// One warning for a run whose record is slow.
pub(crate) struct SlowRecord<'a> {
    global: &'a Global,
    /// The job's name, in a log that has the lines of several jobs.
    job: Option<&'a str>,
    warning: String,
}

impl<'a> SlowRecord<'a> {
    pub(crate) fn new(global: &'a Global, job: Option<&'a str>, outcome: &Outcome) -> Self {
        let exit_code = outcome.ending.exit_code;
        let reason = outcome.reason().map(|reason| format!(" ({reason})")).unwrap_or_default();
        let warning = format!(
            "warning: the run ended with exit code {exit_code}{reason}, but the store has not confirmed its record \
             yet; fencepost keeps trying"
        );
        Self { global, job, warning }
    }

    /// Awaits `recording`, and prints the warning if that takes long.
    pub(crate) async fn beside<T>(self, recording: impl Future<Output = T>) -> T {
        let mut recording = pin!(recording);
        if let Some(recorded) = clock::within(&BootClock, USUAL_WITHIN, &mut recording).await {
            return recorded;
        }
        if self.global.warns() {
            exit::log(Level::WARN, self.job, &self.warning);
        }
        recording.await
    }
}
