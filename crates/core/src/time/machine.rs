//! The life of a lease as a pure state machine: events with times go in, actions come out.
//!
//! It reads no clock, does no I/O and knows no runtime, so the watchdog and the simulator run the same code. It
//! implements the rules T1 (what a deadline counts from), L1 to L3 (loss) and R1 (when to renew).

use std::time::Duration;

use crate::{
    claim::{Grant, LossReason, Renewal},
    clock::{Moment, Sent},
};

/// Returns the part of a TTL that a client must not rely on, which is 1% plus 2 ms.
///
/// This margin makes a lease end in the client before it ends in the store, even if their clocks drift apart.
pub fn drift_allowance(ttl: Duration) -> Duration {
    ttl / 100 + Duration::from_millis(2)
}

/// Returns the moment until which a client may rely on a lease: when it sent the request, plus the granted TTL, minus
/// the [drift allowance](drift_allowance).
pub fn deadline(sent: Moment, ttl: Duration) -> Moment {
    sent.after(ttl.saturating_sub(drift_allowance(ttl)))
}

/// Something that happened to a lease.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Event {
    /// Time has passed. The machine also asks for renewals that are due within `ahead`, so that many leases share one
    /// command.
    Tick {
        /// How much too early a renewal may be.
        ahead: Duration,
    },
    /// The holder asks for the state of the lease. Time has passed as with a tick, but nobody can send a renewal now.
    Looked,
    /// The answer to the renewal; `None` if its outcome is unknown or the store was unreachable.
    Answered(Option<Renewal>),
    /// The store has reported the loss (L4).
    Revoked(LossReason),
    /// The store doubts every grant (L4). A renewal is due now, since its answer shows the truth.
    Doubted,
}

/// What the driver must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Nothing until [`LeaseMachine::wake_at`].
    Nothing,
    /// Send a renewal, and pass its answer to the machine. There is never a second one at the same time.
    Renew,
    /// Report the loss to the holder, and delete the record in the background, since it may still be there (L3).
    Lose(LossReason),
}

/// A grant that arrived after its deadline (T1). It does not count; the client releases the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Late {
    /// How long the store took to answer.
    pub took: Duration,
}

/// How to renew one lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Upkeep {
    /// The holder renews it by its own calls.
    pub manual: bool,
    /// The longest time that the lease may be held in all.
    pub max_hold: Option<Duration>,
}

/// Stands for an event that never happens. An `Option` would take twice the memory, in each lease.
const NEVER: Moment = Moment::END;

/// One lease, from its grant to its loss.
#[derive(Clone, Debug)]
pub struct LeaseMachine {
    granted_ttl: Option<Duration>,
    deadline: Moment,
    renew_at: Moment,
    hold_until: Moment,
    manual: bool,
    in_flight: bool,
    /// The store reported a doubt during a renewal, whose answer may be older than the doubt.
    doubted: bool,
    failures: u32,
    lost: Option<LossReason>,
}

impl LeaseMachine {
    /// Begins with a grant whose answer arrived at `now`. `jitter` is a random number from 0 up to 1.
    ///
    /// # Errors
    /// [`Late`] when its deadline has already passed.
    pub fn begin(now: Moment, grant: &Grant, upkeep: Upkeep, jitter: f64) -> Result<Self, Late> {
        let sent = grant.counted_from;
        let mut machine = Self {
            granted_ttl: None,
            deadline: NEVER,
            renew_at: NEVER,
            hold_until: upkeep.max_hold.map_or(NEVER, |span| now.after(span)),
            manual: upkeep.manual,
            in_flight: false,
            doubted: false,
            failures: 0,
            lost: None,
        };

        if let Some(ttl) = grant.ttl {
            machine.extend(sent, ttl, jitter);
        }
        if now >= machine.deadline {
            return Err(Late { took: now.since(sent.moment()) });
        }

        // A grant can count from an earlier request, such as its session's last keep-alive, so its renewal may already
        // be due. Most locks are released almost at once, and a short pause saves them that request.
        let pause = machine.deadline.since(now) / 100;
        machine.renew_at = machine.renew_at.max(now.after(pause));
        Ok(machine)
    }

