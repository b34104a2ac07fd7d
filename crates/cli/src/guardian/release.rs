//! Releases the locks that a killed `fencepost` still holds in the store.

use fencepost::{
    claim::{Holding, Want},
    clock::{BootClock, Clock},
    lock::{Owner, RELEASE_TIMEOUT},
};

use super::Job;
use crate::{exit::Ending, take, wire::Told};

/// Releases the locks of `told`. It ignores errors, since the supervisor that would report them is dead.
pub(super) fn for_the_dead(job: &Job<'_>, told: &Told) {
    let until = BootClock.now().after(RELEASE_TIMEOUT);
    crate::block_on(async {
        let locks = take::browse_until(job.global, until).await?;
        for holding in holdings(job, told) {
            let _ = take::insist(until, async || locks.store().release(&holding).await).await;
        }
        locks.close().await;
        Ok(Ending::done())
    });
}

/// A holding for each owner value. Locks that the store granted in one step share their owner value.
fn holdings(job: &Job<'_>, told: &Told) -> Vec<Holding> {
    let mut holdings: Vec<(Owner, Vec<Want>)> = Vec::new();
    for (name, owner) in job.names.iter().zip(&told.owners) {
        let Ok(owner) = owner.parse() else { continue };
        let want = Want { name: name.clone(), mode: job.mode };
        match holdings.iter_mut().find(|(known, _)| *known == owner) {
            Some((_, wants)) => wants.push(want),
            None => holdings.push((owner, vec![want])),
        }
    }
    holdings.into_iter().filter_map(|(owner, wants)| Holding::several(wants, owner)).collect()
}
