//! Work that a timer starts on many hosts: the first host in each period does it.
//!
//! A host takes the turn by writing a cell that expires after one period. While that cell exists, nobody else is due,
//! except a host whose own period is shorter and has passed.
//!
//! # Design
//!
//! **A tick that is slightly early takes the next turn at once.** A timer whose interval equals the period is early
//! about every other time. The new period inherits what was left of the old one, so callers that come all the time gain
//! almost nothing. Rejected: waiting for the end of the period, which would block a caller for up to a minute.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    cells::{Expected, Version},
    claim::Claimant,
    clock::wall_unix_ms,
    error::Error,
    limits::Ttl,
    name::LockName,
};
use serde::{Deserialize, Serialize};

use crate::{cell::Cell, client::Client};

/// For how many periods the store remembers the last turn. etcd keeps a lease for each turn that long.
const REMEMBERED_PERIODS: u32 = 1_000;
const MAX_REMEMBERED: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// By how much a period may outlast its length without a warning. The request that begins it takes some time.
const USUAL_DELAY: Duration = Duration::from_millis(250);
/// A tick may be early by a tenth of the period, but at most by this much.
const MAX_EARLY: Duration = Duration::from_secs(60);
/// The next period does not inherit this much of an early tick's lead. Each period begins a little late, by the time of
/// a request and by the rounding of a coarse clock, and those delays must not add up.
const FORGIVEN_LEAD: Duration = Duration::from_secs(5);

/// Lets recurring work run at most once per period, however many hosts try to start it.
///
/// Use it when each host already has a timer, and what matters is the interval rather than the time of day, as for a
/// cleanup. It has no timer of its own and does not retry a failed run, so if you need either, use
/// [`Scheduled`](crate::scheduler::Scheduled). Created by [`Locks::once_per`](crate::Locks::once_per).
///
/// The first caller gets the *turn*, and nobody gets another until the period is over on the store's clock. Most
/// programs only need [`run_if_due`](OncePer::run_if_due), which takes the turn, does the work under a lock and records
/// the run.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> std::io::Result<()> {
/// use fencepost::Locks;
/// use std::time::Duration;
///
/// let locks = Locks::open("memory:period").await?;
/// let cleanup = locks.once_per("cleanup", Duration::from_secs(900))?;
/// let work = async || std::io::Result::Ok("cleaned up");
/// assert!(cleanup.run_if_due(work()).await?.is_some());
/// assert!(cleanup.run_if_due(work()).await?.is_none()); // not due
/// # Ok(())
/// # }
/// ```
///
/// # Choosing the period
///
/// Use your timer's interval. Since no timer is exact, [`run_if_due`](OncePer::run_if_due) and a [`Tick`](super::Tick)
/// also get the turn if they are early by up to a tenth of the period, but at most a minute. On a store with a coarse
/// clock, a period lasts a few seconds longer than you asked for, which that margin covers from a period of a minute
/// on. A call that misses its turn for that reason logs a warning.
///
/// If you shorten the period, the one that is in progress ends up to a second later than the new length implies. If you
/// lengthen it, the new length applies from the next turn.
#[derive(Clone, Debug)]
pub struct OncePer {
    pub(super) client: Arc<Client>,
    pub(super) name: LockName,
    /// The turn of the current period. It expires with that period.
    cell: Cell<Taken>,
    /// The last turn that a [`Tick`](super::Tick) took. It outlasts its period.
    pub(super) last_turn: Cell<Taken>,
    period: Duration,
}

/// The client that took the last turn.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Taken {
    claimant: Claimant,
    since_unix_ms: u64,
    /// The period of that client, after which the cell expires. Older records lack it.
    #[serde(default)]
    period_ms: u64,
}

/// The outcome of [`OncePer::claim`], which tells you whether it is your turn to do the work.
#[derive(Debug)]
#[must_use = "another client may have the turn: match on this"]
pub enum Due {
    /// The work is due, and it is up to you to do it.
    Now(Turn),
    /// Another call has already taken the turn for this period, so skip the work.
    Later {
        /// The client that took the turn, for display.
        by: Claimant,
        /// When it took the turn, in milliseconds since 1970, on that client's clock.
        since_unix_ms: u64,
    },
}

/// The right to do the work in the current period.
///
/// The period is used up even if you drop this value. To let another host try after a failure, call
/// [`give_back`](Turn::give_back).
#[derive(Debug)]
pub struct Turn {
    pub(super) taken: Taken,
    /// The cells that record it, with their versions.
    pub(super) records: Vec<(Cell<Taken>, Version)>,
}

impl OncePer {
    pub(crate) fn new(client: Arc<Client>, name: &str, period: Duration) -> Result<Self, Error> {
        let period = Ttl::called("period", period)?.get();
        let name = LockName::new(name)?;
        name.refuse_password()?;
        let cell = Cell::new(client.clone(), "period", &name)?.expiring(period)?;
        let remembered = (period * REMEMBERED_PERIODS).min(MAX_REMEMBERED);
        let last_turn = Cell::new(client.clone(), "last-turn", &name)?.expiring(remembered)?;
        Ok(Self { client, name, cell, last_turn, period })
    }

    /// Returns the length of the period.
    pub fn period(&self) -> Duration {
        self.period
    }

