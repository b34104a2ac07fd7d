//! Watches the programs that a crontab's line has left in the background.
//!
//! # Design
//!
//! **GnuPG's daemons belong to no line.** The first `gpg` starts them, and every other `gpg` of the user connects to
//! them. So once they have detached, they neither keep a lock nor get a signal, however their line ends. They do not
//! pile up, since each keyring has one of each. Rejected: TERM without KILL, after which a new `gpg` has to wait.
//!
//! **Other known agents are no work.** Each `ssh-agent` is private to its line, and never ends. Agents stay while any
//! other process is left, since that may need them. Rejected: ending idle processes, since a backup can wait for hours.

use std::{collections::BTreeSet, fmt, time::Duration};

use fencepost::clock::Moment;
use serde::{Deserialize, Serialize};

use crate::output::display;

/// The programs that a line leaves running if they have detached into a session of their own.
pub(crate) const SHARED_DAEMONS: &[&str] = &["dirmngr", "gpg-agent", "keyboxd", "scdaemon"];
/// GnuPG's daemons count as the line's own agents while they have not detached.
const AGENTS: [&str; 5] = ["dirmngr", "gpg-agent", "keyboxd", "scdaemon", "ssh-agent"];
/// A process that outlives the shell by less, such as that of `> >(logger)`, is not worth a note.
const FIRST_LOOK_AFTER: Duration = Duration::from_millis(100);
const LOOK_EVERY: Duration = Duration::from_secs(1);
const MAX_NAMES: usize = 5;

/// The names of some running programs. Agents come last.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Programs(Vec<String>);

impl Programs {
    pub(crate) fn of(names: BTreeSet<String>) -> Self {
        let mut names = Vec::from_iter(names);
        names.sort_by_key(|name| is_agent(name));
        names.truncate(MAX_NAMES);
        Self(names)
    }

    pub(crate) fn are_agents(&self) -> bool {
        self.0.first().is_some_and(|name| is_agent(name))
    }
}

impl fmt::Display for Programs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            f.write_str("unknown programs")
        } else {
            f.write_str(&display::harmless(&self.0.join(", ")))
        }
    }
}

fn is_agent(name: &str) -> bool {
    AGENTS.contains(&name)
}

/// Decides when the guardian lists the programs, and when it ends the agents.
pub(crate) struct Background {
    pub(crate) look_at: Moment,
    grace: Duration,
    only_agents_since: Option<Moment>,
}

impl Background {
    pub(crate) fn new(grace: Duration) -> Self {
        Self { look_at: Moment::default(), grace, only_agents_since: None }
    }

    /// Records that the shell has ended.
    pub(crate) fn begin(&mut self, now: Moment) {
        self.look_at = now.after(FIRST_LOOK_AFTER);
    }

    /// Records a listing, and returns whether only agents have been left for the grace time. That takes at least two
    /// listings, since one can miss a process that is starting.
    pub(crate) fn observe(&mut self, programs: &Programs, now: Moment) -> bool {
        self.look_at = now.after(LOOK_EVERY);
        let since = self.only_agents_since.filter(|_| programs.are_agents());
        self.only_agents_since = programs.are_agents().then_some(since.unwrap_or(now));
        since.is_some_and(|since| now.since(since) >= self.grace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agents_end_when_they_have_been_alone_for_the_grace_time() {
        let mut background = Background::new(2 * LOOK_EVERY);
        let all = AGENTS.join(" ");
        let with_work = format!("{all} tar");
        let listings = ["gpg-agent", &all, &with_work, "", "", "", &all, &all, "ssh-agent"];
        let ended = listings.iter().position(|names| {
            let programs = Programs::of(names.split_whitespace().map(str::to_owned).collect());
            background.observe(&programs, background.look_at)
        });
        assert_eq!(ended, Some(listings.len() - 1));
    }
}
