//! Recognises a replica that takes writes, when the store opens and for `doctor`.
//!
//! Only a server that receives changes from a primary right now is refused, whether or not it applies them: writes to a
//! replica are what usually stops its SQL thread. After a failover, the new primary often keeps trying to reach the dead
//! one, and refusing it would stop all locks.

use fencepost_core::diagnosis::{Finding, Severity};

use super::privileged::rows_if_allowed;
use crate::{
    client::Client,
    failure::Failure,
    receipt::{Row, column},
};

/// The place of the column for the I/O thread in MySQL's `SHOW REPLICA STATUS`.
const IO_THREAD_ON_MYSQL: usize = 10;
/// The same in MariaDB's `SHOW ALL SLAVES STATUS`, which also lists the named connections.
const IO_THREAD_ON_MARIADB: usize = 12;

/// The active half of a pair is connected to a primary too. No client can see that the other half is read-only, and
/// making this one read-only would stop the application, so each step names its case.
const ADVICE: &str = "if the application writes to another server, name that one in the URL and set `read_only = ON` \
    here; if this server has replaced its primary, stop its replication; if it is the active half of a pair whose other \
    half is read-only, leave it as it is, and add `accept_risk=replica` to the URL";

/// How the server stands to a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Upstream {
    None,
    /// The server tries to reach one.
    Sought,
    Connected,
    /// This user may not see it.
    Hidden,
}

/// The risk `replica`, if the server shows it to this user.
pub(crate) async fn risk(client: &Client) -> Result<Option<Finding>, Failure> {
    // A proxy may pass the question to another server than the one that gets the writes.
    let is_direct = client.connection.session().await?.server.is_direct;
    let is_replica = is_direct && upstream(client).await? == Upstream::Connected;
    Ok(is_replica.then(|| Finding { check: "replica", ..writable_replica() }.change(ADVICE)))
}

pub(super) fn writable_replica() -> Finding {
    let effect = "unless its primary is read-only, both grant the same locks, which also stops the replication";
    Finding::ok("replicas", "this server is a replica, and takes writes")
        .matters(Severity::Efficiency, effect)
        .change("keep `read_only = ON` on all servers but the one that the application writes to")
}

/// The threads are visible with `SLAVE MONITOR` on MariaDB, and with `REPLICATION CLIENT` on MySQL.
pub(super) async fn upstream(client: &Client) -> Result<Upstream, Failure> {
    // Only MariaDB has this status. Every user sees it, but it is `ON` only while both threads of the default
    // connection run.
    let status = rows_if_allowed(client, "SHOW GLOBAL STATUS LIKE 'Slave_running'").await?;
    let (queries, io_thread) = match status.iter().flatten().next() {
        Some(row) if has(row, 1, "ON") => return Ok(Upstream::Connected),
        Some(_) => (&["SHOW ALL SLAVES STATUS"][..], IO_THREAD_ON_MARIADB),
        // MySQL has had the first spelling since 8.0.22.
        None => (&["SHOW REPLICA STATUS", "SHOW SLAVE STATUS"][..], IO_THREAD_ON_MYSQL),
    };

    for query in queries {
        let Some(channels) = rows_if_allowed(client, query).await? else { continue };
        return Ok(if channels.iter().any(|channel| has(channel, io_thread, "Yes")) {
            Upstream::Connected
        } else if channels.iter().all(|channel| has(channel, io_thread, "No")) {
            Upstream::None
        } else {
            Upstream::Sought
        });
    }
    Ok(Upstream::Hidden)
}

fn has(row: &Row, place: usize, value: &str) -> bool {
    column::<String>(row, place).is_ok_and(|found| found == value)
}
