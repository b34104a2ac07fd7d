//! Watches the programs that a command has left in the background, and tells its work from daemons.
//!
//! # Design
//!
//! **A process is work unless it has detached into a session of its own.** Work keeps the lock, as under flock(1), and
//! the run fails if it has to be stopped. Daemons such as Gradle's never end, so they are stopped without a failure.
//! Rejected: failing for every leftover, which would fail those builds; ending idle processes, since a backup can wait
//! for hours.
//!
//! **GnuPG's daemons belong to no line of a crontab.** The first `gpg` starts them, and every other `gpg` of the user
//! connects to them. So once they have detached, they neither keep a lock nor get a signal, however their line ends.
//! They do not pile up, since each keyring has one of each. Rejected: TERM without KILL, after which a new `gpg` has to
//! wait.
//!
//! **Other known agents are no work.** Each `ssh-agent` is private to its line, and never ends. Agents stay while any
//! other process is left, since that may need them.

use std::{fmt, time::Duration};

use fencepost::clock::Moment;
use rustix::process::Pid;
use serde::{Deserialize, Serialize};

use crate::{os, output::display};

/// The programs that a line leaves running if they have detached into a session of their own.
pub(crate) const SHARED_DAEMONS: &[&str] = &["dirmngr", "gpg-agent", "keyboxd", "scdaemon"];
/// GnuPG's daemons count as the line's own agents while they have not detached.
const AGENTS: [&str; 5] = ["dirmngr", "gpg-agent", "keyboxd", "scdaemon", "ssh-agent"];
/// A process that outlives the shell by less, such as that of `> >(logger)`, is not worth a note.
const FIRST_LOOK_AFTER: Duration = Duration::from_millis(100);
const LOOK_EVERY: Duration = Duration::from_secs(1);
const MAX_NAMES: usize = 5;

/// What a process is to the command that has left it behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Kind {
    Work,
    Daemon,
    Agent,
}

impl Kind {
    /// `None` if the process is gone.
    pub(crate) fn of(pid: Pid, program: &str) -> Option<Self> {
        Some(match os::is_in_our_session(pid)? {
            _ if AGENTS.contains(&program) => Self::Agent,
            true => Self::Work,
            false => Self::Daemon,
        })
    }
}

/// Some running programs, in the order of their kinds. The list is empty if the system does not show them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Programs(Vec<Program>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Program {
    kind: Kind,
    name: String,
    pid: i32,
}

impl Programs {
    pub(crate) fn of(processes: Vec<(Pid, String)>) -> Self {
        let program =
            |(pid, name): (Pid, String)| Some(Program { kind: Kind::of(pid, &name)?, name, pid: pid.as_raw_pid() });
        let mut programs = Vec::from_iter(processes.into_iter().filter_map(program));
        programs.sort();
        programs.dedup_by(|next, kept| next.name == kept.name);
        programs.truncate(MAX_NAMES);
        Self(programs)
    }

    pub(crate) fn have_work(&self) -> bool {
        self.first_kind() == Kind::Work
    }

    pub(crate) fn are_agents(&self) -> bool {
        self.first_kind() == Kind::Agent
    }

    /// The programs that count as work, each with the id of one of its processes.
    pub(crate) fn work(&self) -> String {
        let work = self.0.iter().filter(|program| program.kind == Kind::Work);
        listed(work.map(|Program { name, pid, .. }| format!("{name} (pid {pid})")).collect())
    }

    fn first_kind(&self) -> Kind {
        self.0.first().map_or(Kind::Work, |program| program.kind)
    }
}

impl fmt::Display for Programs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&listed(self.0.iter().map(|program| program.name.clone()).collect()))
    }
}

fn listed(names: Vec<String>) -> String {
    if names.is_empty() { "unknown programs".into() } else { display::harmless(&names.join(", ")) }
}

/// Decides when the guardian lists the programs, and when it ends those that nobody waits for.
pub(crate) struct Background {
    pub(crate) look_at: Moment,
    /// The last kind that keeps the lock.
    awaited: Kind,
    grace: Duration,
    idle_since: Option<Moment>,
}

impl Background {
    pub(crate) fn new(awaited: Kind, grace: Duration) -> Self {
        Self { look_at: Moment::default(), awaited, grace, idle_since: None }
    }

    /// Records that the command has ended.
    pub(crate) fn begin(&mut self, now: Moment) {
        self.look_at = now.after(FIRST_LOOK_AFTER);
    }

    /// Records a listing, and returns whether no awaited program has been left for the grace time. That takes at least
    /// two listings, since one can miss a process that is starting.
    pub(crate) fn observe(&mut self, programs: &Programs, now: Moment) -> bool {
        let is_idle = programs.first_kind() > self.awaited;
        self.look_at = now.after(if is_idle { self.grace.clamp(FIRST_LOOK_AFTER, LOOK_EVERY) } else { LOOK_EVERY });
        let since = self.idle_since.filter(|_| is_idle);
        self.idle_since = is_idle.then_some(since.unwrap_or(now));
        since.is_some_and(|since| now.since(since) >= self.grace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agents_end_when_they_have_been_alone_for_the_grace_time() {
        let mut background = Background::new(Kind::Daemon, 2 * LOOK_EVERY);
        let all = AGENTS.join(" ");
        let with_work = format!("{all} tar");
        let listings = ["gpg-agent", &all, &with_work, "", "", "", &all, &all, "ssh-agent"];
        let ended = listings.iter().position(|names| {
            let processes = names.split_whitespace().map(|name| (rustix::process::getpid(), name.to_owned()));
            background.observe(&Programs::of(processes.collect()), background.look_at)
        });
        assert_eq!(ended, Some(listings.len() - 1));
    }
}
