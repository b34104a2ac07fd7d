//! Opens and closes the store that the command line names.

use fencepost::{
    Efficiency, Locks, LocksBuilder, Namespace, Wait,
    capabilities::FreedOnDeath,
    clock::{BootClock, Clock, Moment},
};

use crate::{acquiring::wait_timeout::WaitTimeout, arguments::Global, output::exit::Ending};

/// Opens the store. With `fenced`, the store must issue fences. Otherwise any store will do, and the command gets a
/// fence if there is one. The locks allow no takeover, since the command can outlive this process: the guardian ends
/// the command and releases the locks.
///
/// # Errors
/// The store's own; `Unavailable` when the wait timeout has expired first;
/// `Unsupported` if `fenced` is set and the store issues no fences.
pub(crate) async fn open(
    global: &Global,
    fenced: bool,
    wait_timeout: WaitTimeout,
) -> Result<Locks<Efficiency>, Ending> {
    open_with(global, fenced, wait_timeout, |builder| builder).await
}

/// Like [`open`], with more settings.
pub(crate) async fn open_with(
    global: &Global,
    fenced: bool,
    wait_timeout: WaitTimeout,
    set_up: impl Fn(LocksBuilder<'_>) -> LocksBuilder<'_>,
) -> Result<Locks<Efficiency>, Ending> {
    let url = global.store()?;
    let namespace = global.namespace()?;
    let open = |wait| set_up(builder(global, &url, namespace.clone())).wait(wait).open();
    let locks = if wait_timeout.is_limited() {
        open(wait_timeout.left()).await?
    } else {
        // Without a limit, an unreachable store fails at once: its address is more often wrong than not.
        match open(Wait::Once).await {
            Err(error) if error.is_read_only() => open(Wait::Forever).await?,
            opened => opened?,
        }
    };

    if fenced {
        locks.clone().fenced()?;
    }
    Ok(locks.for_efficiency().for_other_processes())
}

/// Opens the store to list locks, or to use a grant that another process took. That also works on a server that is
/// known to break locks.
pub(crate) async fn browse(global: &Global) -> Result<Locks, Ending> {
    browse_until(global, BootClock.now()).await
}

/// Like `browse`, but tries again until `until` while the store is unreachable.
pub(crate) async fn browse_until(global: &Global, until: Moment) -> Result<Locks, Ending> {
    let url = global.store()?;
    Ok(builder(global, &url, global.namespace()?).for_inspection().wait(until.since(BootClock.now())).open().await?)
}

/// Opens the store for a service, with metrics. It waits up to 30 s for a store that starts later.
#[cfg(feature = "serve")]
pub(crate) async fn open_for_service(global: &Global, metric_groups: &[String]) -> Result<Locks, Ending> {
    let url = global.store()?;
    Ok(builder(global, &url, global.namespace()?).metric_groups(metric_groups).wait(Wait::Forever).open().await?)
}

pub(crate) fn builder<'a>(global: &Global, url: &'a str, namespace: Namespace) -> LocksBuilder<'a> {
    let builder = Locks::builder(url).namespace(namespace);
    if global.verbose > 0 { builder.observed() } else { builder }
}

/// Closes the store after a command's locks are released. Some stores then remove old records, now and then.
///
/// Stores that end a session at their close stay open, since that would cost each command a round trip. So do those
/// without cells, which have no old records.
pub(crate) async fn close_for_cleanup(locks: &Locks<Efficiency>) {
    let store = locks.store();
    if store.cells().is_some() && store.capabilities().freed_on_death != FreedOnDeath::AfterSession {
        store.close().await;
    }
}
