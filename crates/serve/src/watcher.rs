//! Polls the list of locks, and turns the differences into events.
//!
//! Somebody *watches* while the channel of changes has a receiver, and the service then lists all locks. Otherwise it
//! polls only to remember recent changes, so it pauses for longer, and gives up on a listing that is long or slow.
//!
//! # Design
//!
//! **One task polls the store for all clients.** So the store's load does not grow with the number of people who watch.
//! Rejected: a subscription in each store, which knows only the locks of its own client.

mod leaders;
mod pace;

use std::{collections::VecDeque, ops::Range, sync::Arc, time::Duration};

use fencepost::{
    Efficiency, Error, Locks,
    breaks::Break,
    claim::{Holder, LockState},
    clock::{self, Clock, Moment},
    store::{Page, PageRequest},
    watch::{self, Change},
};
use fencepost_core::mutex::Mutex;
use serde::Serialize;
use tokio::sync::broadcast;
use utoipa::ToSchema;

pub(crate) use self::leaders::SeenElection;
use self::{
    leaders::Leaders,
    pace::{MAX_UNWATCHED, Pace, Pause, UNWATCHED_LIMIT, answers, until_store_is_back},
};
use crate::{
    auth::Access,
    config::Config,
    problem::Problem,
    rewriting::Warnings,
    view::{self, Lock, Party, millis},
};

/// How old the first snapshot of a stream can be.
const MAX_AGE: Duration = Duration::from_secs(1);
/// How many changes the service remembers.
const REMEMBERED: usize = 500;
/// How long it remembers them.
const REMEMBERED_FOR: Duration = Duration::from_secs(10 * 60);

/// A change of a lock's holders or waiters.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct Event {
    /// When the service saw it, in milliseconds since 1970.
    at_unix_ms: u64,
    /// When the service last saw the lock without this change, in milliseconds since 1970. The change happened between
    /// these two times, which can be far apart after an outage.
    after_unix_ms: u64,
    /// What happened.
    event: What,
    /// The name of the lock.
    pub(crate) name: String,
    /// `name` with `***` for the passwords of URLs, to show to people. It is absent if there is nothing to hide.
    #[serde(skip_serializing_if = "Option::is_none")]
    masked_name: Option<String>,
    /// Who held or waited.
    who: Party,
    /// For `freed`: the holder, by which a break finds its events.
    #[serde(skip)]
    freed: Option<Holder>,
}

/// What happened.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum What {
    /// A client got the lock.
    Held,
    /// A holder released or lost the lock.
    Freed,
    /// A client began to wait.
    Waiting,
    /// A waiter left the queue, perhaps because it got the lock.
    Left,
}

/// All locks, and the last changes.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Snapshot {
    /// All locks that somebody holds or waits for.
    locks: Vec<Lock>,
    /// The changes of the last minutes, the oldest first.
    events: Vec<Event>,
    /// Since when somebody has watched without interruption, in milliseconds since 1970. Earlier changes can be
    /// missing.
    watched_since_unix_ms: u64,
    /// The kind of store, such as `redis`.
    store: &'static str,
    /// The namespace of the locks.
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<String>,
    /// `namespace` with `***` for the passwords of URLs, to show to people. It is absent if there is nothing to hide.
    #[serde(skip_serializing_if = "Option::is_none")]
    masked_namespace: Option<String>,
}

/// Polls the store for all clients that watch.
#[derive(Debug)]
pub(crate) struct Watcher {
    seen: Mutex<Seen>,
    leaders: Leaders,
    changes: broadcast::Sender<Arc<Event>>,
    new_subscriber: tokio::sync::Notify,
    polled: tokio::sync::watch::Sender<Polled>,
}

/// The result of a listing. While somebody watches, it has all locks.
enum Listing {
    All(Vec<LockState>),
    /// The store has more than [`MAX_UNWATCHED`] locks, or needs more than one page for them.
    CutShort,
    TimedOut,
    /// The store did not even answer for one lock.
    NotTried,
}

/// How the last poll ended.
#[derive(Clone, Debug, Default)]
enum Polled {
    /// There was none, or it left locks out.
    #[default]
    Unknown,
    Listed {
        began: Moment,
    },
    Failed {
        problem: Problem,
        retry_at: Moment,
    },
}

#[derive(Debug, Default)]
struct Seen {
    states: Vec<LockState>,
    /// When the listing of `states` began.
    listed_unix_ms: u64,
    /// The service has not followed the changes, so the next poll has nothing to compare with.
    has_gap: bool,
    last: VecDeque<Arc<Event>>,
    /// The time of the first poll after the last interruption.
    since_unix_ms: Option<u64>,
}

