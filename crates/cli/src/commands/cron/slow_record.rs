//! Logs how a run has ended if the store is slow to record that.
//!
//! During an outage, the attempts to record a run can last longer than a service manager waits for `fencepost`. After
//! the KILL, this line is the only evidence of whether the work was done.

use std::{pin::pin, time::Duration};

use fencepost::clock::{self, BootClock};
use tracing::Level;

use crate::{arguments::Global, output::exit, running::supervisor::Outcome};

/// Long enough for a healthy store, so that an ordinary run logs only its verdict.
const USUAL_WITHIN: Duration = Duration::from_secs(2);

/// One warning for a run whose record is slow.
pub(super) struct SlowRecord<'a> {
    global: &'a Global,
    job: &'a str,
    warning: String,
}

impl<'a> SlowRecord<'a> {
    pub(super) fn new(global: &'a Global, job: &'a str, outcome: &Outcome) -> Self {
        let exit_code = outcome.ending.exit_code;
        let reason = outcome.reason().map(|reason| format!(" ({reason})")).unwrap_or_default();
        let warning = format!(
            "warning: the run ended with exit code {exit_code}{reason}, but the store has not confirmed its record \
             yet; fencepost keeps trying"
        );
        Self { global, job, warning }
    }

    /// Awaits `recording`, and prints the warning if that takes long.
    pub(super) async fn beside<T>(self, recording: impl Future<Output = T>) -> T {
        let mut recording = pin!(recording);
        if let Some(recorded) = clock::within(&BootClock, USUAL_WITHIN, &mut recording).await {
            return recorded;
        }
        if self.global.warns() {
            exit::log(Level::WARN, Some(self.job), &self.warning);
        }
        recording.await
    }
}
