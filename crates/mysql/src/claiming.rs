//! Taking a lock, and waiting for one's turn.

use std::sync::Arc;

use fencepost_core::{
    claim::{Claim, Claimed, Grant, Mode, Patience},
    clock::Sent,
    error::{Error, Operation},
    fence::Fence,
    record::records,
};

use crate::{client::Client, failure::Failure, statements, waiting};

/// Waits until the store grants a queued claim.
pub(crate) async fn turn(client: &Arc<Client>, queued: &Claim) -> Result<Grant, Error> {
    loop {
        client.waiters.bell_of(queued.owner(), queued.name()).notified().await;
        // The waiter was offered the lock, which it confirms (T1), or has lost its place. A claim finds a place or takes one.
        if queued.holding.wants()[0].mode == Mode::Exclusive
            && let Some(grant) = quiet(client, queued, statements::confirm(&client.namespace, queued)).await?
        {
            client.waiters.remove(queued.owner(), queued.name());
            client.waiters.set_wanted(queued.owner());
            return Ok(grant);
        }
        if let Claimed::Granted(grant) = claim(client, queued, Patience::Queue).await? {
            return Ok(grant);
        }
    }
}

pub(crate) async fn claim(client: &Arc<Client>, claim: &Claim, patience: Patience) -> Result<Claimed, Error> {
    if let [want] = claim.holding.wants()
        && want.mode == Mode::Exclusive
        && !client.waiters.is_awaited(claim.name())
        && let claimant = client.particulars.of(&claim.claimant, statements::claimant)
        && let Some(grant) = quiet(client, claim, statements::take(&client.namespace, claim, &claimant)).await?
    {
        return Ok(Claimed::Granted(grant));
    }
    let (claimed, seen) = records::claim(&**client, claim, patience).await?;
    if !matches!(claimed, Claimed::Queued(_)) {
        client.waiters.remove(claim.owner(), claim.name());
    } else if client.waiters.add(claim.owner(), claim.name(), &seen) {
        tokio::spawn(waiting::attend(client.clone()));
    }
    Ok(claimed)
}

/// Takes or confirms a lock by one statement, if its condition is met.
async fn quiet(client: &Client, claim: &Claim, statement: String) -> Result<Option<Grant>, Error> {
    let counted_from = Sent::now(&*client.clock);
    let Some(number) = client.change_quiet(statement).await.map_err(of(claim))? else { return Ok(None) };
    let fence = Fence::new(number).ok_or_else(Failure::unexpected_answer).map_err(of(claim))?;
    Ok(Some(Grant::new(counted_from, Some(claim.ttl.get()), Some(fence))))
}

fn of(claim: &Claim) -> impl Fn(Failure) -> Error {
    |failure| failure.error(Operation::Claim, Some(claim.name()))
}
