//! The background task of a client. It watches the nodes of holders, removes claims that no caller awaits (C1), ends
//! grants that nobody renews, and closes idle sessions.
//!
//! # Design
//!
//! **The store ends each claim and each grant by itself,** because a session keeps all its nodes alive. Rejected: a
//! session for each lock, which costs a connection each, and the write that opens the session.
//!
//! **The client watches a holder's node from 50 ms after the grant.** So a short hold costs no third request, and
//! setting the watch also finds what happened before it. Rejected: a watch on the container, which would be free with
//! the creation of the node, but which each newcomer would trigger.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use fencepost_core::{
    clock::{self, Moment},
    owner::Owner,
    task,
};

use crate::{
    claims::{OwnClaim, Stage},
    client::Client,
    release::Leaving,
};

/// The time between a grant and its watch, which costs a request.
const WATCH_AFTER: Duration = Duration::from_millis(50);
/// The client removes a claim from the queue after this time without a caller that awaits it.
const UNATTENDED: Duration = Duration::from_secs(2);
/// The shortest time between two rounds.
const PAUSE: Duration = Duration::from_millis(20);
/// The pause between two rounds, for each claim. A round checks all claims, so this keeps its share of the processor
/// from growing with them.
const PAUSE_FOR_EACH: Duration = Duration::from_micros(2);
/// The longest time between two rounds.
const ROUND: Duration = Duration::from_secs(1);

/// Runs until the client is dropped.
pub(crate) async fn run(client: Weak<Client>) {
    loop {
        let Some((next, claims, clock)) = client.upgrade().map(|client| {
            client.sessions.close_idle();
            (round(&client), client.claims.clone(), client.clock.clone())
        }) else {
            return;
        };
        tokio::select! {
            biased;
            () = claims.changed.notified() => {}
            () = clock.sleep_until(next) => {}
        }
        let pause = PAUSE_FOR_EACH.mul_f64(claims.len() as f64).clamp(PAUSE, ROUND);
        drop(claims);
        clock::sleep(&*clock, pause).await;
    }
}

/// Does what is due now. Returns when the next round is due.
fn round(client: &Arc<Client>) -> Moment {
    let now = client.clock.now();
    let mut to_watch = Vec::new();
    let mut to_remove = Vec::new();
    let mut next = now.after(ROUND);
    let mut is_due = |moment: Moment| {
        next = next.min(moment);
        now >= moment
    };

    client.claims.retain(|owner, claim| {
        let remove = match &claim.stage {
            Stage::Awaited(caller) => caller.dismiss_if_absent(|since| is_due(since.after(UNATTENDED))),
            Stage::Unattended(since) => is_due(since.after(UNATTENDED)),
            Stage::Held { counted_from, .. } => is_due(counted_from.moment().after(claim.session.timeout)),
        };
        if remove {
            to_remove.push((*owner, claim.clone()));
            return false;
        }

        let connection = Some(claim.session.state().connection);
        if let Stage::Held { since, watched_on, pending_reads, .. } = &mut claim.stage
            && *watched_on != connection
            && is_due(since.after(WATCH_AFTER))
        {
            *watched_on = connection;
            *pending_reads += 1;
            to_watch.push((*owner, claim.clone()));
        }
        true
    });

    // Each removal has its own task, because a session that does not answer must not delay the others.
    for (owner, claim) in to_remove {
        task::spawn(remove(client.clone(), owner, claim));
    }
    if !to_watch.is_empty() {
        drop(client.listener.watch(to_watch));
    }
    next
}

/// Removes a claim from its queue. If that fails, the client tries again as long as the session lives.
async fn remove(client: Arc<Client>, owner: Owner, claim: OwnClaim) {
    if let Err(failure) = Leaving::of(&owner, &claim).leave_queue(&client.keys).await
        && !claim.session.is_over()
    {
        tracing::debug!(lock = %fencepost_core::secret::masked(&claim.lock), ?failure, "the client could not delete a node yet");
        client.claims.put_back(owner, claim);
    }
    client.claims.settle(&owner);
}
