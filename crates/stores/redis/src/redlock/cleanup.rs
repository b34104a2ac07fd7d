//! Repeats in the background the releases that a server has not confirmed, of lost rounds and of ended leases. Each
//! server has one task for them, as long as there are any.

use std::{sync::Arc, time::Duration};

use fencepost_core::{clock, error::ErrorKind, name::LockName, owner::Owner, quorum::ReleaseRetry};

use super::{
    node::Node,
    pending::{Next, PendingRelease, Target},
};
use crate::claims::Notice;

/// For how long the client repeats a release at least. A server that was stopped applies old requests when it
/// continues.
const PATIENCE: Duration = Duration::from_secs(30);
/// The pause after a failure. Thousands of releases can be due at a server that refuses each at once.
const PAUSE: Duration = Duration::from_millis(10);

/// Releases until the server has confirmed it or the record has expired. `unclear` says that an earlier request may
/// still arrive.
pub(super) fn release_later(
    node: &Arc<Node>,
    name: &LockName,
    owner: &Owner,
    target: Target,
    ttl: Duration,
    unclear: bool,
) {
    add(node, name, owner, target, ReleaseRetry::begin(node.now(), ttl.max(PATIENCE), unclear));
}

/// Repeats a release a moment after the server has confirmed it, since a claim without an answer may arrive after it.
/// The grant of a later round with this owner token stays.
pub(super) fn release_again(node: &Arc<Node>, name: &LockName, owner: &Owner, round: u64) {
    let mut work = ReleaseRetry::begin(node.now(), PATIENCE, true);
    work.answered(node.now(), true);
    add(node, name, owner, Target::Rounds(round), work);
}

fn add(node: &Arc<Node>, name: &LockName, owner: &Owner, target: Target, work: ReleaseRetry) {
    if node.pending.add(PendingRelease { name: name.clone(), owner: *owner, target, work }) {
        node.client.home.spawn(send_pending(node.clone()));
    }
}

async fn send_pending(node: Arc<Node>) {
    loop {
        let mut release = match node.pending.next(node.now()) {
            Next::Send(release) => release,
            Next::Stop => return,
            Next::SleepUntil(until) => {
                // A release that is added now waits too, for two seconds at most.
                node.client.clock.sleep_until(until).await;
                continue;
            }
        };

        let answer = match release.target {
            Target::Rounds(round) => {
                let answer = node.retract(&release.name, &release.owner, round).await;
                // The claim may wait by now, and has then lost its place here.
                node.client.claims.wake(&release.owner, Notice::ClaimAgain);
                answer
            }
            Target::Everything => node.release(&release.name, &release.owner).await.map(|(answer, _)| answer),
        };

        match answer {
            Err(failure) if failure.kind == ErrorKind::Closed => return node.pending.clear(),
            Err(failure) if failure.kind != ErrorKind::Unavailable => {
                tracing::warn!(
                    lock = %release.name.masked(), node = %node.address,
                    "the client could not release what a failed request left on this server"
                );
            }
            answer => {
                release.work.answered(node.now(), answer.is_ok());
                node.pending.add(release);
                if answer.is_err() {
                    clock::sleep(&*node.client.clock, PAUSE).await;
                }
            }
        }
    }
}
