//! Checks the server's settings for `fencepost doctor`.

mod load;
mod privileged;
pub(crate) mod replica;

use std::collections::HashMap;

use fencepost_core::{
    clock::wall_unix_ms,
    diagnosis::{self, Finding, Severity},
    error::ErrorKind,
};

use self::{
    privileged::rows_if_allowed,
    replica::{Upstream, writable_replica},
};
use crate::{
    client::Client,
    failure::{self, Failure},
    receipt::{Binlog, column},
    statements::NOW,
};

/// Replicas that read the binary log. Without the permission PROCESS a user sees only its own connections.
const REPLICAS: &str = "SELECT COUNT(*) FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'";
const NEEDS_PROCESS: &str = "SELECT COUNT(*) FROM information_schema.innodb_trx";

/// Plans of statements, which need the same permissions as the statements.
const PERMISSION_CHECKS: [&str; 4] = [
    "EXPLAIN UPDATE fencepost_locks SET version = version WHERE 1 = 0",
    "EXPLAIN INSERT INTO fencepost_locks SELECT * FROM fencepost_locks WHERE 1 = 0",
    "EXPLAIN UPDATE fencepost_cells SET version = version WHERE 1 = 0",
    "EXPLAIN INSERT INTO fencepost_cells SELECT * FROM fencepost_cells WHERE 1 = 0",
];

/// Values of settings and counters, by their names.
struct Server(HashMap<String, String>);

pub(crate) async fn diagnose(client: &Client) -> Result<Vec<Finding>, Failure> {
    let before = wall_unix_ms(&*client.clock);
    let now: u64 = value(client, &format!("SELECT {NOW} DIV 1000")).await?;
    let after = wall_unix_ms(&*client.clock);
    let mut known = HashMap::new();
    for kind in ["VARIABLES", "STATUS"] {
        let text = format!(
            "SHOW GLOBAL {kind} WHERE Variable_name REGEXP '^(innodb_flush_log_at|log_bin$|sync_binlog|slaves_connected|slaves_running|slave_heartbeat_period|gtid_slave_pos|rpl_semi_sync|max_allowed)'"
        );
        for row in client.connection.call(text).await?.rows {
            known.insert(column::<String>(&row, 0)?.to_lowercase(), column(&row, 1)?);
        }
    }

    let server = Server(known);
    let upstream = replica::upstream(client).await?;
    let mut findings = vec![
        server.disk(),
        replication(client, &server, upstream).await?,
        diagnosis::clocks(now, before..=after),
        server.packets(),
        permissions(client).await?,
        load::connections(client).await?,
        load::snapshot(client).await?,
    ];
    findings.extend(server.hidden_upstream(upstream));
    findings.extend(cluster(client).await?);
    findings.extend(keyless(client).await?);
    findings.extend(client.connection.find_several_primaries().await);
    findings.extend(unchecked_read_only(client).await?);
    Ok(findings)
}

/// Such a cluster is safe, but its nodes are not replicas, so no other finding shows them.
async fn cluster(client: &Client) -> Result<Option<Finding>, Failure> {
    let found = "the server is one of several primaries of Galera or Group Replication, so each statement waits for the \
                 changes of the others, and waiters poll";
    Ok(client.connection.session().await?.server.has_peers.then(|| Finding::ok("cluster", found)))
}

/// Reports a table without a primary key, as after `CREATE TABLE … AS SELECT`.
async fn keyless(client: &Client) -> Result<Option<Finding>, Failure> {
    const KEYLESS: &str = "SELECT COUNT(DISTINCT table_name) FROM information_schema.columns \
        WHERE table_schema = DATABASE() AND table_name IN ('fencepost_locks', 'fencepost_cells') \
        AND column_name = 'name' AND column_key <> 'PRI'";
    Ok((value(client, KEYLESS).await? > 0).then(|| {
        Finding::ok("tables", "a table of Fencepost has no primary key")
            .matters(Severity::Unusable, "every claim inserts a row of its own, and several clients get one lock")
            .change("stop all clients, remove repeated rows, and `ALTER TABLE … ADD PRIMARY KEY (namespace, name)`")
    }))
}

