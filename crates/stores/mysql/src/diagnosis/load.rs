//! Checks what the locks share with the server's other users: its connections, and the old versions of rows.

use fencepost_core::diagnosis::{Finding, Severity};

use super::privileged::rows_if_allowed;
use crate::{client::Client, failure::Failure, receipt::column, room::Connections};

/// A transaction of this many seconds is a dump, a long report, or forgotten.
const OLD_TRANSACTION: u64 = 10 * 60;

/// A user sees its own connections without the permission `PROCESS`.
const OF_USER: &str = "SELECT COUNT(*), @@session.max_user_connections FROM information_schema.processlist \
    WHERE user = SUBSTRING_INDEX(USER(), '@', 1)";
/// The server shows the start in the time zone of its host.
const OLDEST: &str = "SELECT GREATEST(TIMESTAMPDIFF(SECOND, CONVERT_TZ(trx_started, 'SYSTEM', '+00:00'), \
    UTC_TIMESTAMP()), 0), trx_mysql_thread_id FROM information_schema.innodb_trx ORDER BY trx_started LIMIT 1";

pub(super) async fn connections(client: &Client) -> Result<Finding, Failure> {
    let server = client.connection.count().await?;
    let row = client.connection.call(OF_USER).await?.only_row()?;
    let user = Connections { used: column(&row, 0)?, allowed: column(&row, 1).unwrap_or(0) };
    let mut found = format!("{} of {} connections are in use", server.used, server.allowed);
    if user.allowed > 0 {
        found += &format!(", and {} of the {} that this user may have", user.used, user.allowed);
    }
    let found = Finding::ok("connections", found);
    let is_nearly_full = |count: Connections| count.allowed > 0 && count.used * 5 >= count.allowed * 4;
    let setting = match [server, user].map(is_nearly_full) {
        [true, _] => "max_connections",
        [_, true] => "max_user_connections",
        _ => return Ok(found),
    };
    Ok(found
        .matters(Severity::Risk, "a full server refuses your application, and a holder that reconnects loses its lease")
        .change(format!("raise `{setting}`, lower `idle_timeout`, or let the clients share one `fencepost serve`")))
}

pub(super) async fn snapshot(client: &Client) -> Result<Finding, Failure> {
    const CHECK: &str = "snapshot";
    let Some(rows) = rows_if_allowed(client, OLDEST).await? else {
        return Ok(Finding::unseen(CHECK, "the server shows its transactions only to a user with `PROCESS`"));
    };
    let Some(oldest) = rows.first() else { return Ok(Finding::ok(CHECK, "no transaction is open")) };
    let seconds: u64 = column(oldest, 0)?;
    let connection: u64 = column(oldest, 1)?;
    let found = Finding::ok(CHECK, format!("the oldest transaction is {seconds} s old, on connection {connection}"));
    if seconds < OLD_TRANSACTION {
        return Ok(found);
    }
    let effect = "while it has a snapshot, the server keeps every version of each lock's row, and its undo log grows";
    Ok(found
        .matters(Severity::Risk, effect)
        .change(format!("run dumps and long reports on a replica; if it is forgotten, `KILL {connection}`")))
}
