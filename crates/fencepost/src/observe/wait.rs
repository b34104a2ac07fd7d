//! The metrics of one wait in a queue, however it ends.

use std::time::Duration;

use fencepost_core::{
    claim::{Claim, Grant},
    clock::{self, Clock},
    error::Error,
    store::BoxFuture,
};

use super::series::{Counted, Series};

/// A wait is slow after this time. The command names the holder after the same time.
const SLOW_AFTER: Duration = Duration::from_secs(10);

/// Awaits the `turn` of a claim.
pub(super) async fn observe_wait(
    series: &Series,
    clock: &dyn Clock,
    claim: &Claim,
    turn: BoxFuture<'_, Result<Grant, Error>>,
) -> Result<Grant, Error> {
    let since = clock.now();
    let grant = if claim.holding.is_standby() { turn.await } else { count_waiter(series, clock, claim, turn).await }?;
    series.record("fencepost_waited_seconds", clock.now().since(since));
    Ok(grant)
}

async fn count_waiter(
    series: &Series,
    clock: &dyn Clock,
    claim: &Claim,
    mut turn: BoxFuture<'_, Result<Grant, Error>>,
) -> Result<Grant, Error> {
    let mut wait = Wait { series, outcome: "gave_up", _waiter: series.count_in("fencepost_waiters") };
    let grant = match clock::within(clock, SLOW_AFTER, &mut turn).await {
        Some(grant) => grant,
        None => {
            tracing::info!(target: "fencepost", lock = %claim.name().masked(), "the client has waited {SLOW_AFTER:?} for a lock");
            let _slow = series.count_in("fencepost_slow_waiters");
            turn.await
        }
    };
    wait.outcome = if grant.is_ok() { "acquired" } else { "failed" };
    grant
}

/// Counts the outcome when it is dropped, since a timeout drops the wait.
struct Wait<'a> {
    series: &'a Series,
    outcome: &'static str,
    _waiter: Counted,
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        self.series.with("outcome", self.outcome).increment("fencepost_waits_total");
    }
}
