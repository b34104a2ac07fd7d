//! Turns the flags into a request of the library, and awaits it within the wait timeout.

use std::time::Duration;

use fencepost::{
    Attempt, Efficiency, Error, LockName, Locks,
    claim::{Claimant, Holder, Mode, Waiter},
    clock::{self, BootClock},
    lock::Owner,
    registry::capabilities_of,
    url::StoreUrl,
};

use crate::{
    acquiring::{any_lease::AnyLease, wait_timeout::WaitTimeout},
    arguments::{Global, LeaseFlags, Wanted},
    output::exit,
};

/// How often a nested reader or permit checks whether it has had to join the queue.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Applies the flags of [`LeaseFlags`] and the remaining wait timeout to a request. The library's requests have no
/// common type.
macro_rules! with_flags {
    ($request:expr, $lease_flags:expr, $wait_timeout:expr) => {{
        let lease_flags: &crate::arguments::LeaseFlags = $lease_flags;
        let mut request = $request.ttl(lease_flags.ttl.get()).wait($wait_timeout.left());
        if let Some(most) = lease_flags.max_hold {
            request = request.max_hold(most);
        }
        lease_flags.labels.iter().fold(request, |request, (key, value)| request.label(key, value))
    }};
}
pub(crate) use with_flags;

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
) -> Result<Attempt<Box<dyn AnyLease>>, Error> {
    let names = &wanted.names[..];
    let mode = wanted.mode();
    let acquiring = async {
        Ok(match names {
            [name] => {
                boxed(with_flags!(locks.lock_in(name.as_str(), mode), lease_flags, wait_timeout).attempt().await?)
            }
            names => {
                let several = locks.several(names.iter().map(LockName::as_str));
                boxed(with_flags!(several, lease_flags, wait_timeout).attempt().await?)
            }
        })
    };
    await_with_warnings(global, locks, names, mode, wait_timeout, acquiring).await
}

fn boxed<L: AnyLease + 'static>(attempt: Attempt<L>) -> Attempt<Box<dyn AnyLease>> {
    match attempt {
        Attempt::Acquired(held) => Attempt::Acquired(Box::new(held)),
        Attempt::Busy(busy) => Attempt::Busy(busy),
    }
}

/// The result of `acquiring` within the wait timeout. Warns of a name that is a store's URL, and of a
/// command that waits for itself.
pub(crate) async fn await_with_warnings<L>(
    global: &Global,
    locks: &Locks<Efficiency>,
    names: &[LockName],
    mode: Mode,
    wait_timeout: WaitTimeout,
    acquiring: impl Future<Output = Result<Attempt<L>, Error>>,
) -> Result<Attempt<L>, Error> {
    if !global.quiet && names.iter().any(is_store_url) {
        // The warning omits the name, which can contain a password.
        exit::say(
            "warning: one of the lock names looks like the URL of a store; if you meant to use that store, write \
             `--store` before it",
        );
    }

    tokio::pin!(acquiring);
    let acquiring = async {
        tokio::select! {
            biased;
            attempt = &mut acquiring => attempt,
            // The check runs beside the acquire, so that it uses none of the wait timeout.
            () = warn_of_ourselves(global, locks, names, mode) => acquiring.await,
        }
    };
    wait_timeout.for_locks(names.len()).bound(acquiring).await
}

fn is_store_url(name: &LockName) -> bool {
    name.as_str().contains("://") && StoreUrl::parse(name.as_str()).is_ok_and(|url| capabilities_of(&url).is_some())
}

/// Warns when this process waits for the command that it is part of: locks are not re-entrant (O4).
async fn warn_of_ourselves(global: &Global, locks: &Locks<Efficiency>, names: &[LockName], mode: Mode) {
    let stated = |variable| std::env::var(variable).unwrap_or_default();
    let held = stated("FENCEPOST_LOCK");
    let owners = stated("FENCEPOST_OWNER");
    let owners: Vec<_> = owners.lines().filter_map(|owner| owner.parse().ok()).collect();
    if global.quiet || owners.is_empty() {
        return;
    }

    for name in names.iter().filter(|name| held.lines().any(|line| line == name.as_str())) {
        if let Some(consequence) = wait_for_outer_grant(locks, name, mode, &owners).await {
            exit::say(&format!(
                "warning: this command already runs under the lock {name} and {consequence}; remove the inner call to \
                 `fencepost`"
            ));
        }
    }
}

/// Describes how this process waits for a grant of `owners`, or returns `None` if they don't hold the lock.
///
/// A reader beside a reader, or a permit beside a permit, usually gets its grant at once. So for those, this returns
/// only when the store shows this process in the queue.
async fn wait_for_outer_grant(
    locks: &Locks<Efficiency>,
    name: &LockName,
    mode: Mode,
    owners: &[Owner],
) -> Option<&'static str> {
    let is_outer = |holder: &&Holder| holder.owner.is_some_and(|owner| owners.contains(&owner));
    let here = Claimant::here();
    let is_this_process = |waiter: &Waiter| waiter.claimant.host == here.host && waiter.claimant.pid == here.pid;
    // A store may list a claim as a waiter for a moment even though it is about to grant it.
    let mut has_waited = false;
    loop {
        let state = locks.store().inspect(Some(name)).await.ok()?.pop()?;
        let outer = state.holders.iter().find(is_outer)?;
        if mode == Mode::Exclusive || outer.mode == Mode::Exclusive {
            return Some("now waits for itself");
        }
        if has_waited && state.waiters.iter().any(is_this_process) {
            return Some("now has to queue for it again, so it may wait for itself forever");
        }
        clock::sleep(&BootClock, LOOK_EVERY).await;
        has_waited = true;
    }
}
