//! A slow disk: `strace` delays a process whenever it waits for the disk.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use crate::{lan::Place, patience::happens_within, process::KilledOnDrop};

/// The slow disk of one process. Dropping it ends the delay.
#[derive(Debug)]
pub struct SlowDisk {
    _strace: KilledOnDrop,
}

impl SlowDisk {
    /// Makes each `fdatasync` of this process take so much longer.
    pub fn of(pid: Option<u32>, delay: Duration) -> Result<Self, String> {
        Self::delaying("fdatasync", &[], pid.ok_or("the process does not run")?, delay)
    }

    /// Makes each write to the log of transactions take so much longer, in Redis, etcd, ZooKeeper, or MySQL with
    /// `log-bin=binlog`. These servers answer a change only after that write, also if they do not wait for the disk.
    pub fn of_log(pid: Option<u32>, delay: Duration) -> Result<Self, String> {
        let pid = pid.ok_or("the process does not run")?;
        let open = fs::read_dir(format!("/proc/{pid}/fd")).map_err(|error| error.to_string())?;
        let logs: Vec<_> =
            open.flatten().flat_map(|file| fs::read_link(file.path())).filter(|file| is_log(file)).collect();
        if logs.is_empty() {
            return Err("the server has opened no log of transactions yet".to_owned());
        }
        Self::delaying("write", &logs, pid, delay)
    }

    /// Delays a system call on these files, or on all if the list is empty.
    fn delaying(call: &str, files: &[PathBuf], pid: u32, delay: Duration) -> Result<Self, String> {
        let mut strace = Command::new("strace");
        strace.args(["-f", "-qq", "-o", "/dev/null", "-e", &format!("trace={call}"), "-e"]);
        strace.arg(format!("inject={call}:delay_enter={}", delay.as_micros())).args(["-p", &pid.to_string()]);
        strace.args(files.iter().flat_map(|file| [Path::new("-P"), file]));
        strace.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let child = Place::default().spawn(&mut strace, "KILL");
        let child = child.map_err(|error| format!("strace cannot be run, install the package strace: {error}"))?;
        let mut strace = KilledOnDrop(child);
        happens_within(Duration::from_secs(5), || {
            is_traced(pid) || strace.0.try_wait().is_ok_and(|ended| ended.is_some())
        });
        if !is_traced(pid) {
            return Err("strace may not trace another process here: that needs the right to ptrace it".to_owned());
        }
        Ok(Self { _strace: strace })
    }

    /// Whether this process has a slow disk.
    pub fn is_of(pid: Option<u32>) -> bool {
        pid.is_some_and(is_traced)
    }
}

/// Knows the logs of Redis, etcd, ZooKeeper and MySQL, in this order.
fn is_log(file: &Path) -> bool {
    let path = file.to_string_lossy();
    path.ends_with(".aof") || path.ends_with(".wal") || path.contains("/version-2/log.") || path.contains("/binlog.0")
}

/// Whether all threads of the process are traced.
fn is_traced(pid: u32) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{pid}/task")) else { return false };
    let traced = |status: String| status.lines().any(|line| line.starts_with("TracerPid:") && !line.ends_with("\t0"));
    threads.flatten().all(|thread| fs::read_to_string(thread.path().join("status")).is_ok_and(traced))
}
