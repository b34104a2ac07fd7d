//! Kills the processes of a `fencepost run` in a given order, while a second `fencepost run` waits for the lock.

use std::{path::Path, process::Stdio, time::Duration};

use fencepost::store::Store;
use fencepost_servers::mark;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, BufReader},
    net::unix::pipe::Receiver,
    process::{Child, Command},
};

use super::trial::{TTL, Trial, await_waiter, in_time};
use crate::{
    stop::{Stop, failed},
    time::{now, pause},
};

/// The longest pause between two kills. It is short, so that the second kill can interrupt the reaction to the first.
const GAP: Duration = Duration::from_millis(2);

/// A command with a child. Both ignore TERM, so an early release shows as an overlap. It prints the pids of the
/// guardian and of both.
const WITH_CHILD: &str = "trap '' TERM; sleep 100 & echo $PPID $$ $!; wait";
/// The same without a child, for the orders that kill both `fencepost` and the guardian. Only the tripwire could then
/// end a child, and these kills may come within the 20 ms before it starts.
const ALONE: &str = "trap '' TERM; echo $PPID $$; exec sleep 100";
/// The waiter's command prints those of its arguments that are running processes. A zombie has ended.
const LOOK: &str = r#"for pid; do read -r _ _ state _ </proc/$pid/stat && [ $state != Z ] && [ $state != X ] && runs="$runs $pid"; done; echo $runs"#;

/// A process of `fencepost run`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Victim {
    Fencepost,
    Guardian,
    Command,
}

/// One crash, on a lock of its own.
pub(super) async fn crash(program: &Path, url: &str, store: &dyn Store, order: &[Victim]) -> Result<Trial, Stop> {
    let lock = format!("crash/{}", fastrand::u64(..));
    let none_survives = order.contains(&Victim::Fencepost) && order.contains(&Victim::Guardian);
    let mut holder = run(program, url, &lock, if none_survives { ALONE } else { WITH_CHILD }, &[])?;
    let fencepost = Process::open(&holder.id().unwrap_or_default().to_string())?;
    let output = in_time("the holder's command", first_line(&mut holder)).await?;
    let pids: Vec<_> = output.split(' ').collect();
    let processes = pids.iter().map(|pid| Process::open(pid)).collect::<Result<Vec<_>, _>>()?;
    let [guardian, command, ..] = &processes[..] else { return Err(failed(format!("the command printed {output:?}"))) };
    let mut waiter = run(program, url, &lock, LOOK, &pids[1..])?;
    await_waiter(store, &lock).await?;
    if holder.try_wait()?.is_some() {
        return Err(Stop::Ineffective("the holder had ended before the first kill".to_owned()));
    }

    let kills = async {
        for victim in order {
            match victim {
                Victim::Fencepost => fencepost.kill(),
                Victim::Guardian => guardian.kill(),
                Victim::Command => command.kill(),
            }
            pause(GAP.mul_f64(fastrand::f64())).await;
        }
        Ok(())
    };

    let ended = async {
        for process in &processes[1..] {
            process.0.readable().await?;
        }
        Ok(now())
    };

    let next = async {
        let running = first_line(&mut waiter).await?;
        let started = now();
        // After an overlap, there may be nobody left to end the first command.
        processes[1..].iter().for_each(Process::kill);
        Ok((started, !running.is_empty()))
    };

    let what = format!("the waiter's command, after the kills {order:?}");
    let ((), ended, (started, overlap)) = in_time(&what, async { tokio::try_join!(kills, ended, next) }).await?;
    in_time("the end of the waiter", async { Ok(waiter.wait().await?) }).await?;
    Ok(Trial { nanos: started.saturating_sub(ended), overlap })
}

/// Starts `fencepost run` with a shell script as its command.
fn run(program: &Path, url: &str, lock: &str, script: &str, arguments: &[&str]) -> Result<Child, Stop> {
    let mut command = Command::new(program);
    command.args(["run", "--ttl", &format!("{}s", TTL.as_secs()), "--grace", "100ms", lock]);
    command.args(["--", "sh", "-c", script, "sh"]).args(arguments);
    command.env("FENCEPOST_STORE", url).env_remove("FENCEPOST_NAMESPACE");
    mark(command.as_std_mut());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Ok(command.process_group(0).kill_on_drop(true).spawn()?)
}

/// The first line that the command prints. If there is none, the error has the message of `fencepost`.
async fn first_line(run: &mut Child) -> Result<String, Stop> {
    let (stdout, stderr) = run.stdout.as_mut().zip(run.stderr.as_mut()).expect("pipes were asked for");
    if let Some(line) = BufReader::new(stdout).lines().next_line().await? {
        return Ok(line);
    }
    let mut output = String::new();
    stderr.read_to_string(&mut output).await?;
    Err(failed(format!("`fencepost run` did not start its command: {}", output.trim())))
}

/// A process by its descriptor, so that no kill hits a later process with the same pid. Killed when dropped.
/// A `Receiver` can watch any descriptor, and `AsyncFd` needs `unsafe`.
struct Process(Receiver);

impl Process {
    fn open(pid: &str) -> Result<Self, Stop> {
        let number = pid.parse().ok().and_then(Pid::from_raw).ok_or_else(|| failed(format!("{pid:?} is no pid")))?;
        let process = pidfd_open(number, PidfdFlags::empty()).map_err(|error| failed(format!("pid {pid}: {error}")))?;
        Ok(Self(Receiver::from_owned_fd_unchecked(process)?))
    }

    fn kill(&self) {
        // An error means that the process has ended already, for instance as a result of an earlier kill.
        let _ = pidfd_send_signal(&self.0, Signal::KILL);
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
