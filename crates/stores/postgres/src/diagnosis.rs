//! What the settings of the server mean for locks.

use std::{collections::HashMap, time::Duration};

use fencepost_core::{
    clock::wall_unix_ms,
    diagnosis::{self, Finding, Severity},
};
use futures_util::future::join_all;
use serde::Deserialize;
use tokio_postgres::types::Type;

use crate::{
    client::Client,
    connection::Connection,
    failure::{self, Cause, Failure},
    migrate::has_current_functions,
    record::one_value,
    room::Room,
    schemas::Schemas,
    session::Session,
    snapshot,
    stamp::older_functions,
    statements::{self, VERSION},
    waiting::pooler,
};

/// The result of `sql/diagnosis.sql`, which describes each field.
#[derive(Deserialize)]
struct Server {
    settings: HashMap<String, String>,
    standbys: u32,
    absent: u32,
    certain: u32,
    hidden: u32,
    awaited: u32,
    missing: Option<Vec<String>>,
    executes: bool,
    unlogged: bool,
    keyless: bool,
    filtered: bool,
    is_neon: bool,
    now_ms: u64,
}

pub(crate) async fn diagnose(client: &Client) -> Result<Vec<Finding>, Failure> {
    let connection = &client.connection;
    let session = connection.session().await?;
    let before = wall_unix_ms(&*client.clock);
    let text = statements::diagnosis(&session.schema);
    let functions = statements::functions();
    let rows = connection.in_time(session.query_text(&text, &[(&functions, Type::TEXT_ARRAY)])).await?;
    let after = wall_unix_ms(&*client.clock);
    let text: &str = one_value(&rows)?;
    let server: Server = serde_json::from_str(text).map_err(|_| failure::unexpected_answer())?;

    let mut findings = vec![server.disk(), server.standbys()];
    findings.push(diagnosis::clocks(server.now_ms, before..=after).shown_by("server-clock-jumps"));
    findings.push(if session.is_pooled() { pooler() } else { connection.in_time(balancer(&session)).await? });
    findings.push(connection.in_time(Room::read(&session)).await?.finding());
    findings.push(connection.in_time(snapshot::finding(&session)).await?);
    findings.push(server.time_limits(session.is_pooled(), connection.timeout()));
    findings.push(server.isolation(session.is_pooled()));
    let is_current = connection.in_time(has_current_functions(&session)).await?;
    findings.push(if server.keyless { keyless() } else { tables(is_current) });
    findings.push(if session.read_only { read_only() } else { server.permissions() });
    findings.extend(connection.in_time(Schemas::read(&session)).await?.finding());
    findings.extend(primaries(connection).await);
    Ok(findings)
}

/// Pgpool-II gives each client a session of its own, so it does not show as a pooler.
async fn balancer(session: &Session) -> Result<Finding, Failure> {
    Ok(match session.wire.pgpool_version().await {
        Some(version) => Finding::ok("pooler", format!("Pgpool-II {version}, which this client asks for the primary")),
        None => Finding::ok("pooler", "none"),
    })
}

/// Whether several hosts of the URL take writes. Two hosts can lead to one server.
async fn primaries(connection: &Connection) -> Option<Finding> {
    let hosts @ [_, _, ..] = connection.hosts() else { return None };
    let mut primaries = Vec::new();
    let mut unseen = Vec::new();
    for (host, session) in hosts.iter().zip(join_all(hosts.iter().map(|host| connection.visit(host))).await) {
        match session.map(|session| (session.read_only, session.server)) {
            Ok((true, _)) => {}
            Ok((_, Some(server))) if primaries.iter().any(|(known, _)| *known == server) => {}
            Ok((_, Some(server))) => primaries.push((server, host.to_string())),
            Ok((_, None)) => unseen.push(format!("{host} does not show its timeline to this role")),
            Err(failure) if failure.cause == Cause::ReadOnly => {}
            Err(failure) => unseen.push(failure.at(&host.to_string()).message().to_owned()),
        }
    }

    let primaries: Vec<_> = primaries.into_iter().map(|(_, host)| host).collect();
    let unseen = (!unseen.is_empty()).then(|| {
        Finding::cannot_see("primaries", unseen.join("; "), "if two hosts take writes, both grant the same lock")
            .change("bring the host back as a standby, or take it out of the URL")
    });
    diagnosis::several_primaries(&primaries, "stop all of them but the primary").or(unseen)
}

