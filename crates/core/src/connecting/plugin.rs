//! Runs the programs that print credentials, such as an `exec` plugin of Kubernetes or AWS's `credential_process`.

use std::{
    io::{self, Read},
    process::{Child, Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use tokio::sync::oneshot;

use crate::{
    clock::{BootClock, Clock},
    error::{Error, ErrorKind, Operation},
};

/// A plugin may ask a person to log in.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_OUTPUT: u64 = 1 << 20;

/// Does work that blocks, such as [`run_plugin`], on a thread of its own. A runtime that shuts down does not wait for
/// it.
///
/// # Errors
/// Those of `work`, and if the system has no thread left.
///
/// # Cancel safety
/// The work goes on.
pub async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (sender, outcome) = oneshot::channel();
    let _ = thread::Builder::new().spawn(move || sender.send(work())); // a failure drops the sender
    let failed =
        |_| Error::new(ErrorKind::Unavailable, Operation::Open, "the thread for the login failed").not_applied();
    outcome.await.map_err(failed)?
}

/// The program of a plugin, for messages. Only the first word, because a user may have written a whole command line
/// there, with a secret.
pub fn plugin_name(command: &Command) -> String {
    command.get_program().to_string_lossy().chars().take_while(|c| !c.is_whitespace() && *c != '=').collect()
}

/// Runs a credential plugin, and returns its standard output. Blocks for up to a minute.
///
/// # Errors
/// If it cannot start, fails, takes longer, or prints more than 1 MiB. The error has neither its arguments nor its
/// output.
pub fn run_plugin(command: &mut Command) -> io::Result<Vec<u8>> {
    let mut plugin = command.stdout(Stdio::piped()).spawn()?;
    let output = output_of(&mut plugin);
    if output.is_err() && matches!(plugin.try_wait(), Ok(None)) && plugin.kill().is_ok() {
        let _ = plugin.wait();
    }
    output
}

fn output_of(plugin: &mut Child) -> io::Result<Vec<u8>> {
    let deadline = BootClock.now().after(PLUGIN_TIMEOUT);
    let too_slow = || io::Error::other(format!("it took more than {PLUGIN_TIMEOUT:?}"));
    let mut pipe = plugin.stdout.take().expect("stdout is a pipe").take(MAX_OUTPUT + 1);
    let (sender, read) = mpsc::channel();
    thread::Builder::new().spawn(move || {
        let mut output = Vec::new();
        sender.send(pipe.read_to_end(&mut output).map(|_| output))
    })?;

    let output = read.recv_timeout(PLUGIN_TIMEOUT).map_err(|_| too_slow())??;
    if output.len() as u64 > MAX_OUTPUT {
        return Err(io::Error::other("it printed more than the limit of 1 MiB"));
    }

    while BootClock.now() < deadline {
        match plugin.try_wait() {
            Ok(None) => thread::sleep(Duration::from_millis(1)),
            Ok(Some(status)) if !status.success() => return Err(io::Error::other(format!("it ended with {status}"))),
            // A program that ignores SIGCHLD, or reaps all its children, leaves no exit code. Then the output decides.
            Ok(Some(_)) | Err(_) => return Ok(output),
        }
    }
    Err(too_slow())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(unix)]
    fn a_plugin_that_fails_or_prints_without_end_is_an_error() {
        let run = |script| run_plugin(Command::new("sh").args(["-c", script])).map_err(|error| error.to_string());
        assert_eq!(run("echo key").unwrap(), b"key\n");
        assert_eq!(run("echo key; exit 3").unwrap_err(), "it ended with exit status: 3");
        assert!(run("exec yes").unwrap_err().contains("1 MiB"));
    }
}
