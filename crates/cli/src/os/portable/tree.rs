//! Finds and signals the processes of a command, without a subreaper.
//!
//! They are the members of the command's process group, and the descendants of these and of this process. A process is
//! out of reach if it has left that group and lost its parent before the first listing.
//!
//! # Design
//!
//! **`ps` lists the processes, and only when there is something to signal or to wait for.** Rejected: the group alone.
//! In a script or a pipeline on a terminal, the command has none of its own.

use std::{
    collections::HashSet,
    io::{self, Read},
    os::unix::process::CommandExt,
    process::{ChildStdout, Command, Stdio},
    thread,
    time::Duration,
};

use fencepost::clock::{BootClock, Clock, Moment};
use nix::unistd::getsid;
use rustix::{
    event::{PollFd, PollFlags},
    io::Errno,
    process::{Pid, Signal, getpid, getppid, kill_process, kill_process_group, test_kill_process_group},
};

use super::{CHECK_EVERY, Timer, exists};
use crate::os::{self, Change, Pipes, group_of};

const LIST_WITHIN: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Tree {
    /// The number of the command, and of its group if it has one. `None` once an unrelated process can get it.
    command: Option<Pid>,
    /// The members that the last listing showed. They stay members when a signal ends their parents.
    members: Vec<Entry>,
    listed_at: Moment,
    /// Whether that listing has succeeded.
    is_listed: bool,
    /// Whether the members were listed for a TERM.
    is_ending: bool,
    limit: Option<Moment>,
}

impl Tree {
    pub(crate) fn of(command: Option<Pid>) -> Self {
        Self { command, ..Self::default() }
    }

    /// Changes nothing, because a daemon that has detached is out of reach here anyway.
    pub(crate) fn sparing(self, _programs: &'static [&'static str]) -> Self {
        self
    }

    /// The processes have detached, so no later listing finds them again once their parents have ended.
    pub(crate) fn spare(&mut self, processes: impl Iterator<Item = Pid>) {
        let spared = HashSet::<Pid>::from_iter(processes);
        self.members.retain(|member| !spared.contains(&member.pid));
    }

    pub(crate) fn has_only(&mut self, known: &[Pid]) -> bool {
        self.forget_ended();
        self.command.is_none() && self.members.iter().all(|member| known.contains(&member.pid))
    }

    /// A daemon may have escaped unseen.
    pub(crate) fn is_empty(&self) -> bool {
        false
    }

    pub(crate) fn return_by(&mut self, limit: Option<Moment>) {
        self.limit = limit;
    }

    pub(crate) fn next_change(&mut self) -> Change {
        self.forget_ended(); // before other processes get their pids
        match os::next_change() {
            Change::NoneLeft if self.has_orphans() => Change::Nothing,
            change => change,
        }
    }

    pub(crate) fn signal_group(&mut self, group: Pid, signal: Signal) {
        self.prepare(signal);
        let _ = kill_process_group(group, signal);
    }

    pub(crate) fn signal_all(&mut self, signal: Signal, meant: impl Fn(Option<Pid>) -> bool) -> usize {
        let is_listed = self.prepare(signal);
        if let Some(command) = self.command {
            if meant(Some(command)) {
                let _ = kill_process_group(command, signal);
            }
            if !is_listed && group_of(command) != Some(command) {
                let _ = kill_process(command, signal);
            }
        }
        let members = self.members.iter().filter(|member| meant(member.group));
        for outsider in members.clone().filter(|member| !self.is_in_group(member)) {
            let _ = kill_process(outsider.pid, signal);
        }
        members.count()
    }

    pub(crate) fn alive(&mut self) -> Vec<i32> {
        self.refresh();
        self.members.iter().map(|member| member.pid.as_raw_pid()).collect()
    }

    pub(crate) fn programs(&mut self) -> Vec<(Pid, String)> {
        self.refresh();
        self.members.iter().map(|member| (member.pid, member.program.clone())).collect()
    }

    fn has_orphans(&mut self) -> bool {
        self.forget_ended();
        if self.command.is_none() && self.members.is_empty() {
            return false;
        }
        // Only a listing distinguishes zombies from running processes.
        if BootClock.now().since(self.listed_at) < CHECK_EVERY || !self.refresh() || !self.members.is_empty() {
            return true;
        }
        // The listing can have missed a process that began meanwhile.
        let _ = self.command.take().map(|group| kill_process_group(group, Signal::KILL));
        false
    }

    fn forget_ended(&mut self) {
        self.command.take_if(|command| !exists(*command) && test_kill_process_group(*command) == Err(Errno::SRCH));
        self.members.retain(|member| exists(member.pid));
    }

    /// Finds the members before a signal can end their parents. Returns `false` if `ps` fails.
    fn prepare(&mut self, signal: Signal) -> bool {
        self.forget_ended();
        if signal == Signal::KILL {
            // No work may go on during the listing. After a TERM, the members are known well enough to kill them.
            let halt = if self.is_ending { Signal::KILL } else { Signal::STOP };
            let _ = self.command.map(|group| kill_process_group(group, halt));
            for process in self.members.iter().map(|member| member.pid).chain(self.command) {
                let _ = kill_process(process, halt);
            }
        }
        let is_listed = self.refresh();
        self.is_ending |= is_listed && signal == Signal::TERM;
        is_listed
    }

    /// Lists the members again. Returns `false` if `ps` fails or takes too long.
    fn refresh(&mut self) -> bool {
        let now = BootClock.now();
        // Reuses a recent listing. The end of `ps` wakes the guardian, which would otherwise start `ps` again and
        // again.
        if now.since(self.listed_at) < CHECK_EVERY {
            return self.is_listed;
        }

        let listing = list_by(self.limit.filter(|limit| now < *limit).unwrap_or(Moment::END));
        self.listed_at = BootClock.now();
        self.is_listed = listing.is_some();

        let Some(mut others) = listing else { return false };
        let known: HashSet<_> = self.members.drain(..).map(|member| (member.pid, member.started)).collect();
        let mut parents = HashSet::from([getpid()]);

        loop {
            let belongs = |entry: &mut Entry| {
                Some(entry.pid) == self.command
                    || self.is_in_group(entry)
                    || entry.parent.is_some_and(|parent| parents.contains(&parent))
                    || known.contains(&(entry.pid, entry.started.clone()))
            };

            let found: Vec<_> = others.extract_if(.., belongs).collect();
            if found.is_empty() {
                return true;
            }
            parents.extend(found.iter().map(|entry| entry.pid));
            self.members.extend(found);
        }
    }

    fn is_in_group(&self, entry: &Entry) -> bool {
        self.command.is_some() && entry.group == self.command
    }
}

