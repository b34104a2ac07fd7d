//! Follows the programs that a command has left in the background: when to list them, and whether they have failed.
//!
//! # Design
//!
//! **Only work that a listing has shown can fail the run.** A script that kills its helper as it exits leaves an orphan
//! for a moment, whose exit code means nothing. Rejected: counting every orphan, since many helpers exit with 1 after
//! TERM.
//!
//! **Work that ends as if it had been asked to has not failed.** Other work may have ended it, or closed its pipe. KILL
//! does count, because that is how the kernel ends an upload that runs out of memory.

use std::{collections::HashMap, fmt, time::Duration};

use fencepost::clock::Moment;
use rustix::process::{Pid, Signal, WaitStatus, getpid};
use serde::{Deserialize, Serialize};

use super::kinds::{Kind, Leftover};
use crate::{
    os::{self, tree},
    output::display,
};

/// A process that outlives the shell by less, such as that of `> >(logger)`, is not worth a note.
const LOOK_SOON: Duration = Duration::from_millis(100);
const LOOK_EVERY: Duration = Duration::from_secs(1);
const MAX_NAMES: usize = 5;
/// The signals that end a process whose work is no longer wanted.
const DISMISSALS: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::PIPE, Signal::TERM];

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
    pub(crate) fn of(processes: Vec<Leftover>) -> Self {
        let program = |left: Leftover| Program { kind: left.kind, name: left.program, pid: left.pid.as_raw_pid() };
        let mut programs = Vec::from_iter(processes.into_iter().map(program));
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

/// Awaited work that has failed by itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Failed {
    pub(crate) program: String,
    /// Its exit code; 128+n after signal n.
    pub(crate) code: u8,
}

/// What the guardian remembers from one listing to the next.
pub(crate) struct Background {
    pub(crate) look_at: Moment,
    /// The guardian waits for processes of this kind, and of those that [`Kind`] lists before it.
    awaited: Kind,
    idle_since: Option<Moment>,
    /// The guardian learns only the exit codes of its own children, and a parent answers for the other processes.
    children: HashMap<Pid, Child>,
}

/// An orphan that a listing has shown.
enum Child {
    Awaited {
        program: String,
    },
    /// Somebody had sent it a signal to end it.
    Dismissed,
}

impl Background {
    pub(crate) fn new(awaited: Kind) -> Self {
        Self { look_at: Moment::default(), awaited, idle_since: None, children: HashMap::new() }
    }

    /// Brings the next listing forward, but never puts off one that is still to come.
    pub(crate) fn look_soon(&mut self, now: Moment) {
        let soon = now.after(LOOK_SOON);
        self.look_at = if self.look_at > now { self.look_at.min(soon) } else { soon };
    }

    /// Notes the children whose failure would fail the run.
    pub(crate) fn remember(&mut self, processes: &[Leftover]) {
        for process in processes.iter().filter(|process| process.parent == Some(getpid())) {
            let was_dismissed = matches!(self.children.get(&process.pid), Some(Child::Dismissed));
            // On a busy machine, a helper may not even have seen the script's signal yet.
            let is_pending = |signal| tree::is_pending(process.pid, signal);
            if was_dismissed || DISMISSALS.into_iter().chain([Signal::KILL]).any(is_pending) {
                self.children.insert(process.pid, Child::Dismissed);
            } else if process.kind <= self.awaited {
                self.children.insert(process.pid, Child::Awaited { program: process.program.clone() });
            } else {
                self.children.remove(&process.pid);
            }
        }
    }

    /// Records a listing. Returns for how long no awaited program has been left, once two listings agree on that, since
    /// one can miss a process that is starting.
    pub(crate) fn observe(&mut self, programs: &Programs, now: Moment) -> Option<Duration> {
        let is_idle = programs.first_kind() > self.awaited;
        self.look_at = now.after(if is_idle { LOOK_SOON } else { LOOK_EVERY });
        let since = self.idle_since.filter(|_| is_idle);
        self.idle_since = is_idle.then_some(since.unwrap_or(now));
        since.map(|since| now.since(since))
    }

    /// Forgets a child that has ended, and returns its failure if that counts.
    pub(crate) fn failure_of(&mut self, child: Pid, status: WaitStatus) -> Option<Failed> {
        let Child::Awaited { program } = self.children.remove(&child)? else { return None };
        let code = os::exit_code(status);
        // Shells and the JVM handle such a signal, and then exit with the same code.
        let was_dismissed = DISMISSALS.iter().any(|signal| i32::from(code) == 128 + signal.as_raw());
        (code != 0 && !was_dismissed).then_some(Failed { program, code })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::running::kinds;

    #[test]
    fn agents_are_idle_from_the_second_listing_in_a_row_without_work() {
        let mut background = Background::new(Kind::Daemon);
        let all = "dirmngr gpg-agent keyboxd scdaemon ssh-agent";
        let with_work = format!("{all} tar");
        let idle_for = ["gpg-agent", &with_work, all, "", all, all, "ssh-agent"].map(|names| {
            let processes = names.split_whitespace().map(|name| (getpid(), name.to_owned()));
            background.observe(&Programs::of(kinds::classify(processes.collect())), background.look_at)
        });
        assert_eq!(idle_for, [None, None, None, None, None, Some(LOOK_SOON), Some(2 * LOOK_SOON)]);
    }
}
