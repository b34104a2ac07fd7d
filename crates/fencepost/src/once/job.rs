//! A whole run of periodic work: the lock, the turn, the work and its record.

use fencepost_core::{
    claim::{Attempt, Mode},
    error::Error,
    limits::Wait,
    purpose::Efficiency,
};

use super::period::{Due, OncePer};
use crate::{jobs::Outcome, request::LockRequest};

impl OncePer {
    /// Runs `work` if nobody has started it in the current period, and [records](crate::jobs) the run.
    ///
    /// The work runs under the lock of the same name, so a slow run does not overlap with the next. Returns `None`
    /// without waiting if the work is not due or another client holds that lock. This is the equivalent of
    /// `fencepost run --wait 0s --once-per`.
    ///
    /// # Errors
    /// Returns the error of `work`. A failed run still uses up the period, so nobody retries it before the next one.
    /// Other errors are the same as for [`attempt`](LockRequest::attempt), [`claim`](OncePer::claim) and
    /// [`Lease::run`](crate::Lease::run).
    ///
    /// # Cancel safety
    /// If you drop the future, the period may be used up, and a run that has started is recorded as failed.
    pub async fn run_if_due<T, E: From<Error>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<Option<T>, E> {
        let tick = self.tick().await?;
        let request = LockRequest::<Efficiency>::new(self.client.clone(), self.name.as_str(), Mode::Exclusive);
        let Attempt::Acquired(mut lease) = request.wait(Wait::Once).attempt().await? else { return Ok(None) };
        let mut result = None;

        if let Due::Now(_) = tick.claim().await? {
            let recording = lease.record_run(Some(self.period()));
            let outcome = match result.insert(lease.run(work).await) {
                Ok(Ok(_)) => Outcome::Succeeded,
                Ok(Err(_)) => Outcome::Failed,
                Err(_) => Outcome::LeaseLost,
            };
            recording.finish(outcome, None).await;
        }
        let _ = lease.release().await; // if it fails, the drop repeats it
        result.transpose()?.transpose()
    }
}
