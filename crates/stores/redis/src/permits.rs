//! The limit of a semaphore.

use fencepost_core::{name::LockName, refusal::Refusal};
use redis::Value;

use crate::{
    client::Client,
    connection::request::text,
    failure::{self, Failure},
    scripts,
};

/// Sets the limit. Returns the old one; `None` if nobody uses the semaphore.
pub(crate) async fn resize(client: &Client, name: &LockName, of: u32) -> Result<Option<u32>, Failure> {
    if of == 0 {
        return Err(Failure::refused(Refusal::NoPermits));
    }
    // Never repeated: the second copy would return the new limit as the old one.
    let reply = client.call_once(&scripts::RESIZE, name, of.to_string()).await?;
    let Value::Array(parts) = &reply.value else { return Err(failure::unexpected_answer()) };
    match &parts[..] {
        [unused] if text(unused) == Some("unused") => Ok(None),
        [unlike] if text(unlike) == Some("unlike") => Err(Failure::refused(Refusal::LockInUse)),
        [was, Value::Int(limit)] if text(was) == Some("was") => {
            u32::try_from(*limit).map(Some).map_err(|_| failure::unexpected_answer())
        }
        _ => Err(failure::unexpected_answer()),
    }
}
