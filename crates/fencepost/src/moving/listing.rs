//! Who holds and who waits in the two stores, and taking a lock by force in both.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use fencepost_core::{
    claim::{Forced, Holder, Holding, LockState, Mode, Want},
    error::Error,
    fence::Fence,
    listing::{Page, PageRequest},
    name::LockName,
};
use futures_util::future::{join, try_join};

use super::{MovingStore, Step};

impl MovingStore {
    pub(super) async fn inspect_both(&self, only: Option<&LockName>) -> Result<Vec<LockState>, Error> {
        let (old, new) = try_join(self.old.inspect(only), self.new.inspect(only)).await?;
        self.merge(old, new).await
    }

    pub(super) async fn list_both(&self, request: &PageRequest) -> Result<Page, Error> {
        let (old, new) = try_join(self.old.list(request), self.new.list(request)).await?;
        let end = old.next.into_iter().chain(new.next).min();
        Ok(request.page_of(self.merge(old.locks, new.locks).await?, end))
    }

    /// Joins the listings of both stores, so that a client with a grant in each of them appears as one holder.
    async fn merge(&self, old: Vec<LockState>, new: Vec<LockState>) -> Result<Vec<LockState>, Error> {
        let main = if self.step == Step::Two { &old } else { &new };
        let in_main: HashSet<_> = main.iter().flat_map(|state| &state.holders).map(|holder| holder.owner).collect();
        let fences_of_old = self.fences_come_from_old().await?;
        let mut all: BTreeMap<_, _> = new.into_iter().map(|state| (state.name.clone(), state)).collect();

        for LockState { name, holders, waiters } in old {
            let empty = LockState { name: name.clone(), holders: Vec::new(), waiters: Vec::new() };
            let state = all.entry(name).or_insert(empty);
            for holder in holders {
                if let Some(same) = state.holders.iter_mut().find(|same| same.owner == holder.owner) {
                    // `None` if one of the stores ties the grant to its process.
                    same.expires_in = same.expires_in.min(holder.expires_in);
                    if fences_of_old {
                        (same.fence, same.since_unix_ms) = (holder.fence, holder.since_unix_ms);
                    }
                } else if !state.waiters.iter().any(|waiter| waiter.claimant == holder.claimant) {
                    // A client that has the old lock but still waits for the new one is listed only as a waiter.
                    state.holders.push(holder);
                }
            }
            state.waiters.extend(waiters);
        }

        // A grant that the main store lacks keeps no client of the neighbouring step out. So it is listed without its
        // owner token, or a holder that looks for its token would conclude that it still has the lock.
        for holder in all.values_mut().flat_map(|state| &mut state.holders) {
            holder.owner = holder.owner.filter(|_| in_main.contains(&holder.owner));
        }
        Ok(all.into_values().collect())
    }

    /// Breaks the lock in one store, and then releases the same holders in the other by their owner tokens. The new
    /// store is tried first, because a client that has the lock only in the old one may merely be waiting.
    pub(super) async fn break_both(&self, name: &LockName, if_fence: Option<Fence>) -> Result<Forced, Error> {
        let fences_of_old = self.fences_come_from_old().await.map_err(Error::not_applied)?;
        let mut answer = Forced::NotHeld;
        for (store, other) in [(&self.new, &self.old), (&self.old, &self.new)] {
            let (in_this, in_other) = join(store.inspect(Some(name)), other.inspect(Some(name))).await;
            let holders = |states: Vec<LockState>| states.into_iter().flat_map(|state| state.holders);
            let in_this = holders(in_this?);

            match store.force(name, if_fence).await? {
                Forced::NotHeld => {}
                // Both stores can report a fence, and the caller gets the one that the holder's lease has.
                Forced::OtherFence(fence) if fences_of_old || answer == Forced::NotHeld => {
                    answer = Forced::OtherFence(fence)
                }
                Forced::OtherFence(_) => {}
                Forced::Broken(mut holder) => {
                    let in_other: Vec<_> = holders(in_other.map_err(Error::outcome_unknown)?).collect();
                    // Report the fence that the holder knows, which may be the old store's.
                    if let Some(holder) = holder.as_mut().filter(|_| fences_of_old && Arc::ptr_eq(store, &self.new))
                        && let Some(same) = in_other.iter().find(|same| same.owner == holder.owner)
                    {
                        holder.fence = same.fence;
                    }

                    // Readers of the step before have the lock only in the other store.
                    let is_reader = |holder: &Holder| holder.mode == Mode::Shared;
                    let readers = in_other
                        .into_iter()
                        .filter(|candidate| is_reader(candidate) && holder.as_ref().is_some_and(is_reader));
                    for (owner, mode) in in_this.chain(readers).filter_map(|holder| Some((holder.owner?, holder.mode)))
                    {
                        _ = other
                            .release(&Holding::one(Want { name: name.clone(), mode }, owner))
                            .await
                            .map_err(Error::outcome_unknown)?;
                    }
                    return Ok(Forced::Broken(holder));
                }
            }
        }

        Ok(answer)
    }
}