pub(crate) fn adopt_orphans() -> io::Result<()> {
    Ok(())
}

pub(crate) fn is_out_of_sight() -> bool {
    false
}

/// POSIX doesn't show what another process does with a signal.
pub(crate) fn program_unprepared_for(_process: Pid, _signal: Signal) -> Option<String> {
    None
}

pub(crate) fn is_pending(_process: Pid, _signal: Signal) -> bool {
    false
}

/// Without a subreaper, the only child is the command.
pub(crate) fn next_to_reap() -> Option<(Pid, String)> {
    None
}

/// Without a subreaper, no orphan has this process as its parent, and a daemon is soon out of reach.
pub(crate) fn parent_of(_process: Pid) -> Option<Pid> {
    None
}

pub(crate) fn pipes_of(_process: Pid) -> Pipes {
    Pipes::default()
}

pub(crate) fn arguments_of(_process: Pid) -> Vec<String> {
    Vec::new()
}

pub(crate) fn siblings() -> impl Iterator<Item = Pid> {
    let children = list().into_iter().flatten().filter(|entry| entry.parent == getppid());
    children.map(|entry| entry.pid).filter(|pid| *pid != getpid())
}

/// Whether no shell could continue this job: no member has a parent in another group of the same session.
pub(super) fn is_job_orphaned() -> bool {
    let job = group_of(getpid());
    let is_in_session = |process: Pid| getsid(Some(nix::unistd::Pid::from_raw(process.as_raw_pid()))) == getsid(None);
    let members = list().into_iter().flatten().filter(|entry| entry.group == job);
    !members.filter_map(|member| member.parent).any(|parent| group_of(parent) != job && is_in_session(parent))
}

/// A process that has not ended.
struct Entry {
    pid: Pid,
    parent: Option<Pid>,
    group: Option<Pid>,
    /// The start time, which distinguishes the process from a later one with the same pid.
    started: String,
    program: String,
}

impl Entry {
    const COLUMNS: [&str; 6] = ["pid=", "ppid=", "pgid=", "stat=", "lstart=", "comm="];

    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split_ascii_whitespace();
        let [pid, parent, group] = std::array::from_fn(|_| Pid::from_raw(fields.next()?.parse::<i32>().ok()?.max(0)));
        let is_zombie = fields.next()?.starts_with('Z');
        // Such as `Sat Jan  2 03:00:00 2027`.
        let started = fields.by_ref().take(5).collect();
        // macOS prints the whole path.
        let program = Vec::from_iter(fields).join(" ").rsplit('/').next().unwrap_or_default().to_owned();
        (!is_zombie).then_some(Self { pid: pid?, parent, group, started, program })
    }
}

/// All processes of the machine.
fn list() -> Option<Vec<Entry>> {
    list_by(Moment::END)
}

fn list_by(limit: Moment) -> Option<Vec<Entry>> {
    let mut ps = Command::new("/bin/ps");
    ps.arg("-A").args(Entry::COLUMNS.into_iter().flat_map(|column| ["-o", column])).env_clear().process_group(0);
    let mut ps = ps.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().ok()?;
    let text = read_by(ps.stdout.take()?, limit.min(BootClock.now().after(LIST_WITHIN)));
    if text.is_none() {
        let _ = ps.kill(); // it is reaped like any other child
    }
    let text = text?;
    // While SIGCHLD is ignored, a blocking wait can last until all children have ended.
    while let Ok(None) = ps.try_wait() {
        thread::sleep(Duration::from_millis(1));
    }
    let all: Vec<_> = text.lines().filter_map(Entry::parse).filter(|entry| entry.pid != Pid::from_child(&ps)).collect();
    // In a pid namespace, `ps` can show the pids of another namespace. Such a listing is useless.
    all.iter().any(|entry| entry.pid == getpid() && entry.group == group_of(entry.pid)).then_some(all)
}

fn read_by(mut pipe: ChildStdout, limit: Moment) -> Option<String> {
    let mut text = Vec::new();
    rustix::io::ioctl_fionbio(&pipe, true).ok()?;
    while let Err(error) = pipe.read_to_end(&mut text) {
        if error.kind() != io::ErrorKind::WouldBlock || BootClock.now() >= limit {
            return None;
        }
        let _ = Timer.poll(vec![PollFd::new(&pipe, PollFlags::IN)], Some(limit));
    }
    String::from_utf8(text).ok()
}
