//! Measures kazoo's lock, in a separate Python process that keeps one session.

use std::{
    io::{BufRead, BufReader, Write},
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use fencepost::{Error, ErrorKind, error::Operation};

use crate::{
    baseline::{Measured, PeerCommand},
    samples::now,
};

/// A script that runs `true` under a lock, as `etcdctl lock x true` does.
const ONCE: &str = r#"
import subprocess, sys
from kazoo.client import KazooClient
client = KazooClient(hosts=sys.argv[1])
client.start()
with client.Lock(sys.argv[2]):
    subprocess.run(["true"], check=True)
client.stop()
"#;

/// A script that reads a path and a duration from each line, and acquires and releases that lock for so long. It prints
/// the nanoseconds of each turn.
const OVER_AND_OVER: &str = r#"
import sys, time
from kazoo.client import KazooClient
client = KazooClient(hosts=sys.argv[1])
client.start()
for line in sys.stdin:
    path, seconds = line.split()
    lock, took, before = client.Lock(path), [], time.perf_counter_ns()
    until = before + float(seconds) * 1e9
    while not took or before < until:
        lock.acquire()
        lock.release()
        after = time.perf_counter_ns()
        took.append(str(after - before))
        before = after
    print(" ".join(took), flush=True)
client.stop()
"#;

/// The ensemble's hosts in kazoo's format, and a Python that has kazoo.
pub(super) struct Kazoo {
    hosts: String,
    python: &'static str,
    running: Mutex<Option<Running>>,
}

struct Running {
    process: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
}

/// The measurement blocks the thread, since nothing else runs during its turn.
pub(super) fn measured(kazoo: Arc<Kazoo>) -> Measured {
    let what = "kazoo's Lock, in a Python process with one session";
    let turns = Measured::new(what, async move |name, until, samples| {
        let took = kazoo.take_turns(name, until.since(now())).map_err(failed)?;
        let took = took.split_whitespace().filter_map(|nanos| nanos.parse().ok());
        took.for_each(|nanos| samples.record(Duration::from_nanos(nanos)));
        Ok(())
    });
    turns.one_at_a_time()
}

impl Kazoo {
    /// Debian's package is for Debian's Python, which need not be the first on the path.
    pub(super) fn installed(servers: &[(String, u16)], chroot: &str) -> Option<Self> {
        let knows_kazoo = |python: &&str| {
            Command::new(python).args(["-c", "import kazoo"]).output().is_ok_and(|tried| tried.status.success())
        };
        let python = ["python3", "/usr/bin/python3"].into_iter().find(knows_kazoo)?;
        let hosts: Vec<_> = servers.iter().map(|(host, port)| format!("{host}:{port}")).collect();
        Some(Self { hosts: format!("{}{chroot}", hosts.join(",")), python, running: Mutex::default() })
    }

    /// Returns the command that runs [`ONCE`] on this lock.
    pub(super) fn once(&self, name: &str) -> PeerCommand {
        let mut command = Command::new(self.python);
        command.args(["-c", ONCE, &self.hosts, &format!("/kazoo-{name}")]);
        PeerCommand { what: "a Python script with kazoo's Lock around true", command, goal: None }
    }

    fn start(&self) -> std::io::Result<Running> {
        let mut python = Command::new(self.python);
        python.args(["-c", OVER_AND_OVER, &self.hosts]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = python.spawn()?;
        let stdin = process.stdin.take();
        let stdout = process.stdout.take();
        let (Some(stdin), Some(stdout)) = (stdin, stdout) else {
            return Err(std::io::ErrorKind::BrokenPipe.into());
        };
        Ok(Running { process, stdin, stdout: BufReader::new(stdout) })
    }

    fn take_turns(&self, name: &str, span: Duration) -> std::io::Result<String> {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        let running = match &mut *running {
            Some(running) => running,
            none => none.insert(self.start()?),
        };
        writeln!(running.stdin, "/kazoo-{} {}", name.replace('/', "-"), span.as_secs_f64())?;
        let mut line = String::new();
        match running.stdout.read_line(&mut line)? {
            0 => Err(std::io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(line),
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The kill fails if the process has already ended.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn failed(source: std::io::Error) -> Error {
    Error::new(ErrorKind::Misconfigured, Operation::Run, "kazoo's lock, which is measured beside, did not run")
        .caused_by(source)
}
