//! Takes a lock, and waits for a claim's turn.
//!
//! A queued claim sleeps in [`turn`] and sends nothing. Instead, one task of its client, the [`QueueWatcher`], reads
//! all locks that the client waits for. When it sees that a claim has left its queue, because the claim was offered the
//! lock or has lost its place, it wakes that claim, which then claims again.
//!
//! The watcher reads a lock for two kinds of reason:
//!
//! - An *event* from a [subscription](super::subscription) says that the lock may have changed. Where the server has no
//!   watches, the subscription makes up an event at each poll interval.
//! - The lock is *due*, because its lease ends or the places in its queue have to be extended. No server does that
//!   work by itself, so the watcher may also write the lock then.
//!
//! # Design
//!
//! **Where a write can notify clients, each client watches only its *notifier*,** which is a key of its own that such
//! writes touch. A hand-over notifies the client of the next waiter, and the client after it, which then knows when the
//! offer ends. So a release wakes two clients, however many wait. Elsewhere a client watches or polls each lock that it
//! waits for.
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
    claim::{Claim, Claimed, Grant, Patience},
    clock::{self, Moment, Sent},
    error::{Error, ErrorKind},
    name::LockName,
    outage_timer::OutageTimer,
    record::records::{self, Seen},
    wake_ups::{MESSAGE_DELAY, WakeUps},
};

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
        client.home.spawn(watch_queues(client.clone()));
    }
    Ok(claimed)
}

/// Waits until the store grants a queued claim.
pub(super) async fn turn<B: Backend>(client: &Arc<Client<B>>, queued: &Claim) -> Result<Grant, Error> {
    loop {
        client.waiters.bell_of(queued.owner(), queued.name()).notified().await;
        // If the waiter was offered the lock, this confirms it (T1). If it has lost its place, this takes a new one.
        if let Claimed::Granted(grant) = claim(client, queued, Patience::Queue).await? {
            return Ok(grant);
        }
        // While a holder's renewal is overdue, the queue admits nobody (see `starvation.rs`). A claim without a place
        // is woken at once, so it has to pause here, or it would ask the server in a tight loop.
        let has_place = client.waiters.with(queued.name(), |lock| lock.is_ours(queued.owner())) == Some(true);
        if !has_place {
            clock::sleep(&*client.clock, client.limits.poll_interval).await;
        }
    }
}

/// Runs until nobody waits any more, or the store is closed.
async fn watch_queues<B: Backend>(client: Arc<Client<B>>) {
    let watcher = QueueWatcher { client: &client, subscriptions: BTreeMap::new(), wake_ups: WakeUps::default() };
    tokio::select! {
        biased;
        () = client.waiters.until_closed() => {}
        () = watcher.run() => {}
    }
}

/// The task that follows all locks that one client waits for.
struct QueueWatcher<'a, B: Backend> {
    client: &'a Client<B>,
    subscriptions: BTreeMap<Topic, Events<'a, B>>,
    /// Counts the turns that no event announced, for the metric of missed wake-ups.
    wake_ups: WakeUps,
}

impl<B: Backend> QueueWatcher<'_, B> {
    async fn run(mut self) {
        let Client { clock, waiters, .. } = self.client;
        let mut outage = OutageTimer::default();
        loop {
            self.update_subscriptions();
            let has_no_work = waiters.next_due() == Moment::END;
            if has_no_work {
                outage.reset();
                if clock::within(&**clock, LINGERS, waiters.came.notified()).await.is_none() && waiters.stop_if_idle() {
                    return;
                }
            } else if let Err(error) = self.step().await {
                tracing::debug!(%error, "the client cannot update the locks that it waits for");
                if outage.note_failure(clock.now()) {
                    waiters.wake(None); // their claims fail in the same way, and their callers decide how long to go on
                }
                clock::sleep(&**clock, outage.pause()).await;
            } else {
                outage.reset();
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

    /// Waits until there is something to do, and does it.
    async fn step(&mut self) -> Result<(), Error> {
        let client = self.client;
        self.schedule_slow_polls();
        let changed = self.until_event_or_due().await;
        // No second event will come for these changes, so if the read fails, the locks become due instead.
        read(client, &changed).await.inspect_err(|_| changed.iter().for_each(|name| client.waiters.look_soon(name)))?;
        self.maintain_due_locks().await
    }

    /// A hand-over notifies the first two clients in a queue, so only those behind them poll.
    fn schedule_slow_polls(&self) {
        self.client.waiters.poll_every(|version| {
            let ahead = version.metadata.clients_ahead(self.client.notifier).filter(|ahead| *ahead >= 2)?;
            Some(MIN_POLL_INTERVAL.max(POLL_PER_CLIENT * ahead as u32))
        });
    }

    /// Returns the locks to read. The list is empty if a lock has become due, or a new waiter has changed the schedule.
    async fn until_event_or_due(&mut self) -> Vec<LockName> {
        let client = self.client;
        let Client { clock, waiters, .. } = client;
        // Leases end by the server's clock, of which the client has only an estimate. A reply at this moment narrows
        // that estimate (see `time.rs`), and reading any one lock will do.
        let time_probe = client.backend.time().probe_at(clock.now()).unwrap_or(Moment::END);
        tokio::select! {
            biased;
            names = poll_fn(|context| self.poll_events(context)) => names,
            () = clock.sleep_until(waiters.next_due()) => Vec::new(),
            () = clock.sleep_until(time_probe) => awaited(client).into_iter().take(1).collect(),
            () = waiters.came.notified() => Vec::new(),
        }
    }

    /// Passes on the locks whose leases have ended, and extends places. If that reveals a waiter's turn although no
    /// event has come lately, the event was lost, and the client reports a missed wake-up (W1).
    async fn maintain_due_locks(&mut self) -> Result<(), Error> {
        let client = self.client;
        // A subscription that polls slowly is silent for long stretches, so there, a missing event proves nothing.
        let expects_prompt_events = client.limits.poll_interval < MESSAGE_DELAY;
        let wake_ups = &self.wake_ups;
        let note = |name: &_, seen: &_| {
            if expects_prompt_events && client.waiters.lacks_message(name, seen) {
                wake_ups.note_fallback(ANY_WAITER, &client.losses);
            }
            client.waiters.note(name, seen);
        };
        client.waiters.attend(client, note).await.map(drop)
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
