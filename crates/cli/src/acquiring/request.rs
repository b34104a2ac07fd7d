//! Turns the flags into a request of the library, and awaits it within the wait timeout.

use std::time::Duration;

use fencepost::{
    Attempt, Efficiency, Error, ErrorKind, LockName, Locks,
    any::{AnyLease, AnyRequest, Options},
    claim::{Claimant, Holder, Mode, Waiter},
    clock::{self, BootClock},
    error::Operation,
    lock::Owner,
};

use crate::{
    acquiring::{outer, wait_timeout::WaitTimeout},
    arguments::{Global, LeaseFlags, Wanted},
    output::exit,
};

/// How often a nested reader or permit checks whether it has had to join the queue.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The options of a request, from the flags and the remaining wait timeout.
pub(crate) fn options(lease_flags: &LeaseFlags, wait_timeout: WaitTimeout) -> Options {
    let LeaseFlags { ttl, max_hold, labels, .. } = lease_flags;
    Options { ttl: Some(ttl.get()), wait: Some(wait_timeout.left()), max_hold: *max_hold, labels: labels.clone() }
}

/// Acquires the locks, all or none.
///
/// # Cancel safety
/// Nothing stays behind (C1).
pub(crate) async fn acquire(
    global: &Global,
    locks: &Locks<Efficiency>,
    wanted: &Wanted,
    lease_flags: &LeaseFlags,
    wait_timeout: WaitTimeout,
) -> Result<Attempt<AnyLease>, Error> {
    let names = &wanted.names[..];
    let mode = wanted.mode();
    let acquiring = AnyRequest::of(locks, names, mode).attempt(options(lease_flags, wait_timeout));
    await_unless_nested(global, locks, names, mode, wait_timeout, acquiring).await
}

/// The result of `acquiring` within the wait timeout. Fails if this process would wait for itself forever.
pub(crate) async fn await_unless_nested<T>(
    global: &Global,
    locks: &Locks<Efficiency>,
    names: &[LockName],
    mode: Mode,
    wait_timeout: WaitTimeout,
    acquiring: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    tokio::pin!(acquiring);
    let acquiring = async {
        tokio::select! {
            biased;
            attempt = &mut acquiring => attempt,
            // The check runs beside the acquire, so that it uses none of the wait timeout.
            checked = check_nesting(global, locks, names, mode, wait_timeout) => {
                checked?;
                acquiring.await
            }
        }
    };
    wait_timeout.for_locks(names.len()).bound(acquiring).await
}

/// How a process waits for a command that it is part of.
#[derive(Clone, Copy, PartialEq)]
enum Nesting {
    /// It cannot get the lock before that command has ended.
    Blocked,
    /// It stands in the queue, where those before it may be waiting for that command.
    Queued,
}

/// Locks are not re-entrant (O4), so this fails if the wait cannot end, and warns if it may be in vain.
async fn check_nesting(
    global: &Global,
    locks: &Locks<Efficiency>,
    names: &[LockName],
    mode: Mode,
    wait_timeout: WaitTimeout,
) -> Result<(), Error> {
    let held = outer::locks();
    let owners: Vec<_> = outer::owners().iter().filter_map(|owner| owner.parse().ok()).collect();
    for name in names.iter().filter(|name| held.iter().any(|held| held == name.as_str())) {
        let Some(nesting) = wait_for_outer_grant(locks, name, mode, &owners).await else { continue };
        let consequence = match nesting {
            Nesting::Blocked => "waits for itself",
            Nesting::Queued => "has to queue for it again, so it may wait for itself forever",
        };
        let message = format!("this command already runs under the lock {name} and now {consequence}");
        if nesting == Nesting::Blocked && !wait_timeout.is_limited() {
            let error = Error::new(ErrorKind::InvalidInput, Operation::Parse, message);
            return Err(error.advise("remove the inner call to `fencepost`, or give it a --wait"));
        }
        if !global.quiet {
            exit::say(&format!("warning: {message}; remove the inner call to `fencepost`"));
        }
    }
    Ok(())
}

/// Returns `None` if the `owners` don't hold the lock.
///
/// A reader beside a reader, or a permit beside a permit, usually gets its grant at once. So for those, this returns
/// only when the store shows this process in the queue.
async fn wait_for_outer_grant(
    locks: &Locks<Efficiency>,
    name: &LockName,
    mode: Mode,
    owners: &[Owner],
) -> Option<Nesting> {
    let is_outer = |holder: &&Holder| holder.owner.is_some_and(|owner| owners.contains(&owner));
    let here = Claimant::here();
    let is_this_process = |waiter: &Waiter| waiter.claimant.host == here.host && waiter.claimant.pid == here.pid;
    // A store may list a claim as a waiter for a moment even though it is about to grant it.
    let mut has_waited = false;
    loop {
        let state = locks.store().inspect(Some(name)).await.ok()?.pop()?;
        let outer = state.holders.iter().find(is_outer)?;
        let can_share = match (mode, outer.mode) {
            (Mode::Permits { count, of }, Mode::Permits { count: taken, .. }) => count + taken <= of,
            (inner, outer) => inner != Mode::Exclusive && outer != Mode::Exclusive,
        };
        if !can_share {
            return Some(Nesting::Blocked);
        }
        if has_waited && state.waiters.iter().any(is_this_process) {
            return Some(Nesting::Queued);
        }
        clock::sleep(&BootClock, LOOK_EVERY).await;
        has_waited = true;
    }
}
