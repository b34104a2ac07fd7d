//! Each check produces a [`Finding`], which says what was found, what harm it can do, and what to change.

// # Design
//
// **A finding is data, and a warning is a finding.** [`Store::diagnose`](crate::store::Store::diagnose) returns all
// findings; a store that warns when it is opened logs one of the same. Rejected: a text for the log and another one
// for `fencepost doctor`, which would soon say different things.
//
// **A store that cannot read what decides its class says so,** with [`Finding::cannot_see`] or an error. So a script
// that asks for correctness never gets a yes because a permission was missing.

use std::{fmt, ops::RangeInclusive};

use serde::Serialize;

use crate::{capabilities::Class, quorum::Quorum};

/// A difference of clocks, in milliseconds, that NTP would not allow.
const CLOCKS_APART: u64 = 1000;

/// How much a finding matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// The setting is safe.
    Ok,
    /// The client could not see it, most often for lack of a permission.
    Unseen,
    /// A fault can cost more than it has to. The class stays the same.
    Risk,
    /// The store can lose an acknowledged grant, so it serves efficiency only.
    Efficiency,
    /// Clients cannot take locks.
    Unusable,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The stable name of the check.
    pub check: &'static str,
    /// `ok`, `unseen`, `risk`, `efficiency` (the store can lose a grant, and is good for efficiency only) or
    /// `unusable`.
    pub severity: Severity,
    /// The server, if there are several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
    /// The setting that the check found.
    pub found: String,
    /// The harm that the setting can cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub effect: Option<String>,
    /// What to change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<String>,
    /// The scenario that shows the effect. Run it with `fencepost lab run`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scenario: Option<&'static str>,
    /// Set by [`denies_names`](Self::denies_names).
    #[doc(hidden)]
    #[serde(skip)]
    pub only_some_names: bool,
}

impl Finding {
    /// A finding without a problem.
    pub fn ok(check: &'static str, found: impl Into<String>) -> Self {
        let found = found.into();
        Self {
            check,
            severity: Severity::Ok,
            server: None,
            found,
            effect: None,
            change: None,
            scenario: None,
            only_some_names: false,
        }
    }

    /// A finding for a setting that the client could not read, with the reason.
    pub fn unseen(check: &'static str, why: impl Into<String>) -> Self {
        Self { severity: Severity::Unseen, ..Self::ok(check, why) }
    }

    /// A finding for a setting that decides the class and that the client could not read. `effect` is the harm if it is
    /// set wrongly.
    pub fn cannot_see(check: &'static str, why: impl Into<String>, effect: impl Into<String>) -> Self {
        Self::ok(check, why).matters(Severity::Unseen, effect)
    }

    /// A finding for a client that may not use the whole namespace, on a server that can permit single names.
    #[doc(hidden)]
    pub fn denies_names(check: &'static str, found: impl Into<String>) -> Self {
        let effect = "this client can take only the locks that its permissions name, if there are any";
        Self { only_some_names: true, ..Self::ok(check, found).matters(Severity::Unusable, effect) }
    }

    /// Whether this is a [`denies_names`](Self::denies_names).
    #[doc(hidden)]
    pub fn may_allow_some_names(&self) -> bool {
        self.only_some_names
    }

    /// Whether this finding leaves it open if the store can lose a grant. That is so for
    /// [`cannot_see`](Self::cannot_see), which names an effect, and not for [`unseen`](Self::unseen).
    pub fn hides_class(&self) -> bool {
        self.severity == Severity::Unseen && self.effect.is_some()
    }

    /// Sets the severity, and the harm that the setting can cause.
    #[must_use]
    pub fn matters(self, severity: Severity, effect: impl Into<String>) -> Self {
        Self { severity, effect: Some(effect.into()), ..self }
    }

    /// What to change.
    #[must_use]
    pub fn change(self, change: impl Into<String>) -> Self {
        Self { change: Some(change.into()), ..self }
    }

    /// Sets the laboratory's scenario that shows the effect.
    #[must_use]
    pub fn shown_by(self, scenario: &'static str) -> Self {
        Self { scenario: Some(scenario), ..self }
    }

    /// Sets the server that the finding is about, if there are several.
    #[must_use]
    pub fn on(self, server: impl Into<String>) -> Self {
        Self { server: Some(server.into()), ..self }
    }

    /// Whether something can go wrong.
    pub fn is_problem(&self) -> bool {
        self.severity > Severity::Unseen
    }
}

/// One line for the log: the setting, what can happen, and what to change.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.found)?;
        if let Some(effect) = &self.effect {
            write!(f, ": {effect}")?;
        }
        if let Some(change) = &self.change {
            write!(f, "; {change}")?;
        }
        Ok(())
    }
}

