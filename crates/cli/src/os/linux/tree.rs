//! Finds and signals all descendants of this process.
//!
//! This process is a *subreaper*: an orphan becomes its child instead of init's, in whichever session or process group
//! the orphan is. So the tree below this process has all processes that the command started. It lacks only those that
//! another program started for the command (a service manager, `at`, a container engine).

use std::{
    collections::{HashMap, HashSet},
    fs, io,
    os::unix::fs::PermissionsExt,
    path::Path,
};

use fencepost::clock::Moment;
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use rustix::{
    io::Errno,
    process::{Pid, PidfdFlags, Signal},
};

use crate::os::{self, Change, Pipes, group_of};

/// `PF_FORKNOEXEC` among the flags of a process, which ps(1) shows as 1.
const FORKED_WITHOUT_EXEC: u32 = 0x40;

/// The processes of a command.
#[derive(Default)]
pub(crate) struct Tree {
    spared_programs: &'static [&'static str],
    spared: HashSet<Pid>,
}

impl Tree {
    pub(crate) fn of(_command: Option<Pid>) -> Self {
        Self::default()
    }

    /// Leaves out the daemons with these program names, and their descendants. A daemon is a process in another session.
    pub(crate) fn sparing(self, programs: &'static [&'static str]) -> Self {
        Self { spared_programs: programs, ..self }
    }

    /// From now on, leaves out these processes and their descendants.
    pub(crate) fn spare(&mut self, processes: impl Iterator<Item = Pid>) {
        self.spared.extend(processes);
    }

    /// Whether every descendant is spared, is one of the `known` processes, or is below one of those.
    ///
    /// Unlike a listing, it cannot miss a process that forks and exits: every descendant has an ancestor among the
    /// children, and a child that ends stays in their list until this process reaps it.
    pub(crate) fn has_only(&mut self, known: &[Pid]) -> bool {
        let children = own_children();
        !children.is_empty() && children.into_iter().all(|child| known.contains(&child) || self.spares(child))
    }

    /// Whether no descendant is left, not even a spared one.
    pub(crate) fn is_empty(&self) -> bool {
        own_children().is_empty()
    }

    /// Sets a moment by which any earlier search for processes must return. On Linux, a search never blocks, so this
    /// does nothing.
    pub(crate) fn return_by(&mut self, _limit: Option<Moment>) {}

    /// The next change of a child. Without a child, a subreaper has no descendant either.
    pub(crate) fn next_change(&mut self) -> Change {
        let spares_any = !self.spared.is_empty() || !self.spared_programs.is_empty();
        match os::next_change() {
            Change::Nothing if spares_any && self.has_only(&[]) => Change::NoneLeft,
            change => change,
        }
    }

    /// Signals a process group in one call, so that no member escapes by forking.
    pub(crate) fn signal_group(&mut self, group: Pid, signal: Signal) {
        let _ = rustix::process::kill_process_group(group, signal);
    }

    /// Sends `signal` to every descendant whose process group `meant` accepts. Returns the number of these descendants.
    ///
    /// It can miss processes that start during the call. To kill all, call it until [`Change::NoneLeft`].
    pub(crate) fn signal_all(&mut self, signal: Signal, meant: impl Fn(Option<Pid>) -> bool) -> usize {
        let mut reached = 0;
        self.walk(|parent, child| {
            if meant(group_of(child)) {
                // A process that is gone or has left the tree does not count. One that we may not signal counts.
                reached += usize::from(matches!(signal_one(parent, child, signal), Ok(()) | Err(Errno::PERM)));
            }
        });
        reached
    }

    /// The descendants that have not ended, or that /proc hides.
    pub(crate) fn alive(&mut self) -> Vec<i32> {
        let mut alive = Vec::new();
        self.walk(|_, child| {
            if stat(child).is_none_or(|stat| !stat.has_ended) {
                alive.push(child.as_raw_pid());
            }
        });
        alive
    }

    /// The processes that are [`alive`](Self::alive), with the names of their programs.
    pub(crate) fn programs(&mut self) -> Vec<(Pid, String)> {
        // A process has no name if it has just ended, or /proc hides it.
        let named = |pid| (pid, program_of(pid).unwrap_or_else(|| "unknown".into()));
        self.alive().into_iter().filter_map(Pid::from_raw).map(named).collect()
    }

    /// Visits every descendant once, along with its parent.
    fn walk(&self, mut visit: impl FnMut(Pid, Pid)) {
        if is_out_of_sight() {
            return;
        }

        let mut visited = HashSet::new();
        // One child that ends can hide another from the kernel's list for a moment (proc(5)).
        for _ in 0..2 {
            let families = Families::now();
            let mut seen = HashSet::new();
            let mut open = vec![rustix::process::getpid()];
            while let Some(parent) = open.pop() {
                for child in
                    families.children_of(parent).into_iter().filter(|child| seen.insert(*child) && !self.spares(*child))
                {
                    if visited.insert(child) {
                        visit(parent, child);
                    }
                    open.push(child);
                }
            }
        }
    }

    fn spares(&self, process: Pid) -> bool {
        let is_spared_daemon = || {
            program_of(process).is_some_and(|program| self.spared_programs.contains(&program.as_str()))
                && stat(process).is_some_and(|stat| !stat.has_ended)
                && os::is_in_our_session(process) == Some(false)
        };
        self.spared.contains(&process) || !self.spared_programs.is_empty() && is_spared_daemon()
    }
}

