//! Starts the command, with the grant in its environment.

use std::{
    ffi::OsString,
    io,
    os::{fd::OwnedFd, unix::process::CommandExt},
    process::Command,
};

use nix::sys::signal::SigSet;
use rustix::{io::Errno, process::Pid};

use super::{LockedCommand, Role};
use crate::{acquiring::outer, os::fork, running::wire::Start};

/// What the command's process starts with. It inherits the rest from this program.
#[derive(Debug)]
pub(crate) struct ProcessOptions {
    /// The signals that were blocked when this program started.
    pub(crate) mask: SigSet,
    pub(crate) stdin: Option<OwnedFd>,
    pub(crate) stderr: Option<OwnedFd>,
    pub(crate) variables: Vec<(String, String)>,
    pub(crate) directory: Option<String>,
}

/// Starts the command in its process group, with the signal state that this program inherited.
pub(super) fn spawn(locked: &LockedCommand<'_>, options: &ProcessOptions, start: &Start) -> io::Result<Pid> {
    let [program, arguments @ ..] = &locked.command_flags.command[..] else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let mut command = prepared(program.clone(), locked, options, start)?;
    command.args(arguments);
    let child = match command.spawn() {
        // The program is a script without a `#!` line. Shells run such scripts too.
        Err(error) if error.raw_os_error() == Some(Errno::NOEXEC.raw_os_error()) => {
            prepared("/bin/sh".into(), locked, options, start)?.arg(program).args(arguments).spawn()
        }
        spawned => spawned,
    }?;
    i32::try_from(child.id()).ok().and_then(Pid::from_raw).ok_or_else(|| io::Error::other("the process has no id"))
}

fn prepared(
    program: OsString,
    locked: &LockedCommand<'_>,
    options: &ProcessOptions,
    start: &Start,
) -> io::Result<Command> {
    let grant = &start.grant;
    let mut command = Command::new(program);
    command.process_group(start.job.unwrap_or(0));
    if let Some(stdout) = locked.stdout {
        command.stdout(stdout.try_clone_to_owned()?);
    }
    if let Some(stdin) = &options.stdin {
        command.stdin(stdin.try_clone()?);
    }

    if let Some(stderr) = &options.stderr {
        command.stderr(stderr.try_clone()?);
    }
    if let Some(directory) = &options.directory {
        command.current_dir(directory);
    }
    if locked.role == Role::CronJob {
        // Only `fencepost cron` itself reports to systemd. Programs such as podman would use the socket too.
        command.env_remove("NOTIFY_SOCKET");
    }

    command.envs(options.variables.iter().map(|(name, value)| (name, value)));
    // These variables identify the grant. A `fencepost` inside the command uses the same store and namespace by
    // default, even if this process got them from flags.
    command
        .env("FENCEPOST_STORE", locked.global.store_to_pass_on())
        .env("FENCEPOST_NAMESPACE", locked.global.namespace().unwrap_or_default().as_str());

    let names = lines(&locked.names);
    if !outer::locks().is_empty() {
        command.env("FENCEPOST_OUTER_LOCKS", lines(&outer::locks()));
        command.env("FENCEPOST_OUTER_OWNERS", lines(&outer::owners()));
    }

    command.env("FENCEPOST_LOCK", names).env("FENCEPOST_OWNER", lines(&grant.owners));
    let slots: Vec<_> = grant.slots.iter().map(u32::to_string).collect();
    let term = grant.term.map_or_else(String::new, |term| term.to_string());
    let fences = if locked.command_flags.fenced { grant.promised_fences() } else { &grant.fences };
    let tick = grant.tick.map(|(unix_ms, attempt)| (fencepost::clock::instant(unix_ms), attempt.to_string()));
    let (tick, attempt) = tick.unwrap_or_default();

    for (variable, value) in [
        ("FENCEPOST_FENCE", lines(fences)),
        ("FENCEPOST_SLOTS", slots.join(",")),
        ("FENCEPOST_TERM", term),
        ("FENCEPOST_TICK", tick),
        ("FENCEPOST_ATTEMPT", attempt),
    ] {
        if value.is_empty() {
            // An outer `fencepost` may have set it for another lock.
            command.env_remove(variable);
        } else {
            command.env(variable, value);
        }
    }

    fork::start_with_signals_as_found(&mut command, options.mask);
    fork::end_with_this_process(&mut command);
    Ok(command)
}

/// Joins one value for each lock, in the order of the locks' names. A name has no line break.
fn lines<T: ToString>(all: &[T]) -> String {
    all.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}
