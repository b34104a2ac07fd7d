//! Restores the record of a lease at servers that lost it or never had it, as long as a quorum has it. Otherwise the
//! lease would lose a record with every server that restarts without data, until no quorum is left.
//!
//! # Why that is safe
//!
//! The client restores a record only after a renewal by a quorum, and only where no other client has confirmed a grant.
//! That quorum has promised the lock to nobody else, so nobody else can have one, and one more record takes nothing
//! away. It does not count as a vote in the renewal that found it missing. In later renewals it counts like any other,
//! under the restart guard: a server that may have forgotten a promise does not count until all such promises have
//! ended.
//!
//! A renewal must not restore a released lease (O2). So a release marks the lease for every renewal that overlaps it,
//! and then the client restores nothing. After a release by another process, or if a request arrives very late, records
//! can stay at a minority of the servers: until the next renewal finds the lease gone, or for one TTL.
//!
//! # Design
//!
//! **A renewal may restore a record, although a renewal never creates a lease (O2).** The lease exists already, at a
//! quorum. Rejected: leaving the record out until the next grant, since a rolling restart of the servers would end a
//! long hold; counting the record at once, since Redlock's own counter-example is a server that forgets.

use std::{collections::HashMap, sync::Arc};

use fencepost_core::{claim::Claim, error::Applied, mutex::Mutex, owner::Owner};

use super::{cleanup::release_later, node::Node, pending::Target, won_round::WonRound};

/// The leases whose renewal or release is under way.
#[derive(Debug, Default)]
pub(super) struct Renewals(Mutex<HashMap<Owner, UnderWay>>);

#[derive(Debug, Default)]
struct UnderWay {
    calls: usize,
    released: bool,
}

/// The renewal of some leases, until it is dropped.
#[derive(Debug)]
pub(super) struct Renewing {
    all: Arc<Renewals>,
    claims: Vec<Arc<Claim>>,
}

/// The release of a lease, until it is dropped.
pub(super) struct Releasing<'a> {
    all: &'a Renewals,
    owner: Owner,
}

impl Renewals {
    /// Notes a renewal. The caller calls this before it sends the first request.
    pub(super) fn begin(self: &Arc<Self>, claims: &[Arc<Claim>]) -> Renewing {
        let mut under_way = self.0.lock();
        claims.iter().for_each(|claim| under_way.entry(*claim.owner()).or_default().calls += 1);
        drop(under_way);
        Renewing { all: self.clone(), claims: claims.to_vec() }
    }

    /// Notes a release. The caller calls this before it sends the first request, and keeps the returned guard until a
    /// quorum has answered.
    pub(super) fn note_release(&self, owner: Owner) -> Releasing<'_> {
        let mut under_way = self.0.lock();
        let of_this = under_way.entry(owner).or_default();
        (of_this.calls, of_this.released) = (of_this.calls + 1, true);
        Releasing { all: self, owner }
    }

    fn end<'a>(&self, owners: impl IntoIterator<Item = &'a Owner>) {
        let mut under_way = self.0.lock();
        for owner in owners {
            if let Some(of_this) = under_way.get_mut(owner) {
                of_this.calls -= 1;
                if of_this.calls == 0 {
                    under_way.remove(owner);
                }
            }
        }
    }
}

impl Renewing {
    /// Writes the records that a server lacks, one after the other: there may be thousands, and the server has just
    /// started. `missing` has the index of each claim that a quorum renewed.
    pub(super) async fn restore(&self, node: &Arc<Node>, missing: Vec<(usize, WonRound)>) {
        for (place, won) in missing {
            let claim = &self.claims[place];
            if self.was_released(claim) {
                continue;
            }

            let answer = node.restore(claim, won.round).await;
            if let (Ok(true), Some(fence)) = (&answer, won.fence) {
                // For `break --if-fence`. The next grant does not depend on it.
                let _ = node.note_fence(claim.name(), claim.owner(), fence).await;
            }

            if self.was_released(claim) {
                let unclear = answer.is_err_and(|failure| failure.applied != Applied::No);
                release_later(node, claim.name(), claim.owner(), Target::Everything, claim.ttl.get(), unclear);
            } else if let Err(failure) = answer {
                tracing::debug!(
                    lock = %claim.name().masked(), node = %node.address, reason = %failure.message(),
                    "a server that had lost the lock did not take it again"
                );
                return; // the next renewal tries again
            }
        }
    }

    fn was_released(&self, claim: &Claim) -> bool {
        self.all.0.lock().get(claim.owner()).is_none_or(|under_way| under_way.released)
    }
}

impl Drop for Renewing {
    fn drop(&mut self) {
        self.all.end(self.claims.iter().map(|claim| claim.owner()));
    }
}

impl Drop for Releasing<'_> {
    fn drop(&mut self) {
        self.all.end([&self.owner]);
    }
}
