//! Releasing locks.

use fencepost_core::{
    claim::{Holding, Mode, Release, Want},
    error::{Error, Operation},
    exchange::Trail,
    future::boxed,
    name::LockName,
    owner::Owner,
};
use futures_util::future::join_all;
use redis::Value;

use crate::{
    batch::{Change, Changed},
    client::Client,
    connection::request::Delivery,
    failure::{self, Failure},
    record, scripts, waiting,
};

/// Releases all locks of a holding, or its places in the queues.
pub(crate) async fn release(client: &Client, holding: &Holding) -> Result<Release, Error> {
    waiting::leave(client, &holding.owner);
    let release = async |want: &Want| {
        let answer = release_one(client, &want.name, want.mode, &holding.owner).await;
        answer.map_err(|failure| failure.error(Operation::Release, Some(&want.name)))
    };
    if let [want] = holding.wants() {
        return Ok(conclude(holding, &[release(want).await?]));
    }
    let answers = boxed(join_all(holding.wants().iter().map(release))).await;
    Ok(conclude(holding, &answers.into_iter().collect::<Result<Vec<_>, Error>>()?))
}

/// Combines the outcomes of several locks: the first lock that the caller no longer held decides. A certain loss comes
/// before one that a repeated request may have caused.
fn conclude(holding: &Holding, answers: &[(Release, Trail)]) -> Release {
    let missing = answers.iter().filter(|(answer, _)| *answer != Release::Released);
    let Some((answer, trail)) = missing.min_by_key(|(_, trail)| trail.is_unclear()) else { return Release::Released };
    holding.conclude_release(*answer, trail)
}

/// Deletes everything at the lock that has this owner token. The trail shows whether an earlier try may have done so.
pub(crate) async fn release_one(
    client: &Client,
    name: &LockName,
    mode: Mode,
    owner: &Owner,
) -> Result<(Release, Trail), Failure> {
    let trail = Trail::default();
    let in_flight = client.batcher.begin();
    let release = || {
        let may_be_unqueued = mode == Mode::Exclusive && !client.claims.is_contended(name);
        may_be_unqueued.then(|| Change::Release { name: name.clone(), owner: *owner })
    };
    if in_flight.try_marking(name, &trail, release).await? == Some(Changed::Yes) {
        return Ok((Release::Released, trail));
    }
    let (keys, arguments) = (client.keys.all(name), [record::beginning(owner)]);
    let reply = client.servers.call(&scripts::RELEASE, &keys, &arguments, Delivery::Repeatable, &trail).await?;
    Ok((read(&reply.value)?, trail))
}

/// Reads the reply of `scripts/release.lua`.
pub(crate) fn read(answer: &Value) -> Result<Release, Failure> {
    match answer {
        Value::Int(1) => Ok(Release::Released),
        Value::Int(0) => Ok(Release::AlreadyExpired),
        Value::Int(-1) => Ok(Release::HeldByOther),
        _ => Err(failure::unexpected_answer()),
    }
}
