//! Takes a lock, and waits for a claim's turn. A waiter sleeps while one task of its client, the [`Attendant`], reads
//! the awaited locks after each event and when a lease ends. That task wakes the waiters that are no longer in the
//! queue, which then claim again.
//!
//! # Design
//!
//! **Where a write can notify clients, each client watches only its notifier.** A hand-over notifies the client of the
//! next waiter, and the client after it, which then knows when the offer ends. So a release wakes two clients, however
//! many wait. Elsewhere a client watches or polls each lock that it waits for.
//!
//! **Clients further back poll slowly,** since both notified clients can be dead (W1). The interval grows with the
//! position, so a queue of any length adds fewer than five reads a second. Rejected: notifying all, with n² reads for n
//! hand-overs.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{StreamExt, future::join_all};

use super::{
    backend::{Backend, Event, Key},
    client::{Client, Snapshot},
    subscription::{Events, Topic, subscribe},
};
use crate::{
    backoff::Backoff,
    claim::{Claim, Claimed, Grant, Patience},
    clock::{self, Moment, Sent},
    error::{Error, ErrorKind},
    name::LockName,
    record::records::{self, Seen},
    wake_ups::{MESSAGE_DELAY, WakeUps},
};

/// Waiters ignore an outage as short as this.
const SHORT_OUTAGE: Duration = Duration::from_secs(2);
/// The client watches its notifier for so long after the last waiter has gone, since the next one often comes soon.
const LINGERS: Duration = Duration::from_secs(5);
/// Locks that are read at the same time, unless one batch has more. Each request can need a connection (W2).
const AT_ONCE: usize = 4;
/// A client that the next hand-over will not notify polls at this interval for each client ahead of it.
const POLL_PER_CLIENT: Duration = Duration::from_millis(500);
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The only key in [`WakeUps`], since an event does not say which waiter it is for.
const ANY_WAITER: &[u8] = &[];

pub(super) async fn claim<B: Backend>(
    client: &Arc<Client<B>>,
    claim: &Claim,
    patience: Patience,
) -> Result<Claimed, Error> {
    let (claimed, seen) = records::claim(&**client, claim, patience).await?;
    if !matches!(claimed, Claimed::Queued(_)) || !seen.record.queues(claim.owner()) {
        client.stop_waiting(&claim.holding);
    } else if client.waiters.add(claim.owner(), claim.name(), &seen) {
        client.home.spawn(attend(client.clone()));
    }
    Ok(claimed)
}

/// Waits until the store grants a queued claim.
pub(super) async fn turn<B: Backend>(client: &Arc<Client<B>>, queued: &Claim) -> Result<Grant, Error> {
    loop {
        client.waiters.bell_of(queued.owner(), queued.name()).notified().await;
        // The waiter was offered the lock, which it confirms (T1), or has no place, and takes one.
        if let Claimed::Granted(grant) = claim(client, queued, Patience::Queue).await? {
            return Ok(grant);
        }
        if client.waiters.with(queued.name(), |lock| lock.is_ours(queued.owner())) != Some(true) {
            clock::sleep(&*client.clock, client.limits.poll_interval).await; // the queue pauses for a renewal
        }
    }
}

/// Runs until nobody waits any more, or the store is closed.
async fn attend<B: Backend>(client: Arc<Client<B>>) {
    let attendant = Attendant { client: &client, subscriptions: BTreeMap::new(), wake_ups: WakeUps::default() };
    tokio::select! {
        biased;
        () = client.waiters.until_closed() => {}
        () = attendant.run() => {}
    }
}

struct Attendant<'a, B: Backend> {
    client: &'a Client<B>,
    subscriptions: BTreeMap<Topic, Events<'a, B>>,
    wake_ups: WakeUps,
}