fn tables(is_current: bool) -> Finding {
    if is_current {
        Finding::ok("tables", format!("version {VERSION}, which this program needs"))
    } else {
        older_functions()
    }
}

fn keyless() -> Finding {
    let consequence = "new locks or cells can fail; with older functions, several clients can get one lock";
    unusable("tables", &failure::keyless(), consequence)
}

fn read_only() -> Finding {
    unusable("rights", &failure::read_only(), "clients can look at locks, and take none")
}

/// A finding with the message and the advice that a client would get.
fn unusable(check: &'static str, failure: &Failure, consequence: &str) -> Finding {
    let found = Finding::ok(check, failure.message()).matters(Severity::Unusable, consequence);
    failure.advice().into_iter().fold(found, Finding::change)
}

impl Server {
    fn setting(&self, name: &str) -> &str {
        self.settings.get(name).map_or("", String::as_str)
    }

    fn disk(&self) -> Finding {
        match self.setting("fsync") {
            // Neon's safekeepers make commits durable: https://neon.com/docs/introduction/architecture-overview
            "off" if !self.is_neon => Finding::ok("fsync", "`fsync off`")
                .matters(Severity::Efficiency, "after a crash of the host, grants are lost and fences repeat")
                .change("set `fsync = on`")
                .shown_by("restart-without-data"),
            _ if self.unlogged => Finding::ok("fsync", "a table of Fencepost is `UNLOGGED`")
                .matters(Severity::Efficiency, "after a crash or a failover, grants are lost and fences repeat")
                .change("`ALTER TABLE … SET LOGGED`")
                .shown_by("restart-without-data"),
            _ if self.is_neon => Finding::ok("fsync", "Neon's storage makes commits durable"),
            other => Finding::ok("fsync", format!("`fsync {other}`")),
        }
    }

    /// Whether a standby that is promoted has every grant.
    fn standbys(&self) -> Finding {
        const CHECK: &str = "standbys";
        let names = self.setting("synchronous_standby_names");
        let commit = self.setting("synchronous_commit");
        let needed = needed(names);
        let waits = commit != "local"; // the client turns `off` into `on`
        let hidden = match self.hidden {
            0 => "",
            _ => "; this role may not see their state (GRANT pg_read_all_stats)",
        };

        let found = format!(
            "{} connected, `synchronous_standby_names '{names}'`, `synchronous_commit {commit}`{hidden}",
            self.standbys
        );
        let found = Finding::ok(CHECK, found);
        let lost = "a standby that is promoted may lack a grant: then two clients hold the lock, the later one with a higher \
                    fence";
        // A subscriber or a backup can confirm a commit in the place of a standby.
        let others = self.awaited.saturating_sub(self.certain);
        let behind = self.standbys.saturating_sub(needed.saturating_sub(others));

        if needed == 0 && self.standbys == 0 && self.absent > 0 {
            found
                .matters(Severity::Risk, format!("{} replication slots are not in use; {lost}", self.absent))
                .change("name the standbys in `synchronous_standby_names`, or drop the slots")
        } else if needed == 0 && self.standbys == 0 {
            Finding::ok(CHECK, "none")
        } else if needed == 0 {
            found
                .matters(Severity::Efficiency, lost)
                .change("name the standbys in `synchronous_standby_names`")
                .shown_by("crash-before-replication")
        } else if !waits {
            found
                .matters(Severity::Efficiency, lost)
                .change("set `synchronous_commit = on` for this role")
                .shown_by("crash-before-replication")
        } else if self.awaited < needed {
            found
                .matters(
                    Severity::Unusable,
                    "each commit waits for a standby that is not connected, so no lock can be taken",
                )
                .change("start the standby, or take it out of `synchronous_standby_names`")
        } else if self.standbys > 0 && self.certain == 0 {
            found
                .matters(Severity::Efficiency, format!("commits wait only for a subscriber or a backup; {lost}"))
                .change("name the standbys in `synchronous_standby_names`")
        } else if self.hidden > 0 {
            Finding::cannot_see(CHECK, found.found, format!("unless commits wait for it, {lost}"))
                .change("run `doctor` with a role that has `pg_read_all_stats`")
        } else if behind > 0 {
            found
                .matters(Severity::Risk, format!("a commit does not wait for {behind} of them; {lost}"))
                .change("promote only the standby that has received the most, or let commits wait for all")
        } else if commit == "remote_write" {
            found
                .matters(Severity::Risk, "if both hosts crash, the standby may lack the last grants")
                .change("set `synchronous_commit = on` for this role")
        } else {
            found.shown_by("synchronous-standby")
        }
    }

