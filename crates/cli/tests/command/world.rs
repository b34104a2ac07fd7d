//! A separate store for each test, and helpers that wait for processes instead of sleeping.

use std::{
    io::{self, BufRead, BufReader, Read},
    net::SocketAddr,
    os::fd::{AsFd, OwnedFd},
    process::{Child, ChildStdout, Command, ExitStatus, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use fencepost_servers::RedisServer;
pub(crate) use fencepost_servers::eventually;
use rustix::{
    event::{PollFd, PollFlags, Timespec},
    io::Errno,
    net::{AddressFamily, SocketType},
    process::{Pid, PidfdFlags, Signal},
};
use serde_json::Value;
use tempfile::TempDir;

/// Far longer than any step takes. A step that takes longer hangs.
pub(crate) const LONG: Duration = Duration::from_secs(30);

/// A command with a grandchild in a session of its own that ignores TERM. Both print their pids.
pub(crate) const STUBBORN: &str =
    "setsid sh -c 'trap \"\" TERM; echo $$; while :; do sleep 1000; done' & sleep 0.1; echo $$; wait; sleep 1000";

pub(crate) struct World {
    pub(crate) directory: TempDir,
    pub(crate) store: String,
}

pub(crate) struct Finished {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// A running command whose output the test reads. It ends with the test, also when the test fails.
pub(crate) struct Running {
    child: Child,
    stdout: BufReader<Timed<ChildStdout>>,
}

/// A pipe that fails a read after [`LONG`] without a byte.
pub(crate) struct Timed<Pipe>(pub(crate) Pipe);

impl World {
    /// A world on a directory that no other test uses.
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let store = format!("file:{}/locks", directory.path().display());
        Self { directory, store }
    }

    pub(crate) fn on(store: String) -> Self {
        Self { directory: tempfile::tempdir().unwrap(), store }
    }

    /// A world on a Redis server of its own, with these settings.
    pub(crate) fn on_redis(settings: &[&str]) -> (RedisServer, Self) {
        let server = RedisServer::start_with(settings);
        let world = Self::on(server.url());
        (server, world)
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        self.program(env!("CARGO_BIN_EXE_fencepost"), arguments)
    }

    /// A command that names no store, and has its default directory in this world.
    pub(crate) fn command_without_store(&self, arguments: &[&str]) -> Command {
        let mut command = self.command(arguments);
        command.env_remove("FENCEPOST_STORE");
        command.env("HOME", self.directory.path()).env_remove("XDG_STATE_HOME").env("FENCEPOST_CONFIG", "/dev/null");
        command
    }

    /// A program that finds `fencepost` in the variable FENCEPOST, and with it this store.
    pub(crate) fn program(&self, program: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(program);
        for variable in ["LOCK", "OWNER", "FENCE", "SLOTS", "TERM", "PRIORITY", "NAMESPACE"] {
            command.env_remove(format!("FENCEPOST_{variable}"));
        }
        command.env("FENCEPOST_STORE", &self.store).env("FENCEPOST", env!("CARGO_BIN_EXE_fencepost"));
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs `fencepost` to its end.
    pub(crate) fn finish(&self, arguments: &[&str]) -> Finished {
        finish(&mut self.command(arguments))
    }

    /// Runs a script to the end.
    pub(crate) fn shell(&self, script: &str) -> Finished {
        finish(&mut self.program("sh", &["-c", script]))
    }

    /// Starts `fencepost`, and does not wait for it.
    pub(crate) fn start(&self, arguments: &[&str]) -> Running {
        Running::of(&mut self.command(arguments))
    }

    /// `run NAME -- sh -c SCRIPT` with these flags.
    pub(crate) fn run(&self, flags: &[&str], name: &str, script: &str) -> Running {
        self.start(&[&["run"], flags, &[name, "--", "sh", "-c", script]].concat())
    }

    /// Holds the lock until it is dropped.
    pub(crate) fn hold(&self, flags: &[&str], name: &str) -> Running {
        let mut holder = self.run(flags, name, "echo held; exec sleep 1000");
        assert_eq!(holder.line(), "held");
        holder
    }

    /// The output of `who --json`.
    pub(crate) fn who(&self, name: &str) -> Value {
        let finished = self.finish(&["who", "--json", name]).with_code(0);
        serde_json::from_str(&finished.stdout).unwrap()
    }

    /// Checks that `-v` logs a few lines for a lock, and nothing from the libraries about their connections.
    pub(crate) fn assert_logs_its_own_steps(&self) {
        let logged = self.finish(&["-v", "run", "v", "--", "true"]).stderr;
        let lines = logged.lines().count();
        assert!((2..=12).contains(&lines) && logged.lines().all(|line| line.contains(" fencepost")), "{logged}");
        assert!(logged.contains("claim{lock=v}") && logged.contains("release{lock=v}"), "{logged}");
    }

    /// Runs a subcommand whose stdout has no reader, and returns its exit code.
    pub(crate) fn without_a_reader(&self, arguments: &[&str]) -> Option<i32> {
        let mut command = self.command(arguments);
        let (reader, writer) = io::pipe().unwrap();
        let mut running = command.stdout(writer).spawn().unwrap();
        drop((reader, command)); // `command` has the pipe's other end as well
        within(LONG, move || running.wait().unwrap().code())
    }

    /// Waits until nobody holds the lock.
    pub(crate) fn await_free(&self, name: &str) {
        eventually(|| self.who(name)["holders"].as_array().unwrap().is_empty());
    }

    /// Waits until the lock has `count` waiters.
    pub(crate) fn await_waiters(&self, name: &str, count: usize) {
        eventually(|| self.who(name)["waiters"].as_array().unwrap().len() == count);
    }
}

impl Running {
    pub(crate) fn of(command: &mut Command) -> Self {
        let mut child = command.spawn().unwrap();
        let stdout = BufReader::new(Timed(child.stdout.take().unwrap()));
        Self { child, stdout }
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().try_into().unwrap()).unwrap()
    }

    /// The next line on stdout.
    pub(crate) fn line(&mut self) -> String {
        let mut line = String::new();
        self.stdout.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    /// The next line on stderr. Later lines are lost.
    pub(crate) fn next_error(&mut self) -> String {
        let mut line = String::new();
        BufReader::new(Timed(self.child.stderr.take().unwrap())).read_line(&mut line).unwrap();
        line
    }

    /// The next line on stderr that contains `text`. Later lines are lost.
    pub(crate) fn error_with(&mut self, text: &str) -> String {
        let lines = BufReader::new(Timed(self.child.stderr.take().unwrap())).lines();
        lines.map(Result::unwrap).find(|line| line.contains(text)).unwrap_or_else(|| panic!("no line has {text:?}"))
    }

    /// The next line, which is a pid.
    pub(crate) fn line_pid(&mut self) -> Pid {
        let line = self.line();
        Pid::from_raw(line.parse().unwrap_or_else(|_| panic!("not a pid: {line:?}"))).unwrap()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        rustix::process::kill_process(self.pid(), signal).unwrap();
    }

    /// The guardian of this `fencepost` process.
    pub(crate) fn guardian(&self) -> Pid {
        guardian_of(self.child.id().into())
    }

    /// Reaps the process if it has ended, so that its children see it gone.
    #[cfg(not(fencepost_portable))]
    pub(crate) fn has_ended(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    pub(crate) fn ended(mut self) -> Finished {
        within(LONG, move || {
            let mut stdout = String::new();
            let mut stderr = String::new();
            self.stdout.read_to_string(&mut stdout).unwrap();
            self.child.stderr.take().map(|mut pipe| pipe.read_to_string(&mut stderr));
            Finished { code: code(self.child.wait().unwrap()), stdout, stderr }
        })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        for signal in [Signal::TERM, Signal::KILL] {
            if let Ok(None) = self.child.try_wait() {
                self.signal(signal);
                ends_within(self.pid(), Duration::from_secs(10));
            }
        }
        let _ = self.child.wait();
    }
}

impl<Pipe: Read + AsFd> Read for Timed<Pipe> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if readable_within(&self.0, LONG) { self.0.read(buffer) } else { Err(io::ErrorKind::TimedOut.into()) }
    }
}

impl Finished {
    /// Checks the exit code.
    #[track_caller]
    pub(crate) fn with_code(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{}", self.stderr);
        self
    }

    /// The last line on stderr, as JSON.
    pub(crate) fn ending(&self) -> Value {
        serde_json::from_str(self.stderr.lines().last().unwrap()).unwrap()
    }
}

/// The guardian of the `fencepost` with this process id.
pub(crate) fn guardian_of(pid: u64) -> Pid {
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap();
    Pid::from_raw(children.trim().parse().unwrap()).unwrap()
}

pub(crate) fn finish(command: &mut Command) -> Finished {
    Running::of(command).ended()
}

/// The result of `work`, or a failure when it hangs.
pub(crate) fn within<T: Send + 'static>(span: Duration, work: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || sender.send(work()));
    receiver.recv_timeout(span).expect("it hangs")
}

/// An address where nobody listens, and the socket that keeps others from it.
pub(crate) fn nobodys_address() -> (SocketAddr, OwnedFd) {
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    rustix::net::bind(&socket, &SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    (rustix::net::getsockname(&socket).unwrap().try_into().unwrap(), socket)
}

/// Whether the process has ended, or does within `span`.
pub(crate) fn ends_within(pid: Pid, span: Duration) -> bool {
    match rustix::process::pidfd_open(pid, PidfdFlags::empty()) {
        Err(Errno::SRCH) => true,
        Err(error) => panic!("{error}"),
        Ok(process) => readable_within(&process, span),
    }
}

fn readable_within(file: &impl AsFd, span: Duration) -> bool {
    let span = Timespec { tv_sec: span.as_secs() as _, tv_nsec: span.subsec_nanos().into() };
    rustix::io::retry_on_intr(|| rustix::event::poll(&mut [PollFd::new(file, PollFlags::IN)], Some(&span))).unwrap()
        == 1
}

pub(crate) fn is_alive(pid: Pid) -> bool {
    !ends_within(pid, Duration::ZERO)
}

/// A script that prints which of these processes still run, and then `checked`.
pub(crate) fn look_for(processes: &[Pid]) -> String {
    let pids: Vec<_> = processes.iter().map(|pid| pid.as_raw_pid().to_string()).collect();
    format!(
        "for pid in {}; do grep -qs '^State:.[^ZX]' /proc/$pid/status && echo $pid lives; done; echo checked",
        pids.join(" ")
    )
}

/// The exit code, or minus n after signal n. With 128+n, a crash of `fencepost` itself would look like one of its
/// command.
fn code(status: ExitStatus) -> i32 {
    use std::os::unix::process::ExitStatusExt;
    status.code().unwrap_or_else(|| -status.signal().unwrap())
}