/// Makes this process the parent of all orphans below it.
pub(crate) fn adopt_orphans() -> io::Result<()> {
    Ok(rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?)
}

/// Whether /proc has the numbers of another pid namespace, as after `unshare --pid` alone. Its pids mean other
/// processes here.
pub(crate) fn is_out_of_sight() -> bool {
    fs::read_link("/proc/self").is_ok_and(|own| own != Path::new(&std::process::id().to_string()))
}

/// The program of the process, if it neither catches, ignores nor blocks `signal`. `None` also between a fork and its
/// `exec`, when the process still has its parent's name.
pub(crate) fn program_unprepared_for(process: Pid, signal: Signal) -> Option<String> {
    stat(process).filter(|stat| !stat.is_fresh_fork)?;
    let lacks_signal = |set| has_signal(process, set, signal) == Some(false);
    ["SigCgt:", "SigIgn:", "SigBlk:"].into_iter().all(lacks_signal).then(|| program_of(process))?
}

/// Whether `signal` was sent to the process, which has not handled it yet.
pub(crate) fn is_pending(process: Pid, signal: Signal) -> bool {
    has_signal(process, "ShdPnd:", signal) == Some(true)
}

/// The first child that has ended, and its program. It leaves the child to [`Tree::next_change`].
pub(crate) fn next_to_reap() -> Option<(Pid, String)> {
    let ended = waitid(Id::All, WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT).ok()?;
    let child = Pid::from_raw(ended.pid()?.as_raw()).filter(|_| !is_out_of_sight())?;
    Some((child, program_of(child)?))
}

pub(crate) fn parent_of(process: Pid) -> Option<Pid> {
    stat(process)?.parent
}

/// Finds none if the system does not show the process's descriptors.
pub(crate) fn pipes_of(process: Pid) -> Pipes {
    let folder = format!("/proc/{}/fd", process.as_raw_pid());
    let pipe_at =
        |link: &Path| fs::read_link(link).ok()?.to_str()?.strip_prefix("pipe:[")?.strip_suffix(']')?.parse().ok();
    // The permissions of a link show whether its descriptor is open for writing (proc_pid_fd(5)).
    let is_written = |link: &fs::DirEntry| link.metadata().is_ok_and(|link| link.permissions().mode() & 0o200 != 0);
    let written = fs::read_dir(&folder).into_iter().flatten().flatten().filter(is_written);
    Pipes {
        stdin: pipe_at(&Path::new(&folder).join("0")),
        written: written.filter_map(|link| pipe_at(&link.path())).collect(),
    }
}

/// The command line of the process, which is empty if the system does not show it.
pub(crate) fn arguments_of(process: Pid) -> Vec<String> {
    let line = fs::read(format!("/proc/{}/cmdline", process.as_raw_pid())).unwrap_or_default();
    String::from_utf8_lossy(&line).split_terminator('\0').map(str::to_owned).collect()
}

/// The other children of the process that started this one.
pub(crate) fn siblings() -> impl Iterator<Item = Pid> {
    let children = rustix::process::getppid().map(|parent| Families::now().children_of(parent));
    children.into_iter().flatten().filter(|child| *child != rustix::process::getpid())
}

fn own_children() -> Vec<Pid> {
    if is_out_of_sight() { Vec::new() } else { Families::now().children_of(rustix::process::getpid()) }
}

/// Whether this `set` in the status of the process has `signal`. `None` if the system does not show it.
fn has_signal(process: Pid, set: &str, signal: Signal) -> Option<bool> {
    let status = fs::read(format!("/proc/{}/status", process.as_raw_pid())).ok()?;
    let status = String::from_utf8_lossy(&status);
    let digits = status.lines().find_map(|line| line.strip_prefix(set))?;
    let mask = u128::from_str_radix(digits.trim(), 16).ok()?;
    Some((mask >> (signal.as_raw() - 1)) & 1 == 1)
}

/// The children of each process.
enum Families {
    /// From the list that the kernel keeps for each process.
    Listed,
    /// From the parent that each process names, for kernels without such lists (`CONFIG_PROC_CHILDREN`).
    Gathered(HashMap<Pid, Vec<Pid>>),
}

impl Families {
    fn now() -> Self {
        if Path::new("/proc/thread-self/children").exists() { Self::Listed } else { Self::gathered() }
    }

    fn gathered() -> Self {
        let mut families: HashMap<_, Vec<_>> = HashMap::new();
        for (pid, stat) in processes() {
            if let Some(parent) = stat.parent {
                families.entry(parent).or_default().push(pid);
            }
        }
        Self::Gathered(families)
    }

    fn children_of(&self, pid: Pid) -> Vec<Pid> {
        match self {
            Self::Listed => listed_children_of(pid),
            Self::Gathered(families) => families.get(&pid).cloned().unwrap_or_default(),
        }
    }
}

