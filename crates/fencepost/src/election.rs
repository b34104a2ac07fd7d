//! Leader election, in which one process is active while the others stand by to take over.
//!
//! Candidates call [`Election::campaign`], and the winner gets a [`Leadership`]. Any process can find out who leads
//! through an [`Observer`]. See [`Election`] for the loop that a service should run.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), fencepost::Error> {
//! use fencepost::Locks;
//!
//! let locks = Locks::open("memory:election").await?.fenced()?;
//! let election = locks.election("scheduler")?;
//! let mut observer = election.observe();
//! assert_eq!(observer.next().await?, None, "nobody leads yet");
//! election.campaign("10.0.0.5:8080").run(async |leadership| {
//!     // This is dropped if the leadership is lost.
//!     let leader = observer.next().await?.expect("a leader");
//!     assert_eq!((leader.term, leader.word.as_str()), (leadership.term(), "10.0.0.5:8080"));
//!     Ok(())
//! })
//! .await
//! # }
//! ```

// # Design
//
// **The leader value is in a cell beside the lock.** A leader cannot overwrite the value of a later one. Rejected:
// deriving the leader from a listing of the lock, since every observer would have to read the queue, and there would
// be no place for a leader value.

mod detached;
mod proclamation;

use std::{future::Future, pin::pin, sync::Arc, time::Duration};

use fencepost_core::{
    claim::{Attempt, Claimant, Holding, LossReason, Release},
    clock,
    error::Error,
    limits::Wait,
    name::LockName,
    owner::Owner,
    purpose::{Decided, Purpose},
};
use futures_util::{
    FutureExt,
    future::{maybe_done, try_join},
};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, oneshot};

use crate::{
    cell::Cell,
    lease::Lease,
    lock::Exclusive,
    locks::Locks,
    observe::{Candidacy, ClientMetrics},
    request::{LeaseOptions, acquire_lease, lease_options},
};
use proclamation::{Proclamation, keep_published};

/// The label with a candidate's priority, which the other candidates read.
const PRIORITY: &str = "priority";

/// How often a candidate lets another one of higher priority go first. After that it leads, because the other one may
/// be paused.
const MAX_YIELDS: u32 = 8;

/// How long the removal of its value may delay the release of a leader that resigns.
const WITHDRAW_WITHIN: Duration = Duration::from_secs(1);

/// An election that makes one of your processes the leader, and replaces it when it fails.
///
/// Use it for work that should run continuously on exactly one instance, such as a queue consumer or a controller. For
/// work that runs at fixed times, [`Scheduled`](crate::scheduler::Scheduled) is simpler, and if one leader cannot keep
/// up, divide the work with [`Members`](crate::members::Members). Created by
/// [`Locks::election`](crate::Locks::election).
///
/// The leader holds the lock with the election's name. If it resigns, the next candidate takes over immediately, and if
/// it dies, within the TTL.
///
/// # Examples
///
/// A leader can lose its lease, for example during an outage, so every instance campaigns in a loop:
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), fencepost::Error> {
/// # async fn relay_outbox(_term: u64) -> std::io::Result<()> { Ok(()) }
/// use fencepost::Locks;
/// use std::time::Duration;
///
/// let locks = Locks::open("memory:shop").await?.fenced()?;
/// let election = locks.election("outbox-relay")?;
/// loop {
///     // This waits until we lead, and drops the work if the leadership is lost.
///     let campaign = election.campaign("10.0.0.5:8080");
///     match campaign.run(async |leader| relay_outbox(leader.term()).await).await {
///         Ok(()) => break,
///         Err(error) => eprintln!("not leading: {error}"),
///     }
///     tokio::time::sleep(Duration::from_secs(1)).await;
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Two leaders at once
///
/// A leader that was paused may keep working for a moment after its successor has started. If that could damage data,
/// use [fenced](Locks::fenced) locks and send the [`term`](Leadership::term) with every write. The term is then the
/// [fence](crate::Fence) of the leader's lease, so the resource can reject the old leader.
///
/// Each leader also publishes a *leader value*, such as its address, for [observers](Election::observe). The value can
/// be briefly out of date, and a dead leader's value remains until its TTL runs out. So use it to find the leader, but
/// never to decide who may write.
#[derive(Debug)]
pub struct Election<P> {
    locks: Locks<P>,
    name: LockName,
    cell: Cell<Leader>,
}

impl<P> Clone for Election<P> {
    fn clone(&self) -> Self {
        Self { locks: self.locks.clone(), name: self.name.clone(), cell: self.cell.clone() }
    }
}

/// The current leader of an election, as reported by an [`Observer`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leader {
    /// A number that rises with each new leader. On a store that issues fences, it is the fence of the leader's lease.
    /// Otherwise it is a counter, which only keeps rising as long as the store keeps its data.
    pub term: u64,
    /// The process that leads, for display.
    pub claimant: Claimant,
    /// The leader value, such as an address, that was passed to [`Election::campaign`] or [`Leadership::proclaim`].
    pub word: String,
}

