//! The process of a server: how it is started, paused and ended.

use std::{
    ffi::OsString,
    fs,
    path::Path,
    process::{Child, Command, Stdio},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use crate::{lan::Place, log, patience::pauses, wall_clock::WallClock};

/// Calls `start` until a server comes up. Another process can take a free port before the server binds it.
pub(crate) fn started<S>(program: &str, mut start: impl FnMut() -> Option<S>) -> S {
    (0..10).find_map(|_| start()).unwrap_or_else(|| panic!("{program} does not answer"))
}

/// A process of a test, which is killed when this is dropped.
#[derive(Debug)]
pub struct KilledOnDrop(pub Child);

impl Drop for KilledOnDrop {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The methods that all servers have, for a type with the fields `address`, `process` and `directory`.
macro_rules! controls {
    () => {
        /// The address at which it listens to clients.
        pub fn address(&self) -> std::net::SocketAddr {
            self.address
        }

        /// Its process id while it runs.
        pub fn pid(&self) -> Option<u32> {
            self.process.id()
        }

        /// Ends it as `kill -9` does. Its data stay.
        pub fn kill(&self) {
            self.process.kill();
        }

        /// Stops it as a frozen machine would stop: connections stay open and nothing is answered.
        pub fn freeze(&self) {
            self.process.signal_server(rustix::process::Signal::STOP);
        }

        /// Resumes it after a freeze.
        pub fn thaw(&self) {
            self.process.signal_server(rustix::process::Signal::CONT);
        }

        /// The end of its log.
        pub fn log(&self) -> String {
            $crate::log::read(self.directory.path())
        }
    };
}
pub(crate) use controls;

/// A server's process, which need not run yet. It ends when this is dropped, so declare it before the directory of its
/// files.
#[derive(Debug, Default)]
pub(crate) struct Process {
    pub(crate) place: Place,
    /// The wall clock of the process, if it does not run on the machine's.
    clock: Option<Arc<WallClock>>,
    has_children: bool,
    /// A program that runs the server, with its options. Mostly empty.
    wrapper: Vec<OsString>,
    child: Mutex<Option<Child>>,
}

impl Process {
    pub(crate) fn new(place: &Place, clock: Option<&Arc<WallClock>>) -> Self {
        Self {
            place: place.clone(),
            clock: clock.cloned(),
            has_children: false,
            wrapper: Vec::new(),
            child: Mutex::default(),
        }
    }

    pub(crate) fn at(place: &Place) -> Self {
        Self::new(place, None)
    }

    pub(crate) fn on(clock: &Arc<WallClock>) -> Self {
        Self::new(&Place::default(), Some(clock))
    }

    /// For a server of several processes. `SIGQUIT` ends it, and the first process then ends the others.
    /// After `SIGKILL`, the other processes and their memory would stay.
    pub(crate) fn with_children(mut self) -> Self {
        self.has_children = true;
        self
    }

    /// Ends the process. From now on, another program runs the server.
    pub(crate) fn wrap(&mut self, wrapper: &[&str]) {
        self.kill();
        self.wrapper = wrapper.iter().map(OsString::from).collect();
    }

    /// The command that runs the server's program. `new` makes a command of the first word.
    pub(crate) fn command(&self, program: impl Into<OsString>, new: impl FnOnce(OsString) -> Command) -> Command {
        let mut words = [&self.wrapper[..], &[program.into()]].concat();
        let mut command = new(words.remove(0));
        command.args(words);
        command
    }

    /// Starts the process, with its log in this directory.
    pub(crate) fn start(&self, command: &mut Command, directory: &Path, package: &str) {
        log::keep(command, directory).expect("a log");
        if let Some(clock) = &self.clock {
            clock.govern(command);
        }
        let last_signal = if self.has_children { "QUIT" } else { "KILL" };
        let child = self.place.spawn(command.stdin(Stdio::null()), last_signal);
        *self.child() = Some(child.unwrap_or_else(|error| panic!("the package {package} must be installed: {error}")));
    }

    /// Waits until `is_up` returns true for the process id. Kills a process that does not come up.
    pub(crate) fn comes_up(&self, is_up: impl Fn(u32) -> bool) -> bool {
        for pause in pauses(Duration::from_secs(30)) {
            let Some(pid) = self.id() else { return false };
            if is_up(pid) {
                return true;
            }
            if self.child().as_mut().is_none_or(|child| child.try_wait().is_ok_and(|ended| ended.is_some())) {
                break;
            }
            thread::sleep(pause);
        }
        self.kill();
        false
    }

    /// Its id while it runs.
    pub(crate) fn id(&self) -> Option<u32> {
        self.child().as_ref().map(Child::id)
    }

    /// Ends it at once, with the processes that it has started.
    pub(crate) fn kill(&self) {
        let Some(mut child) = self.child().take() else { return };
        if let Some(pid) = Pid::from_raw(child.id().cast_signed()) {
            if self.has_children {
                // A frozen process does not handle that signal.
                signal_family(pid, Signal::CONT);
            }
            // It may have ended by itself.
            let _ =
                if self.has_children { kill_process(pid, Signal::QUIT) } else { kill_process_group(pid, Signal::KILL) };
        }
        let _ = child.wait();
    }

    /// Sends a signal to the first process.
    pub(crate) fn signal(&self, signal: Signal) {
        let pid = self.id().and_then(|pid| Pid::from_raw(pid.cast_signed())).expect("the server runs");
        kill_process(pid, signal).expect("a signal to our own child");
    }

    /// Sends a signal to all processes of the server.
    pub(crate) fn signal_server(&self, signal: Signal) {
        if !self.has_children {
            self.signal(signal);
        } else if let Some(pid) = self.id().and_then(|pid| Pid::from_raw(pid.cast_signed())) {
            signal_family(pid, signal);
        }
    }

    fn child(&self) -> MutexGuard<'_, Option<Child>> {
        self.child.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Signals the parent first, so that a stopped parent starts no new children. Any of the processes may have ended.
fn signal_family(parent: Pid, signal: Signal) {
    let _ = kill_process(parent, signal);
    let threads = fs::read_dir(format!("/proc/{}/task", parent.as_raw_pid())).into_iter().flatten().flatten();
    for children in threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()) {
        for child in children.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)) {
            let _ = kill_process(child, signal);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
