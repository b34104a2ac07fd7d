//! The clock of the laboratory, and the spans that scenarios share.

use std::time::Duration;

use fencepost_core::clock::{self, BootClock, Clock};

/// The TTL of most scenarios: long enough for a loaded machine, and short enough for a quick test.
pub const TTL: Duration = Duration::from_millis(1500);
/// The time between a holder's read and its write: long enough to be visible in the drawing.
pub(crate) const THINKS: Duration = Duration::from_millis(120);
/// If no client can get the lock for this time, the verdict is BLOCKED.
pub const IDLE_LIMIT: Duration = Duration::from_millis(600);
/// The time limit for each event that a scenario waits for.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// The time for a history, in nanoseconds.
pub(crate) fn now() -> u64 {
    BootClock.now().as_nanos()
}

/// Waits on the clock that clients read deadlines on.
pub(crate) async fn pause(span: Duration) {
    clock::sleep(&BootClock, span).await;
}
