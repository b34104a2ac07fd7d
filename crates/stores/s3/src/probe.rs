//! Checks that the server honours conditions. Some servers ignore them and report success.
//!
//! # Design
//!
//! **Each client checks for itself,** with two writes that must fail. Rejected: trusting an earlier result in the
//! bucket, since data gets copied to other servers, and a proxy can drop the headers for one client.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    clock::sleep,
    error::{Applied, Error, ErrorKind, Operation},
    http::repeat,
    owner::Owner,
};

use crate::connection::{Connection, Stored};

pub(crate) const PATH: &str = ".fencepost-probe";
const CREATED: &str = "Fencepost checks conditional writes on this object.\n";
const REPLACED: &str = "Fencepost has checked conditional writes on this object.\n";
const WRONG_ETAG: &str = "\"00000000000000000000000000000000\"";
const MAX_TRIES: u32 = 6;

/// `found` is the object at [`PATH`].
pub(crate) async fn check_writes(connection: &Arc<Connection>, found: Option<Stored>) -> Result<(), Error> {
    let flaw = if !create_and_replace(connection, found).await? {
        "refuses conditional writes that it must accept"
    } else if put(connection, None, CREATED).await?.is_some() {
        "ignores `If-None-Match`, so two clients could hold one lock"
    } else if put(connection, Some(WRONG_ETAG), CREATED).await?.is_some() {
        "ignores `If-Match`, so two clients could hold one lock"
    } else {
        return Ok(());
    };
    Err(unfit(ErrorKind::Misconfigured, connection, flaw)
        .advise("upgrade the server, and let any proxy pass on both conditions; otherwise use another store"))
}

/// Returns whether both steps have worked, for this client or an earlier one.
async fn create_and_replace(connection: &Arc<Connection>, mut found: Option<Stored>) -> Result<bool, Error> {
    for tries in 0..MAX_TRIES {
        let written = match found {
            Some(object) if object.body == REPLACED.as_bytes() => return Ok(true),
            Some(object) => put(connection, Some(&object.etag), REPLACED).await?,
            None => put(connection, None, CREATED).await?,
        };
        if written.is_none() {
            sleep(&*connection.clock, Duration::from_millis(50) * tries).await;
        }
        found = connection.get(PATH).await?;
    }
    Ok(false)
}

/// Unlike the writes of locks, those of the probe are safe to repeat.
async fn put(
    connection: &Arc<Connection>,
    expected: Option<&str>,
    body: &'static str,
) -> Result<Option<String>, Error> {
    let deadline = connection.clock.now().after(connection.config.timeout);
    let is_passing = |reply: &Result<_, Error>| {
        reply.as_ref().is_err_and(|error| error.applied() == Applied::Unknown) && connection.clock.now() < deadline
    };
    repeat(|| connection.put(PATH, expected, body), is_passing).await
}

/// Fails unless the server's deletes are safe enough for pruning.
pub(crate) async fn check_deletes(connection: &Arc<Connection>) -> Result<(), Error> {
    if has_conditional_deletes(connection).await? {
        return Ok(());
    }
    // The objects beside these hold results and the marks of periods.
    let locks = format!("{}locks/*.lock", connection.config.prefix);
    Err(unfit(ErrorKind::Unsupported, connection, "has no conditional delete, so pruning could remove a held lock")
        .advise(format!(
            "nothing was removed; upgrade the server, or delete old objects whose keys match `{locks}`, and no others, \
             while no client runs"
        )))
}

/// Whether a delete spares an object that has changed, and a late write cannot bring a deleted one back.
async fn has_conditional_deletes(connection: &Arc<Connection>) -> Result<bool, Error> {
    let path = format!("{PATH}-{}", Owner::random()?);
    // Without the permission to delete, this fails before an object is left behind.
    connection.delete(&path, WRONG_ETAG).await?;
    let Some(etag) = connection.put(&path, None, CREATED).await? else { return Ok(false) };
    let ignores_condition = connection.delete(&path, WRONG_ETAG).await?;
    if ignores_condition || !connection.delete(&path, &etag).await? {
        return Ok(false);
    }

    let revived = connection.put(&path, Some(&etag), REPLACED).await?;
    if let Some(etag) = &revived {
        connection.delete(&path, etag).await?;
    }
    Ok(revived.is_none())
}

fn unfit(kind: ErrorKind, connection: &Connection, flaw: &str) -> Error {
    let message = format!("the server of {} {flaw}", connection.config.bucket_url);
    Error::new(kind, Operation::Open, message).not_applied().in_store(connection.config.service.name())
}
