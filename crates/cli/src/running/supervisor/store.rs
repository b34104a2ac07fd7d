//! The supervisor's layer around the store: it ties claims and releases to the life of the command.

use std::sync::{Arc, Weak};

use fencepost::{
    Error, LockName,
    claim::{Claim, Claimed, Holding, Patience, Release},
    store::{BoxFuture, Store},
};
use fencepost_core::layer::StoreLayer;
use tokio::sync::watch;

use crate::{
    os::watched_fd::WatchedFd,
    running::wire::{Channel, Request},
};

#[derive(Debug)]
pub(super) struct SupervisedStore {
    pub(super) inner: Arc<dyn Store>,
    /// The locks of the job, sorted.
    pub(super) names: Vec<LockName>,
    /// Weak, since the guardian ends only when the channel closes.
    pub(super) guardian: Weak<Channel<WatchedFd>>,
    /// The owner tokens under which a command runs now.
    pub(super) owners_in_use: watch::Receiver<Vec<String>>,
}

impl StoreLayer for SupervisedStore {
    fn inner(&self) -> &dyn Store {
        &*self.inner
    }

    /// Notifies the guardian first, which releases the claim if this process is killed while it waits.
    fn claim<'a>(&'a self, claim: &'a Claim, patience: Patience) -> BoxFuture<'a, Result<Claimed, Error>> {
        // These messages must leave room in the channel for the request to start. If one is skipped, the claim ends
        // with its TTL.
        if self.inner.capabilities().expires
            && let Some(guardian) = self.guardian.upgrade().filter(|channel| channel.has_room())
        {
            let locks = claim.holding.wants().iter().filter_map(|want| self.names.binary_search(&want.name).ok());
            let _ = guardian.send(&Request::Claiming { owner: claim.owner().to_string(), locks: locks.collect() }, &[]);
        }
        self.inner.claim(claim, patience)
    }

    /// Waits for the end of the command. The client releases a lost lease at once, but the rest of the lease still
    /// keeps others out. During a move, that rest is the whole lock in the other store.
    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>> {
        Box::pin(async {
            let owner = holding.owner.to_string();
            // An error means that the supervisor has ended.
            let _ = self.owners_in_use.clone().wait_for(|owners| !owners.contains(&owner)).await;
            self.inner.release(holding).await
        })
    }
}
