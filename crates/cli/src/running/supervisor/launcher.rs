//! Starts guardians for a process that runs many commands, each under its own lock.
//!
//! ```text
//! fencepost cron        holds all leases; sends a `Launch` for each run, and has a `Supervisor` for it
//! └─ launcher           `launcher_main`: forks a keeper for each `Launch`
//!    └─ keeper          `keeper_main`: kills the command if the guardian dies
//!       └─ guardian     `guardian::run`: obeys the `Supervisor`, and stops the command before the lease ends
//!          └─ command
//! ```
//!
//! # Design
//!
//! **A launcher is forked before the first thread exists, and forks for each run.** So one client holds all leases, and
//! a guardian knows the store without a secret in its environment. Rejected: a `fencepost run` for each tick, which
//! gives each waiting job a connection; an `exec` of this program, whose file an upgrade replaces.
//!
//! **Each guardian has a keeper as its parent.** If somebody kills the guardian, the keeper inherits that one command
//! and kills it. The supervisor learns of the death only afterwards, since the keeper holds the guardian's channel
//! open.

use std::{
    cell::Cell,
    io,
    os::fd::{AsFd, OwnedFd},
    sync::{Arc, Weak},
    time::Duration,
};

use fencepost::{
    Efficiency, LockName, Locks, Ttl,
    claim::Mode,
    clock::{self, BootClock},
};
use nix::sys::signal::SigSet;
use rustix::{
    event::{PollFd, PollFlags, poll},
    io::Errno,
    process::WaitOptions,
};
use serde::{Deserialize, Serialize};
use tokio::sync::{SetOnce, watch};

use super::{Supervisor, await_end, broken, fork_helper, orphans, store::SupervisedStore};
use crate::{
    acquiring::{connection, wait_timeout::WaitTimeout},
    arguments::{CommandFlags, Global, LeaseFlags},
    os::{
        self, Change,
        fork::{self, Side},
        signals::{self, Signals},
        tree,
        watched_fd::WatchedFd,
    },
    output::exit::{self, Ending},
    running::{
        guardian::{self, LockedCommand, ProcessOptions, Role},
        wire::Channel,
    },
    runtime,
};

/// The most bytes of a [`Launch`] as JSON, which must fit into one message.
pub(crate) const MAX_LAUNCH_BYTES: usize = 30 * 1024;

/// The channel to the launcher.
pub(crate) struct Launcher<'a> {
    global: &'a Global,
    channel: Channel<WatchedFd>,
    /// The owner tokens whose release waits for the end of their command. All supervisors share the list.
    owners_in_use: watch::Sender<Vec<String>>,
}

/// The message to the launcher: what to run, and under which lock.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Launch {
    pub(crate) name: String,
    pub(crate) command: Vec<String>,
    pub(crate) variables: Vec<(String, String)>,
    pub(crate) directory: Option<String>,
    pub(crate) mode: Mode,
    /// The TTL that the default grace time follows from. The lease can have a longer one.
    pub(crate) ttl: Duration,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) grace: Option<Duration>,
}

impl Launch {
    /// The flags with which `fencepost run` would do the same.
    pub(crate) fn flags(&self) -> Result<(LeaseFlags, CommandFlags), fencepost::Error> {
        let lease = LeaseFlags { ttl: Ttl::new(self.ttl)?, wait: None, max_hold: self.max_hold, labels: Vec::new() };
        Ok((lease, CommandFlags::new(self.command.iter().map(Into::into).collect(), self.grace)))
    }

    fn locked_command<'a>(&self, global: &'a Global) -> Result<LockedCommand<'a>, fencepost::Error> {
        let (lease, command) = self.flags()?;
        let locked = LockedCommand::new(global, &[LockName::new(&self.name)?], &lease, &command);
        Ok(LockedCommand { mode: self.mode, role: Role::CronJob, ..locked })
    }
}

impl<'a> Launcher<'a> {
    /// Forks the launcher and runs `work` on a runtime. Call it before any thread exists.
    pub(crate) fn supervise(
        global: &'a Global,
        work: impl AsyncFnOnce(&Self, &Signals) -> Result<Ending, Ending>,
    ) -> Ending {
        let in_the_child = |channel, mask| {
            if let Err(error) = launcher_main(channel, global, mask) {
                exit::say(&format!("cannot start a guardian: {error}"));
            }
        };
        let (launcher, channel, blocked_signals) = match fork_helper(global, in_the_child) {
            Ok(forked) => forked,
            Err(error) => return Ending::internal(format!("cannot start the launcher process: {error}")),
        };

        let ending = runtime::run(global, async {
            let this =
                Self { global, channel: channel.watched().map_err(broken)?, owners_in_use: watch::Sender::default() };
            let signals = Signals::of(blocked_signals).map_err(broken)?;
            tokio::select! {
                biased;
                ending = work(&this, &signals) => ending,
                never = os::keep_reaping() => match never {},
            }
        });
        await_end(&launcher);
        ending
    }