/// MariaDB shows its replicas to every user, and MySQL its replication only to those with two permissions.
async fn replication(client: &Client, server: &Server, upstream: Upstream) -> Result<Finding, Failure> {
    let seen = server.replicas(value(client, REPLICAS).await?);
    if matches!(upstream, Upstream::Connected | Upstream::Sought) || server.sql_threads().is_some_and(|count| count > 0)
    {
        return Ok(writable_replica());
    }
    if server.sql_threads().is_some() {
        return Ok(seen);
    }

    let sees_replicas = server.value(["log_bin"; 2]) != "ON" || rows_if_allowed(client, NEEDS_PROCESS).await?.is_some();
    if seen.severity >= Severity::Efficiency || (upstream != Upstream::Hidden && sees_replicas) {
        return Ok(seen);
    }
    let effect = "if the server is a replica or has an asynchronous one, two clients can hold a lock";
    Ok(Finding::cannot_see("replicas", "the server does not show its replication to this user", effect)
        .change("run `doctor` as a user with `GRANT PROCESS, REPLICATION CLIENT ON *.*`"))
}

async fn unchecked_read_only(client: &Client) -> Result<Option<Finding>, Failure> {
    Ok((client.connection.session().await?.server.binlog == Binlog::Statements).then(|| {
        Finding::ok("read_only", "`binlog_format = STATEMENT`, so changes cannot check `read_only` themselves")
            .matters(
                Severity::Risk,
                "a user with SUPER, CONNECTION_ADMIN or READ_ONLY ADMIN goes on granting locks on a demoted primary",
            )
            .change("set `binlog_format` to ROW or MIXED, or demote a primary with `super_read_only = ON`")
    }))
}

async fn value(client: &Client, text: &str) -> Result<u64, Failure> {
    let rows = client.connection.call(text.to_owned()).await?.rows;
    column(rows.first().ok_or_else(failure::unexpected_answer)?, 0)
}

