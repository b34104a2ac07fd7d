//! The requests that wait at the [gate](crate::gate) of a lock, and what one change of its record does with them.

use std::sync::Arc;

use fencepost_core::{
    claim::{Claim, Holding, Patience, Release},
    error::Error,
    owner::Owner,
    record::{ClaimOutcome, Full, Now, Record, records::Seen},
};
use tokio::sync::oneshot;

use crate::{gate::Pass, liveness_lock::is_of_another_session, statements::Version};

/// A request, and the task that waits for its reply.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) request: Request,
    pub(crate) caller: oneshot::Sender<Result<Reply, Error>>,
}

#[derive(Debug)]
pub(crate) enum Request {
    Claim(Claim, Patience),
    Release(Holding),
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub(crate) enum Reply {
    /// The batch has served a claim, and left this record.
    Claimed(ClaimOutcome, Arc<Seen<Version>>),
    /// The batch has served a release.
    Released(Release),
    /// The request sends its own statements.
    Alone(Pass<Entry>),
    /// The batch could not serve it. It sends its own statements in the client's last line, so one at a time.
    InLine,
}

/// A [`Reply`] before the record is stored.
#[expect(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub(crate) enum Outcome {
    Claimed(ClaimOutcome),
    Released(Release),
    Alone,
    InLine,
    /// The batch has met too many conflicts.
    Unserved,
}

impl Entry {
    /// Applies the request to the record, unless its caller has gone (C1).
    pub(crate) fn apply(&self, record: &mut Record, now: Now) -> Result<Outcome, Full> {
        Ok(match &self.request {
            _ if self.caller.is_closed() => Outcome::InLine,
            Request::Release(holding) => Outcome::Released(record.release(now, &holding.owner)?),
            Request::Claim(claim, _) if is_of_another_session(record, claim) => Outcome::Alone,
            Request::Claim(claim, patience) => match record.claim(now, claim, *patience) {
                Ok(ClaimOutcome::Refused(_)) | Err(Full::Claims) => Outcome::InLine, // which makes the error
                outcome => Outcome::Claimed(outcome?),
            },
        })
    }

    /// The outcome if the batch cannot store a record. A holder must not wait in line, and a release that finds nothing
    /// needs no write.
    pub(crate) fn without_change(&self, record: &mut Record, now: Now) -> Result<Outcome, Full> {
        match &self.request {
            _ if record.holds(self.owner()) => Ok(Outcome::Alone),
            Request::Release(holding) if !record.queues(&holding.owner) => self.apply(record, now),
            _ if self.caller.is_closed() => Ok(Outcome::InLine),
            _ => Ok(Outcome::Unserved),
        }
    }

    fn owner(&self) -> &Owner {
        match &self.request {
            Request::Claim(claim, _) => claim.owner(),
            Request::Release(holding) => &holding.owner,
        }
    }
}
