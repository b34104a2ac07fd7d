//! Sorts the processes that a command has left behind into work, daemons and agents.
//!
//! # Design
//!
//! **A process is work unless it has detached into a session of its own.** Rejected: telling work by its activity,
//! since a backup can wait for hours.
//!
//! **A process that only daemons feed is part of them.** The `ssh -W` of a jump host, or a `tee` for a daemon's log,
//! stays in the session, but cannot end before the daemon that holds the other end of its stdin.
//!
//! **Shared daemons belong to no command.** The first `gpg` or `ssh` starts them, and those of other jobs connect to
//! them. They do not pile up, since each keyring and each control socket has one. Rejected: TERM without KILL, after
//! which a new `gpg` has to wait.
//!
//! **Each `ssh-agent` is private to its command.** It never ends by itself, so every run would leave one more, with its
//! keys.

use rustix::process::Pid;
use serde::{Deserialize, Serialize};

use crate::os::{self, Pipes, tree};

pub(crate) const GNUPG_DAEMONS: &[&str] = &["dirmngr", "gpg-agent", "keyboxd", "scdaemon"];

/// What a process is to the command that has left it behind. An earlier kind has more claim to the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Kind {
    Work,
    Daemon,
    /// An `ssh-agent`, or one of GnuPG's daemons that has not detached.
    Agent,
    /// One of GnuPG's daemons, or the master that ssh leaves with `ControlPersist`.
    Shared,
}

/// A running process of the command.
#[derive(Debug)]
pub(crate) struct Leftover {
    pub(crate) pid: Pid,
    pub(crate) program: String,
    pub(crate) kind: Kind,
    /// `None` if the system does not show it.
    pub(crate) parent: Option<Pid>,
    is_detached: bool,
}

/// Finds the kind of each process, given its id and its program. Leaves out those that are gone.
pub(crate) fn classify(processes: Vec<(Pid, String)>) -> Vec<Leftover> {
    let mut all = Vec::from_iter(processes.into_iter().filter_map(|(pid, program)| Leftover::of(pid, program)));
    if !all.iter().any(Leftover::is_daemon) {
        return all;
    }
    // A server can have many descriptors, so they are read only if there is work that it may feed.
    let has_work = all.iter().any(|process| process.kind == Kind::Work);
    let pipes_of = |process: &Leftover| if has_work { tree::pipes_of(process.pid) } else { Pipes::default() };
    let pipes = Vec::from_iter(all.iter().map(pipes_of));

    // Each pass follows at least one more link of a chain, such as that of several jump hosts.
    for _ in 0..all.len() {
        let mut has_changed = false;
        for index in 0..all.len() {
            let own = all[index].kind;
            let owner = all[index].kind_of_parent(&all).or_else(|| kind_of_writers(index, &all, &pipes));
            if let Some(kind) = owner.filter(|kind| *kind != own && own != Kind::Shared) {
                all[index].kind = kind;
                has_changed = true;
            }
        }
        if !has_changed {
            break;
        }
    }
    all
}

impl Leftover {
    /// Judges the process by itself, without its parent or its input. `None` if it is gone.
    pub(crate) fn of(pid: Pid, program: String) -> Option<Self> {
        let is_detached = !os::is_in_our_session(pid)?;
        let is_gnupg = GNUPG_DAEMONS.contains(&program.as_str());
        let kind = if is_detached && (is_gnupg || is_ssh_master(pid, &program)) {
            Kind::Shared
        } else if is_gnupg || program == "ssh-agent" {
            Kind::Agent
        } else if is_detached {
            Kind::Daemon
        } else {
            Kind::Work
        };
        Some(Self { pid, program, kind, parent: tree::parent_of(pid), is_detached })
    }

    fn is_daemon(&self) -> bool {
        matches!(self.kind, Kind::Daemon | Kind::Shared)
    }

    /// A daemon's children are part of it, except those that it had started in our session before it detached.
    fn kind_of_parent(&self, all: &[Self]) -> Option<Kind> {
        let parent = all.iter().find(|parent| Some(parent.pid) == self.parent && parent.is_daemon())?;
        (self.is_detached || !parent.is_detached).then_some(parent.kind)
    }
}

/// The kind of the daemons that write to the stdin of the work at `index`, unless anything else can write to it too.
fn kind_of_writers(index: usize, all: &[Leftover], pipes: &[Pipes]) -> Option<Kind> {
    let stdin = pipes[index].stdin.filter(|_| all[index].kind == Kind::Work)?;
    let writers = all.iter().zip(pipes).filter(|(_, its)| its.written.contains(&stdin)).map(|(writer, _)| writer);
    if writers.clone().all(Leftover::is_daemon) { writers.map(|writer| writer.kind).min() } else { None }
}

/// Such a master changes its command line to `ssh: SOCKET [mux]`, or to `ssh: [stopped mux]`. Other detached clients,
/// such as the tunnel of `ssh -f`, keep theirs.
fn is_ssh_master(pid: Pid, program: &str) -> bool {
    program == "ssh" && tree::arguments_of(pid).first().is_some_and(|title| title.trim_end().ends_with("mux]"))
}
