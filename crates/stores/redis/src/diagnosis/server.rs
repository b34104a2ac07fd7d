//! One server: what its settings mean for locks.

use std::{ops::RangeInclusive, time::Duration};

use fencepost_core::{
    clock::{Clock, wall_unix_ms},
    diagnosis::{self, Finding, Severity},
    limits::Ttl,
};
use redis::{FromRedisValue, Value, pipe};

use super::permissions;
use crate::{
    connection::Connection,
    failure::{self, Failure},
    info::{self, field, grants_without_replicas},
    keys::Keys,
};

/// From this share of its memory on, a server counts as nearly full.
const NEARLY_FULL: f64 = 0.9;

/// A server's `INFO`, settings and time.
pub(crate) struct ServerReport {
    info: Result<String, String>,
    settings: Vec<Option<String>>,
    /// The server's time, and the client's time before and after the request, in milliseconds since 1970.
    clock: Option<(u64, RangeInclusive<u64>)>,
}

const APPENDFSYNC: usize = 0;
const SAVE: usize = 1;
const NODE_TIMEOUT: usize = 2;
const FULL_COVERAGE: usize = 3;
const REPLICAS_TO_WRITE: usize = 4;
const SETTINGS: [&str; 5] =
    ["appendfsync", "save", "cluster-node-timeout", "cluster-require-full-coverage", "min-replicas-to-write"];

impl ServerReport {
    pub(crate) async fn ask(connection: &Connection, clock: &dyn Clock) -> Result<Self, Failure> {
        let mut questions = pipe();
        questions.cmd("INFO");
        for name in SETTINGS {
            questions.cmd("CONFIG").arg("GET").arg(name);
        }

        let mut answers = connection.read(&questions).await?.into_iter();
        let info = match answers.next() {
            Some(Value::ServerError(error)) => Err(failure::answered(&error.into()).message().to_owned()),
            Some(info) => String::from_redis_value(info).map_err(|_| failure::unexpected_answer().message().to_owned()),
            None => return Err(failure::unexpected_answer()),
        };

        // `CONFIG GET` returns the name and the value, or an error if this user may not call it.
        let value = |answer| Vec::<String>::from_redis_value(answer).ok()?.into_iter().nth(1);
        let settings = answers.map(value).collect();
        // `TIME` is a separate request, since its round trip limits how exactly the clocks can be compared.
        let before = wall_unix_ms(clock);
        let time = connection.read(pipe().cmd("TIME")).await?.into_iter().next();
        let after = wall_unix_ms(clock);
        let time = time.and_then(|time| <(u64, u64)>::from_redis_value(time).ok());
        let clock = time.map(|(seconds, micros)| (seconds * 1000 + micros / 1000, before..=after));
        Ok(Self { info, settings, clock })
    }

    pub(super) async fn findings(&self, connection: &Connection, keys: &Keys, replaced: bool) -> Vec<Finding> {
        let mut findings = Vec::new();
        match &self.info {
            Ok(info) => {
                findings.extend(role(info));
                findings.extend(self.memory());
                findings.push(self.persistence(info));
                findings.extend(replicas(info, connection.replicas(), replaced));
                // With one replica, the setting would stop the master when the replica stops.
                let wanted = replaced && (info::mode(info) != Some("cluster") || connected(info) > Some(1));
                let set = || {
                    grants_without_replicas(info)
                        .unwrap_or_else(|| Finding::ok("min-replicas", "`min-replicas-to-write` is set"))
                };
                findings.extend(self.refuses_writes().or_else(|| wanted.then(set)));
            }
            Err(why) => findings.extend([unseen_info(why), unseen_eviction()]),
        }

        findings.extend(self.cluster());
        findings.extend(self.clock().map(|clock| clock.shown_by("server-clock-jumps")));
        findings.push(permissions::of(connection, keys, self.is_in_cluster()).await);
        findings
    }

    /// The findings about the server's memory.
    pub(crate) fn memory(&self) -> Vec<Finding> {
        match &self.info {
            Ok(info) => [eviction(info)].into_iter().chain(nearly_full(info)).collect(),
            Err(why) => vec![unseen_info(why), unseen_eviction()],
        }
    }

    /// The finding about the server's clock, by which leases end.
    pub(crate) fn clock(&self) -> Option<Finding> {
        let (there, here) = self.clock.clone()?;
        Some(diagnosis::clocks(there, here))
    }