impl Default for Watcher {
    fn default() -> Self {
        let (changes, _) = broadcast::channel(1024);
        // The locks of the first listing were taken before the service started, and are no changes.
        let seen = Mutex::new(Seen { has_gap: true, ..Seen::default() });
        Self {
            seen,
            leaders: Leaders::default(),
            changes,
            new_subscriber: tokio::sync::Notify::new(),
            polled: Default::default(),
        }
    }
}

impl Watcher {
    /// Fails with the reason why the service cannot list the locks. The caller causes no listing of its own, so pages
    /// that reconnect do not shorten the pause after a failure.
    pub(crate) async fn can_list(&self, now: Moment) -> Result<(), Problem> {
        let _watching = self.changes.subscribe(); // so that the polling task lists all locks
        self.new_subscriber.notify_one();
        let is_known = |polled: &Polled| match polled {
            Polled::Unknown => false,
            Polled::Listed { .. } => true,
            Polled::Failed { retry_at, .. } => now < *retry_at,
        };
        match self.polled.subscribe().wait_for(is_known).await.as_deref() {
            Ok(Polled::Failed { problem, .. }) => Err(problem.clone()),
            _ => Ok(()),
        }
    }

    /// Completes when the last poll began at most [`MAX_AGE`] before `now`.
    pub(crate) async fn until_up_to_date(&self, now: Moment) {
        let _watching = self.changes.subscribe();
        self.new_subscriber.notify_one();
        let is_recent = |polled: &Polled| matches!(polled, Polled::Listed { began } if now.since(*began) <= MAX_AGE);
        let _ = self.polled.subscribe().wait_for(is_recent).await; // cannot fail, since `self` has the sender
    }

    pub(crate) fn subscribe(
        &self,
        locks: &Locks<Efficiency>,
        config: &Config,
        access: &Access,
    ) -> (Snapshot, broadcast::Receiver<Arc<Event>>) {
        let seen = self.seen.lock();
        let changes = self.changes.subscribe();
        let visible = seen.states.iter().filter(|state| access.sees(state.name.as_str())).map(Lock::of).collect();
        let events = seen.last.iter().filter(|event| access.sees(&event.name)).map(|event| (**event).clone()).collect();
        let snapshot = Snapshot {
            locks: visible,
            events,
            watched_since_unix_ms: seen.since_unix_ms.unwrap_or_else(|| clock::wall_unix_ms(&**locks.clock())),
            store: locks.capabilities().store,
            namespace: config.namespace.clone(),
            masked_namespace: config.namespace.as_deref().and_then(view::if_masked),
        };
        (snapshot, changes)
    }

    /// The elections of the last minutes. Each says when it was seen, so this waits only briefly for a new listing.
    pub(crate) async fn elections(&self, clock: &dyn Clock, access: &Access) -> Vec<SeenElection> {
        clock::within(clock, MAX_AGE, self.until_up_to_date(clock.now())).await;
        self.leaders.list(access, oldest_remembered(clock::wall_unix_ms(clock)))
    }

    /// The ids of the holders in the remembered changes that lost their lock by this break.
    pub(crate) fn hit_by(&self, entry: &Break) -> Vec<String> {
        let seen = self.seen.lock();
        let freed = seen.last.iter().filter(|event| event.name == entry.name).filter_map(|event| event.freed.as_ref());
        freed.filter(|holder| entry.has_hit(holder)).map(view::id).collect()
    }

    /// Polls until the future is dropped.
    pub(crate) async fn watch(&self, locks: &Locks<Efficiency>, config: &Config, warnings: &Warnings) {
        let clock = &**locks.clock();
        let mut pace = Pace::default();
        loop {
            if !config.remembers_changes {
                self.until_watched().await;
            }
            let pause = self.poll(locks, warnings, &mut pace).await;
            if pace.is_failing() {
                clock::within(clock, pause.watched, until_store_is_back(locks)).await;
            } else {
                clock::sleep(clock, pause.watched).await;
            }
            if !self.is_watched() {
                {
                    let mut seen = self.seen.lock();
                    seen.since_unix_ms = None;
                    seen.has_gap |= pause.is_for_large_store() || !config.remembers_changes;
                }
                clock::within(clock, pause.unwatched.saturating_sub(pause.watched), self.until_watched()).await;
            }
        }
    }

