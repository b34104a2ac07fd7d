//! What only Linux has: timers that count a suspend, namespaces, descriptors for processes, and positions in a
//! directory that outlast a process.

use std::{
    ffi::{OsStr, OsString},
    fs,
    io::{self, Seek, SeekFrom},
    mem::MaybeUninit,
    os::{fd::OwnedFd, unix::ffi::OsStrExt},
    path::Path,
};

use rustix::{
    event::{PollFd, PollFlags, poll},
    fs::RawDir,
    io::Errno,
    process::{Pid, PidfdFlags, pidfd_open},
    time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec},
};

use crate::{clock::Moment, process::Life};

/// A kernel timer on the boot clock.
pub(crate) struct Timer(OwnedFd);

impl Timer {
    pub(crate) fn new() -> Option<Self> {
        rustix::time::timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC).ok().map(Self)
    }

    pub(crate) fn arm(&self, at: Moment) {
        // Zero would disarm it; the end of time is more seconds than the kernel takes.
        let nanos = at.as_nanos().clamp(1, i64::MAX as u64);
        let it_value = Timespec { tv_sec: (nanos / 1_000_000_000) as _, tv_nsec: (nanos % 1_000_000_000) as _ };
        let once = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value };
        // The call fails only for a malformed time, and this one is valid.
        let _ = rustix::time::timerfd_settime(&self.0, TimerfdTimerFlags::ABSTIME, &once);
    }

    /// Returns `false` if the timer cannot be read.
    pub(crate) fn wait(&self) -> bool {
        let mut expirations = [0; 8];
        matches!(rustix::io::read(&self.0, &mut expirations), Ok(_) | Err(Errno::INTR))
    }
}

/// By how many seconds a time namespace shifts the boot clock.
pub(crate) fn clock_shift() -> Option<i64> {
    let offsets = fs::read_to_string("/proc/self/timens_offsets").ok()?;
    offsets.split_ascii_whitespace().skip_while(|word| *word != "boottime").nth(1)?.parse().ok()
}

/// The text of this [`Process`](crate::process::Process), or `None` if `/proc` cannot be relied on.
pub(crate) fn describe_process() -> Option<String> {
    let pid = std::process::id();
    // If /proc belongs to an outer pid namespace, `/proc/PID` describes some other process. `NSpid` reveals that,
    // because it then lists our pid in each of the namespaces.
    let status = String::from_utf8_lossy(&fs::read("/proc/self/status").ok()?).into_owned();
    let numbers = status.lines().find_map(|line| line.strip_prefix("NSpid:"))?;
    if numbers.trim() != pid.to_string() {
        return None;
    }
    let boot = super::boot_id().ok()?;
    let namespaces = namespace("pid")?;
    let times = namespace("time").unwrap_or_default(); // Linux 5.5 has none
    Some(format!("{boot} {namespaces} {times} {pid} {}", start_of(pid)?))
}

/// The number in a link such as `pid:[4026531836]`.
fn namespace(kind: &str) -> Option<String> {
    let link = fs::read_link(format!("/proc/self/ns/{kind}")).ok()?;
    Some(link.to_str()?.strip_prefix(kind)?.strip_prefix(":[")?.strip_suffix(']')?.to_owned())
}

/// The start time of a process, in clock ticks since the boot.
fn start_of(pid: u32) -> Option<String> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    // The start time is the 20th field after the program's name, which is in parentheses and can contain some itself.
    let behind_name = stat.rsplit(|byte| *byte == b')').next()?;
    std::str::from_utf8(behind_name).ok()?.split_ascii_whitespace().nth(19).map(str::to_owned)
}

pub(crate) fn life(pid: u32, start: &str) -> Life {
    let Some(number) = i32::try_from(pid).ok().and_then(Pid::from_raw) else { return Life::Unknown };
    let process = match pidfd_open(number, PidfdFlags::empty()) {
        Ok(process) => process,
        Err(Errno::SRCH) => return Life::Ended,
        Err(_) => return Life::Unknown,
    };
    let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
    // A zombie still has its pid, but its descriptor is already readable.
    let has_ended = poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&at_once)) == Ok(1);
    let is_another = start_of(pid).is_some_and(|found| found != start);
    if has_ended || is_another { Life::Ended } else { Life::Runs(process) }
}

/// Reads up to `most` names of a directory from `position` on, and returns them with the position to continue from.
/// Position zero is the start, and is returned again at the end.
///
/// # Errors
/// If the directory cannot be read.
pub fn names_from(directory: &Path, position: u64, most: usize) -> io::Result<(Vec<OsString>, u64)> {
    let mut directory = fs::File::open(directory)?;
    // If the position is of another file system, this can fail, and the names are the first ones.
    let _ = directory.seek(SeekFrom::Start(position));
    let mut buffer = [MaybeUninit::uninit(); 8192];
    let mut entries = RawDir::new(&directory, &mut buffer);
    let mut names = Vec::new();
    while let Some(entry) = entries.next() {
        let entry = entry?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        names.extend((name != "." && name != "..").then(|| name.to_owned()));
        if names.len() == most {
            return Ok((names, entry.next_entry_cookie()));
        }
    }
    Ok((names, 0))
}