    /// The finding about fences that come from the server's clock, with the effect of a wrong clock.
    pub(crate) fn fences(&self, effect: &str) -> Option<Finding> {
        let found = Finding::ok("fences", "each grant has a fence from the server's clock");
        if !self.clock()?.is_problem() {
            return Some(found);
        }
        Some(found.matters(Severity::Risk, effect).change("let NTP keep the clocks of all servers"))
    }

    fn setting(&self, name: usize) -> Option<&str> {
        self.settings.get(name)?.as_deref()
    }

    /// The finding if the server has too few replicas for `min-replicas-to-write`.
    pub(crate) fn refuses_writes(&self) -> Option<Finding> {
        let good: u32 = field(self.info.as_ref().ok()?, "min_slaves_good_slaves")?.parse().ok()?;
        // `INFO` has that field only if the setting is 1 or more. Few users may read the setting itself.
        let needed: u32 = self.setting(REPLICAS_TO_WRITE).map_or(Ok(1), str::parse).ok()?;
        (good < needed).then(|| {
            Finding::ok("min-replicas", format!("{good} replicas keep up, which is below `min-replicas-to-write`"))
                .matters(Severity::Unusable, "Redis refuses new locks until enough replicas are connected")
                .change("start the replicas, or lower `min-replicas-to-write`")
        })
    }

    fn persistence(&self, info: &str) -> Finding {
        const CHECK: &str = "persistence";
        let change = "set `appendonly yes` and `appendfsync always`";

        let (found, effect) = match (field(info, "aof_enabled"), self.setting(APPENDFSYNC), self.setting(SAVE)) {
            (Some("0"), _, Some("")) => {
                ("`appendonly no` and no `save`".to_owned(), "after a restart the server has forgotten every lock")
            }
            (Some("0"), _, _) => (
                "`appendonly no`".to_owned(),
                "after a restart the server has forgotten the locks that were taken since its last snapshot",
            ),
            (Some(_), Some("always"), _) => return Finding::ok(CHECK, "`appendonly yes`, `appendfsync always`"),
            (Some(_), Some(sync), _) => (
                format!("`appendonly yes`, `appendfsync {sync}`"),
                "if the host crashes, the server forgets the locks of the last moments",
            ),
            (Some(_), None, _) => {
                return Finding::unseen(CHECK, "`appendonly yes`; the server does not show `appendfsync` to this user");
            }
            (None, ..) => return Finding::unseen(CHECK, "the server does not tell whether it keeps its data"),
        };

        Finding::ok(CHECK, found).matters(Severity::Risk, effect).change(change).shown_by("restart-without-data")
    }

    fn cluster(&self) -> Vec<Finding> {
        if !self.is_in_cluster() {
            return Vec::new();
        }

        let Some(timeout) = self.setting(NODE_TIMEOUT).and_then(|text| text.parse().ok()) else {
            let message =
                "the server does not show `cluster-node-timeout` and `cluster-require-full-coverage` to this user";
            return vec![Finding::unseen("failover", message)];
        };
        let timeout = Duration::from_millis(timeout);
        let mut findings = vec![failover("cluster-node-timeout", timeout, "set `cluster-node-timeout 5000`")];

        if self.setting(FULL_COVERAGE) == Some("yes") {
            findings.push(
                Finding::ok("full-coverage", "`cluster-require-full-coverage yes`")
                    .matters(
                        Severity::Risk,
                        "while one master is down without a replacement, no lock of the cluster is available",
                    )
                    .change("set `cluster-require-full-coverage no`"),
            );
        }
        findings
    }

    fn is_in_cluster(&self) -> bool {
        self.info.as_ref().is_ok_and(|info| info::mode(info) == Some("cluster"))
    }
}

/// The finding about how soon a failover begins after the death of a master.
pub(super) fn failover(setting: &str, after: Duration, change: &str) -> Finding {
    let ttl = Ttl::DEFAULT.get();
    let found = Finding::ok("failover", format!("`{setting} {}`", after.as_millis()));
    if after <= ttl / 3 {
        return found;
    }
    let effect =
        format!("when the master dies, its replacement comes so late that holders lose leases of {} s", ttl.as_secs());
    found.matters(Severity::Risk, effect).change(change).shown_by("cut-off")
}

fn unseen_info(why: &str) -> Finding {
    Finding::unseen("info", why).change("allow `info` to see memory, persistence and replicas")
}