impl<B: Backend> Attendant<'_, B> {
    async fn run(mut self) {
        let Client { clock, waiters, .. } = self.client;
        let mut outage = None;
        loop {
            self.update_subscriptions();
            if waiters.next_due() == Moment::END {
                outage = None;
                if clock::within(&**clock, LINGERS, waiters.came.notified()).await.is_none() && waiters.stop_if_idle() {
                    return;
                }
            } else if let Err(error) = self.step().await {
                tracing::debug!(%error, "the client cannot update the locks that it waits for");
                let (began, backoff) = outage.get_or_insert_with(|| (clock.now(), Backoff::default()));
                if clock.now().since(*began) >= SHORT_OUTAGE {
                    waiters.wake(None); // their claims fail in the same way, and their callers decide how long to go on
                }
                clock::sleep(&**clock, backoff.pause()).await;
            } else {
                outage = None;
            }
        }
    }

    fn update_subscriptions(&mut self) {
        let client = self.client;
        let topics = if client.limits.notifies {
            BTreeSet::from([Topic::Notifier])
        } else {
            BTreeSet::from_iter(client.waiters.each(|name, _| Topic::Key(Key::lock(name))))
        };
        self.subscriptions.retain(|topic, _| topics.contains(topic));
        for topic in topics {
            self.subscriptions.entry(topic).or_insert_with_key(|topic| subscribe(client, topic.clone()));
        }
    }

    /// Waits for a reason to look at some locks, and does so.
    async fn step(&mut self) -> Result<(), Error> {
        let client = self.client;
        let Client { clock, waiters, .. } = client;
        // A hand-over notifies the first two clients in the queue, so only those behind them poll.
        waiters.poll_every(|version| {
            let ahead = version.metadata.clients_ahead(client.notifier).filter(|ahead| *ahead >= 2)?;
            Some(MIN_POLL_INTERVAL.max(POLL_PER_CLIENT * ahead as u32))
        });

        // A read at this moment makes the estimate of the server's time more precise. Any lock will do for that.
        let probe_at = client.backend.time().probe_at(clock.now()).unwrap_or(Moment::END);
        let to_read = tokio::select! {
            biased;
            names = poll_fn(|context| self.poll_events(context)) => names,
            () = clock.sleep_until(waiters.next_due()) => Vec::new(),
            () = clock.sleep_until(probe_at) => awaited(client).into_iter().take(1).collect(),
            () = waiters.came.notified() => Vec::new(),
        };

        // No second event will come for these changes, so a failed read has to be made up for.
        read(client, &to_read).await.inspect_err(|_| to_read.iter().for_each(|name| waiters.look_soon(name)))?;
        let wake_ups = &self.wake_ups;
        let note_fallback_check = |name: &_, seen: &_| {
            // Polls count as messages, so with a longer interval, a missing one would not mean that it was lost.
            if client.limits.poll_interval < MESSAGE_DELAY && waiters.lacks_message(name, seen) {
                wake_ups.note_fallback(ANY_WAITER, &client.losses);
            }
            waiters.note(name, seen);
        };
        waiters.attend(client, note_fallback_check).await.map(drop)
    }

    /// Takes an event from each subscription that has one, and returns the locks that must be read.
    fn poll_events(&mut self, context: &mut Context<'_>) -> Poll<Vec<LockName>> {
        let client = self.client;
        let mut to_read = None;
        for (topic, events) in &mut self.subscriptions {
            let Poll::Ready(Some(event)) = events.poll_next_unpin(context) else { continue };
            client.waiters.note_message();
            self.wake_ups.note_message(ANY_WAITER);
            let to_read = to_read.get_or_insert_with(Vec::new);

            match (topic, event) {
                (Topic::Notifier, _) => *to_read = awaited(client),
                (Topic::Key(key), Event::Changed) => to_read.push(key.name.clone()),
                (Topic::Key(key), Event::Value(entry)) => {
                    // An event has no request, and can be older than any reply.
                    let undated = |seen| Seen { sent: Sent::at(Moment::default()), ..seen };
                    note(client, &key.name, client.snapshot(Sent::now(&*client.clock), Some(entry)).map(undated));
                }
            }
        }

        to_read.map_or(Poll::Pending, Poll::Ready)
    }
}

fn awaited<B: Backend>(client: &Client<B>) -> Vec<LockName> {
    client.waiters.each(|name, _| name.clone())
}

/// Wakes the waiters that have left the queues of these locks.
async fn read<B: Backend>(client: &Client<B>, names: &[LockName]) -> Result<(), Error> {
    let batches: Vec<_> = names.chunks(client.limits.batch).collect();
    for batches in batches.chunks(AT_ONCE.div_ceil(client.limits.batch)) {
        let replies = join_all(batches.iter().map(|names| client.read_batch(names))).await;
        for (names, reply) in batches.iter().zip(replies) {
            for (name, seen) in names.iter().zip(reply?) {
                match seen {
                    Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error),
                    seen => note(client, name, seen),
                }
            }
        }
    }
    Ok(())
}

fn note<B: Backend>(client: &Client<B>, name: &LockName, seen: Result<Snapshot<B>, Error>) {
    match seen {
        Ok(seen) => client.waiters.note(name, &seen),
        Err(_) => client.waiters.wake(Some(name)), // their claims report the error
    }
}
