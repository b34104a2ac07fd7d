//! Tells whether the parent of this process has left processes behind.
//!
//! # Design
//!
//! **It looks among the children of the process that has adopted this one.** The kernel gives all orphans of the parent
//! to that process, however they were started. It does not record where an orphan came from, so each one counts that
//! may be the parent's. Rejected: a list in the parent, since Node announces neither `execSync` nor grandchildren.

use std::fs;

use rustix::process::{Pid, getppid};

use super::tree::{Stat, processes, stat};
use crate::os::is_in_our_unit;

/// The process that has started this one.
pub(crate) struct Parent {
    pid: Pid,
    stat: Stat,
}

impl Parent {
    /// Call it while the parent lives. `None` if this process cannot see the others.
    pub(crate) fn find() -> Option<Self> {
        // The mount option `hidepid` hides process 1, and would also hide a child that runs under `sudo`.
        stat(Pid::INIT)?;
        let pid = getppid()?;
        Some(Self { pid, stat: stat(pid)? })
    }

    /// Whether the parent and its descendants have ended, except those that have the arguments of this process.
    pub(crate) fn has_ended_with_descendants(&self) -> bool {
        // One pass can miss the child of a process that forks and ends meanwhile.
        (0..2).all(|_| getppid().is_some_and(|adopter| adopter != self.pid && self.has_no_orphan_below(adopter)))
    }

    fn has_no_orphan_below(&self, adopter: Pid) -> bool {
        let (older, younger): (Vec<_>, Vec<_>) = processes().partition(|(_, stat)| stat.started < self.stat.started);
        let this = rustix::process::getpid();
        // A descendant is in the parent's session or in a new one. Each service of systemd has its own control group.
        let may_descend = |pid: Pid, stat: &Stat| {
            stat.session == self.stat.session
                || (older.iter().all(|(_, old)| old.session != stat.session) && is_in_our_unit(pid))
        };
        let is_orphan = |stat: &Stat| !stat.has_ended && [Some(adopter), Some(self.pid)].contains(&stat.parent);
        // A list without this process is incomplete. If the adopter has ended meanwhile, the orphans have moved.
        younger.iter().any(|(pid, _)| *pid == this)
            && getppid() == Some(adopter)
            && !younger
                .iter()
                .any(|(pid, stat)| is_orphan(stat) && may_descend(*pid, stat) && arguments(*pid) != arguments(this))
    }
}

/// The command line without the program's path.
fn arguments(pid: Pid) -> Vec<u8> {
    let line = fs::read(format!("/proc/{}/cmdline", pid.as_raw_pid())).unwrap_or_default();
    line.into_iter().skip_while(|byte| *byte != 0).collect()
}
