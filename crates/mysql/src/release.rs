//! Releasing grants and places in the queue.

use fencepost_core::{
    claim::{Holding, Mode, Release},
    error::{Error, Operation},
    record::records,
};

use crate::{
    client::Client,
    failure::{Cause, Failure},
    statements,
};

pub(crate) async fn release(client: &Client, holding: &Holding) -> Result<Release, Error> {
    let (name, owner) = (holding.name(), &holding.owner);
    let is_wanted = client.waiters.remove(owner, name);
    client.session_grants.lock().remove(owner);
    let failed = |failure: Failure| failure.error(Operation::Release, Some(name));
    if holding.wants()[0].mode == Mode::Exclusive {
        let hand_over = is_wanted.then(|| statements::hand_over(&client.namespace, name, owner));
        for statement in hand_over.into_iter().chain([statements::release(&client.namespace, name, owner)]) {
            // Not repeated: the next holder may have the lock by then, as if this one had lost it.
            match client.connection.call_once(statement).await {
                Ok(answer) if answer.changed > 0 => return Ok(Release::Released),
                Err(failure) if failure.cause != Cause::Conflict => return Err(failed(failure)),
                _ => {}
            }
        }
    }
    records::release(client, holding).await
}