/// The finding about a replica; `None` for a master.
pub(crate) fn role(info: &str) -> Option<Finding> {
    (field(info, "role") == Some("slave")).then(|| {
        Finding::ok("role", "this Redis is a read-only replica")
            .matters(Severity::Unusable, "it can show locks, perhaps with a delay, but grants none")
            .change("name the master in the URL, or its sentinels: redis+sentinel://SENTINEL,…/SERVICE")
    })
}

/// What the server does when its memory is full.
///
/// Only a limit of 0 excuses a policy that evicts. Redis Enterprise, on which Redis Cloud runs, has a limit and reports
/// only the policy.
pub(crate) fn eviction(info: &str) -> Finding {
    match (field(info, "maxmemory"), field(info, "maxmemory_policy")) {
        (Some("0"), _) => Finding::ok("eviction", "`maxmemory 0`: no limit"),
        (_, Some("noeviction")) => Finding::ok("eviction", "`maxmemory-policy noeviction`"),
        (_, Some(policy)) => Finding::ok("eviction", format!("`maxmemory-policy {policy}`"))
            .matters(
                Severity::Risk,
                "this Redis evicts keys when its memory is full, including locks and the results of `once`, whose work \
                 then runs again",
            )
            .change("set `maxmemory-policy noeviction`, or use another Redis if this one is a cache that has to evict")
            .shown_by("restart-without-data"),
        (_, None) => unseen_eviction(),
    }
}

fn unseen_eviction() -> Finding {
    let effect = "if this Redis evicts keys, it drops locks and the results of `once` when its memory is full";
    Finding::cannot_see("eviction", "could not be checked, because the server does not show its policy", effect)
        .change("look up the eviction policy in the server's or your provider's settings; locks need `noeviction`")
}

fn nearly_full(info: &str) -> Option<Finding> {
    let number = |name| field(info, name)?.parse::<f64>().ok();
    let used = number("used_memory")?;
    let limit = number("maxmemory").filter(|limit| *limit > 0.0)?;
    let found = Finding::ok("memory", format!("{:.0} % of `maxmemory` is used", 100.0 * used / limit));
    let evicts = field(info, "maxmemory_policy") != Some("noeviction");
    Some(if used / limit < NEARLY_FULL || evicts {
        found
    } else if used >= limit {
        found
            .matters(Severity::Unusable, "the memory is full: locks are renewed and released, and none is taken")
            .change("raise `maxmemory`, or delete keys")
            .shown_by("store-is-full")
    } else {
        found
            .matters(Severity::Risk, "when the memory is full, Redis refuses new locks")
            .change("raise `maxmemory`")
            .shown_by("store-is-full")
    })
}

/// What a failover can lose. `wanted` is how many replicas must confirm a grant; `replaced`, whether anybody replaces a
/// dead master.
fn replicas(info: &str, wanted: u32, replaced: bool) -> Option<Finding> {
    let connected = connected(info)?;
    let found = Finding::ok("replicas", format!("{connected} connected, {wanted} must confirm a grant"));

    Some(match connected {
        _ if connected < wanted => found
            .matters(Severity::Unusable, "each claim fails, because too few replicas can confirm it")
            .change("start the missing replicas, or lower `replicas` in the URL"),
        0 if replaced => found
            .matters(Severity::Risk, "no server can take over when the master dies")
            .change("add a replica with `replicaof`"),
        0 => Finding::ok("replicas", "none"),
        _ if wanted == 0 => found
            .matters(Severity::Risk, "a failover can lose a grant that the replicas do not have yet")
            .change("add `replicas=1` to the URL, which makes it rarer; an ACL must allow `+wait` then")
            .shown_by("crash-before-replication"),
        _ if wanted < connected => found
            .matters(Severity::Risk, "a failover can promote a replica that has not confirmed the grant")
            .change(format!("`replicas={connected}` in the URL prevents it, but then each replica must run"))
            .shown_by("answered-by-the-other"),
        _ => found,
    })
}

fn connected(info: &str) -> Option<u32> {
    field(info, "connected_slaves")?.parse().ok()
}

/// The finding about a master of a cluster that does not answer.
pub(crate) fn unreachable(failure: &Failure) -> Finding {
    Finding::ok("reachable", failure.message())
        .matters(
            Severity::Unusable,
            "a master of the cluster is unreachable, so the locks in its slots are unavailable",
        )
        .change("start the server, or let its replica take over")
}
