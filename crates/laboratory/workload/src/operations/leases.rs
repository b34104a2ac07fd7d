//! What a task does with a lease, and what it reports about it.

use std::{pin::pin, time::Duration};

use fencepost::{
    Efficiency, Error, Fence, Lease,
    clock::{self, Moment},
    error::Retry,
    lock::{Hold, RELEASE_TIMEOUT},
};
use fencepost_history::Holding;

use super::{Workload, poll_at_most};
use crate::{Fact, observation::released};

impl Workload<'_> {
    pub(super) async fn work(
        &mut self,
        lease: Lease<Efficiency, impl Hold>,
        holding: Holding,
        asked: u64,
    ) -> Result<(), Error> {
        self.granted(&lease, holding, asked);
        self.hold(&lease).await;
        self.release(lease).await
    }

    pub(super) fn granted(&self, lease: &Lease<Efficiency, impl Hold>, holding: Holding, asked: u64) {
        let fence = lease.issued_fence().map(Fence::get);
        self.report(lease, |lock| Fact::Granted { lock, holding, asked, fence, slots: lease.slots().to_vec() });
        self.prove(lease);
    }

    pub(super) async fn hold(&mut self, lease: &Lease<Efficiency, impl Hold>) {
        let span = self.task.draw_hold();
        for _ in 0..2 {
            clock::within(&*self.task.clock, span / 2, lease.lost()).await;
            self.prove(lease);
        }
    }

    /// Releases the lease, drops it, or drops its release halfway.
    pub(super) async fn release(&mut self, mut lease: Lease<Efficiency, impl Hold>) -> Result<(), Error> {
        self.releasing(&lease);
        let began = self.locks.clock().now();
        let answer = match self.task.rng.u8(..12) {
            0 => return Ok(()),
            polls @ 1..3 => poll_at_most(polls, pin!(lease.release())).await,
            _ => Some(lease.release().await),
        };

        // A release retries for some seconds, with pauses of up to one, unless the lease ends before (O3).
        let next_try = self.locks.clock().now().after(Duration::from_secs(1));
        if let Some(Err(error)) = &answer
            && error.retry() == Retry::Later
            && next_try < began.after(RELEASE_TIMEOUT)
            && lease.deadline().is_none_or(|deadline| next_try < deadline)
        {
            self.task.report(Fact::Malfunction { why: format!("a release gave up too early: {error}") });
        }

        let lease = lease.in_any_mode();
        self.expect_ended(lease.check(), "its release");
        if let Some(answer) = answer.transpose()? {
            self.report(&lease, |lock| released(lock, answer));
        }
        Ok(())
    }

    pub(super) fn releasing(&self, lease: &Lease<Efficiency, impl Hold>) {
        self.prove(lease);
        self.report(lease, |lock| Fact::Releasing { lock });
    }

    /// The store can admit other clients long before it replies. So a check must fail from the first poll of `step` on.
    pub(super) fn expect_ended(&self, check: Result<(), Error>, step: &str) {
        if check.is_ok() {
            self.task.report(Fact::Malfunction { why: format!("a lease passed a check after {step} had begun") });
        }
    }

    /// Reads the time before the check. A lost lease never comes back, so it lasted at that time.
    fn prove(&self, lease: &Lease<Efficiency, impl Hold>) {
        let at = self.task.now();
        let until = lease.deadline().map(Moment::as_nanos);
        match lease.check() {
            Ok(()) => {
                lease.names().for_each(|lock| self.task.report_at(at, Fact::Held { lock: lock.to_string(), until }));
            }
            Err(error) => self.report(lease, |lock| Fact::Lost { lock, why: error.to_string() }),
        }
    }

    pub(super) fn report(&self, lease: &Lease<Efficiency, impl Hold>, fact: impl Fn(String) -> Fact) {
        lease.names().for_each(|lock| self.task.report(fact(lock.to_string())));
    }
}