    /// The role's time limits count only behind a pooler, since our own connections override them.
    fn time_limits(&self, pooled: bool, answer_within: Duration) -> Finding {
        let limits = ["statement_timeout", "transaction_timeout"].into_iter().filter_map(|name| {
            let limit = self.setting(name).parse().ok().filter(|limit| *limit > 0)?;
            Some((name, Duration::from_millis(limit)))
        });
        match limits.min_by_key(|(_, limit)| *limit) {
            Some((name, limit)) if pooled && limit < answer_within => {
                Finding::ok("time-limits", format!("`{name} {limit:?}` for this role, through the pooler"))
                    .matters(
                        Severity::Risk,
                        "the server cancels statements that wait for a lock's row, and the claim fails",
                    )
                    .change(format!("`ALTER ROLE … SET {name} = 0`"))
            }
            Some((name, limit)) => Finding::ok("time-limits", format!("`{name} {limit:?}`")),
            None => Finding::ok("time-limits", "no statement of Fencepost is cut off"),
        }
    }

    fn isolation(&self, pooled: bool) -> Finding {
        let level = self.setting("default_transaction_isolation");
        let found = Finding::ok("isolation", format!("`{level}`"));
        match level {
            "repeatable read" | "serializable" if pooled => found
                .matters(
                    Severity::Risk,
                    "PostgreSQL rolls statements back when two clients want the same lock, and they are sent again",
                )
                .change("`ALTER ROLE … SET default_transaction_isolation = 'read committed'`"),
            _ => found,
        }
    }

    fn permissions(&self) -> Finding {
        let mut missing: Vec<_> = self.missing.iter().flatten().map(String::as_str).collect();
        missing.extend((!self.executes).then_some("EXECUTE on the functions"));
        if !missing.is_empty() {
            Finding::ok("rights", format!("this role lacks {}", missing.join(", ")))
                .matters(Severity::Unusable, "this role cannot take, renew or release locks")
                .change("give the role the permissions at the end of `fencepost migrate --print`")
        } else if self.filtered {
            Finding::ok("rights", "a table of Fencepost has row-level security for this role")
                .matters(Severity::Risk, "a lock whose rows a policy hides is listed as free, and cannot be taken")
                .change("`ALTER TABLE … DISABLE ROW LEVEL SECURITY`, and give each application a schema of its own")
        } else {
            Finding::ok("rights", "this role may do all that locks need")
        }
    }
}

/// For how many standbys a commit waits: `a, b`, `2 (a, b)`, `FIRST 2 (a, b)` or `ANY 2 (a, b)`.
fn needed(names: &str) -> u32 {
    let before_names = names.split_once('(').map_or("", |(before, _)| before);
    let number = before_names.split_whitespace().next_back().and_then(|number| number.parse().ok());
    if names.trim().is_empty() { 0 } else { number.unwrap_or(1) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The forms in
    /// <https://www.postgresql.org/docs/current/runtime-config-replication.html#GUC-SYNCHRONOUS-STANDBY-NAMES>.
    #[test]
    fn the_number_of_standbys_is_read() {
        for (names, number) in
            [("", 0), ("s1", 1), ("*", 1), ("s1, s2", 1), ("2 (s1, s2)", 2), ("FIRST 3 (a)", 3), ("ANY 2(*)", 2)]
        {
            assert_eq!(needed(names), number, "{names}");
        }
    }
}