async fn permissions(client: &Client) -> Result<Finding, Failure> {
    for statement in PERMISSION_CHECKS {
        match client.connection.call(statement.to_owned()).await {
            Ok(_) => {}
            Err(failure) if failure.kind == ErrorKind::PermissionDenied => {
                return Ok(Finding::ok("rights", "this user may not change Fencepost's tables")
                    .matters(Severity::Unusable, "this user cannot take, renew or release locks")
                    .change(
                        "`GRANT SELECT, INSERT, UPDATE` on `fencepost_locks` and `fencepost_cells`; if they are missing, run \
                         `fencepost migrate` first",
                    ));
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(Finding::ok("rights", "this user may do all that locks need"))
}

impl Server {
    /// The value of a setting that has had two names. Empty if the server knows neither.
    fn value(&self, names: [&str; 2]) -> &str {
        names.into_iter().find_map(|name| self.0.get(name)).map_or("", String::as_str)
    }

    fn number(&self, names: [&str; 2]) -> u64 {
        self.value(names).parse().unwrap_or_default()
    }

    /// How many SQL threads apply the changes of primaries. `None` unless the server is a MariaDB.
    fn sql_threads(&self) -> Option<u64> {
        self.0.get("slaves_running")?.parse().ok()
    }

    /// The finding for a MariaDB that applies no changes, and hides whether it still receives them.
    ///
    /// Few applications may see that, so it leaves the class open only if the server has had a primary.
    fn hidden_upstream(&self, upstream: Upstream) -> Option<Finding> {
        if upstream != Upstream::Hidden || self.sql_threads() != Some(0) {
            return None;
        }

        let why = "could not check for a primary, which MariaDB shows only to a user with `SLAVE MONITOR`";
        let has_heartbeat = self.value(["slave_heartbeat_period"; 2]).parse().is_ok_and(|period: f64| period > 0.0);
        let has_applied_changes = !self.value(["gtid_slave_pos"; 2]).is_empty();
        if !has_heartbeat && !has_applied_changes {
            return Some(Finding::unseen("replica", why));
        }
        let effect = "this server has been a replica; if it still is one, it grants the same locks as its primary";
        let change = "`GRANT SLAVE MONITOR ON *.*` to this user, so that clients can check it too";
        Some(Finding::cannot_see("replica", why, effect).change(change))
    }

    fn disk(&self) -> Finding {
        let flush = self.value(["innodb_flush_log_at_trx_commit"; 2]);
        let found = Finding::ok("flush", format!("`innodb_flush_log_at_trx_commit = {flush}`"));
        let lost = "after a crash of the host, the last grants can be lost";
        let binlog = self.value(["sync_binlog"; 2]);
        match flush {
            // With a binary log, the server leaves it to that log to say which commits count after a crash.
            "1" if self.value(["log_bin"; 2]) == "ON" && binlog != "1" => {
                Finding::ok("flush", format!("`sync_binlog = {binlog}`"))
                    .matters(Severity::Efficiency, lost)
                    .change("set `sync_binlog = 1`")
            }
            "1" | "3" => found,
            _ => found.matters(Severity::Efficiency, lost).change("set `innodb_flush_log_at_trx_commit = 1`"),
        }
    }

    /// Whether a replica that is promoted has every grant.
    fn replicas(&self, seen: u64) -> Finding {
        const CHECK: &str = "replicas";
        if self.value(["log_bin"; 2]) != "ON" {
            return Finding::ok(CHECK, "none, since the server writes no binary log");
        }

        // MariaDB shows the number of replicas to every user.
        let connected = seen.max(self.number(["slaves_connected"; 2]));
        let fell_back = self.value(["rpl_semi_sync_master_status", "rpl_semi_sync_source_status"]) == "OFF";
        let enabled = self.value(["rpl_semi_sync_master_enabled", "rpl_semi_sync_source_enabled"]) == "ON";
        let timeout = self.number(["rpl_semi_sync_master_timeout", "rpl_semi_sync_source_timeout"]);
        let waits_for = self.number(["rpl_semi_sync_master_clients", "rpl_semi_sync_source_clients"]);
        let semi = if enabled { format!("on, for up to {timeout} ms") } else { "off".to_owned() };
        let found = Finding::ok(
            CHECK,
            format!("{connected} connected, as far as this user sees; semi-synchronous replication {semi}"),
        );
        let lost = "a replica that is promoted may lack a grant: then two clients hold the lock, the later one with a higher fence";

        if !enabled && connected == 0 {
            found
        } else if enabled && waits_for == 0 {
            found
                .matters(Severity::Efficiency, format!("no replica confirms commits. Either they hang, or {lost}"))
                .change("start a replica, and turn on semi-synchronous replication there")
        } else if !enabled {
            found
                .matters(Severity::Efficiency, lost)
                .change("turn on semi-synchronous replication on the primary and at least one replica")
        } else if fell_back {
            found
                .matters(
                    Severity::Efficiency,
                    format!("no replica has answered in time, so commits do not wait now; {lost}"),
                )
                .change("let a replica catch up, and raise the timeout of semi-synchronous replication")
        } else if self.value(["rpl_semi_sync_master_wait_no_slave", "rpl_semi_sync_source_wait_no_replica"]) == "OFF" {
            found
                .matters(
                    Severity::Risk,
                    format!("commits stop waiting as soon as no replica is connected; then {lost}"),
                )
                .change("turn on `rpl_semi_sync_master_wait_no_slave`, or `rpl_semi_sync_source_wait_no_replica`")
        } else if timeout < 3_600_000 {
            found
                .matters(
                    Severity::Risk,
                    format!("if no replica answers for {timeout} ms, commits stop waiting; then {lost}"),
                )
                .change("raise its timeout, so that locks fail instead of being lost")
        } else if connected > 1 {
            found
                .matters(Severity::Risk, format!("a commit may wait for only one of them; {lost}"))
                .change("promote only the replica that has received the most")
        } else {
            found
        }
    }

    fn packets(&self) -> Finding {
        let most = self.number(["max_allowed_packet"; 2]);
        let found = Finding::ok("packets", format!("`max_allowed_packet = {most}`"));
        match most {
            0..4_194_304 => found
                .matters(Severity::Risk, "the server refuses large cells, and locks with thousands of waiters")
                .change("set `max_allowed_packet = 16M`"),
            _ => found,
        }
    }
}
