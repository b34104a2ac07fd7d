//! The task that receives messages, checks all claims regularly, and connects again when the connection breaks.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use fencepost_core::{
    claim::LossReason,
    clock::Moment,
    diagnosis::{Finding, Severity},
    error::ErrorKind,
    outage_timer::OutageTimer,
    primary::Session as _,
};
use tokio::task::JoinSet;

use super::{
    checks::{CHUNK, Check, OWNER_PREFIX, announce, check_holders, check_waiters, pass_on_ended, release_uncollected},
    subscription::subscribe,
};
use crate::{
    client::{Client, Messages, SESSION_LASTS},
    failure::{self, Failure},
    session::{Message, Session},
};

/// How often the task checks whether a message was lost.
pub(crate) const CHECK_EVERY: Duration = Duration::from_secs(2);
/// How often the task polls where no message comes: behind a pooler, and for a holder with `mode=session`, whose death
/// sends none.
pub(crate) const POLL_EVERY: Duration = Duration::from_millis(200);
/// The message that asks a client whether it is still there, because it has missed an offer.
const ROLL_CALL: &str = "q";

/// The finding that a pooler makes waiters poll.
pub(crate) fn pooler() -> Finding {
    Finding::ok("pooler", "the connection goes through a pooler, which does not pass on messages")
        .matters(Severity::Risk, format!("waiters poll every {POLL_EVERY:?}"))
        .change("connect directly to PostgreSQL to wake them at once")
}

/// Receives messages, or polls if none can come.
pub(super) async fn listen(client: &Arc<Client>) -> ! {
    let mut outage = OutageTimer::default();
    loop {
        let ended = match subscribe(client).await {
            Ok(Some(session)) => {
                client.polls.store(false, Relaxed);
                session.carries_grants.store(client.in_session, Relaxed);
                client.messages.send_replace(Messages::Received(session.clone()));
                let ended = receive(client, &session, &mut outage).await;
                client.connection.give_up(&session);
                disconnected(client);
                ended
            }
            Ok(None) => {
                if !client.polls.swap(true, Relaxed) {
                    tracing::warn!("{}", pooler());
                    // The store may still count a waiter as reachable by messages. Its next claim corrects that.
                    client.claims.wake_queued();
                }
                client.messages.send_replace(Messages::Dropped);
                poll(client).await
            }
            Err(failure) => Err(failure),
        };

        if let Err(failure) = ended {
            tracing::debug!(?failure, "the client connects again to receive messages");
            client.messages.send_replace(Messages::Disconnected(Some(failure)));
        }

        note_failure(client, &mut outage);
        tokio::select! {
            () = client.sleep(outage.pause()) => {}
            never = poll(client) => never,
        }
    }
}

/// Notes that the connection has ended. With `mode=session`, all grants are lost with it.
pub(super) fn disconnected(client: &Client) {
    client.messages.send_replace(Messages::Disconnected(None));
    client.cells.ring_all(); // the tasks read their cells, and subscribe on the next connection
    if client.in_session {
        let lost = client.claims.remove_grants();
        lost.into_iter().for_each(|owner| client.losses.lost(owner, LossReason::SessionExpired));
    }
}

/// In a long outage the waiters claim again, and their claims report the failure to their callers.
fn note_failure(client: &Client, outage: &mut OutageTimer) {
    if outage.note_failure(client.clock.now()) {
        client.claims.wake_queued();
    }
}

/// Receives messages until the connection breaks. The regular check uses the same connection, and so shows whether it
/// still works. A message does not wait for the check, since a check of thousands of waiters can take longer than a
/// waiter has to confirm a hand-over.
async fn receive(client: &Arc<Client>, session: &Arc<Session>, outage: &mut OutageTimer) -> Result<(), Failure> {
    let reading = async {
        let mut messages = session.wire.messages.lock().await;
        while let Some(message) = messages.recv().await {
            read_message(client, &message);
        }
    };
    tokio::select! {
        biased;
        failure = keep_checking(client, session, outage) => Err(failure),
        () = reading => Ok(()),
        () = session.given_up.wait() => Ok(()),
    }
}

/// Checks the claims and passes on the locks whose leases have ended, until the client must give up the session.
async fn keep_checking(client: &Arc<Client>, session: &Arc<Session>, outage: &mut OutageTimer) -> Failure {
    let mut passing_on = JoinSet::new();
    let mut checked_at = None;
    let mut pauses_until = client.clock.now();
    let began = client.clock.now();
    let mut check_session_at = began.after(CHECK_EVERY);
    client.claims.announce_all_again();

    loop {
        if check_session_at <= client.clock.now() {
            if client.connection.is_left_behind(session).await.unwrap_or(false) {
                return failure::session_ended();
            }
            release_uncollected(client, session).await;
            check_session_at = client.clock.now().after(CHECK_EVERY);
        }

        if pauses_until <= client.clock.now() {
            match check(client, session, &mut checked_at).await {
                Ok(true) => {
                    client.connection.note_use();
                    // Only a check ends an outage, since a server can accept connections and refuse every statement.
                    outage.reset();
                }
                Ok(false) => {}
                Err(failure) if keeps_session(client, session, &failure, checked_at.unwrap_or(began)) => {
                    tracing::debug!(?failure, "a regular check failed");
                    client.claims.announce_all_again();
                    note_failure(client, outage);
                    pauses_until = client.clock.now().after(outage.pause());
                }
                Err(failure) => return failure,
            }
        }

        pass_on_ended(client, &mut passing_on).await;
        let check_at = checked_at.map_or(pauses_until, |at: Moment| at.after(check_every(client)).max(pauses_until));
        tokio::select! {
            () = client.claims.changed.notified() => {}
            () = client.clock.sleep_until(client.claims.next_end()) => {}
            () = client.clock.sleep_until(check_at.min(check_session_at)) => {}
        }
    }
}

