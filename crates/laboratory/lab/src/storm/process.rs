//! Starts a client process of a storm, passes orders to it, and collects its observations.

use std::{
    path::Path,
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use fencepost_core::mutex::Mutex;
use fencepost_servers::{WallClock, end_with_us, mark};
use fencepost_workload::{Fact, LOCKS, Observation, TTL};
use rustix::process::Signal;
use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    process::{Child, ChildStderr, ChildStdin, ChildStdout, Command},
    sync::broadcast::{Receiver, Sender, error::RecvError},
    task::JoinHandle,
};

use super::client::{FrontEnd, Order, Role};
use crate::{Stop, fault::signal_group, time::now};

/// The observations of all clients.
pub(super) type Log = Arc<Mutex<Vec<Observation>>>;

/// A client process with the programs that it has started. Killed when dropped.
pub(super) struct Process {
    child: Child,
    done: Arc<AtomicU32>,
    collecting: JoinHandle<()>,
}

impl Process {
    pub(super) fn start(
        program: &Path,
        role: &Role,
        clock: Option<&WallClock>,
        orders: &Sender<Order>,
        log: &Log,
    ) -> Result<Self, Stop> {
        let mut command = command(program, role);
        if let Some(clock) = clock {
            clock.govern(command.as_std_mut());
        }

        mark(command.as_std_mut());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
        let mut child = command.spawn()?;
        child.id().inspect(|pid| end_with_us(*pid, "KILL"));
        let done = Arc::<AtomicU32>::default();
        tokio::spawn(pass_orders(orders.subscribe(), child.stdin.take().expect("stdin is a pipe")));
        tokio::spawn(collect_errors(child.stderr.take().expect("stderr is a pipe"), role.name.clone(), log.clone()));
        let collecting =
            tokio::spawn(collect(child.stdout.take().expect("stdout is a pipe"), done.clone(), log.clone()));
        Ok(Self { child, done, collecting })
    }

    /// How often it has reported [`Fact::Done`].
    pub(super) fn steps_done(&self) -> u32 {
        self.done.load(Relaxed)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.collecting.is_finished()
    }

    pub(super) fn open_files(&self) -> usize {
        let files = self.child.id().and_then(|pid| std::fs::read_dir(format!("/proc/{pid}/fd")).ok());
        files.map_or(0, Iterator::count)
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<(), Stop> {
        signal_group(self.child.id(), signal)
    }

    /// Kills it, and waits until the log has all its observations.
    pub(super) async fn kill(&mut self) -> Result<(), Stop> {
        self.signal(Signal::KILL)?;
        self.child.wait().await?;
        (&mut self.collecting).await.map_err(|error| Stop::Failed(error.to_string()))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.signal(Signal::KILL); // it may have ended
    }
}

fn command(program: &Path, role: &Role) -> Command {
    let mut argument = json!(role);
    let (program, arguments) = match &role.front_end {
        FrontEnd::Python(python) => {
            argument["ttl"] = json!(TTL.as_secs_f64());
            argument["locks"] = json!(LOCKS);
            (python.as_path(), ["-c", include_str!("client/python.py")])
        }
        _ => (program, ["lab", "storm-client"]),
    };

    // On a busy machine, the clients slow down before the servers and relays do.
    let mut command = Command::new("nice");
    command.args(["-n", "5"]).arg(program);
    command.args(arguments).arg(argument.to_string());

    // The user's environment variables are meant for the user's stores, so the clients must not inherit them.
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("FENCEPOST_") || name.starts_with("PG")) {
            command.env_remove(name);
        }
    }
    command
}

async fn pass_orders(mut orders: Receiver<Order>, mut input: ChildStdin) {
    loop {
        match orders.recv().await {
            Ok(order) if input.write_all(format!("{}\n", json!(order)).as_bytes()).await.is_ok() => {}
            Err(RecvError::Lagged(_)) => {} // it misses only bursts
            _ => return,
        }
    }
}

async fn collect(output: ChildStdout, done: Arc<AtomicU32>, log: Log) {
    let mut lines = BufReader::new(output).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        match serde_json::from_str(&line) {
            Ok(Observation { fact: Fact::Done, .. }) => drop(done.fetch_add(1, Relaxed)),
            Ok(observation) => log.lock().push(observation),
            Err(_) => return, // a kill has cut the line; otherwise the storm reports that the client has ended
        }
    }
}

async fn collect_errors(errors: ChildStderr, by: String, log: Log) {
    let mut lines = BufReader::new(errors).lines();
    while let Ok(Some(why)) = lines.next_line().await {
        let fact = if why.contains("panicked at") { Fact::Malfunction { why } } else { Fact::Failed { why } };
        log.lock().push(Observation { at: now(), by: by.clone(), fact });
    }
}