impl<P: Purpose> Election<P> {
    pub(crate) fn new(locks: Locks<P>, name: &str) -> Result<Self, Error> {
        let name = LockName::new(name)?;
        let cell = Cell::new(locks.client().clone(), "election", &name)?;
        Ok(Self { locks, name, cell })
    }

    fn term_counter(&self) -> Result<Cell<u64>, Error> {
        Cell::new(self.locks.client().clone(), "term", &self.name)
    }

    /// Returns an [`Observer`], which reports who leads without becoming a candidate. There can be any number of them.
    pub fn observe(&self) -> Observer {
        Observer { cell: self.cell.clone(), last_seen: None }
    }
}

impl<P: Decided> Election<P> {
    /// Creates a request to become the leader. Pass your work to its [`run`](Campaign::run) method, or await it.
    ///
    /// `word` is the leader value that observers see if this process wins, typically its address.
    pub fn campaign(&self, word: impl Into<String>) -> Campaign<P> {
        Campaign { election: self.clone(), word: word.into(), priority: None, options: LeaseOptions::default() }
    }
}

/// A request to become the leader, created by [`Election::campaign`].
///
/// Pass your work to [`run`](Campaign::run), or await the request to get a [`Leadership`]. Both wait until this process
/// leads, unless you set a [`wait`](Campaign::wait) timeout. Without one, they still fail if the store stays
/// unreachable for [`OUTAGE_TIMEOUT`](crate::lock::OUTAGE_TIMEOUT), so campaign in a loop, as [`Election`] shows.
#[derive(Debug)]
#[must_use = "a request takes no lock until you await it or call `run`"]
pub struct Campaign<P> {
    election: Election<P>,
    word: String,
    priority: Option<i32>,
    options: LeaseOptions,
}

impl<P: Purpose> Campaign<P> {
    pub(crate) fn name(&self) -> &LockName {
        &self.election.name
    }

    lease_options!();

    /// Sets this candidate's priority, so that a preferred host wins whenever the leadership becomes free.
    ///
    /// The waiting candidate with the highest priority leads next, but it never displaces a current leader. A candidate
    /// without a priority counts as 0 and does not step aside for anyone, so set a priority on every candidate, even if
    /// it is 0.
    pub fn priority(mut self, priority: i32) -> Self {
        self.priority = Some(priority);
        self
    }

