//! Starts guardians for a process that runs many commands, each under its own lock.
//!
//! # Design
//!
//! **A launcher is forked before the first thread exists, and forks for each run.** So one client holds all leases, and a
//! guardian knows the store without a secret in its environment. Rejected: a `fencepost run` for each tick, which gives
//! each waiting job a connection; an `exec` of this program, whose file an upgrade replaces.
//!
//! **Each guardian has a keeper as its parent.** If somebody kills the guardian, the keeper inherits that one command and kills
//! it. The supervisor learns of the death only afterwards, since the keeper holds the guardian's channel open.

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
use tokio::sync::watch;

use super::{Supervisor, await_end, broken, fork_helper, orphans, store::SupervisedStore};
use crate::{
    arguments::{Global, Guarded, Taking},
    exit::{self, Ending},
    guardian::{self, Job, Setup},
    os::{
        self, Change,
        fork::{self, Side},
        tree::{self, Tree},
    },
    readable::Readable,
    runtime,
    signals::{self, Signals},
    take::{self, WaitingTime},
    wire::Channel,
};

/// The most bytes of an order as JSON, which must fit into one message.
pub(crate) const MAX_ORDER: usize = 30 * 1024;

/// The channel to the launcher.
pub(crate) struct Launcher<'a> {
    global: &'a Global,
    channel: Channel<Readable>,
    in_use: watch::Sender<Vec<String>>,
}

/// What a guardian has to run, and under which lock.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) name: String,
    pub(crate) command: Vec<String>,
    pub(crate) variables: Vec<(String, String)>,
    pub(crate) directory: Option<String>,
    pub(crate) ttl: Duration,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) grace: Option<Duration>,
}

/// An order in the form of the flags of `run`.
pub(crate) struct Terms {
    names: [LockName; 1],
    pub(crate) taking: Taking,
    pub(crate) guarded: Guarded,
}

impl Order {
    pub(crate) fn terms(&self) -> Result<Terms, fencepost::Error> {
        Ok(Terms {
            names: [LockName::new(&self.name)?],
            taking: Taking { ttl: Ttl::new(self.ttl)?, wait: None, max_hold: self.max_hold, labels: Vec::new() },
            guarded: Guarded::new(self.command.iter().map(Into::into).collect(), self.grace),
        })
    }
}

impl Terms {
    fn job<'a>(&'a self, global: &'a Global) -> Job<'a> {
        let Self { names, taking, guarded } = self;
        Job { global, names, mode: Mode::Exclusive, taking, guarded, min_hold: Duration::ZERO, stdout: None }
    }
}

impl<'a> Launcher<'a> {
    /// Forks the launcher and runs `with_it` on a runtime. Call it before any thread exists.
    pub(crate) fn supervise(
        global: &'a Global,
        with_it: impl AsyncFnOnce(&Self, &Signals) -> Result<Ending, Ending>,
    ) -> Ending {
        let (launcher, channel, held) = match fork_helper(global, |channel, mask| end(launch(channel, global, mask))) {
            Ok(forked) => forked,
            Err(error) => return Ending::internal(format!("cannot start the launcher process: {error}")),
        };
        let ending = runtime::run(global, async {
            let this = Self { global, channel: channel.watched().map_err(broken)?, in_use: watch::Sender::default() };
            let signals = Signals::of(held).map_err(broken)?;
            tokio::select! {
                biased;
                ending = with_it(&this, &signals) => ending,
                never = os::keep_reaping() => match never {},
            }
        });
        await_end(&launcher);
        ending
    }

    pub(crate) async fn open(&self, fenced: bool, waiting_time: WaitingTime) -> Result<Locks<Efficiency>, Ending> {
        take::open_with(self.global, fenced, waiting_time, |builder| {
            let in_use = self.in_use.subscribe();
            builder.layer(|inner| SupervisedStore { inner, names: Vec::new(), guardian: Weak::new(), in_use })
        })
        .await
    }