    fn is_watched(&self) -> bool {
        self.changes.receiver_count() > 0
    }

    async fn until_watched(&self) {
        while !self.is_watched() {
            self.new_subscriber.notified().await;
        }
    }

    /// Lists the locks once, and returns the pause before the next time.
    async fn poll(&self, locks: &Locks<Efficiency>, warnings: &Warnings, pace: &mut Pace) -> Pause {
        let clock = &**locks.clock();
        let began = clock.now();
        let began_unix_ms = clock::wall_unix_ms(clock);
        let listed = self.list(locks, pace).await;
        let took = clock.now().since(began);

        let (polled, pause) = match listed {
            Ok(Listing::All(states)) => {
                let pause = pace.after_listing(took, states.len());
                warnings.check_listing(&states);
                let at_unix_ms = clock::wall_unix_ms(clock);
                // First, so that a page which reacts to a change knows whether its lock is an election.
                self.leaders.update(locks, &states, oldest_remembered(at_unix_ms)).await;
                self.update(states, began_unix_ms..at_unix_ms);
                (Polled::Listed { began }, pause)
            }
            Ok(Listing::CutShort) => {
                self.seen.lock().has_gap = true;
                (Polled::Unknown, Pause::LARGE_STORE)
            }
            Ok(Listing::TimedOut) => (Polled::Unknown, pace.after_timeout()),
            Ok(Listing::NotTried) => (Polled::Unknown, Pause::OUTAGE),
            Err(error) => {
                if !pace.is_failing() {
                    tracing::warn!(target: "fencepost", "the service cannot list the locks for its page, and tries again with growing pauses: {error}");
                }
                self.seen.lock().since_unix_ms = None;
                let pause = pace.after_failure(took);
                (Polled::Failed { problem: error.into(), retry_at: clock.now().after(pause.watched) }, pause)
            }
        };

        self.polled.send_replace(polled);
        pause
    }

    async fn list(&self, locks: &Locks<Efficiency>, pace: &Pace) -> Result<Listing, Error> {
        let store = locks.store();
        if self.is_watched() {
            return store.inspect(None).await.map(Listing::All);
        }

        let clock = &**locks.clock();
        // An outage must not pass for a large store: the changes around it are those that an operator wants to see.
        if pace.was_slow() && !answers(locks).await? {
            return Ok(Listing::NotTried);
        }

        let request = PageRequest::new(MAX_UNWATCHED);
        Ok(match clock::within(clock, UNWATCHED_LIMIT, store.list(&request)).await.transpose()? {
            Some(Page { locks, next: None }) => Listing::All(locks),
            Some(_) => Listing::CutShort,
            None => Listing::TimedOut,
        })
    }

    /// Takes in a complete listing, which the store made at some time during `listing_unix_ms`.
    fn update(&self, states: Vec<LockState>, listing_unix_ms: Range<u64>) {
        let mut seen = self.seen.lock();
        let Seen { states: before, listed_unix_ms, last, since_unix_ms, has_gap } = &mut *seen;
        let after_unix_ms = std::mem::replace(listed_unix_ms, listing_unix_ms.start);
        let at_unix_ms = listing_unix_ms.end;
        since_unix_ms.get_or_insert(at_unix_ms);
        if std::mem::take(has_gap) {
            before.clone_from(&states);
        }

        for (name, change) in watch::changes(before, &states) {
            let (event, who) = match change {
                Change::Freed(holder) => (What::Freed, Party::holding(holder)),
                Change::Left(waiter) => (What::Left, Party::waiting(waiter)),
                Change::Held(holder) => (What::Held, Party::holding(holder)),
                Change::Waiting(waiter) => (What::Waiting, Party::waiting(waiter)),
            };
            let freed = if let Change::Freed(holder) = change { Some(holder.clone()) } else { None };
            let masked_name = view::if_masked(name.as_str());
            let name = name.to_string();
            let event = Arc::new(Event { at_unix_ms, after_unix_ms, event, name, masked_name, who, freed });
            last.push_back(event.clone());
            // The send fails if nobody watches.
            let _ = self.changes.send(event);
        }

        let oldest = oldest_remembered(at_unix_ms);
        while last.len() > REMEMBERED || last.front().is_some_and(|event| event.at_unix_ms < oldest) {
            last.pop_front();
        }
        *before = states;
    }
}

fn oldest_remembered(now_unix_ms: u64) -> u64 {
    now_unix_ms.saturating_sub(millis(REMEMBERED_FOR))
}
