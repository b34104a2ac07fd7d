//! Follows the programs that a command has left in the background: when to list them, and whether they have failed.
//!
//! # Design
//!
//! **Failed work gives the run its exit code and its alarm, and changes nothing else.** A lost upload looks just like a
//! keep-alive loop that ends with 1 because its script is gone. So the command's own success still decides what is
//! stored, what is repeated, and which daemons survive. Rejected: guessing helpers by their program or their code.
//!
//! **Only work that a listing has shown can fail the run, and other failures get a warning.** A script that kills its
//! helper as it exits leaves an orphan for a moment, whose exit code means nothing, but so does an upload that is
//! refused at once. Rejected: counting every orphan, since many helpers exit with 1 after TERM.
//!
//! **Work that ends as if it had been asked to has not failed.** Other work may have ended it, or closed its pipe. KILL
//! does count, because that is how the kernel ends an upload that runs out of memory. A signal that a process has
//! already handled leaves no trace, so a script has to wait for a helper that then takes long and exits with an error.
//! Rejected: excusing all work that has a handler, as every program in Go or Node does; tracing, which breaks `sudo`.

use std::{collections::HashMap, fmt, time::Duration};

use fencepost::clock::Moment;
use rustix::process::{Pid, Signal, getpid};
use serde::{Deserialize, Serialize};

use super::kinds::{Kind, Leftover};
use crate::{os::tree, output::display};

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

    pub(crate) fn have_daemon(&self) -> bool {
        self.0.iter().any(|program| program.kind == Kind::Daemon)
    }

    /// The programs of one kind, each with the id of one of its processes.
    pub(crate) fn with_pids(&self, kind: Kind) -> String {
        let programs = self.0.iter().filter(|program| program.kind == kind);
        listed(programs.map(|Program { name, pid, .. }| format!("{name} (pid {pid})")).collect())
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

/// Background work that has failed by itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Failed {
    pub(crate) program: String,
    /// Its exit code; 128+n after signal n.
    pub(crate) code: u8,
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} exited with {}", display::harmless(&self.program), self.code)
    }
}

/// What the guardian remembers from one listing to the next.
pub(crate) struct Background {
    pub(crate) look_at: Moment,
    /// The guardian waits for processes of this kind, and of those that [`Kind`] lists before it.
    awaited: Kind,
    idle_since: Option<Moment>,
    /// The guardian learns only the exit codes of its own children, and a parent answers for the other processes.
    children: HashMap<Pid, Child>,
    /// The first awaited child that has failed.
    pub(crate) failed: Option<Failed>,
    /// The last child that has failed before a listing showed it, and when.
    unlisted: Option<(Failed, Moment)>,
}

/// An orphan that a listing has shown.
enum Child {
    Awaited {
        program: String,
    },
    NotAwaited,
    /// Somebody had sent it a signal to end it.
    Dismissed,
}

impl Background {
    pub(crate) fn new(awaited: Kind) -> Self {
        let look_at = Moment::default();
        Self { look_at, awaited, idle_since: None, children: HashMap::new(), failed: None, unlisted: None }
    }

    /// Brings the next listing forward, but never puts off one that is still to come.
    pub(crate) fn look_soon(&mut self, now: Moment) {
        let soon = now.after(LOOK_SOON);
        self.look_at = if self.look_at > now { self.look_at.min(soon) } else { soon };
    }

    /// Notes the children that have not handled a signal to end yet. On a busy machine, a helper may not even have seen
    /// the script's signal.
    pub(crate) fn note_dismissed(&mut self, processes: impl Iterator<Item = Pid>) {
        for process in processes {
            let is_pending = |signal| tree::is_pending(process, signal);
            if DISMISSALS.into_iter().chain([Signal::KILL]).any(is_pending)
                && tree::parent_of(process) == Some(getpid())
            {
                self.children.insert(process, Child::Dismissed);
            }
        }
    }

    /// Notes the children whose failure would fail the run.
    pub(crate) fn remember(&mut self, processes: &[Leftover]) {
        let children = processes.iter().filter(|process| process.parent == Some(getpid()));
        self.note_dismissed(children.clone().map(|child| child.pid));
        for process in children {
            if matches!(self.children.get(&process.pid), Some(Child::Dismissed)) {
                continue;
            }
            if process.kind <= self.awaited {
                self.children.insert(process.pid, Child::Awaited { program: process.program.clone() });
            } else {
                self.children.insert(process.pid, Child::NotAwaited);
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

    /// Forgets a child that has ended, and notes its failure. `last_name` is its program, if the system has shown that.
    pub(crate) fn note_end(&mut self, child: Pid, last_name: Option<String>, code: u8, now: Moment) {
        let listed = self.children.remove(&child);
        // Shells and the JVM handle such a signal, and then exit with the same code.
        let ended_by = |signal: Signal| i32::from(code) == 128 + signal.as_raw();
        if code == 0 || DISMISSALS.into_iter().any(ended_by) {
            return;
        }
        match listed {
            Some(Child::Awaited { program }) => {
                self.failed.get_or_insert(Failed { program, code });
            }
            Some(Child::NotAwaited | Child::Dismissed) => {}
            None if ended_by(Signal::KILL) => {} // so close to the script's end, that is its `kill -9`
            None => {
                let program = last_name.unwrap_or_else(|| "a program".into());
                self.unlisted = Some((Failed { program, code }, now));
            }
        }
    }

    /// Keeps an earlier failure only if it has just happened, as that of an upload in the script's last line.
    pub(crate) fn note_end_of_command(&mut self, now: Moment) {
        self.unlisted.take_if(|(_, at)| now.since(*at) > LOOK_SOON);
    }

    /// Work that has failed too close to the command's end to tell it from a helper that the command has killed.
    pub(crate) fn failed_early(&self) -> Option<Failed> {
        self.unlisted.as_ref().map(|(failed, _)| failed.clone())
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

    #[test]
    fn a_failure_before_the_commands_end_is_reported_only_if_it_has_just_happened() {
        for (before_the_end, is_reported) in [(LOOK_SOON, true), (2 * LOOK_SOON, false)] {
            let mut background = Background::new(Kind::Work);
            background.note_end(getpid(), None, 3, Moment::default());
            background.note_end_of_command(Moment::default().after(before_the_end));
            assert_eq!(background.failed_early().is_some(), is_reported);
            assert!(background.failed.is_none());
        }
    }
}
