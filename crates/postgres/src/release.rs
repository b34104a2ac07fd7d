//! Releasing grants and places in the queue.
//!
//! # Design
//!
//! **A release waits until the server has written it to the disk.** The commit of the next grant would write it too, so
//! exclusion does not need the wait. But if the server fails just then, it would show a lock as held although the
//! client was told that it was released. A place in the queue does not wait for the disk: a waiter that loses its place
//! in a crash notices and takes a new one, and a thousand waiters would otherwise queue for a thousand writes.

use fencepost_core::{
    batcher::Batched,
    claim::{Holding, Mode, Release, Want},
    error::{Error, Operation},
};
use tokio_postgres::Row;

use crate::{
    batch::Change,
    client::Client,
    failure::Failure,
    record::{names_in_order, one_value},
    session::Parameter,
    statements::Statement,
};

pub(crate) async fn release(client: &Client, holding: &Holding) -> Result<Release, Error> {
    client.claims.remove(&holding.owner);
    let failed = |failure: Failure| failure.error(Operation::Release, Some(holding.name()));
    let in_flight = client.batcher.begin();
    let release = || Change { name: holding.name().clone(), owner: holding.owner, take: None };
    let batched = in_flight.try_batch(holding.name(), || client.fits_a_batch(holding).then(release)).await;
    let Batched::Alone { unclear } = batched.map_err(failed)? else { return Ok(Release::Released) };
    let answer = request(client, holding).await.and_then(|rows| match one_value(&rows)? {
        "released" => Ok(Release::Released),
        "expired" => Ok(Release::AlreadyExpired),
        "other" => Ok(Release::HeldByOther),
        _ => Err(Failure::unexpected_answer()),
    });
    answer.map_err(failed).map_err(|error| if unclear { error.outcome_unknown() } else { error })
}

async fn request(client: &Client, holding: &Holding) -> Result<Vec<Row>, Failure> {
    let connection = &client.connection;
    let (namespace, names) = (client.namespace.as_str(), names_in_order(holding));
    let (owner, first) = (holding.owner.as_bytes().as_slice(), names[0]);
    let one: [Parameter<'_>; 3] = [&namespace, &first, &owner];
    let several: [Parameter<'_>; 3] = [&namespace, &names, &owner];
    let (statement, with) = match holding.wants() {
        [Want { mode: Mode::Exclusive, .. }] => (Statement::Release, &one),
        [_] => (Statement::ReleaseShared, &one),
        _ => (Statement::ReleaseSeveral, &several),
    };
    // On the session that carried the claim, if there was one. So the server never applies a claim that was dropped
    // half way after its release.
    match client.session().filter(|_| client.in_session) {
        None => connection.call(statement, with).await,
        Some(session) => match connection.send(&session, statement, with).await {
            Err(first) if session.is_closed() => {
                connection.call(statement, with).await.map_err(|failure| failure.after(&first))
            }
            answer => answer,
        },
    }
}
