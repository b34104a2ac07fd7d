//! Keeps [`Host::refused`] up to date: the jobs that this host has refused from their start, because its time zone is
//! only implied. While there is one, `/readyz` says 503, so that a rollout stops.
//!
//! # Design
//!
//! **A job that this host has accepted never counts, even if it refuses the job later.** Another host has then changed
//! the zone, and the old hosts must stay ready until that rollout replaces them.

use std::{convert::Infallible, time::Duration};

use fencepost::{
    Error, LockName,
    clock::{self, BootClock},
};
use futures_util::{StreamExt, stream};

use super::{crontab::Entry, host::Host};

const CHECK_EVERY: Duration = Duration::from_secs(5);
const READS_AT_ONCE: usize = 32;

/// Asks the store whether this host would refuse these jobs. A timer reports that too, but maybe only after the first
/// probe. After an error about one job, it still checks the others.
pub(super) async fn check<'a>(host: &Host<'_>, entries: impl Iterator<Item = &'a Entry>) -> Result<(), Error> {
    let jobs = host.locks.wait().await.jobs();
    let check_one = async |entry: &Entry| {
        let name = &entry.launch.name;
        let is_refused = jobs.would_refuse(&LockName::new(name)?, &entry.schedule).await?;
        host.refused
            .send_modify(|refused| _ = if is_refused { refused.insert(name.clone()) } else { refused.remove(name) });
        Ok(())
    };
    let results: Vec<_> = stream::iter(entries).map(check_one).buffer_unordered(READS_AT_ONCE).collect().await;
    results.into_iter().collect()
}

/// Drops a job from the list once a reload has removed or corrected it, or the store has got this host's zone.
pub(super) async fn follow(host: &Host<'_>) -> Infallible {
    let mut crontabs = host.compared.subscribe();
    loop {
        // Neither wait can fail, since the host has the senders.
        let _ = host.refused.subscribe().wait_for(|refused| !refused.is_empty()).await;
        clock::within(&BootClock, CHECK_EVERY, crontabs.changed()).await;

        let crontab = crontabs.borrow_and_update().clone();
        host.refused.send_modify(|refused| refused.retain(|name| crontab.entries.contains_key(name)));
        let refused = host.refused.borrow().clone();
        // During an outage, the jobs stay refused.
        let _ = check(host, refused.iter().filter_map(|name| crontab.entries.get(name))).await;
    }
}
