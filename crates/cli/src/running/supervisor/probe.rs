//! Runs a short shell script beside the command, as often as asked: the health check of `elect`.
//!
//! # Design
//!
//! **The script has a guardian of its own, and its timeout is that guardian's deadline.** So no process of the script
//! outlives its run, even if it starts a daemon or `fencepost` is killed. Rejected: a child of the supervisor, whose
//! orphans could not be told from those of a credential plugin; a child of the command's guardian, which would count as
//! a process of the command.

use std::{cell::Cell, fmt, fs::File, io, os::fd::AsFd, time::Duration};

use fencepost::clock::{self, BootClock, Clock};

use super::{Supervisor, await_end, broken};
use crate::{
    acquiring::grant_info::GrantInfo,
    arguments::{CommandFlags, OnLost},
    os::{
        Process,
        fork::{self, Side},
        signals,
        watched_fd::WatchedFd,
    },
    output::{
        display,
        exit::{self, Ending},
    },
    running::{
        guardian::{self, LockedCommand, ProcessOptions, Role},
        wire::{Channel, Report, Request, Start},
    },
};

/// How often the wait for a result sends CONT to the guardian, in case a signal has stopped it.
const WAKE_EVERY: Duration = Duration::from_secs(1);

/// The exit codes with which a POSIX shell reports a program that it cannot start.
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;

/// The channel to the script's guardian.
pub(crate) struct Probe<'a> {
    guardian: &'a Process,
    channel: Channel<WatchedFd>,
    /// The timeout of the run whose last report has not been read yet.
    unfinished: Cell<Option<Duration>>,
}

/// Why a run of the script has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProbeFailure {
    ExitCode(u8),
    TimedOut(Duration),
    /// The shell could not be started. This is the system's error number.
    NotStarted(i32),
    /// No later run can succeed either.
    GuardianDied,
}

impl LockedCommand<'_> {
    /// Like [`supervise`](Self::supervise). If there is a `script`, `with_it` also gets a probe that runs it.
    pub(crate) fn supervise_with_probe(
        self,
        script: Option<&str>,
        with_it: impl AsyncFnOnce(&Supervisor<'_>, Option<&Probe<'_>>) -> Result<Ending, Ending>,
    ) -> Ending {
        let (guardian, channel) = match script.map(|script| self.fork_probe(script)).transpose() {
            Ok(forked) => forked.unzip(),
            Err(error) => return Ending::internal(format!("cannot start the health check's guardian: {error}")),
        };
        let ending = self.supervise(async |supervisor| {
            let channel = channel.map(Channel::watched).transpose().map_err(broken)?;
            let probe = guardian.as_ref().zip(channel);
            let probe = probe.map(|(guardian, channel)| Probe { guardian, channel, unfinished: Cell::new(None) });
            with_it(supervisor, probe.as_ref()).await
        });
        guardian.iter().for_each(await_end);
        ending
    }

    /// Call it before the fork of the command's guardian. That guardian's channel must close when this process dies, so
    /// no other process may inherit it.
    fn fork_probe(&self, script: &str) -> io::Result<(Process, Channel)> {
        let (near, far) = Channel::pair()?;
        match fork::fork()? {
            Side::Parent(guardian) => Ok((guardian, near)),
            Side::Child => {
                drop(near);
                if let Err(error) = self.guard_probe(far, script) {
                    exit::say(&format!("the health check's guardian cannot work: {error}"));
                }
                std::process::exit(0)
            }
        }
    }

    fn guard_probe(&self, channel: Channel, script: &str) -> io::Result<()> {
        let mask = signals::hold()?.before;
        fork::hear_of_children()?;
        let null = File::options().read(true).write(true).open("/dev/null")?;
        let stdin = Some(null.try_clone()?.into());
        let options = ProcessOptions { mask, stdin, stderr: None, variables: Vec::new(), directory: None };

        let mut flags = CommandFlags::new([Probe::SHELL, "-c", script].map(Into::into).into(), None);
        flags.on_lost = OnLost::Kill;
        let locked = LockedCommand::new(self.global, &self.names, &self.lease_flags, &flags);
        guardian::run(
            channel,
            &LockedCommand { stdout: Some(null.as_fd()), role: Role::HealthCheck, ..locked },
            &options,
        )
    }
}

impl Probe<'_> {
    pub(crate) const SHELL: &'static str = "/bin/sh";

    /// Runs the script once, with `grant` in its environment. If you drop the future, call [`cancel`](Self::cancel)
    /// before the next run.
    pub(crate) async fn run(&self, grant: GrantInfo, timeout: Duration) -> Result<(), ProbeFailure> {
        let start = Start {
            // With the owner tokens, this guardian would release the lock of a killed supervisor under a running command.
            grant: GrantInfo { owners: Vec::new(), ..grant },
            descriptors: 0,
            ends_with_supervisor: true,
            deadline: Some(BootClock.now().after(timeout).as_nanos()),
            grace: Duration::ZERO,
            job: None,
            terminal: false,
        };
        self.channel.send(&Request::Start(start), &[]).map_err(|_| ProbeFailure::GuardianDied)?;
        self.unfinished.set(Some(timeout));
        self.result(timeout).await
    }

    /// Kills the script if it is still running, and waits until its processes have ended.
    pub(crate) async fn cancel(&self) {
        if let Some(timeout) = self.unfinished.get() {
            let _ = self.channel.send(&Request::Lost, &[]); // if the guardian is gone, the next read finds that
            let _ = self.result(timeout).await;
        }
    }

    async fn result(&self, timeout: Duration) -> Result<(), ProbeFailure> {
        let result = loop {
            self.guardian.resume();
            let Some(report) = clock::within(&BootClock, WAKE_EVERY, self.channel.next()).await else { continue };
            break match report {
                Some(Report::Ended(ended)) if ended.code == 0 => Ok(()),
                Some(Report::Ended(ended)) if !ended.for_the_lease => Err(ProbeFailure::ExitCode(ended.code)),
                Some(Report::Ended(_) | Report::TooLate) => Err(ProbeFailure::TimedOut(timeout)),
                Some(Report::NotStarted(error)) => Err(ProbeFailure::NotStarted(error)),
                Some(Report::Started(_) | Report::Stopped(_) | Report::Lingering(_) | Report::Background(_)) => {
                    continue;
                }
                None => Err(ProbeFailure::GuardianDied),
            };
        };
        self.unfinished.set(None);
        result
    }
}

impl ProbeFailure {
    /// Whether the shell or a program of the script did not even start, so that the run says nothing about the command.
    pub(crate) fn could_not_run(self) -> bool {
        matches!(self, Self::ExitCode(NOT_EXECUTABLE | NOT_FOUND) | Self::NotStarted(_))
    }
}

impl fmt::Display for ProbeFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::ExitCode(NOT_EXECUTABLE) => write!(f, "exit code {NOT_EXECUTABLE}: a program is not executable"),
            Self::ExitCode(NOT_FOUND) => write!(f, "exit code {NOT_FOUND}: a program was not found"),
            Self::ExitCode(code) => write!(f, "exit code {code}"),
            Self::TimedOut(timeout) => write!(f, "no result within {}", display::span(timeout)),
            Self::NotStarted(error) => write!(f, "cannot start /bin/sh: {}", io::Error::from_raw_os_error(error)),
            Self::GuardianDied => f.write_str("somebody killed the guardian process of the health check"),
        }
    }
}
