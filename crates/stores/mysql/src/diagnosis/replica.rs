//! Recognises a replica that takes writes, when the store opens.
//!
//! Only a server that receives changes from a primary right now counts. After a failover, the new primary often keeps
//! trying to reach the dead one, and refusing it would stop all locks.

use fencepost_core::diagnosis::Finding;

use super::{REPLICA_IO_RUNNING, rows_if_allowed, writable_replica};
use crate::{client::Client, failure::Failure, receipt::column};

/// The risk `replica`, if the server shows it to this user.
pub(crate) async fn risk(client: &Client) -> Result<Option<Finding>, Failure> {
    // A proxy may pass the question to another server than the one that gets the writes.
    let is_replica = client.connection.session().await?.server.is_direct && is_receiving(client).await?;
    Ok(is_replica.then(|| {
        let change = "name the primary in the URL and set `read_only = ON` here, or run `STOP REPLICA` if this server \
                      has become the primary";
        Finding { check: "replica", ..writable_replica() }.change(change)
    }))
}

/// MariaDB shows this to every user, and MySQL only to those with `REPLICATION CLIENT`.
async fn is_receiving(client: &Client) -> Result<bool, Failure> {
    let status = rows_if_allowed(client, "SHOW GLOBAL STATUS LIKE 'Slave_running'").await?;
    if let Some(row) = status.iter().flatten().next() {
        return Ok(column::<String>(row, 1).is_ok_and(|running| running == "ON"));
    }
    let channels = rows_if_allowed(client, "SHOW REPLICA STATUS").await?;
    Ok(channels.iter().flatten().any(|row| column::<String>(row, REPLICA_IO_RUNNING).is_ok_and(|state| state == "Yes")))
}
