//! Signals that pause, wake and kill processes, and the switch that only pretends faults.

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use crate::stop::Stop;

/// Sends a signal to a process that the laboratory started.
///
/// # Errors
/// [`Stop::NotInstalled`] if the process has ended.
pub(crate) fn signal(pid: Option<u32>, signal: Signal) -> Result<(), Stop> {
    kill_process(running(pid)?, signal).map_err(refused)
}

/// Sends a signal to a process and to its process group.
///
/// # Errors
/// As [`signal`].
pub(crate) fn signal_group(leader: Option<u32>, signal: Signal) -> Result<(), Stop> {
    kill_process_group(running(leader)?, signal).map_err(refused)
}

/// Waits until a process has stopped, a moment after the signal.
///
/// # Errors
/// [`Stop::Ineffective`] if the process keeps running.
pub(crate) fn stands_still(pid: Option<u32>) -> Result<(), Stop> {
    for _ in 0..1000 {
        if state(pid) == "stands still" {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Err(Stop::Ineffective("the process runs on".to_owned()))
}

/// Whether a process runs, as the kernel lists it.
pub(crate) fn state(pid: Option<u32>) -> &'static str {
    let stat = pid.and_then(|pid| std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()).unwrap_or_default();
    // The state comes after the name, which is in brackets and can have any characters.
    match stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next()) {
        Some('T' | 't') => "stands still",
        Some(_) => "runs",
        None => "has ended",
    }
}

fn running(pid: Option<u32>) -> Result<Pid, Stop> {
    let pid = pid.and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
    pid.ok_or_else(|| Stop::NotInstalled("the process does not run".to_owned()))
}

fn refused(error: rustix::io::Errno) -> Stop {
    Stop::NotInstalled(format!("the signal was refused: {error}"))
}

/// Whether the laboratory makes the faults of a scenario.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Faults {
    /// It makes them.
    #[default]
    Made,
    /// It does nothing, and reports success.
    Pretended,
}