    /// Takes the turn for the current period, unless someone has already had it.
    ///
    /// Unlike [`run_if_due`](OncePer::run_if_due), this takes no lock and records no run, so work that lasts longer
    /// than the period can overlap with the next turn. It also makes no allowance for a timer that fires early, so use
    /// [`tick`](OncePer::tick) if a timer calls it.
    ///
    /// # Errors
    /// The same as for [`Cell::update`]. If the outcome is unknown, the turn may have been used up without anyone doing
    /// the work.
    ///
    /// # Cancel safety
    /// If you drop the future, the turn may have been used up.
    pub async fn claim(&self) -> Result<Due, Error> {
        self.claim_early_by(Duration::ZERO).await
    }

    /// Like [`claim`](Self::claim), but also takes the turn if no more than `margin` of the period is left.
    pub(super) async fn claim_early_by(&self, margin: Duration) -> Result<Due, Error> {
        let mut found = self.cell.fetch().await?;
        loop {
            let mut lead = Duration::ZERO;
            if let Some(taken) = found.value.take() {
                let Some(left) = self.left_within(margin, &taken, found.seen).await? else {
                    self.warn_if_overlong(&taken);
                    return Ok(taken.into_later());
                };
                lead = left;
            }
            let lasts = (self.period + lead.saturating_sub(FORGIVEN_LEAD)).min(Ttl::MAX);

            let taken = Taken {
                claimant: (*self.client.claimant).clone(),
                since_unix_ms: wall_unix_ms(&*self.client.clock),
                period_ms: self.period.as_millis() as u64,
            };
            match self.cell.clone().expiring(lasts)?.write(&found, &taken).await? {
                Ok(version) => return Ok(Due::Now(Turn { taken, records: vec![(self.cell.clone(), version)] })),
                Err(newer) => found = newer,
            }
        }
    }

    /// Warns if a turn that still counts in the store is over by the clocks of the hosts. Those clocks decide nothing
    /// (T2).
    pub(super) fn warn_if_overlong(&self, turn: &Taken) {
        let age = Duration::from_millis(wall_unix_ms(&*self.client.clock).saturating_sub(turn.since_unix_ms));
        if age > self.period + USUAL_DELAY {
            tracing::warn!(
                "this call of {:?} is skipped, although the last one began {age:.1?} ago and the period is {:?}: the \
                 store's clock is coarse, or the clocks of the hosts differ; use a schedule, which does not \
                 depend on the store's clock",
                self.name,
                self.period
            );
        }
    }

    /// By how much a timer's tick may be early.
    pub(super) fn margin(&self) -> Duration {
        margin_of(self.period)
    }

    /// Whether the period of this turn is over, or will be within the margin of a tick.
    pub(super) async fn is_over(&self, turn: &Taken) -> Result<bool, Error> {
        let found = self.cell.fetch().await?;
        Ok(found.value.as_ref() != Some(turn) || self.left_within(self.margin(), turn, found.seen).await?.is_some())
    }

    /// How much of this client's period is left after a turn whose cell was `seen`, unless that is more than `margin`.
    ///
    /// If the turn was taken with a longer period, this client's own ends when the cell has only the difference between
    /// the two left. The client waits for one more second then, since etcd rounds the time that is left down.
    async fn left_within(&self, margin: Duration, taken: &Taken, seen: Expected) -> Result<Option<Duration>, Error> {
        let their_period = Duration::from_millis(taken.period_ms);
        let margin = margin.min(margin_of(their_period));
        let surplus = their_period.saturating_sub(self.period).saturating_sub(Duration::from_secs(1));
        if margin.is_zero() && surplus.is_zero() {
            return Ok(None);
        }
        // A cell that is gone has just expired, or has a new turn, which the next write finds.
        let left = self.cell.expires_in(seen).await?.unwrap_or_default().saturating_sub(surplus);
        Ok((left <= margin).then_some(left))
    }
}

fn margin_of(period: Duration) -> Duration {
    (period / 10).min(MAX_EARLY)
}

impl Taken {
    pub(super) fn into_later(self) -> Due {
        Due::Later { by: self.claimant, since_unix_ms: self.since_unix_ms }
    }
}

impl Turn {
    /// Gives the turn back, so that another client can try in the same period, for example after the work has failed.
    ///
    /// In a rare case the turn is then taken again for one period: when the client had to repeat its claim, and the
    /// first request only reaches the store after this call.
    ///
    /// # Errors
    /// The same as for [`Cell::update`]. The next period has a new turn regardless.
    ///
    /// # Cancel safety
    /// If you drop the future, the turn may or may not have been given back.
    pub async fn give_back(self) -> Result<(), Error> {
        for (cell, version) in self.records {
            cell.remove(version).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use fencepost_core::cells::Change;

    use super::*;
    use crate::Locks;

    #[tokio::test]
    async fn a_turn_that_was_stored_without_its_period_lasts_until_it_expires() {
        let locks = Locks::open("memory:first-period").await.unwrap();
        let stored = r#"{"claimant":{"host":"h","pid":7,"user":"u"},"since_unix_ms":5}"#;
        let change = Change::write(LockName::new("period/w").unwrap(), Expected::Absent, stored.as_bytes()).unwrap();
        locks.store().cells().unwrap().change(&change.expiring(Ttl::DEFAULT)).await.unwrap();
        let due = locks.once_per("w", Ttl::MIN).unwrap().claim().await.unwrap();
        assert!(matches!(due, Due::Later { by, since_unix_ms: 5 } if by.pid == 7));
    }
}
