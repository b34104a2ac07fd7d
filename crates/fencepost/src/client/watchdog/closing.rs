//! What becomes of the leases while their client [closes](crate::client::closing).

use std::sync::Arc;

use fencepost_core::{
    claim::{Claim, LossReason},
    owner::Owner,
};

use super::{ByOwner, Inner, LastRequest, LeaseState, Schedule, Watchdog, Worker};

impl Watchdog {
    /// Releases the leases of `caller`, or all leases without one. Stops leaders, whose work may never end by itself,
    /// and jobs whose run has not started.
    pub(crate) fn begin_close(&self, caller: Option<Worker>) {
        let mut schedule = self.0.schedule.lock();
        let is_own = |state: &LeaseState| caller.is_none_or(|caller| state.belongs_to(caller));
        for ByOwner(state) in schedule.leases.clone() {
            if is_own(&state) || state.is_open_ended() {
                self.0.stop(&mut schedule, state.claim.owner());
            }
        }
        schedule.stopping.retain(|_, (state, _)| !is_own(state));
    }

    /// Completes when the watchdog has no lease left to renew.
    pub(crate) async fn all_ended(&self) {
        let any_lease = || self.0.schedule.lock().leases.iter().next().cloned();
        while let Some(ByOwner(state)) = any_lease() {
            state.lost().await;
        }
    }

    /// Tells the holder that its lease is lost, but leaves the lock held while the work stops.
    pub(crate) fn stop(&self, owner: &Owner) {
        self.0.stop(&mut self.0.schedule.lock(), owner);
    }

    /// Stops the remaining leases, and ends the watchdog's task.
    pub(crate) fn close(&self) {
        let mut schedule = self.0.schedule.lock();
        schedule.closed = true;
        for lease in schedule.leases.clone() {
            self.0.stop(&mut schedule, lease.owner());
        }
        schedule.unreleased.drain().for_each(|(_, claim)| self.0.cleaner.release(claim, LastRequest::Answered));
        drop(schedule);
        self.0.changed.notify_one();
    }

    /// The claims whose locks are still held for work that has been told to stop.
    pub(crate) fn unfinished(&self) -> Vec<Arc<Claim>> {
        let schedule = self.0.schedule.lock();
        let held = schedule.stopping.values().filter(|(_, keep)| !keep.is_closed());
        held.map(|(state, _)| state.claim.clone()).collect()
    }
}

impl Inner {
    fn stop(&self, schedule: &mut Schedule, owner: &Owner) {
        let Some(state) = schedule.remove(owner) else { return };
        state.report_loss(LossReason::Closed);
        let expiry = state.expiry();
        self.release_after_work(schedule, state, expiry);
    }
}
