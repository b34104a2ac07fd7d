//! Runs work under a lock: one call acquires, stops the work at a loss, and waits for the release.
//!
//! # Design
//!
//! **The call waits for the release.** A dropped lease only starts a task, and a program that returns from `main` ends
//! before that task runs. Rejected: a drop that blocks, which would stop the runtime that has to send the release.
//!
//! **The work and the lock share one error type.** So one `?` passes on a busy lock, a loss and the work's own failure.
//! Rejected: a `Result` inside a `Result`, whose inner error a caller can overlook.

#![allow(unreachable_pub)] // the sealed traits must be `pub`

mod kinds;

use std::{
    panic::{AssertUnwindSafe, resume_unwind},
    thread,
};

use fencepost_core::{
    claim::{LossReason, Release},
    error::{Error, ErrorKind},
    future::boxed,
    name::LockName,
    store::BoxFuture,
};
use futures_util::{FutureExt, future::select_all};

use crate::lease::LeaseWatcher;

/// A request for any kind of lock, as accepted by [`blocking::Locks::run`](crate::blocking::Locks::run).
///
/// This trait is sealed. Every request type that has an `attempt` method implements it.
pub trait Request: Take {}

impl<R: Take> Request for R {}

pub trait Take {
    type Guard: Guard;

    /// Acquires, and returns a busy lock as an error.
    fn take(self) -> BoxFuture<'static, Result<Self::Guard, Error>>;

    /// The name of the election, if this is a campaign.
    fn election(&self) -> Option<LockName> {
        None
    }
}

pub trait Guard {
    /// One for each lease, so never empty.
    fn watchers(&self) -> Vec<LeaseWatcher>;

    /// Releases, and returns an outcome for each of the watchers.
    fn end(self) -> BoxFuture<'static, Result<Vec<Release>, Error>>;
}

/// A lock that is held for one piece of work.
pub(crate) struct Scope<G> {
    pub(crate) guard: G,
    watchers: Vec<LeaseWatcher>,
}

async fn run<R: Take, T, E: From<Error>>(
    request: R,
    work: impl AsyncFnOnce(&R::Guard) -> Result<T, E>,
) -> Result<T, E> {
    let election = request.election();
    let log = |error: &Error| log_end_of_term(election.as_ref(), error);
    let scope = Scope::new(request.take().await.inspect_err(log)?);
    let work = async {
        scope.check().inspect_err(log)?;
        tokio::select! {
            biased;
            loss = scope.lost() => {
                log(&loss);
                Err(loss.into())
            }
            done = work(&scope.guard) => done,
        }
    };
    // The panic goes on after the release, so nobody sees a state that it has broken.
    let outcome = AssertUnwindSafe(work).catch_unwind().await;
    let loss = scope.end().await;
    conclude(outcome, loss)
}

/// A candidate usually runs in a task whose result nobody reads.
fn log_end_of_term(election: Option<&LockName>, error: &Error) {
    let is_intended = matches!(error.kind(), ErrorKind::Busy | ErrorKind::Closed | ErrorKind::Lost(LossReason::Closed));
    if let Some(name) = election.filter(|_| !is_intended) {
        tracing::warn!("this host has left the election {name:?} until it campaigns again: {error}");
    }
}

impl<G: Guard> Scope<G> {
    pub(crate) fn new(guard: G) -> Self {
        Self { watchers: guard.watchers(), guard }
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        self.watchers.iter().try_for_each(LeaseWatcher::check)
    }

    /// Waits until one of the leases is lost.
    pub(crate) fn lost(&self) -> BoxFuture<'_, Error> {
        first_loss(&self.watchers)
    }

    /// Releases the lock. Returns the error for finished work if the lease had ended before.
    pub(crate) fn end(self) -> BoxFuture<'static, Option<Error>> {
        let known = known_loss(&self.watchers);
        release(self.guard.end(), self.watchers, known)
    }
}

/// The work's own error or panic comes first, since a loss often causes it.
pub(crate) fn conclude<T, E: From<Error>>(outcome: thread::Result<Result<T, E>>, loss: Option<Error>) -> Result<T, E> {
    let value = outcome.unwrap_or_else(|panic| resume_unwind(panic))?;
    loss.map_or(Ok(value), |loss| Err(loss.into()))
}

pub(crate) fn first_loss(watchers: &[LeaseWatcher]) -> BoxFuture<'_, Error> {
    boxed(async move {
        let (reason, place, _) = select_all(watchers.iter().map(|watcher| Box::pin(watcher.lost()))).await;
        watchers[place].loss_error(reason)
    })
}

fn known_loss(watchers: &[LeaseWatcher]) -> Option<Error> {
    watchers.iter().find_map(|watcher| match watcher.check().map_err(|error| error.kind()) {
        Err(ErrorKind::Lost(reason)) => Some(lost_before_the_end(watcher, reason)),
        _ => None,
    })
}

fn release(
    releasing: BoxFuture<'static, Result<Vec<Release>, Error>>,
    watchers: Vec<LeaseWatcher>,
    known: Option<Error>,
) -> BoxFuture<'static, Option<Error>> {
    boxed(async move {
        // An error would make the caller repeat work that is done.
        let outcomes = releasing.await.unwrap_or_else(|error| {
            tracing::warn!("{error}; the client repeats the release while this program runs");
            Vec::new()
        });

        known.or_else(|| {
            watchers.iter().zip(outcomes).find_map(|(watcher, outcome)| match outcome {
                Release::Released => None,
                Release::AlreadyExpired => Some(lost_before_the_end(watcher, LossReason::Deleted)),
                Release::HeldByOther => Some(lost_before_the_end(watcher, LossReason::TakenOver)),
            })
        })
    })
}

fn lost_before_the_end(watcher: &LeaseWatcher, reason: LossReason) -> Error {
    let advice = "the work has finished, but another client may have held the lock meanwhile";
    watcher.loss_error(reason).applied_in_full().advise(advice)
}
