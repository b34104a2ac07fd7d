//! Decides when to repeat an advance that has met a locked row or a conflict.
//!
//! # Design
//!
//! **The advance waits for a locked row in limited attempts, and gives its connection back between them.** `sqlx` does not
//! cancel the statement of a dropped future, but the lease passes on. So without a limit, each caller that gives up
//! behind a paused holder would leave a blocked connection. The attempts grow, so a statement outlives its caller by less
//! than that caller has waited, or by the first attempt. Rejected: attempts of a fixed length, with which frequent callers
//! still fill the pool; `NOWAIT`, which never gets a row that others lock in turn.
//!
//! **The user's timeouts count all attempts together.** The server sees only single attempts, so the client measures the
//! time. When the call's wait timeout expires, it reports a busy lock. When one of the session's timeouts does, it lets the
//! server raise its usual error. `advance_again.sql` covers a `lock_timeout` that only the call's `setup` sets.

use std::time::Duration;

use fencepost_core::clock::{self, BootClock, Clock, Moment};
use sqlx::Pool;

use super::{
    Database, Error,
    call::Call,
    checkout::Checkout,
    database::{Attempt, NotBegun},
};
use crate::{ErrorKind, LockName, Wait, error::Operation};

/// How often the advance is repeated after a deadlock or a serialization failure.
const CONFLICT_RETRIES: u32 = 4;
const FIRST_WAIT: Duration = Duration::from_millis(25);
const LONGEST_PAUSE: Duration = Duration::from_millis(800);
/// A locked row gets this long even without a wait timeout, since the last holder may be committing.
const LEAST_WAIT: Duration = Duration::from_secs(1);
/// Short enough for callers that give up after a second.
const WARN_AFTER: Duration = Duration::from_millis(500);

/// The attempts to advance the rows of one call.
pub(super) struct Attempts {
    pub(super) next: Attempt,
    /// What is left of the call's wait timeout for all attempts.
    limit: Duration,
    conflicts: u32,
    first_timeout: Option<Moment>,
    has_warned: bool,
}

impl Attempts {
    pub(super) fn new(wait: Wait) -> Self {
        let limit = match wait {
            Wait::Once => LEAST_WAIT,
            Wait::AtMost(limit) => limit.max(LEAST_WAIT),
            Wait::Forever => Duration::MAX,
        };
        let next = Attempt { wait: FIRST_WAIT, waited: Duration::ZERO };
        Self { next, limit, conflicts: 0, first_timeout: None, has_warned: false }
    }

    /// Waits until the next attempt is due: not at all after a conflict, and for a pause after an attempt that has timed out on
    /// a locked row. Any other `failure` is final, and so is the end of any of the user's timeouts.
    pub(super) async fn pause_after<DB: Database>(
        &mut self,
        failure: NotBegun,
        pool: &Pool<DB>,
        call: &Call<'_, DB>,
    ) -> Result<(), Error> {
        let (lock, obstacle) = match failure {
            NotBegun::Blocked { lock, obstacle } => (lock, obstacle),
            // The last writes of an older holder must not make the present one fail.
            NotBegun::Failed(error) if error.is_conflict() && self.conflicts < CONFLICT_RETRIES => {
                self.conflicts += 1;
                return Ok(());
            }
            NotBegun::Failed(error) => return Err(error),
        };

        let now = BootClock.now();
        let waited = FIRST_WAIT + now.since(*self.first_timeout.get_or_insert(now));
        if waited >= self.limit {
            let message = format!("the wait timeout has expired, and the work has not run, because {obstacle}");
            let busy = crate::Error::new(ErrorKind::Busy, Operation::Run, message).not_applied();
            return Err(Error::Busy(busy.about(LockName::new(lock).ok().as_ref())));
        }
        if waited >= WARN_AFTER && !self.has_warned {
            self.has_warned = true;
            tracing::warn!("`fenced` is waiting, because {}", fencepost_core::secret::masked(&obstacle));
        }

        let mut checkout = Checkout::acquire(pool, call).await?;
        let left = time_left::<DB>(checkout.connection(), waited).await;
        checkout.release();
        let left = left?.min(self.limit.saturating_sub(waited));

        let pause = self.next.wait.min(LONGEST_PAUSE).min(left);
        clock::sleep(&BootClock, pause).await;
        self.next = Attempt { wait: next_wait(self.next.wait, waited, left), waited: waited + pause };
        Ok(())
    }
}

/// How long the next attempt may wait for the row. This grows without a limit, so that some attempt outlasts any queue for the
/// row, or a slow lookup on MySQL. It grows only by doubling, because MySQL needs a separate statement text for each
/// value, and starts again from [`FIRST_WAIT`] if the attempt would outlast the user's timeout.
fn next_wait(wait: Duration, waited: Duration, left: Duration) -> Duration {
    let may_double = wait * 2 <= LONGEST_PAUSE.max(waited / 2);
    let next = if may_double { wait * 2 } else { wait };
    let pause = wait.min(LONGEST_PAUSE);
    let ends_before_timeout = pause + next <= left;
    if ends_before_timeout { next } else { FIRST_WAIT }
}

/// The time until the first of the user's own timeouts. Fails as the server would if that is over.
async fn time_left<DB: Database>(db: &mut DB::Connection, waited: Duration) -> Result<Duration, Error> {
    let settings = DB::run_text(db, DB::READ_TIMEOUTS.to_owned()).await?;
    let timeouts = settings.into_iter().zip(DB::RAISE_TIMEOUTS);
    let first = timeouts.filter_map(|(ms, fail)| Some((ms.filter(|ms| *ms > 0)?, fail))).min();
    let Some((ms, fail)) = first else { return Ok(Duration::MAX) };

    let left = Duration::from_millis(ms.unsigned_abs()).saturating_sub(waited);
    if left.is_zero() {
        DB::run_text(db, (*fail).to_owned()).await?;
    }
    Ok(left)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_attempts_grow_with_the_time_waited_and_end_with_the_users_timeout() {
        let ms = Duration::from_millis;
        assert_eq!(next_wait(ms(25), ms(25), Duration::MAX), ms(50));
        assert_eq!(next_wait(ms(800), ms(2400), Duration::MAX), ms(800));
        assert_eq!(next_wait(ms(6400), ms(30_000), Duration::MAX), ms(12_800));
        assert_eq!(next_wait(ms(6400), ms(30_000), ms(5000)), FIRST_WAIT);
    }
}