    /// Opens the store for all runs. The layer only delays releases here: a run gets its guardian after the grant, so
    /// there is none to notify of a claim.
    pub(crate) async fn open(&self, fenced: bool, wait_timeout: WaitTimeout) -> Result<Locks<Efficiency>, Ending> {
        self.global.refuse_memory_store()?;
        connection::open_with(self.global, fenced, wait_timeout, |builder| {
            let owners_in_use = self.owners_in_use.subscribe();
            builder.layer(|inner| SupervisedStore { inner, names: Vec::new(), guardian: Weak::new(), owners_in_use })
        })
        .await
    }

    /// Completes when the launcher has died. Cancel safe.
    pub(crate) async fn died(&self) {
        while self.channel.next::<()>().await.is_some() {}
    }

    /// Starts a guardian whose command gets `streams` as its stdin, stdout and stderr.
    /// [`dismiss`](Supervisor::dismiss) the guardian after the release.
    pub(crate) async fn start(
        &self,
        launch: &Launch,
        streams: [OwnedFd; 3],
        locks: &Locks<Efficiency>,
    ) -> io::Result<Supervisor<'a>> {
        let (near, far) = Channel::pair()?;
        let [stdin, stdout, stderr] = streams.each_ref().map(AsFd::as_fd);
        while !self.channel.has_room() {
            clock::sleep(&BootClock, Duration::from_millis(10)).await;
        }

        self.channel.send(launch, &[far.as_fd(), stdin, stdout, stderr])?;
        Ok(Supervisor {
            locked: launch.locked_command(self.global)?,
            signals: Signals::none(),
            channel: Arc::new(near.watched()?),
            owners_in_use: self.owners_in_use.clone(),
            lingers_after: SetOnce::new(),
            background: watch::Sender::default(),
            unexplained_until: Cell::default(),
            is_asked_to_end: Cell::default(),
            is_asked_to_reload: Cell::default(),
            stop_reason: Cell::default(),
            guardian: None,
            terminal: None,
            freed_on_death: Cell::new(locks.capabilities().freed_on_death),
            by_session: Cell::new(!locks.capabilities().any_client_renews()),
        })
    }
}

/// Forks a keeper for each message, until the channel closes. It also returns in each keeper, when that has finished.
fn launcher_main(channel: Channel, global: &Global, mask: SigSet) -> io::Result<()> {
    os::set_process_name(c"launcher")?;
    // A signal to the job, or the terminal's keys, must not reach it.
    rustix::process::setpgid(None, None)?;
    let children = signals::of_children()?;

    loop {
        while os::raw_signals::take(children.as_fd()).is_ok() {}
        while let Change::Of(..) = os::next_change() {}

        match channel.receive::<Launch>() {
            Ok(Some((launch, descriptors))) => match fork::fork() {
                Ok(Side::Parent(_)) => {}
                Ok(Side::Child) => {
                    drop((channel, children));
                    return keeper_main(&launch, descriptors, global, mask);
                }
                Err(error) => exit::say(&format!("{}: cannot start a process: {error}", launch.name)),
            },
            Ok(None) => break,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let _ = poll(&mut [PollFd::new(&channel, PollFlags::IN), PollFd::new(&children, PollFlags::IN)], None);
            }
            Err(error) => return Err(error),
        }
    }

    while matches!(rustix::process::wait(WaitOptions::empty()), Ok(_) | Err(Errno::INTR)) {}
    Ok(())
}

/// Forks the guardian, and waits for its end. If it has died, kills the processes that it has left.
fn keeper_main(launch: &Launch, received: Vec<OwnedFd>, global: &Global, mask: SigSet) -> io::Result<()> {
    // The command must not inherit them. `try_clone` sets close-on-exec; only Linux can receive descriptors with it.
    let descriptors = received.into_iter().map(|descriptor| descriptor.try_clone()).collect::<io::Result<Vec<_>>>()?;
    let [channel, stdin, stdout, stderr] = <[OwnedFd; 4]>::try_from(descriptors).map_err(|_| Errno::MFILE)?;
    let locked = launch.locked_command(global)?;
    os::set_process_name(c"keeper")?;
    tree::adopt_orphans()?;

    let Side::Parent(guardian) = fork::fork()? else {
        let (variables, directory) = (launch.variables.clone(), launch.directory.clone());
        let options = ProcessOptions { mask, stdin: Some(stdin), stderr: Some(stderr), variables, directory };
        guardian::run(channel.into(), &LockedCommand { stdout: Some(stdout.as_fd()), ..locked }, &options)
    };

    // Until the guardian dies, it is the only child, so `wait` reports only it.
    loop {
        match rustix::process::wait(WaitOptions::UNTRACED) {
            Ok(Some((_, status))) if status.stopped() => guardian.resume(),
            Ok(Some((_, status))) if status.exit_status() == Some(0) => return Ok(()),
            Err(Errno::INTR) => {}
            _ => break,
        }
    }

    runtime::block_on(async {
        if let Some(left) = orphans::kill(locked.tree(None)).await {
            exit::say(&format!("{}: {}", launch.name, orphans::running_on(&left)));
        }
        Ok(Ending::done())
    });
    drop(channel);
    Ok(())
}