/// Reads a message: one letter and the first half of an owner token, or the mark of a cell. Half an owner token is
/// enough to find it here, and not enough to act in its name.
fn read_message(client: &Client, message: &Message) {
    if message.payload() == ROLL_CALL {
        client.claims.announce_all_again();
        client.claims.changed.notify_one();
        return;
    }
    let Some((letter, digits)) = message.payload().split_at_checked(1) else { return };
    let Some(prefix) = owner_prefix(digits) else { return };
    match letter {
        "g" => {
            client.claims.wake(&prefix);
            client.wake_ups.note_message(&prefix);
        }
        "l" => {
            let lost = client.claims.held_by(&prefix);
            lost.into_iter().for_each(|owner| client.losses.lost(owner, LossReason::Deleted));
        }
        "c" => client.cells.ring(digits),
        _ => {} // of a newer version
    }
}

/// Parses the sixteen hexadecimal digits of a message.
fn owner_prefix(digits: &str) -> Option<[u8; OWNER_PREFIX]> {
    let digits = (digits.len() == 16).then_some(digits)?;
    u64::from_str_radix(digits, 16).ok().map(u64::to_be_bytes)
}

/// Announces new waiters, and checks all claims when it is time to. Returns whether it checked them.
async fn check(client: &Client, session: &Arc<Session>, checked_at: &mut Option<Moment>) -> Result<bool, Failure> {
    let is_due = checked_at.is_none_or(|at| at.after(check_every(client)) <= client.clock.now());
    let unannounced = client.claims.take_unannounced();
    if !is_due && unannounced.is_empty() {
        return Ok(false);
    }
    if checked_at.is_none() {
        // Finds the grants that were lost while there was no connection.
        check_holders(client, session, &client.claims.held()).await?;
    }
    announce(client, session, &unannounced).await?;
    // A waiter's turn may have come before it was announced.
    check_waiters(client, session, if unannounced.is_empty() { Check::Fallback } else { Check::Poll }).await?;
    *checked_at = Some(client.clock.now());
    Ok(true)
}

/// Whether the client keeps a session after a failed check. If the server cancelled the statement, or it waited too
/// long for another transaction, the connection is not broken; and its end would lose the grants that depend on it.
/// So the client keeps such a session after timeouts too, for as long as its grants last without a check. With
/// leases, the connection itself decides when it gives a session up.
fn keeps_session(client: &Client, session: &Session, failure: &Failure, checked_at: Moment) -> bool {
    let holds = client.claims.holds_anything();
    let grants_last = holds && client.clock.now() < checked_at.after(SESSION_LASTS);
    let may_recover =
        (grants_last || session.health.timeouts() == 0) && (holds || failure.kind == ErrorKind::Unavailable);
    !session.is_closed() && (!client.in_session || may_recover)
}

fn check_every(client: &Client) -> Duration {
    if client.claims.behind_a_session.load(Relaxed) { POLL_EVERY } else { CHECK_EVERY }
}

/// Polls the waiters while the client gets no messages, so that none misses its turn. Behind a pooler that lasts, so
/// the client then also announces its waiters and checks its holders.
async fn poll(client: &Arc<Client>) -> ! {
    let is_pooled = client.polls.load(Relaxed);
    let mut passing_on = JoinSet::new();
    let mut unchecked = Vec::new();
    let mut announce_at = Moment::default();
    let mut outage = OutageTimer::default();

    loop {
        let checked = async {
            if is_pooled && unchecked.is_empty() {
                unchecked = client.claims.held();
            }
            let waiters = client.claims.queued();
            if waiters.is_empty() && unchecked.is_empty() {
                return Ok(());
            }

            let session = client.connection.session().await?;
            let is_due = is_pooled && announce_at <= client.clock.now();
            if is_due && announce(client, &session, &waiters).await.is_ok() {
                announce_at = client.clock.now().after(CHECK_EVERY);
            }

            // Checks only one chunk of holders in each round. Otherwise waiters would miss their turn meanwhile.
            let holders = unchecked.split_off(unchecked.len().saturating_sub(CHUNK));
            check_waiters(client, &session, Check::Poll).await?;
            check_holders(client, &session, &holders).await
        };

        match checked.await {
            Ok(()) => outage.reset(),
            Err(failure) => {
                tracing::debug!(?failure, "a regular check failed");
                note_failure(client, &mut outage);
            }
        }
        pause(client, &mut passing_on, POLL_EVERY).await;
    }
}

/// Pauses between two checks, and passes on each lock as soon as its lease ends. That cannot wait until after the
/// pause, since the next check would set a later end.
async fn pause(client: &Arc<Client>, passing_on: &mut JoinSet<()>, span: Duration) {
    let until = client.clock.now().after(span);
    while client.clock.now() < until {
        client.clock.sleep_until(client.claims.next_end().min(until)).await;
        pass_on_ended(client, passing_on).await;
    }
}