    /// Waits until this process leads, or returns [`Attempt::Busy`] when the wait timeout expires.
    ///
    /// **This returns `Ok` even when someone else leads**, so match on the result before you start the work.
    ///
    /// # Errors
    /// The same as for [`LockRequest::attempt`](crate::lock::LockRequest::attempt), and for [`Cell::update`], which
    /// publishes the leader value. After an error, this process is not the leader.
    ///
    /// # Cancel safety
    /// This call is cancel safe in the same way as [`LockRequest::attempt`](crate::lock::LockRequest::attempt).
    pub async fn attempt(mut self) -> Result<Attempt<Leadership<P>>, Error> {
        // The last label of this name counts, so it must not be one that the caller has chosen.
        if self.priority.is_some() || self.options.labels.iter().any(|(key, _)| key == PRIORITY) {
            self.options.labels.push((PRIORITY.to_owned(), self.priority.unwrap_or(0).to_string()));
        }

        let client = self.election.locks.client().clone();
        let candidacy = client.shared::<ClientMetrics>().elections.enter(&self.election.name);
        let started = client.clock.now();
        let mut yields = 0;

        loop {
            let wait = self.options.wait.left_after(client.clock.now().since(started));
            let options = LeaseOptions { wait, ..self.options.clone() };
            let holding = |owner: Owner| Holding::exclusive(self.election.name.clone(), owner).standing_by(true);
            let mut lease = match acquire_lease(client.clone(), options, holding).await? {
                Attempt::Acquired(lease) => lease,
                Attempt::Busy(busy) => return Ok(Attempt::Busy(busy)),
            };

            if yields < MAX_YIELDS && self.higher_priority_waits().await? {
                yields += 1;
                let _ = lease.release().await; // if it fails, the drop repeats it
                continue;
            }
            return self.lead(lease, candidacy).await.map(Attempt::Acquired);
        }
    }

    /// Whether a candidate of higher priority waits.
    async fn higher_priority_waits(&self) -> Result<bool, Error> {
        let Some(ours) = self.priority else { return Ok(false) };
        let Election { locks, name, cell } = &self.election;
        let (_, states) = cell.raw.with_retries(|| locks.store().inspect(Some(name))).await?;
        let mut waiters = states.iter().flat_map(|state| &state.waiters);
        Ok(waiters.any(|waiter| priority_of(&waiter.claimant) > ours))
    }

    async fn lead(self, lease: Lease<P>, candidacy: Option<Candidacy>) -> Result<Leadership<P>, Error> {
        let term_counter = self.election.term_counter()?;
        let Election { locks, cell, .. } = self.election;
        let client = locks.client();
        let cell = cell.expiring(self.options.ttl)?;
        let claimant = Claimant { labels: self.options.labels, ..(*client.claimant).clone() };
        let proclamation = lease.run(Proclamation::new(&lease, cell, term_counter, claimant, self.word)).await??;
        let term = proclamation.term();
        let proclamation = Arc::new(Mutex::new(proclamation));
        let (leading, resigned) = oneshot::channel();
        let gauge = candidacy.map(|candidacy| candidacy.win(&*client.clock));
        let pause = self.options.ttl / 3;
        let publishing =
            keep_published(client.clock.clone(), proclamation.clone(), lease.state(), resigned, pause, gauge);
        // Before the first value, so that it is withdrawn if the caller gives up meanwhile (C1).
        client.cleaner.run(publishing);
        let leadership = Leadership { lease, term, proclamation, _leading: leading };
        leadership.publish(None).await?;
        Ok(leadership)
    }
}

fn priority_of(claimant: &Claimant) -> i32 {
    claimant.label(PRIORITY).and_then(|value| value.parse().ok()).unwrap_or(0)
}

/// A guard that makes this process the leader for as long as its lease lasts. You get it from a [`Campaign`].
///
/// Like any lease, it can be lost while you still have it, so do the leader's work inside [`run`](Self::run). If you
/// drop it, the client resigns in the background.
#[derive(Debug)]
#[must_use = "dropping the leadership resigns it"]
pub struct Leadership<P> {
    lease: Lease<P, Exclusive>,
    term: u64,
    proclamation: Arc<Mutex<Proclamation>>,
    /// Its drop ends [`keep_published`].
    _leading: oneshot::Sender<()>,
}

impl<P: Purpose> Leadership<P> {
    /// Returns the leader's lease, for methods such as [`check`](Lease::check).
    pub fn lease(&self) -> &Lease<P> {
        &self.lease
    }

