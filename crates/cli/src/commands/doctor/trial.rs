//! Takes one lock as `run` does, renews it, and hands it over to a waiter. Then it sets a writer against a reader. The
//! settings can all be right while one of these steps fails.

use std::{sync::Arc, time::Duration};

use clap::Parser;
use fencepost::{
    Attempt, Efficiency, Error, ErrorKind, LockName, Locks, Ttl,
    any::AnyLease,
    claim::{Claim, Claimant, Claimed, Holding, Mode, Patience, Want},
    clock,
    error::Operation,
    lock::Owner,
    store::diagnosis::{Finding, Severity},
};

use crate::{
    acquiring::{request, wait_timeout::WaitTimeout},
    arguments::{CommandFlags, Global, LeaseFlags, Wanted},
    running::guardian::LockedCommand,
};

const CHECK: &str = "trial";
/// How long the trial waits if another `doctor` holds the lock.
const WAIT: Duration = Duration::from_secs(3);
/// How long the waiter waits for the hand-over. Stores that poll need some seconds.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(15);

/// The arguments of the `run` that `doctor` imitates. It starts no command.
#[derive(Parser)]
pub(super) struct Trial {
    #[command(flatten)]
    wanted: Wanted,
    #[command(flatten)]
    lease_flags: LeaseFlags,
    #[command(flatten)]
    command_flags: CommandFlags,
    /// Whether the user has chosen the lock.
    #[arg(skip)]
    is_chosen: bool,
}

/// Why the trial has not come to its end.
enum Stop {
    /// Another client has the lock.
    Busy,
    /// The client may not take this lock.
    Denied(Error),
    /// The step, as a verb, and its error.
    Failed(&'static str, Error),
}

impl Trial {
    pub(super) fn new(chosen: Option<LockName>) -> Self {
        // The name includes the user's id, since the file of a lock in a directory belongs to its first user.
        let name = format!("fencepost-doctor-{}", rustix::process::geteuid().as_raw());
        let mut trial = Self::parse_from(["run", &name, "--", "true"]);
        if let Some(name) = chosen {
            trial.wanted.names = vec![name];
            trial.is_chosen = true;
        }
        trial
    }

    pub(super) fn locked_command<'a>(&self, global: &'a Global) -> LockedCommand<'a> {
        LockedCommand::new(global, &self.wanted.names, &self.lease_flags, &self.command_flags)
    }

    /// Runs the trial and adds its result, unless the `findings` already say that it must fail.
    pub(super) async fn add_to(&self, findings: &mut Vec<Finding>, global: &Global, locks: &Locks<Efficiency>) {
        let denies_names = findings.iter().any(Finding::may_allow_some_names);
        if findings.iter().any(forbids_all_locks) || denies_names && !self.is_chosen {
            return;
        }
        if findings.iter().any(may_not_be_primary) {
            let why = "not tried, because a write to a replica can stop its replication";
            return findings.push(Finding::unseen(CHECK, why));
        }

        let name = self.name();
        let result = match self.run(global, locks).await {
            Ok(()) => {
                let found = format!("this client has taken and released the lock `{name}`");
                Finding::ok(CHECK, found + ", renewed it, and handed it over")
            }
            Err(Stop::Busy) => Finding::unseen(CHECK, format!("the lock `{name}` is busy")),
            Err(Stop::Denied(error)) => Finding::denies_names(CHECK, error.to_string()),
            Err(Stop::Failed(step, error)) => Finding::ok(CHECK, format!("this client could not {step} a lock"))
                .matters(Severity::Unusable, error.to_string()),
        };

        if !result.is_problem() {
            // The user has asked about a name that the permissions allow.
            let limits = findings.iter_mut().filter(|finding| finding.may_allow_some_names());
            limits.for_each(|limit| limit.severity = Severity::Risk);
        }
        findings.push(result);
    }

    fn name(&self) -> &LockName {
        &self.wanted.names[0]
    }

    async fn run(&self, global: &Global, locks: &Locks<Efficiency>) -> Result<(), Stop> {
        let waiter = self.new_claim(Mode::Exclusive)?;
        let handed_over = hand_over(locks, self.take(global, locks).await?, &waiter).await;
        let released = locks.store().release(&waiter.holding).await;
        handed_over.and(released.map(drop).map_err(failed("release")))?;
        if !locks.capabilities().shared {
            return Ok(());
        }

        let reader = self.new_claim(Mode::Shared)?;
        let writer = self.new_claim(Mode::Exclusive)?;
        let mut result = keep_writer_out(locks, &reader, &writer).await;
        for claim in [writer, reader] {
            let released = locks.store().release(&claim.holding).await;
            result = result.and(released.map(drop).map_err(failed("release")));
        }
        result
    }

    fn new_claim(&self, mode: Mode) -> Result<Claim, Stop> {
        let holding = Holding::one(Want { name: self.name().clone(), mode }, Owner::random().map_err(failed("take"))?);
        Ok(Claim { holding, ttl: Ttl::DEFAULT, claimant: Arc::new(Claimant::here()) })
    }

    async fn take(&self, global: &Global, locks: &Locks<Efficiency>) -> Result<AnyLease, Stop> {
        // The first try has no limit but the store's own, so that a slow store does not fail.
        for wait in [Duration::ZERO, WAIT] {
            let attempt =
                request::acquire(global, locks, &self.wanted, &self.lease_flags, WaitTimeout::begin(Some(wait)));
            match attempt.await {
                Ok(Attempt::Acquired(held)) => return Ok(held),
                Ok(Attempt::Busy(_)) => {}
                Err(error) if error.kind() == ErrorKind::PermissionDenied && !self.is_chosen => {
                    return Err(Stop::Denied(error));
                }
                Err(error) => return Err(Stop::Failed("take", error)),
            }
        }
        Err(Stop::Busy)
    }
}

