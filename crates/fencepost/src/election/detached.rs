//! A leadership that other processes keep alive, as `fencepost serve` does for its clients.

use std::time::Duration;

use fencepost_core::{error::Error, purpose::Purpose};

use super::{Election, Leader, Leadership};
use crate::{cell::Edit, lease::Lease};

impl<P: Purpose> Leadership<P> {
    /// Returns the lease and stops publishing the leader value, which expires unless somebody calls
    /// [`Election::republish`].
    ///
    /// # Cancel safety
    /// If you drop the future, the client resigns in the background.
    #[doc(hidden)]
    pub async fn into_lease(self) -> Lease<P> {
        self.proclamation.lock().await.detach();
        self.lease
    }
}

impl<P: Purpose> Election<P> {
    /// On a store without fences: lowers `term` to the last one that was issued. A higher one would hide the values of
    /// the next leaders.
    ///
    /// # Errors
    /// As for [`Cell::read`](crate::cell::Cell::read).
    ///
    /// # Cancel safety
    /// Safe.
    #[doc(hidden)]
    pub async fn limit_term(&self, term: u64) -> Result<u64, Error> {
        Ok(self.term_counter()?.read().await?.map_or(term, |last| term.min(last)))
    }

    /// Publishes a leader whose lease was just renewed, unless a later leader has published itself.
    ///
    /// # Errors
    /// As for [`Cell::update`](crate::cell::Cell::update).
    ///
    /// # Cancel safety
    /// If you drop the future, observers may see the leader value or not.
    #[doc(hidden)]
    pub async fn republish(&self, leader: Leader, ttl: Duration) -> Result<(), Error> {
        let edit = |published: Option<Leader>| match published {
            Some(later) if later.term > leader.term => Edit::Leave,
            _ => Edit::Write(leader.clone()),
        };
        self.cell.clone().expiring(ttl)?.update(edit).await?.settled("the leader value")
    }

    /// Removes the value of the leader with this term.
    ///
    /// # Errors
    /// As for [`Cell::update`](crate::cell::Cell::update).
    ///
    /// # Cancel safety
    /// If you drop the future, the leader value may stay until it expires.
    #[doc(hidden)]
    pub async fn withdraw(&self, term: u64) -> Result<(), Error> {
        let edit = |published: Option<Leader>| match published {
            Some(leader) if leader.term == term => Edit::Remove,
            _ => Edit::Leave,
        };
        self.cell.update(edit).await?.settled("the leader value")
    }
}
