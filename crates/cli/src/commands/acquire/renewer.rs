//! The background process that takes the lock, reports the grant to `acquire`, and renews the lease until it is no
//! longer needed.

use std::pin::pin;

use fencepost::{Efficiency, Locks, any::AnyWatcher};
use rustix::{fs::OFlags, process::Pid};
use serde::{Deserialize, Serialize};

use super::taking::{Acquire, attempt};
use crate::{
    acquiring::{connection, grant_info::GrantInfo, wait_timeout::WaitTimeout},
    arguments::Global,
    os::{
        Process, fork, is_in_our_unit,
        signals::{self, Signals},
        watched_fd::WatchedFd,
    },
    output::exit::Ending,
    running::wire::Channel,
    runtime,
};

/// A message from the renewer to the process that started it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RenewerReport {
    /// The renewer holds the lock and renews its lease.
    Granted(GrantInfo),
    /// The renewer failed. `fencepost acquire` reports this ending.
    Failed(Ending),
}

/// The message to the renewer that the script has got the owner token.
#[derive(Serialize, Deserialize)]
pub(super) struct Taken;

pub(super) struct Renewer<'a> {
    pub(super) global: &'a Global,
    pub(super) args: &'a Acquire,
    pub(super) wait_timeout: WaitTimeout,
}

impl Renewer<'_> {
    pub(super) fn run(&self, channel: Channel, caller: Option<Process>) -> ! {
        let ending = runtime::block_on(self.keep(channel, caller));
        std::process::exit(i32::from(ending.exit_code))
    }

    async fn keep(&self, channel: Channel, caller: Option<Process>) -> Result<Ending, Ending> {
        self.global.start_logging();
        // The renewer starts a session of its own, because the terminal's hang-up and keys are meant for the script.
        rustix::process::setsid().map_err(|error| Ending::internal(error.to_string()))?;
        let signals = signals::hold().and_then(Signals::of).map_err(|error| Ending::internal(error.to_string()))?;
        let channel = channel.watched().map_err(|error| Ending::internal(error.to_string()))?;
        let opened = tokio::select! {
            opened = connection::open(self.global, self.args.fenced, self.wait_timeout) => opened,
            () = gone(&channel) => return Err(Ending::internal("the calling process has ended")),
        };
        match opened {
            Ok(locks) => self.take(&locks, channel, caller, &signals).await,
            Err(ending) => self.refuse(&channel, ending),
        }
        Ok(Ending::done())
    }

    async fn take(
        &self,
        locks: &Locks<Efficiency>,
        channel: Channel<WatchedFd>,
        caller: Option<Process>,
        signals: &Signals,
    ) {
        let Self { global, args, wait_timeout, .. } = self;
        let mut caller_end = pin!(ended(caller));
        let attempt = tokio::select! {
            () = &mut caller_end => {
                wait_timeout.bound_cleanup(locks.close()).await;
                Some(Err(Ending::internal("the process that the lock is for has ended, so fencepost did not take it")))
            }
            attempt = attempt(global, args, locks, *wait_timeout) => Some(attempt),
            () = gone(&channel) => None,
            _ = signals.next_end() => None,
        };

        match attempt {
            Some(Ok(mut held)) => {
                let grant = RenewerReport::Granted(GrantInfo::of(&held));
                if channel.send(&grant, &[]).is_ok() && channel.next::<Taken>().await.is_some() {
                    drop(channel);
                    self.watch_over(&held, caller_end, signals).await;
                    // If the release fails, the lease ends with its TTL. No process is left to receive the error.
                    let _ = held.release().await;
                } else if let Err(error) = held.release().await {
                    self.refuse(&channel, error.into());
                }
            }
            Some(Err(ending)) => self.refuse(&channel, ending),
            None => {}
        }
        locks.close().await;
    }

    fn refuse(&self, channel: &Channel<WatchedFd>, ending: Ending) {
        let _ = channel.send(&RenewerReport::Failed(ending), &[]);
    }

    /// Waits until the lease is released by its owner token or lost, the caller is gone, or a signal ends the renewer.
    ///
    /// A service manager signals all processes of a unit at once, and the script still needs its lock while it cleans
    /// up, so the renewer ignores the signal if the caller is in its unit. Any other caller is not being stopped, and
    /// waiting for it would only end in a KILL.
    async fn watch_over(&self, held: &AnyWatcher, caller_end: impl Future<Output = ()>, signals: &Signals) {
        leave_stdio();
        let stop = async {
            signals.next_end().await;
            if self.args.for_pid.and_then(Pid::from_raw).is_some_and(is_in_our_unit) {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            _ = held.lost() => {}
            () = caller_end => {}
            () = stop => {}
        }
    }
}

/// Closes all inherited descriptors, so that the reader of the script's output does not wait for the renewer's end.
fn leave_stdio() {
    let Ok(null) = rustix::fs::open("/dev/null", OFlags::RDWR | OFlags::CLOEXEC, rustix::fs::Mode::empty()) else {
        return;
    };
    let _ = rustix::stdio::dup2_stdin(&null);
    let _ = rustix::stdio::dup2_stdout(&null);
    let _ = rustix::stdio::dup2_stderr(&null);
    fork::replace_inherited_descriptors(&null);
}

/// Completes when the process has ended. With `None`, it never completes.
async fn ended(process: Option<Process>) {
    match process {
        Some(process) => process.end().await,
        None => std::future::pending().await,
    }
}

/// Completes when the parent process is gone. The parent sends no message before the grant.
async fn gone(channel: &Channel<WatchedFd>) {
    channel.next::<Taken>().await;
}
