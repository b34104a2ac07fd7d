//! Releases that a store sends within a claim, and that get no answer.
//!
//! The client repeats a failed claim with the same owner value. If the release arrives after that, it deletes the new grant. So the store
//! refuses the claim for one TTL.

use crate::{
    claim::Claim,
    clock::{Clock, Moment},
    error::{Applied, Error, ErrorKind, Operation},
    mutex::Mutex,
    owner::Owner,
};

/// The owner values whose release may still be on its way, and until when.
#[derive(Debug, Default)]
pub struct LateReleases(Mutex<Vec<(Owner, Moment)>>);

impl LateReleases {
    /// Notes that the release of `claim` has failed.
    pub fn note(&self, claim: &Claim, error: &Error, clock: &dyn Clock) {
        if error.applied() != Applied::No {
            self.0.lock().push((*claim.owner(), clock.now().after(claim.ttl.get())));
        }
    }

    /// Checks that the store may send `claim`.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`] while its release may still arrive.
    pub fn check(&self, claim: &Claim, clock: &dyn Clock) -> Result<(), Error> {
        let mut late = self.0.lock();
        late.retain(|(_, until)| clock.now() < *until);
        if late.iter().all(|(owner, _)| owner != claim.owner()) {
            return Ok(());
        }
        let said = "the store has not answered an earlier release with the same owner value";
        Err(Error::new(ErrorKind::Unavailable, Operation::Claim, said).not_applied().on_lock(claim.name()))
    }
}