    /// Completes when the launcher has died. Cancel safe.
    pub(crate) async fn died(&self) {
        while self.channel.next::<()>().await.is_some() {}
    }

    /// Starts a guardian whose command gets `streams` as its stdin, stdout and stderr. `terms` are those of the order.
    /// [`dismiss`](Supervisor::dismiss) the guardian after the release.
    pub(crate) async fn start<'b>(
        &self,
        order: &Order,
        terms: &'b Terms,
        streams: [OwnedFd; 3],
        locks: &Locks<Efficiency>,
    ) -> io::Result<Supervisor<'b>>
    where
        'a: 'b,
    {
        let (near, far) = Channel::pair()?;
        let [stdin, stdout, stderr] = streams.each_ref().map(AsFd::as_fd);
        while !self.channel.has_room() {
            clock::sleep(&BootClock, Duration::from_millis(10)).await;
        }
        self.channel.send(order, &[far.as_fd(), stdin, stdout, stderr])?;
        Ok(Supervisor {
            job: terms.job(self.global),
            signals: Signals::none(),
            channel: Arc::new(near.watched()?),
            in_use: self.in_use.clone(),
            guardian: None,
            terminal: None,
            freed_on_death: Cell::new(locks.capabilities().freed_on_death),
            by_session: Cell::new(!locks.store().any_client_renews()),
        })
    }
}

/// The launcher's main function. It also returns in each keeper.
fn launch(channel: Channel, global: &Global, mask: SigSet) -> io::Result<()> {
    os::set_process_name(c"launcher")?;
    // A signal to the job, or the terminal's keys, must not reach it.
    rustix::process::setpgid(None, None)?;
    let children = signals::of_children()?;
    loop {
        while os::signals::take(children.as_fd()).is_ok() {}
        while let Change::Of(..) = os::next_change() {}
        match channel.receive::<Order>() {
            Ok(Some((order, descriptors))) => match fork::fork() {
                Ok(Side::Parent(_)) => {}
                Ok(Side::Child) => {
                    drop((channel, children));
                    return keep(&order, descriptors, global, mask);
                }
                Err(error) => exit::say(&format!("{}: cannot start a process: {error}", order.name)),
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

/// The keeper's main function.
fn keep(order: &Order, received: Vec<OwnedFd>, global: &Global, mask: SigSet) -> io::Result<()> {
    // The command must not inherit them, and only Linux can receive them with that flag.
    let descriptors = received.into_iter().map(|descriptor| descriptor.try_clone()).collect::<io::Result<Vec<_>>>()?;
    let [channel, stdin, stdout, stderr] = <[OwnedFd; 4]>::try_from(descriptors).map_err(|_| Errno::MFILE)?;
    let terms = order.terms().map_err(io::Error::other)?;
    os::set_process_name(c"keeper")?;
    tree::adopt_orphans()?;
    let Side::Parent(guardian) = fork::fork()? else {
        let (variables, directory) = (order.variables.clone(), order.directory.clone());
        let setup = Setup { mask, stdin: Some(stdin), stderr: Some(stderr), variables, directory };
        guardian::run(channel.into(), &Job { stdout: Some(stdout.as_fd()), ..terms.job(global) }, &setup)
    };
    // This process has another child only after the guardian's death.
    loop {
        match rustix::process::wait(WaitOptions::UNTRACED) {
            Ok(Some((_, status))) if status.stopped() => guardian.resume(),
            Err(Errno::INTR) => {}
            _ => break,
        }
    }
    runtime::block_on(async {
        if let Some(left) = orphans::kill(Tree::of(None)).await {
            exit::say(&format!("{}: {}", order.name, orphans::running_on(&left)));
        }
        Ok(Ending::done())
    });
    drop(channel);
    Ok(())
}

fn end(result: io::Result<()>) {
    if let Err(error) = result {
        exit::say(&format!("cannot start a guardian: {error}"));
    }
}
