//! The way of a request to Redis, PostgreSQL or MySQL: its connection, time limit, repeat and outcome.
//!
//! A store implements [`Transport`], and passes its requests to [`call`] as futures. [`call`] gets the connection, and
//! repeats a request. [`send`] limits the time of one try, marks the [`Trail`], and gives a useless connection up.
//!
//! Two decisions stay with their stores. A Redis Cluster follows redirections from one connection to the next. MySQL's
//! task ends its own connection, since it sends one statement at a time.
//!
//! # Design
//!
//! **One module answers whether the server may have applied a request.** A store only connects, sends and classifies
//! its errors. `rules.rs` decides, and a scripted transport tests each pair of failures. Rejected: a loop in each
//! store, which would repeat every rule; etcd and ZooKeeper on the same path, since their sessions outlive their
//! connections.

mod current;
mod health;
mod last_use;
mod rules;
#[cfg(test)]
mod tests;

use std::{pin::Pin, sync::Arc};

pub use self::{
    current::Current,
    health::{Health, Silence},
    last_use::{IDLE_AFTER, LastUse},
    rules::{Delivery, Fault},
};
pub use crate::contract::trail::{Outcome, Trail};
use crate::{
    answer_limit::AnswerLimit,
    contract::trail::Conclusion,
    error::{Applied, Error},
    failure::{Cause, Failure},
    future::boxed,
};

/// What a store supplies.
pub trait Transport: Sync {
    /// One connection to one server.
    type Session: AsRef<Health> + Send + Sync;
    /// The causes of the store's failures.
    type Cause: Cause + Send;
    /// Why one try has failed.
    type Error: Send;

    /// The [current](Current) connection, or a new one.
    fn session(&self) -> impl Future<Output = Result<Arc<Self::Session>, Failure<Self::Cause>>> + Send;

    /// The error of a try that has reached its time limit.
    fn timed_out(&self) -> Self::Error;

    /// What an error says about the connection, and about the request.
    fn classify(&self, session: &Self::Session, error: &Self::Error) -> (Fault, Outcome);

    /// Stops using a connection, if it is still the current one.
    fn give_up(&self, session: &Arc<Self::Session>, fault: Fault);

    /// How many connections the client has given up, on which the server still works.
    fn abandoned(&self) -> usize {
        0
    }

    /// Translates the error of the last try for the user.
    fn explain(&self, error: Self::Error) -> impl Future<Output = Failure<Self::Cause>> + Send;
}

/// How [`send`] treats one try.
#[derive(Clone, Copy, Debug)]
pub struct Terms<'a> {
    /// Gets the outcome.
    pub trail: &'a Trail,
    /// Whether the reply shows how long the server needs for a write.
    pub is_write: bool,
    /// The time limit, if it is not that of the connection.
    pub limit: Option<&'a AnswerLimit>,
}

impl<'a> Terms<'a> {
    /// The terms of a request with the connection's time limit.
    pub fn new(trail: &'a Trail, is_write: bool) -> Self {
        Self { trail, is_write, limit: None }
    }
}

/// Runs `attempt` on the connection `first`, or on the current one. If that connection is broken or leads to the wrong
/// server, it runs `attempt` once more on a new one, so that a restart or a failover is no error. `attempt` must pass
/// each of its requests to [`send`].
///
/// # Errors
/// The failure of the last try. Its outcome is unknown if that of an earlier request in `trail` is.
///
/// # Cancel safety
/// As [`send`].
pub async fn call<S: Transport, T, F>(
    transport: &S,
    first: Option<&Arc<S::Session>>,
    delivery: Delivery,
    trail: &Trail,
    attempt: impl Fn(Arc<S::Session>) -> F + Send + Sync,
) -> Result<T, Failure<S::Cause>>
where
    T: Send,
    F: Future<Output = Result<T, S::Error>> + Send,
{
    let session = match first {
        Some(session) => session.clone(),
        None => transport.session().await.map_err(|failure| trail.conclude(failure))?,
    };
    let error = match attempt(session.clone()).await {
        Ok(reply) => return Ok(reply),
        Err(error) => error,
    };
    let (fault, outcome) = transport.classify(&session, &error);
    drop(session); // a full server must get the old connection back before the client opens another

    // Boxed, so that the future of a request has no room for this rare case.
    let rest = boxed(async move {
        if !delivery.repeats_after(fault, outcome) {
            return Err(transport.explain(error).await);
        }
        let error = match attempt(transport.session().await?).await {
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        Err(transport.explain(error).await)
    });
    rest.await.map_err(|failure| trail.conclude(failure))
}

/// Makes one try on `session`. The first poll of `request` sends it.
///
/// # Errors
/// The error of `request`, or [`Transport::timed_out`].
///
/// # Cancel safety
/// As that of `request`. The request stays pending in the trail.
pub async fn send<S: Transport, T>(
    transport: &S,
    session: &Arc<S::Session>,
    terms: Terms<'_>,
    request: Pin<&mut impl Future<Output = Result<T, S::Error>>>,
) -> Result<T, S::Error> {
    let health: &Health = (**session).as_ref();
    let open = terms.trail.begin();
    let error = match health.wait(terms.limit, terms.is_write, request).await {
        Some(Ok(reply)) => {
            open.end(Outcome::Known);
            health.note_reply(terms.limit, terms.is_write);
            return Ok(reply);
        }
        Some(Err(error)) => error,
        None => transport.timed_out(),
    };

    let (fault, outcome) = transport.classify(session, &error);
    open.end(outcome);
    if fault.ends_connection(health.timeouts(), transport.abandoned()) {
        transport.give_up(session, fault);
    }
    Err(error)
}

impl<C> From<&Failure<C>> for Outcome {
    fn from(failure: &Failure<C>) -> Self {
        match failure.applied {
            _ if failure.pending => Self::Pending,
            Applied::No => Self::Known,
            _ => Self::Unknown,
        }
    }
}

impl<C: Cause> Conclusion for Failure<C> {
    fn if_unclear(self) -> Self {
        if self.applied == Applied::No { self.outcome_unknown() } else { self }
    }
}

impl Conclusion for Error {
    fn if_unclear(self) -> Self {
        if self.applied() == Applied::No { self.outcome_unknown() } else { self }
    }
}
