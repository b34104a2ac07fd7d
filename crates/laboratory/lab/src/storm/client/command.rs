//! The command as a client of a storm.

use std::{
    io::{self, Write},
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::Path,
    process::Stdio,
};

use fencepost_history::Holding;
use fencepost_workload::{Fact, TTL, Task, Wanted, nanos};
use rustix::process::Signal;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    time::timeout,
};

use super::front_end::{Client, fencepost};
use crate::fault::signal;

/// The job prints its grant. Then it answers each line, which proves that it ran when the line was sent.
const JOB: &str = r#"trap '' TERM; echo "$FENCEPOST_FENCE/$FENCEPOST_SLOTS"; while read -r _; do echo; done"#;

/// How often the client sends TERM. The 30 s in all outlast any request to a store.
const MOST_TERMS: u32 = 60;

pub(super) struct Run<'a> {
    pub(super) program: &'a Path,
    pub(super) url: &'a str,
}

impl Client for Run<'_> {
    const TASKS: usize = 2;
    const REST: u32 = 25;

    async fn step(&self, task: &mut Task) {
        let wanted = task.draw_request();
        let outcome = match task.rng.u8(..5) {
            0 => self.terminate_while_blocked(task).await,
            1 => self.run_on_schedule(task).await,
            _ => self.take(task, wanted).await.map(drop),
        };
        if let Err(error) = outcome {
            task.report(Fact::Failed { why: error.to_string() });
        }
    }

    async fn take(&self, task: &mut Task, Wanted { lock, holding, wait }: Wanted) -> io::Result<bool> {
        let mut command = fencepost(self.program, self.url);
        command.args(["run", &format!("--ttl={}ms", TTL.as_millis()), &format!("--wait={}ms", wait.as_millis())]);
        command.args(match holding {
            Holding::Alone => Vec::new(),
            Holding::Shared => vec!["--shared".to_owned()],
            Holding::Permits { count, limit } => vec![format!("--permits={count}"), format!("--of={limit}")],
        });
        command.args([lock, "--", "sh", "-c", JOB]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let asked = task.now();
        let mut run = command.spawn()?;
        let mut questions = run.stdin.take().expect("stdin is a pipe");
        let mut answers = BufReader::new(run.stdout.take().expect("stdout is a pipe")).lines();
        let Some(grant) = answers.next_line().await? else { return run.wait().await.map(|_| false) };
        let (fence, slots) = grant.split_once('/').unwrap_or_default();
        let slots = slots.split(',').filter_map(|slot| slot.parse().ok()).collect();
        task.report(Fact::Granted { lock: lock.to_owned(), holding, asked, fence: fence.parse().ok(), slots });

        // After the first lease, a job can run without the lock just because the guardian is slow to kill it.
        let first_deadline = asked + nanos(TTL * 9 / 10);
        let mut prove = async |task: &Task| {
            let at = task.now();
            let runs = questions.write_all(b"\n").await.is_ok() && matches!(answers.next_line().await, Ok(Some(_)));
            if runs && at < first_deadline {
                task.report_at(at, Fact::Held { lock: lock.to_owned(), until: None });
            }
        };
        prove(task).await;
        if task.rng.u8(..6) == 0 {
            run.start_kill()?; // the guardian must keep the lock while the job runs
        }
        let span = task.draw_hold();
        task.sleep(span).await;
        prove(task).await;
        task.report(Fact::Releasing { lock: lock.to_owned() });
        drop(questions);
        run.wait().await.map(|_| true)
    }
}

impl Run<'_> {
    /// Three calls compete for a tick. Each attempt runs once, and one of them succeeds at most.
    async fn run_on_schedule(&self, task: &mut Task) -> io::Result<()> {
        let job = format!("timer-{}", task.now() / nanos(TTL * 3));
        let start = |_| {
            let mut command = fencepost(self.program, self.url);
            command.args(["run", "--schedule=@yearly", "--time-zone=UTC", "--attempts=3", "--retry-pause=50ms"]);
            command.arg("--allowed-delay=366d");
            command.args([format!("--ttl={}ms", TTL.as_millis()), format!("--wait={}ms", TTL.as_millis() * 2)]);
            let end = ["exit 0", "exit 1", "kill -KILL $PPID"][task.rng.usize(..3)];
            command.args([&job, "--", "sh", "-c", &format!("echo $FENCEPOST_TICK $FENCEPOST_ATTEMPT; {end}")]);
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
        };

        for call in (0..3).map(start).collect::<io::Result<Vec<_>>>()? {
            let caller = format!("process {:?} of {}", call.id(), task.name);
            let output = call.wait_with_output().await?;
            let printed = String::from_utf8_lossy(&output.stdout);
            let Some((tick, attempt)) = printed.trim().split_once(' ') else { continue };
            task.report(Fact::Decided { key: format!("attempt {attempt} of {job} at {tick}"), value: caller.clone() });
            // A message on stderr may report that the store has not recorded the success.
            if output.status.success() && output.stderr.is_empty() {
                task.report(Fact::Decided { key: format!("the success of {job} at {tick}"), value: caller });
            }
        }
        Ok(())
    }

    /// Starts a subcommand whose output nobody reads. TERM must end it at any moment.
    async fn terminate_while_blocked(&self, task: &mut Task) -> io::Result<()> {
        let (subcommand, name) = match task.rng.u8(..3) {
            0 => ("run", task.draw_lock().to_owned()),
            1 => ("elect", task.draw_lock().to_owned()),
            _ => ("once", format!("{}-{}", task.name, task.now())),
        };
        let (_unread, output) = full_stream()?;
        let mut command = fencepost(self.program, self.url);
        command.args(["-v", subcommand, &format!("--ttl={}ms", TTL.as_millis()), &name, "--", "seq", "1000"]);
        let mut process = command.stdout(output.try_clone()?).stderr(output).spawn()?;
        task.rest(5).await;

        for _ in 0..MOST_TERMS {
            let _ = signal(process.id(), Signal::TERM); // it may have ended
            if let Ok(status) = timeout(TTL / 4, process.wait()).await {
                return status.map(drop);
            }
        }
        task.report(Fact::Malfunction { why: format!("`{subcommand}` ignores TERM while nobody reads its output") });
        Ok(())
    }
}

/// Returns both ends of a full stream, so that a write blocks.
fn full_stream() -> io::Result<(UnixStream, OwnedFd)> {
    let (reader, mut writer) = UnixStream::pair()?;
    writer.set_nonblocking(true)?;
    while writer.write(b".").is_ok() {}
    writer.set_nonblocking(false)?;
    Ok((reader, writer.into()))
}
