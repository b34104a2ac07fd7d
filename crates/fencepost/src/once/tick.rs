//! One tick of a timer, for callers that wait for a lock before they claim the turn.
//!
//! # Design
//!
//! **A second cell remembers the last turn beyond its period.** A tick reads it before and after the wait, so it needs
//! no clock to see that another host has done the work. Rejected: a longer life for the period's own cell, whose
//! expiry is what ends the period.

use fencepost_core::{cells::Version, error::Error};

use super::period::{Due, OncePer, Taken};
use crate::cell::Versioned;

/// Remembers when your timer fired, so that you can wait for a lock before you claim the period's turn.
///
/// Without it, a host that waits longer than the period would find the work due again, and repeat what the lock's last
/// holder has just done. With it, you get no turn if another tick has taken one since your timer fired, or less than a
/// period before, however long you waited. A tick may be [slightly early](OncePer#choosing-the-period). The store
/// remembers a turn for 1,000 periods, but at most 30 days. Created by [`OncePer::tick`].
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), fencepost::Error> {
/// use fencepost::{Locks, once::Due};
/// use std::time::Duration;
///
/// let locks = Locks::open("memory:tick").await?.for_efficiency();
/// let tick = locks.once_per("cleanup", Duration::from_secs(60))?.tick().await?;
/// let _lease = locks.lock("cleanup").await?; // can take longer than the period
/// if let Due::Now(_) = tick.claim().await? {
///     println!("clean up");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "nothing happens before `claim`"]
pub struct Tick {
    work: OncePer,
    /// The last turn, if its period was over at the tick, or nearly so.
    previous: Option<Taken>,
}

impl OncePer {
    /// Notes that your timer has fired. Call this before you wait for the lock, and [`Tick::claim`] once you hold it.
    ///
    /// # Errors
    /// The same as for [`Cell::read`](crate::cell::Cell::read).
    ///
    /// # Cancel safety
    /// This call is cancel safe.
    pub async fn tick(&self) -> Result<Tick, Error> {
        let previous = match self.last_turn.read().await? {
            Some(turn) if self.is_over(&turn).await? => Some(turn),
            Some(turn) => {
                self.warn_if_overlong(&turn);
                None
            }
            None => None,
        };
        Ok(Tick { work: self.clone(), previous })
    }
}

impl Tick {
    /// Takes the turn, unless another client has already had the turn for this tick or a later one.
    ///
    /// # Errors
    /// The same as for [`OncePer::claim`].
    ///
    /// # Cancel safety
    /// If you drop the future, the turn may have been used up.
    pub async fn claim(self) -> Result<Due, Error> {
        let mut last = self.work.last_turn.fetch().await?;
        // Any turn other than `previous` was still current at the tick, or was taken after it.
        if let Some(turn) = last.value.take().filter(|turn| self.previous.as_ref() != Some(turn)) {
            return Ok(turn.into_later());
        }
        let mut due = self.work.claim_early_by(self.work.margin()).await?;
        if let Due::Now(turn) = &mut due {
            match self.remember(&turn.taken, last).await {
                Ok(version) => turn.records.push((self.work.last_turn, version)),
                // The turn is taken, so after an error nobody would do the work.
                Err(error) => tracing::warn!("{error}; a host that waits beyond the period may repeat this run"),
            }
        }
        Ok(due)
    }

    async fn remember(&self, turn: &Taken, mut last: Versioned<Taken>) -> Result<Version, Error> {
        loop {
            match self.work.last_turn.write(&last, turn).await? {
                Ok(version) => return Ok(version),
                Err(newer) => last = newer,
            }
        }
    }
}
