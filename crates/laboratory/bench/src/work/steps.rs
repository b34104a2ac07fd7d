//! The steps that several works share.

use std::time::Duration;

use fencepost::{
    Attempt, Efficiency, Error, ErrorKind, LockName, Locks,
    clock::{self, BootClock},
    error::Operation,
};

use crate::samples::now;

/// The lease of an attempt. The attempt is never busy, since no other client uses the names of this run.
pub(super) fn granted<T>(attempt: Attempt<T>) -> Result<T, Error> {
    attempt.acquired().ok_or_else(|| broken("a name of ours is held by another".into()))
}

/// The time limit for all waiters to join the queue.
pub(super) const QUEUED_WITHIN: Duration = Duration::from_secs(60);
/// The longest pause between two listings of the queue. Listing a thousand waiters delays those that are still joining.
const MAX_PAUSE: Duration = Duration::from_millis(200);

/// Waits until this lock has `count` waiters.
pub(super) async fn queued(locks: &Locks<Efficiency>, name: &str, count: usize) -> Result<(), Error> {
    let name = LockName::new(name)?;
    let until = now().after(QUEUED_WITHIN);
    let mut pause = Duration::from_millis(2);
    while now() < until {
        let states = locks.store().inspect(Some(&name)).await?;
        if states.first().is_some_and(|state| state.waiters.len() >= count) {
            return Ok(());
        }
        clock::sleep(&BootClock, pause).await;
        pause = (pause * 2).min(MAX_PAUSE);
    }
    Err(broken(format!("{count} waiters did not get their places within {QUEUED_WITHIN:?}")))
}

pub(super) fn broken(what: String) -> Error {
    Error::new(ErrorKind::Unavailable, Operation::Wait, what)
}