/// Renews the lease, and passes the lock to `waiter`. The store's own calls show when the waiter is in the queue.
async fn hand_over(locks: &Locks<Efficiency>, mut held: AnyLease, waiter: &Claim) -> Result<(), Stop> {
    held.renew().await.map_err(failed("renew"))?;
    let claimed = locks.store().claim(waiter, Patience::Queue).await.map_err(failed("wait for"))?;
    if !matches!(claimed, Claimed::Queued(_)) {
        held.renew().await.map_err(failed("renew"))?; // another client may have broken the lock
        return Err(misbehaves("wait for", "the store has not queued a claim for a held lock"));
    }

    let turn = clock::within(&**locks.clock(), HAND_OVER_WITHIN, locks.store().turn(waiter));
    let (grant, released) = tokio::join!(turn, held.release());
    _ = released.map_err(failed("release"))?;
    if let Some(grant) = grant {
        return grant.map(drop).map_err(failed("hand over"));
    }

    // Another client may have joined the queue first.
    let states = locks.store().inspect(Some(waiter.name())).await.map_err(failed("hand over"))?;
    if states.iter().flat_map(|state| &state.holders).any(|holder| holder.owner != Some(*waiter.owner())) {
        return Err(Stop::Busy);
    }
    Err(misbehaves("hand over", &format!("the waiter did not get the free lock within {HAND_OVER_WITHIN:?}")))
}

/// Lets `reader` take the lock, and checks that `writer` then finds it busy.
async fn keep_writer_out(locks: &Locks<Efficiency>, reader: &Claim, writer: &Claim) -> Result<(), Stop> {
    let is_granted = async |claim| {
        let claimed = locks.store().claim(claim, Patience::Once).await.map_err(failed("share"))?;
        Ok(matches!(claimed, Claimed::Granted(_)))
    };
    if !is_granted(reader).await? {
        return Err(Stop::Busy);
    }
    if !is_granted(writer).await? {
        return Ok(());
    }
    let error = Error::new(ErrorKind::Misconfigured, Operation::Claim, "a writer got the lock while a reader held it");
    Err(Stop::Failed("share", error.advise("use a server that the store's page in docs/stores names")))
}

fn misbehaves(step: &'static str, how: &str) -> Stop {
    let error = Error::new(ErrorKind::Misconfigured, Operation::Wait, how);
    Stop::Failed(
        step,
        error.advise("check that each proxy passes all requests and notifications to and from one server"),
    )
}

fn failed(step: &'static str) -> impl FnOnce(Error) -> Stop {
    move |error| Stop::Failed(step, error)
}

/// Whether the client can take no lock, whatever its name.
pub(super) fn forbids_all_locks(finding: &Finding) -> bool {
    finding.severity == Severity::Unusable && !finding.may_allow_some_names()
}

/// Whether the server may be a replica or a former primary that takes writes.
fn may_not_be_primary(finding: &Finding) -> bool {
    matches!(finding.check, "replica" | "replicas" | "primaries")
        && (finding.severity == Severity::Efficiency || finding.hides_class())
}