/// Signals `child` only if it is still the process that the walk found below `parent`.
/// An unrelated process may have got its number since.
fn signal_one(parent: Pid, child: Pid, signal: Signal) -> Result<(), Errno> {
    let descriptor = rustix::process::pidfd_open(child, PidfdFlags::empty())?;
    let this = rustix::process::getpid();
    let above = || stat(child).and_then(|stat| stat.parent);
    // A child of this process keeps its number until it is reaped here, also where `hidepid` hides it.
    if parent != this && !above().is_some_and(|above| above == parent || above == this) {
        return Err(Errno::SRCH);
    }
    rustix::process::pidfd_send_signal(descriptor, signal)
}

fn listed_children_of(pid: Pid) -> Vec<Pid> {
    let tasks = format!("/proc/{}/task", pid.as_raw_pid());
    let mut children = Vec::new();
    for task in fs::read_dir(tasks).into_iter().flatten().flatten() {
        let list = fs::read_to_string(task.path().join("children")).unwrap_or_default();
        children.extend(list.split_ascii_whitespace().filter_map(pid_from));
    }
    children
}

pub(super) struct Stat {
    pub(super) has_ended: bool,
    /// Whether it has neither called `exec`, nor used a tick of CPU time, nor gone to sleep as a subshell does.
    is_fresh_fork: bool,
    pub(super) parent: Option<Pid>,
    #[cfg_attr(not(feature = "serve"), expect(dead_code, reason = "only the service reads it"))]
    pub(super) session: i32,
    /// In clock ticks since the boot.
    #[cfg_attr(not(feature = "serve"), expect(dead_code, reason = "only the service reads it"))]
    pub(super) started: u64,
}

/// All processes that this one can see.
pub(super) fn processes() -> impl Iterator<Item = (Pid, Stat)> {
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|process| {
        let pid = process.file_name().to_str().and_then(pid_from)?;
        Some((pid, stat(pid)?))
    })
}

pub(super) fn stat(pid: Pid) -> Option<Stat> {
    let stat = fs::read(format!("/proc/{}/stat", pid.as_raw_pid())).ok()?;
    // The program's name stands in brackets and may hold anything: brackets, spaces, and a character that the kernel
    // has cut in two.
    let stat = String::from_utf8_lossy(&stat);
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_ascii_whitespace();
    let state = fields.next()?;
    let parent = fields.next()?;
    let session = fields.nth(1)?.parse().ok()?;
    let flags: u32 = fields.nth(2)?.parse().ok()?;
    let user_ticks = fields.nth(4)?;
    let threads = fields.nth(5)?;
    let started = fields.nth(1)?.parse().ok()?;
    // The state is that of the first thread. Another one can still run, or hang in the kernel.
    let has_ended = matches!(state, "Z" | "X") && matches!(threads, "0" | "1");
    let is_fresh_fork = flags & FORKED_WITHOUT_EXEC != 0 && user_ticks == "0" && state != "S";
    Some(Stat { has_ended, is_fresh_fork, parent: pid_from(parent), session, started })
}

fn program_of(process: Pid) -> Option<String> {
    let name = fs::read(format!("/proc/{}/comm", process.as_raw_pid())).ok()?;
    Some(String::from_utf8_lossy(name.trim_ascii_end()).into_owned())
}

fn pid_from(text: &str) -> Option<Pid> {
    text.parse().ok().and_then(Pid::from_raw)
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_zombie_is_not_alive() {
        // The kernel cuts this name within a character.
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("резервирование");
        std::os::unix::fs::symlink("/bin/sleep", &program).unwrap();
        let mut child = Command::new(program).arg("1000").stdin(Stdio::null()).spawn().unwrap();
        let pid = child.id().try_into().unwrap();
        assert!(Tree::of(None).alive().contains(&pid));
        child.kill().unwrap();
        let ended = rustix::process::WaitIdOptions::EXITED | rustix::process::WaitIdOptions::NOWAIT;
        rustix::process::waitid(rustix::process::WaitId::Pid(Pid::from_raw(pid).unwrap()), ended).unwrap();
        assert!(!Tree::of(None).alive().contains(&pid));
        // Both ways to find a child find it.
        for families in [Families::Listed, Families::gathered()] {
            let children = families.children_of(rustix::process::getpid());
            assert!(children.contains(&Pid::from_raw(pid).unwrap()), "{children:?}");
        }
        child.wait().unwrap();
    }

    #[test]
    #[ignore = "needs Python"]
    fn a_process_is_alive_until_its_last_thread_has_ended() {
        let script = "import ctypes, threading, time
threading.Thread(target=time.sleep, args=[30]).start()
ctypes.CDLL(None).pthread_exit(0)";
        let mut child = Command::new("python3").args(["-c", script]).spawn().unwrap();
        let pid = child.id().try_into().unwrap();
        while !fs::read_to_string(format!("/proc/{pid}/stat")).unwrap().contains(") Z ") {
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        let is_alive = Tree::of(None).alive().contains(&pid);
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(is_alive);
    }
}