    /// Returns this leader's term, a number that rises with each new leader.
    ///
    /// On a store that issues fences, the term is the lease's fence, so send it with every write. On other stores it
    /// only tells you which of two leaders is the later one, and you cannot rely on it to protect data.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Runs `work`, and drops it at its next `await` once the client learns that the leadership is lost.
    ///
    /// After a pause, a `fencepost break` or a failover, another process may start leading before this one finds out.
    /// So send the [`term`](Self::term) with every write.
    ///
    /// # Errors
    /// Fails with [`Lost`](crate::ErrorKind::Lost) if the leadership is lost before `work` finishes.
    ///
    /// # Cancel safety
    /// This call is as cancel safe as `work` is. Dropping the future does not end the leadership.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        self.lease.run(work).await
    }

    /// Waits until the leadership is lost, and returns the reason.
    ///
    /// # Cancel safety
    /// This call is cancel safe.
    pub async fn lost(&self) -> LossReason {
        self.lease.lost().await
    }

    /// Publishes a new leader value to observers, without giving up the leadership.
    ///
    /// # Errors
    /// Fails with [`Lost`](crate::ErrorKind::Lost) if the leadership is lost. Other errors are the same as for
    /// [`Cell::update`].
    ///
    /// # Cancel safety
    /// If you drop the future, observers may see either the old value or the new one.
    pub async fn proclaim(&self, word: impl Into<String>) -> Result<(), Error> {
        self.publish(Some(word.into())).await
    }

    async fn publish(&self, word: Option<String>) -> Result<(), Error> {
        self.lease.run(async { self.proclamation.lock().await.publish(word).await }).await?
    }

    /// Gives up the leadership and removes the leader value, so that the next candidate takes over immediately.
    ///
    /// # Errors
    /// The same as for [`Lease::release`]. After an error, the client keeps trying in the background.
    ///
    /// # Cancel safety
    /// If you drop the future, the client finishes resigning in the background.
    pub async fn resign(mut self) -> Result<Release, Error> {
        // If it fails or is dropped, `keep_published` removes the leader value.
        let mut withdrawing = pin!(maybe_done(async { _ = self.proclamation.lock().await.withdraw().await }));
        clock::within(self.lease.clock(), WITHDRAW_WITHIN, &mut withdrawing).await;
        let ((), release) = try_join(withdrawing.map(Ok), self.lease.release()).await?;
        Ok(release)
    }
}

/// Follows who leads an election, for example to send requests to the leader. Created by [`Election::observe`].
///
/// # Examples
///
/// ```
/// use fencepost::election::Observer;
/// use std::time::Duration;
/// use tokio::sync::watch;
///
/// async fn follow(mut observer: Observer, address: watch::Sender<Option<String>>) {
///     loop {
///         match observer.next().await {
///             Ok(leader) => {
///                 address.send_replace(leader.map(|leader| leader.word));
///             }
///             // Keep going, or one failover of the store would end every follower.
///             Err(error) => {
///                 eprintln!("the leader is unknown: {error}");
///                 address.send_replace(None);
///                 tokio::time::sleep(Duration::from_secs(1)).await;
///             }
///         }
///     }
/// }
/// ```
#[derive(Debug)]
pub struct Observer {
    cell: Cell<Leader>,
    last_seen: Option<Option<Leader>>,
}

impl Observer {
    /// Returns the current leader, or `None` if nobody leads.
    ///
    /// The first call returns immediately, and each later call waits for a change. If there were several changes since
    /// the last call, you only see the latest state.
    ///
    /// # Errors
    /// The same as for [`Cell::read`], which gives up once the store has been unreachable for 10 s. To outlast an
    /// outage, forget the leader and call this again instead of passing the error on with `?`. The call after an error
    /// returns the current leader immediately, even if it has not changed.
    ///
    /// # Cancel safety
    /// This call is cancel safe, so you miss no change if you use it in `select!`.
    pub async fn next(&mut self) -> Result<Option<Leader>, Error> {
        self.next_change().await.inspect_err(|_| self.last_seen = None)
    }

    async fn next_change(&mut self) -> Result<Option<Leader>, Error> {
        loop {
            let found = self.cell.fetch().await?;
            if self.last_seen.as_ref() != Some(&found.value) {
                self.last_seen = Some(found.value.clone());
                return Ok(found.value);
            }
            self.cell.changed_since(found.seen.version()).await?;
        }
    }
}
