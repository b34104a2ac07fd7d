//! Tells whether a process that has ended has left descendants behind, which may still work under its locks (O5).
//!
//! # Design
//!
//! **A holder marks itself with a number that all its descendants inherit.** The *mark* is the soft limit
//! `RLIMIT_LOCKS`, which Linux hasn't enforced since 2.4.25 (getrlimit(2)). It survives `fork`, `exec`, `setsid` and
//! the end of the parent, and every user can read it in `/proc`. Rejected: a descriptor, which Python's `subprocess`
//! closes; a variable, which a program with threads cannot set safely; counting every process that could be an orphan
//! of the holder, as the private service does. That service sees who has adopted it, but another client cannot tell a
//! holder's orphans from its siblings, such as the other workers of a web server.
//!
//! **A descendant that takes locks itself refines the mark instead of replacing it.** A mark has four digits of 16
//! bits, and a holder changes only the first one whose bits are all set. If there is none, it keeps the mark that it
//! has inherited. Two holders with the same mark are safe, since each then counts the other's descendants as its own.

use std::{
    fs,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use fencepost_core::{fork::PerProcess, process::Process};
use rustix::{
    io::Errno,
    process::{Resource, Rlimit, WaitId, WaitIdOptions, getrlimit, setrlimit, waitid},
};

const DIGIT_BITS: u32 = 16;

/// These programs lose the mark, because `pam_limits` resets their limits. They stay alive until their command ends.
const RESET_LIMITS: [&str; 4] = ["sudo", "su", "runuser", "doas"];

/// The mark of this process. The first call sets it.
pub(crate) fn mark() -> u64 {
    static MARK: PerProcess<u64> = PerProcess::new(|| {
        let inherited = getrlimit(Resource::Locks);
        let mark = refined(inherited.current.unwrap_or(u64::MAX), std::process::id());
        let _ = setrlimit(Resource::Locks, Rlimit { current: Some(mark), ..inherited }); // or the inherited one counts
        getrlimit(Resource::Locks).current.unwrap_or(u64::MAX)
    });
    *MARK.get()
}

/// Whether all children of this process have its mark. That is certain once it has had no child after setting it.
pub(crate) fn all_are_marked() -> bool {
    static WAS_CHILDLESS: PerProcess<AtomicBool> = PerProcess::new(AtomicBool::default);
    let was_childless = WAS_CHILDLESS.get();
    if !was_childless.load(Relaxed) {
        mark();
        let only_look = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        was_childless.fetch_or(matches!(waitid(WaitId::All, only_look), Err(Errno::CHILD)), Relaxed);
    }
    was_childless.load(Relaxed)
}

/// Whether it is certain that no descendant of `holder` runs, which has ended and had this `mark`.
pub(crate) fn have_ended(holder: &Process, mark: u64) -> bool {
    let Some(started) = holder.as_str().rsplit(' ').next().and_then(|ticks| ticks.parse().ok()) else { return false };
    // The mount option `hidepid` hides process 1, and would also hide a child that runs as another user.
    let sees_all = Stat::of(1).is_some();
    // One pass can miss the child of a process that forks and ends meanwhile.
    sees_all && (0..2).all(|_| running_since(started).is_some_and(|younger| !may_have_descendant(&younger, mark)))
}

fn may_have_descendant(younger: &[Stat], mark: u64) -> bool {
    let may_have_mark = |process: &Stat| match soft_limit(process.pid) {
        Some(limit) => descends_from(limit, mark),
        None => Stat::of(process.pid).is_some(), // otherwise it has ended since the listing
    };
    // An orphan's new parent is an ancestor of the holder, and therefore older.
    let may_be_orphan = |process: &Stat| younger.iter().all(|other| other.pid != process.parent);
    let may_have_lost_mark = |process: &Stat| RESET_LIMITS.contains(&process.name.as_str()) && may_be_orphan(process);
    younger.iter().any(|process| may_have_mark(process) || may_have_lost_mark(process))
}

/// How many bits at the end of `mark` its descendants may change.
fn free_bits(mark: u64) -> u32 {
    mark.trailing_ones() / DIGIT_BITS * DIGIT_BITS
}

fn refined(inherited: u64, pid: u32) -> u64 {
    let Some(shift) = free_bits(inherited).checked_sub(DIGIT_BITS) else { return inherited };
    inherited - (u64::from(1 + pid % 0xFFFF) << shift)
}

fn descends_from(limit: u64, mark: u64) -> bool {
    (limit ^ mark).checked_shr(free_bits(mark)).unwrap_or(0) == 0
}

fn soft_limit(pid: u32) -> Option<u64> {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
    match limits.lines().find_map(|line| line.strip_prefix("Max file locks"))?.split_ascii_whitespace().next()? {
        "unlimited" => Some(u64::MAX),
        number => number.parse().ok(),
    }
}

/// The running processes that started at the clock tick `since` or later.
fn running_since(since: u64) -> Option<Vec<Stat>> {
    let pids = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    Some(pids.filter_map(Stat::of).filter(|process| process.started >= since).collect())
}

/// Some fields of `/proc/PID/stat`.
struct Stat {
    pid: u32,
    name: String,
    parent: u32,
    /// In clock ticks since the boot.
    started: u64,
}

impl Stat {
    /// `None` if the process has ended.
    fn of(pid: u32) -> Option<Self> {
        let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
        let fields: Vec<_> = fields.split_ascii_whitespace().collect();
        let [state, parent, .., threads, _, started] = *fields.get(..20)? else { return None };
        // The state is that of the first thread, and another one can still run.
        if matches!(state, "Z" | "X") && matches!(threads, "0" | "1") {
            return None;
        }
        Some(Self { pid, name: name.to_owned(), parent: parent.parse().ok()?, started: started.parse().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn o5_descendants_at_any_depth_keep_the_mark_and_siblings_lack_it() {
        for inherited in [u64::MAX, 1024, 0xFFFF] {
            let mut marks = vec![inherited];
            for pid in [7, 0xFFFF, 0xFFFE, 4_194_303, 8, 9] {
                let mark = refined(marks[marks.len() - 1], pid);
                assert!(marks.iter().all(|ancestor| descends_from(mark, *ancestor) && mark <= *ancestor));
                marks.push(mark);
            }
        }
        let [holder, sibling] = [7, 8].map(|pid| refined(u64::MAX, pid));
        assert!([sibling, refined(sibling, 7), u64::MAX].iter().all(|other| !descends_from(*other, holder)));
    }
}