    /// Handles an event that happened at `now`.
    pub fn on(&mut self, now: Moment, event: Event, jitter: f64) -> Action {
        if self.lost.is_some() {
            return Action::Nothing; // L3: no renewal after a loss, and one report
        }

        if let Event::Answered(answer) = event {
            self.in_flight = false;
            match answer {
                Some(Renewal::Lost(reason)) => return self.lose(self.first_of(now, reason)),
                Some(Renewal::Renewed { counted_from, ttl }) => {
                    self.failures = 0;
                    self.extend(counted_from, ttl, jitter);
                    if std::mem::take(&mut self.doubted) && !self.manual {
                        self.renew_at = now;
                    }
                }
                None => self.retry_soon(now, jitter), // the deadline stays where it was (T1)
            }
        }

        if let Event::Revoked(reason) = event {
            return self.lose(self.first_of(now, reason));
        }
        if event == Event::Doubted {
            self.doubted = self.in_flight;
            if self.renew_at != NEVER {
                self.renew_at = self.renew_at.min(now);
            }
            return Action::Nothing; // the tick that is due now renews many leases at once
        }

        if now >= self.hold_until {
            return self.lose(LossReason::HeldTooLong);
        }
        if now >= self.deadline {
            return self.lose(LossReason::Expired);
        }

        // Only a tick asks for a renewal: after an answer, the driver does not check whether it must send another one.
        let Event::Tick { ahead } = event else { return Action::Nothing };
        if !self.in_flight && self.renew_at != NEVER && now.after(ahead) >= self.renew_at {
            self.in_flight = true;
            return Action::Renew;
        }
        Action::Nothing
    }

    /// When the lease ends without a renewal; `None` if grants do not expire and there is no limit.
    pub fn deadline(&self) -> Option<Moment> {
        Some(self.deadline.min(self.hold_until)).filter(|at| *at != NEVER)
    }

    /// When the holder's own limit ends the lease; `None` if it has set none.
    pub fn hold_until(&self) -> Option<Moment> {
        Some(self.hold_until).filter(|at| *at != NEVER)
    }

    /// When the store ends the grant without a renewal. The store knows nothing of the holder's own limit.
    pub fn expiry(&self) -> Option<Moment> {
        Some(self.deadline).filter(|at| *at != NEVER)
    }

    /// The TTL that the store has granted; `None` if grants do not expire.
    pub fn ttl(&self) -> Option<Duration> {
        self.granted_ttl
    }

    /// When to send the next tick; `None` if nothing happens by itself.
    pub fn wake_at(&self) -> Option<Moment> {
        if self.lost.is_some() {
            return None;
        }
        let renewal = if self.in_flight { NEVER } else { self.renew_at };
        Some(renewal.min(self.deadline).min(self.hold_until)).filter(|at| *at != NEVER)
    }

    /// Why it is lost, once it is.
    pub fn lost(&self) -> Option<LossReason> {
        self.lost
    }

    /// Never moves the deadline back, since an older answer can arrive after a newer one.
    fn extend(&mut self, sent: Sent, ttl: Duration, jitter: f64) {
        let deadline = deadline(sent.moment(), ttl);
        self.deadline = if self.granted_ttl.is_some() { self.deadline.max(deadline) } else { deadline };
        self.granted_ttl = Some(ttl);
        if !self.manual {
            // A third of the TTL, up to a tenth of that earlier.
            self.renew_at = sent.moment().after((ttl / 3).mul_f64(1.0 - jitter / 10.0));
        }
    }

    /// Plans the next try after a failure. The pause doubles from 1/60 to 1/6 of the TTL, so that several tries fit
    /// before the deadline (R1).
    fn retry_soon(&mut self, now: Moment, jitter: f64) {
        if self.manual {
            return;
        }
        let ttl = self.granted_ttl.unwrap_or_default();
        let pause = (ttl / 60).saturating_mul(1 << self.failures.min(6)).min(ttl / 6);
        self.failures += 1;
        self.renew_at = now.after(pause.mul_f64(0.5 + jitter / 2.0));
    }

    /// The reason that came first. A process that was paused past its deadline can learn of a later deletion, but the
    /// lease had expired before that.
    fn first_of(&self, now: Moment, reason: LossReason) -> LossReason {
        if now >= self.deadline { LossReason::Expired } else { reason }
    }

    fn lose(&mut self, reason: LossReason) -> Action {
        self.lost = Some(reason);
        Action::Lose(reason)
    }
}

#[cfg(test)]
mod tests;