/// What a SQL store has found out about one of the user's strict tables. Only the CLI can word the command for it.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableCheck {
    /// An installation would change nothing.
    UpToDate,
    /// The table needs a refresh.
    Outdated {
        /// Its name, as `fence-table` takes it.
        table: String,
        /// The column of its fences.
        column: String,
        /// The role that may refresh it, on a server where tables have one.
        owner: Option<String>,
    },
    /// The client could not check a table, and this text says which and why.
    Unchecked(String),
}

/// The class that these findings leave to a store of the `declared` class. `None` if clients cannot take locks.
pub fn class(declared: Class, findings: &[Finding]) -> Option<Class> {
    match findings.iter().map(|finding| finding.severity).max() {
        Some(Severity::Unusable) => None,
        Some(Severity::Efficiency) => Some(Class::Efficiency),
        _ if findings.iter().any(Finding::hides_class) => Some(Class::Efficiency),
        _ => Some(declared),
    }
}

/// Compares the clocks, for a store that ends leases by its wall clock. The server reported the time `there` during the
/// local interval `here`. Both are in milliseconds since 1970.
pub fn clocks(there: u64, here: RangeInclusive<u64>) -> Finding {
    let apart = here.start().saturating_sub(there).max(there.saturating_sub(*here.end()));
    let found = Finding::ok("clock", format!("the clocks of the server and of this host are {apart} ms apart"));
    if apart < CLOCKS_APART {
        return found;
    }
    found
        .matters(Severity::Risk, "when somebody sets the server's clock right, leases end early or late by as much")
        .change("let NTP keep the clocks of both hosts")
}

/// The finding for a store that needs one primary, if several of the URL's `servers` take writes. A client goes to the
/// next one as soon as the first is slow.
pub fn several_primaries(servers: &[String], advice: &str) -> Option<Finding> {
    (servers.len() > 1).then(|| {
        Finding::ok("primaries", format!("several servers take writes: {}", servers.join(", ")))
            .matters(Severity::Efficiency, "clients that reach different ones hold the same lock at the same time")
            .change(advice)
    })
}

/// Like [`voters`], but also checks that the `named` servers of the URL can all belong to this cluster of `count`
/// voters. If the one that answered runs alone, the others certainly don't.
pub fn voters_of(named: usize, count: usize) -> Finding {
    if named <= count.max(1) {
        return voters(count);
    }
    if count > 1 {
        let found = format!("the URL names {named} servers, but the cluster has {count} voters");
        return Finding::cannot_see("servers", found, "if one belongs to another cluster, both grant the same lock")
            .change("name each server of one cluster once");
    }
    Finding::ok("servers", format!("the URL names {named} servers, but the one that answered has no other voter"))
        .matters(Severity::Efficiency, "clients that reach different servers hold the same lock at the same time")
        .change("let the servers form one cluster, or name only one of them")
}

/// In place of [`voters_of`], if the URL names several servers and the client cannot read the members of the cluster.
pub fn unseen_voters(why: impl Into<String>) -> Finding {
    Finding::cannot_see("servers", why, "if the servers of the URL are not one cluster, each of them grants the lock")
        .change("run `doctor` as a user who may read the members of the cluster")
}

/// Judges the number of voting servers, for a store that decides by majority.
pub fn voters(count: usize) -> Finding {
    let found = Finding::ok("servers", format!("{count} servers that vote"));
    match (count, Quorum::of(count).and_then(|quorum| quorum.objection())) {
        (0 | 1, _) => Finding::ok("servers", "one server")
            .matters(Severity::Risk, "if it loses its disk, grants are lost and fences repeat")
            .change("run three servers")
            .shown_by("restart-without-data"),
        (_, Some(objection)) => found.matters(Severity::Risk, objection).change("run three or five servers"),
        (_, None) => found,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_servers_than_the_cluster_has_cannot_be_judged() {
        assert_eq!([2, 3, 4].map(|named| voters_of(named, 3).severity), [Severity::Ok, Severity::Ok, Severity::Unseen]);
    }

    #[test]
    fn the_worst_finding_decides_the_class() {
        let with = |severity| Finding::ok("x", "y").matters(severity, "z");
        let after = |findings: &[Finding]| class(Class::Correctness, findings);
        assert_eq!(after(&[]), Some(Class::Correctness));
        assert_eq!(after(&[with(Severity::Risk), Finding::unseen("x", "y")]), Some(Class::Correctness));
        assert_eq!(after(&[with(Severity::Efficiency), with(Severity::Risk)]), Some(Class::Efficiency));
        assert_eq!(after(&[with(Severity::Unusable), with(Severity::Efficiency)]), None);
        assert_eq!(after(&[with(Severity::Risk), Finding::cannot_see("x", "y", "z")]), Some(Class::Efficiency));
        assert_eq!(class(Class::Efficiency, &[]), Some(Class::Efficiency));
    }
}
