//! Releases the locks that a killed `fencepost` still holds in the store.

use std::{collections::BTreeMap, os::fd::OwnedFd};

use fencepost::{
    claim::{Holding, Want},
    clock::{BootClock, Clock, Moment},
    lock::{Owner, RELEASE_TIMEOUT},
};
use rustix::fs::{FlockOperation, flock};

use super::LockedCommand;
use crate::{
    acquiring::{connection, grant_info::GrantInfo, wait_timeout},
    output::exit::Ending,
    runtime,
};

/// The locks that the supervisor holds or waits for.
#[derive(Default)]
pub(super) struct Unreleased {
    /// The owner token of each lock, by the lock's index among the job's locks.
    owners: BTreeMap<usize, String>,
    /// When the command was ordered to start.
    started: Option<Moment>,
    /// The locked files that a surviving daemon may have inherited, so that closing them would free nothing.
    files: Vec<OwnedFd>,
}

impl Unreleased {
    /// The locks of a command that starts now.
    pub(super) fn of(grant: &GrantInfo) -> Self {
        Self {
            owners: grant.owners.iter().cloned().enumerate().collect(),
            started: Some(BootClock.now()),
            files: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, owner: &str, locks: &[usize]) {
        self.owners.extend(locks.iter().map(|lock| (*lock, owner.to_owned())));
    }

    pub(super) fn share_with_survivors(&mut self, files: Vec<OwnedFd>) {
        self.files = files;
    }

    pub(super) fn clear(&mut self) {
        self.owners.clear();
        self.files.clear();
    }
}

/// Releases all unreleased locks. It ignores errors, since the supervisor that would report them is dead.
pub(super) fn abandoned_locks(locked: &LockedCommand<'_>, unreleased: &Unreleased) {
    for file in &unreleased.files {
        let _ = flock(file, FlockOperation::Unlock);
    }

    let must_hold_on = unreleased.started.is_some_and(|started| BootClock.now().since(started) < locked.min_hold);
    if must_hold_on || unreleased.owners.is_empty() {
        return;
    }
    let until = BootClock.now().after(RELEASE_TIMEOUT);
    runtime::block_on(async {
        let locks = connection::browse_until(locked.global, until).await?;
        for holding in holdings(locked, unreleased) {
            let _ = wait_timeout::insist(until, async || locks.store().release(&holding).await).await;
        }
        locks.close().await;
        Ok(Ending::done())
    });
}

/// A holding for each owner token. Locks that the store granted in one step share their owner token.
fn holdings(locked: &LockedCommand<'_>, unreleased: &Unreleased) -> Vec<Holding> {
    let mut holdings: Vec<(Owner, Vec<Want>)> = Vec::new();
    for (lock, owner) in &unreleased.owners {
        let Ok(owner) = owner.parse() else { continue };
        let want = Want { name: locked.names[*lock].clone(), mode: locked.mode };
        match holdings.iter_mut().find(|(known, _)| *known == owner) {
            Some((_, wants)) => wants.push(want),
            None => holdings.push((owner, vec![want])),
        }
    }
    holdings.into_iter().filter_map(|(owner, wants)| Holding::several(wants, owner)).collect()
}
