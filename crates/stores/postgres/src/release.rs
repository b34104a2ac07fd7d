//! Releasing grants and places in the queue.
//!
//! # Design
//!
//! **A release waits until the server has written it to the disk.** The commit of the next grant would write it too, so
//! exclusion does not need the wait. But if the server fails just then, it would show a lock as held although the
//! release had succeeded. A place in the queue does not wait for the disk: a waiter that loses its place
//! in a crash notices and takes a new one, and a thousand waiters would otherwise queue for a thousand writes.
//!
//! **A release that notifies a waiter commits first, and waits for the disk afterwards.** A commit with a `NOTIFY`
//! holds a lock of the whole server, so the hand-overs of all locks would flush one after the other. A crash can lose
//! the early offer, but no grant or fence: the waiter gets those from its confirmation, which follows the offer in the
//! WAL and waits for the disk. Rejected: a durable release with the `NOTIFY` after it, which wakes the waiter later,
//! and not at all if the client dies in between; a confirmation that does not wait, since a crash would turn its lease
//! back into an offer of one second; a procedure that commits twice, which `GRANT … ON ALL FUNCTIONS` does not cover.
//!
//! **The client waits for the disk by repeating the release.** The repeat locks the row, so its commit flushes all
//! before it. It also works on another connection, and after a crash that has lost the first release.
//!
//! **A release of several locks first waits for another client's flush.** The successor's confirmation is about to
//! flush anyway, so a transfer under two locks costs one flush beside its own. Rejected: the same for one lock, whose
//! release would then take a millisecond longer even on the fastest disk.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    claim::{Holding, Mode, Release, Want},
    error::{Applied, Error, Operation},
    exchange::Trail,
    future::boxed,
    primary::Session as _,
};

use crate::{
    client::Client,
    failure::{self, Failure},
    record::{names_in_order, one_value},
    session::{Parameter, Session},
    statements::Statement,
};

/// The pauses in milliseconds between the checks for another client's flush. Their sum outlasts a flush on a slow disk,
/// and is the most that a paused successor delays a release.
const FLUSH_PAUSES: [u64; 6] = [1, 2, 4, 8, 16, 16];

/// What a release frees. Each kind has statements of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Exclusive,
    ReaderOrPermits,
    Several,
}

impl Kind {
    /// The statement that waits for the disk.
    fn durable(self) -> Statement {
        match self {
            Self::Exclusive => Statement::Release,
            Self::ReaderOrPermits => Statement::ReleaseAny,
            Self::Several => Statement::ReleaseSeveral,
        }
    }

    /// The statement that does not wait for the disk if it notifies a waiter.
    fn asynchronous(self) -> Statement {
        match self {
            Self::Exclusive => Statement::ReleaseAsync,
            Self::ReaderOrPermits => Statement::ReleaseAnyAsync,
            Self::Several => Statement::ReleaseSeveralAsync,
        }
    }
}

pub(crate) async fn release(client: &Client, holding: &Holding) -> Result<Release, Error> {
    client.claims.remove(holding);
    let namespace = client.namespace.as_str();
    let name = holding.name().as_str();
    let (kind, locks): (_, Parameter<'_>) = match holding.wants() {
        [Want { mode: Mode::Exclusive, .. }] => (Kind::Exclusive, &name),
        [_] => (Kind::ReaderOrPermits, &name),
        _ => (Kind::Several, &names_in_order(holding)),
    };
    let with = [&namespace, locks, &holding.owner.as_bytes().as_slice()];
    let trail = Trail::default();
    let answer = send(client, holding, kind, &with, &trail).await.map_err(|failure| trail.conclude(failure));
    if client.in_session && answer.is_ok() {
        client.uncollected.remove(holding);
    }

    let was_refused = answer.as_ref().is_err_and(|failure| failure.applied == Applied::No);
    // The copies go last. Otherwise a copy could be quicker, and the release would report "expired".
    let copy_may_apply = client.connection.abandoned.copy_release(holding.owner, kind.durable(), &with, was_refused);
    match answer {
        Ok(answer) => Ok(holding.conclude_release(answer, &trail)),
        Err(failure) => {
            let failure = if copy_may_apply { failure.outcome_unknown() } else { failure };
            Err(failure.error(Operation::Release, Some(holding.name())))
        }
    }
}

async fn send(
    client: &Client,
    holding: &Holding,
    kind: Kind,
    with: &[Parameter<'_>],
    trail: &Trail,
) -> Result<Release, Failure> {
    let in_flight = client.batcher.begin();
    if client.try_batch(&in_flight, holding, None, trail).await?.is_some() {
        return Ok(Release::Released);
    }

    // Uses the session that carried the claim, if there was one. So the server applies a cancelled claim before its
    // release.
    let session = match client.session().filter(|session| client.in_session && !session.is_closed()) {
        Some(session) => session,
        None => client.connection.session().await?,
    };

    let rows = client.connection.call_from(Some(&session), kind.asynchronous(), with, trail).await?;
    let mut answer: &str = one_value(&rows)?;
    if let Some(outcome) = answer.strip_suffix(" async") {
        boxed(wait_for_disk(client, &session, kind, with)).await.map_err(Failure::outcome_unknown)?;
        answer = outcome;
    }

    match answer {
        "released" => Ok(Release::Released),
        "expired" => Ok(Release::AlreadyExpired),
        "other" => Ok(Release::HeldByOther),
        _ => Err(failure::unexpected_answer()),
    }
}

/// Waits until a crash can no longer undo a release that the server has committed.
async fn wait_for_disk(
    client: &Client,
    session: &Arc<Session>,
    kind: Kind,
    with: &[Parameter<'_>],
) -> Result<(), Failure> {
    let repeat = match kind {
        Kind::Several if another_flushes(client, session).await? => return Ok(()),
        Kind::Several => Statement::ReleaseSeveral,
        Kind::Exclusive | Kind::ReaderOrPermits => Statement::ReleaseAny,
    };
    client.connection.call_from(Some(session), repeat, with, &Trail::default()).await.map(drop)
}

/// Whether the server soon flushes all that it has committed so far.
async fn another_flushes(client: &Client, session: &Arc<Session>) -> Result<bool, Failure> {
    // A crash ends all connections, but a pooler hides that. The positions would then be those of another WAL.
    if session.is_pooled() {
        return Ok(false);
    }

    let mut committed = None;
    let mut pauses = FLUSH_PAUSES.into_iter();
    loop {
        let rows = match client.connection.send(session, Statement::WalProgress, &[]).await {
            Err(_) if session.is_closed() => return Ok(false),
            rows => rows?,
        };
        let position = |column| rows.first()?.try_get::<_, i64>(column).ok();
        let Some((written, flushed)) = position(0).zip(position(1)) else { return Ok(false) };
        if flushed >= *committed.get_or_insert(written) {
            return Ok(true);
        }
        let Some(pause) = pauses.next() else { return Ok(false) };
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }
}
