//! Changes the clocks of one process, a server or a client, by a small preloaded library.
//!
//! # Design
//!
//! **Each clock is changed where its reader reads it.** A preloaded library changes the wall clock and stops the
//! monotonic clock; the clock trait of Fencepost makes a slow clock. A program in Go asks no library but the kernel's
//! vDSO, and finds it in the auxiliary vector on its stack after the preloaded libraries have started. So our library
//! puts a vDSO of its own there. Rejected: time namespaces, which have no wall clock and whose offsets are fixed when a
//! process enters; setting the clock of the machine; a tracer that answers for the kernel, which needs the vDSO gone
//! and slows each reading.

use std::{
    fs,
    os::unix::fs::{FileExt, PermissionsExt},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use tempfile::{NamedTempFile, TempDir};

use crate::shared::Shared;

/// The position of each clock's offset in the mapped file.
const WALL: u64 = 0;
const SLEPT: u64 = 8;

/// A wall clock for child processes. It runs at the speed of the machine's clock, with an offset that tests can change.
/// Tests can also set back the monotonic clock of these processes, as if the machine had been suspended.
#[derive(Debug)]
pub struct WallClock {
    offset: NamedTempFile,
    library: Arc<Library>,
}

/// The preloaded library, in a directory that goes with it.
#[derive(Debug)]
struct Library {
    _directory: TempDir,
    path: PathBuf,
}

impl WallClock {
    /// Creates a clock without an offset.
    pub fn new() -> Result<Self, String> {
        // All clocks that exist at the same time share one library.
        static LIBRARY: Shared<Library> = Shared::new();
        let library = LIBRARY.try_get(build)?;
        let offset = NamedTempFile::new().map_err(|error| error.to_string())?;
        // Servers that refuse to run as root read the file as another user.
        readable(offset.path(), 0o644)?;
        let clock = Self { offset, library };
        clock.stand_apart(0)?;
        clock.have_slept(Duration::ZERO)?;
        Ok(clock)
    }

    /// Sets the clock this many seconds ahead of the machine's clock, or behind it if the number is negative.
    pub fn stand_apart(&self, seconds: i64) -> Result<(), String> {
        self.put(WALL, seconds.checked_mul(1_000_000_000).ok_or("no clock can be that wrong")?)
    }

    /// Makes the monotonic clock lag by `span` in total. Other clocks stay, since `CLOCK_BOOTTIME` counts the time of a
    /// suspension.
    pub fn have_slept(&self, span: Duration) -> Result<(), String> {
        self.put(SLEPT, i64::try_from(span.as_nanos()).map_err(|_| "no machine sleeps that long")?)
    }

    /// The offset from the machine's clock, in nanoseconds.
    pub fn apart(&self) -> Result<i64, String> {
        let mut nanos = [0; 8];
        self.offset.as_file().read_exact_at(&mut nanos, WALL).map_err(|error| error.to_string())?;
        Ok(i64::from_ne_bytes(nanos))
    }

    fn put(&self, at: u64, nanos: i64) -> Result<(), String> {
        // Overwrites the file in place, since a server that reads the mapped file while it is empty would be killed.
        self.offset.as_file().write_all_at(&nanos.to_ne_bytes(), at).map_err(|error| error.to_string())
    }

    /// Whether this process reads the time from this clock. A statically linked program does not.
    pub fn governs(&self, pid: u32) -> bool {
        let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap_or_default();
        maps.contains(&*self.offset.path().to_string_lossy())
    }

    /// Makes `command` run on this clock.
    pub fn govern(&self, command: &mut Command) {
        command.env("LD_PRELOAD", &self.library.path).env("WALL_CLOCK_OFFSET", self.offset.path());
    }
}

fn build() -> Result<Library, String> {
    let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
    let source = directory.path().join("skew.c");
    let library = directory.path().join("skew.so");
    fs::write(&source, include_str!("wall_clock/skew.c")).map_err(|error| error.to_string())?;
    let mut compiler = Command::new("cc");
    compiler.args(["-O2", "-shared", "-fPIC", "-o"]).arg(&library).arg(&source).stdin(Stdio::null());
    compiler.env("TMPDIR", directory.path()); // an interrupted compiler can leave its files behind
    let output = compiler.output().map_err(|error| format!("no C compiler, install the package gcc: {error}"))?;
    if output.status.success() {
        readable(directory.path(), 0o755)?;
        readable(&library, 0o755)?;
        Ok(Library { _directory: directory, path: library })
    } else {
        Err(format!("the C compiler failed: {}", String::from_utf8_lossy(&output.stderr)))
    }
}

fn readable(path: &Path, mode: u32) -> Result<(), String> {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EtcdCluster, RedisServer};

    #[test]
    #[ignore = "needs Redis, gcc"]
    fn a_server_on_a_clock_of_its_own_jumps_with_it() {
        let clock = Arc::new(WallClock::new().expect("a C compiler"));
        let server = RedisServer::start_on(&clock);
        let seconds = || server.seconds().expect("it answers");
        let before = seconds();
        clock.stand_apart(3600).expect("it jumps");
        let jumped = seconds() - before;
        assert!((3600..3700).contains(&jumped), "{jumped} s");
        assert!(clock.governs(server.pid().expect("it runs")));
        assert!(!clock.governs(std::process::id()));
    }

    /// A Go program reads the time from the vDSO, without the C library or a system call.
    #[test]
    #[ignore = "needs etcd, gcc"]
    fn a_server_in_go_jumps_with_it_too() {
        let clock = Arc::new(WallClock::new().expect("a C compiler"));
        let server = EtcdCluster::start_on(&clock, &[]);
        assert!(clock.governs(server.pid(0).expect("it runs")), "this etcd is linked statically, and loads no library");
        let second = || server.second_of_day(0).expect("it answers");
        let before = second();
        clock.stand_apart(3600).expect("it jumps");
        let jumped = (second() - before).rem_euclid(86_400);
        assert!((3600..3700).contains(&jumped), "{jumped} s");
        server.etcdctl(&["put", "it", "serves"]);
    }
}
