//! Claims and releases of several tasks in one transaction, `sql/batch.sql`. A connection commits one transaction at a
//! time, so without batches the disk would limit all tasks of a client together.
//!
//! # Design
//!
//! **A batch is the only fast path, and [`path_of`] alone chooses it.** Every other request calls a function that
//! handles a lock in any state. Rejected: a choice by the outcome of earlier requests, which a test cannot force and a
//! user cannot predict.

use std::sync::Arc;

use fencepost_core::{
    batcher::{Batched, SendBatch},
    claim::{Mode, Want},
    claim_path::{ClaimPath, PathChoice},
    error::{Applied, ErrorKind},
    name::{LockName, Namespace},
    owner::Owner,
    primary::Session as _,
};

use crate::{
    connection::Connection,
    failure::{self, Failure},
    session::Parameter,
    statements::Statement,
};

/// The state of a client at the moment of a request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Situation {
    /// No other task has a request in flight.
    pub(crate) is_alone: bool,
    /// The client has `mode=session`.
    pub(crate) in_session: bool,
    /// The client has a place in the lock's queue, so a batch would leave the lock out.
    pub(crate) is_awaited: bool,
}

/// The path of a claim or a release. The fast path is a batch, and the general one is a statement of its own.
pub(crate) fn path_of(wants: &[Want], situation: Situation, choice: PathChoice) -> ClaimPath {
    let Situation { is_alone, in_session, is_awaited } = situation;
    match wants {
        [Want { mode: Mode::Exclusive, .. }] if !in_session && !is_awaited => choice.fast_if(!is_alone),
        _ => ClaimPath::General,
    }
}

/// Sends the batches of one client.
pub(crate) struct BatchSender {
    pub(crate) connection: Arc<Connection>,
    pub(crate) namespace: Namespace,
}

/// What a batch does to one lock.
pub(crate) struct Change {
    pub(crate) name: LockName,
    pub(crate) owner: Owner,
    /// `None` releases the lock.
    pub(crate) take: Option<Take>,
}

/// The columns that a claim writes to the lock's row.
pub(crate) struct Take {
    pub(crate) ttl: i64,
    pub(crate) claimant: Arc<str>,
    pub(crate) client: Option<i32>,
}

impl SendBatch for BatchSender {
    type Request = Change;
    /// The fence.
    type Answer = i64;
    type Failure = Failure;

    async fn send_batch(&self, changes: Vec<Change>) -> Result<Vec<Batched<i64>>, Failure> {
        let mut fences = vec![Batched::LEFT_OUT; changes.len()];
        let session = self.connection.session().await?;

        let takes = || changes.iter().map(|change| change.take.as_ref());
        let names: Vec<_> = changes.iter().map(|change| change.name.as_str()).collect();
        let owners: Vec<_> = changes.iter().map(|change| change.owner.as_bytes().as_slice()).collect();
        let ttls: Vec<_> = takes().map(|take| Some(take?.ttl)).collect();
        let claimants: Vec<_> = takes().map(|take| Some(&*take?.claimant)).collect();
        let clients: Vec<_> = takes().map(|take| take?.client).collect();
        let with: [Parameter<'_>; 6] = [&self.namespace.as_str(), &names, &owners, &ttls, &claimants, &clients];
        let rows = match self.connection.send(&session, Statement::Batch, &with).await {
            // The refusal may concern only one lock, such as a name that the database cannot encode.
            Err(failure) if failure.applied == Applied::No => return Ok(fences),
            Err(failure) if session.is_closed() || failure.kind != ErrorKind::Unavailable => {
                return Ok(vec![Batched::Alone { unclear: true }; changes.len()]);
            }
            rows => rows?,
        };

        for row in rows {
            let place = row.try_get(0).ok().and_then(|place: i64| usize::try_from(place - 1).ok());
            let fence = place.and_then(|place| fences.get_mut(place)).ok_or_else(failure::unexpected_answer)?;
            *fence = Batched::Done(row.try_get(1).map_err(|_| failure::unexpected_answer())?);
        }
        Ok(fences)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_exclusive_lease_beside_other_requests_goes_into_a_batch() {
        let want = |name, mode| Want { name: LockName::new(name).unwrap(), mode };
        let path_of = |wants: &[Want], situation| path_of(wants, situation, PathChoice::of_new_client());
        let busy = Situation::default();
        let exclusive = [want("a", Mode::Exclusive)];
        assert_eq!(path_of(&exclusive, busy), ClaimPath::Fast);

        for situation in [
            Situation { is_alone: true, ..busy },
            Situation { in_session: true, ..busy },
            Situation { is_awaited: true, ..busy },
        ] {
            assert_eq!(path_of(&exclusive, situation), ClaimPath::General, "{situation:?}");
        }

        for wants in [
            &[want("a", Mode::Shared)][..],
            &[want("a", Mode::Permits { count: 1, of: 1 })],
            &[want("a", Mode::Exclusive), want("b", Mode::Exclusive)],
        ] {
            assert_eq!(path_of(wants, busy), ClaimPath::General, "{wants:?}");
        }
    }
}
