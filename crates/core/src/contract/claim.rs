//! Applications mostly need [`Attempt`], [`Contention`], [`LossReason`] and [`Release`], and stores need the rest.

mod attempt;
mod claimant;

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

pub use self::{
    attempt::{Attempt, Contention},
    claimant::{Claimant, SERVICE_KEEPS_LABEL, SERVICE_TTL_LABEL},
};
use super::{
    error::{Error, ErrorKind, Operation},
    trail::Trail,
};
use crate::{clock::Sent, fence::Fence, limits::Ttl, mutex::Mutex, name::LockName, owner::Owner};

/// How a client wants to hold a lock.
///
/// A name is either a lock (exclusive or shared) or a semaphore with one limit, as long as anybody holds it or waits
/// for it. A claim that does not fit is refused with [`ErrorKind::Mismatch`](crate::error::ErrorKind::Mismatch).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// One holder, alone.
    #[default]
    Exclusive,
    /// Any number of readers, and no writer.
    Shared,
    /// `count` of the `of` permits that the semaphore has.
    Permits {
        /// Permits wanted by this claim, all or none, at most [`MAX_PERMITS`](crate::limits::MAX_PERMITS).
        count: u32,
        /// All permits of the semaphore.
        of: u32,
    },
}

impl Mode {
    /// How many permits it takes.
    pub fn permits(self) -> u32 {
        match self {
            Self::Permits { count, .. } => count,
            Self::Exclusive | Self::Shared => 0,
        }
    }
}

/// One lock, and how the client wants to hold it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Want {
    /// The lock.
    pub name: LockName,
    /// The requested mode.
    pub mode: Mode,
}

/// An owner token, and the locks that a client claims or has claimed with it.
///
/// A store changes a record only if it has this owner token (O2).
#[derive(Debug)]
pub struct Holding {
    /// The owner token, unique to this claim (O1).
    pub owner: Owner,
    wants: Wants,
    // The client and the store use the fields below to tell each other what the signatures of `Store` have no room for,
    // since every layer passes the holding on. Comparisons ignore them, and a clone keeps only `is_standby`.
    unclear_release: AtomicBool,
    is_standby: bool,
    trail: Trail,
}

impl Clone for Holding {
    fn clone(&self) -> Self {
        Self { is_standby: self.is_standby, ..Self::new(self.owner, self.wants.clone()) }
    }
}

impl PartialEq for Holding {
    fn eq(&self, other: &Self) -> bool {
        self.owner == other.owner && self.wants() == other.wants()
    }
}

impl Eq for Holding {}

/// Nearly every claim is for one lock, which needs no allocation.
#[derive(Clone, Debug)]
enum Wants {
    One([Want; 1]),
    Several(Arc<Several>),
}

#[derive(Debug)]
struct Several {
    wants: Vec<Want>,
    /// The last [`Holding::note_next_queue`] that the client has not read. A store cannot return it from
    /// [`turn`](crate::store::Store::turn), which goes on waiting until the claim has all its locks.
    next_queue: Mutex<Option<Contention>>,
    noted: Notify,
}

impl From<Vec<Want>> for Wants {
    fn from(wants: Vec<Want>) -> Self {
        let several = |wants| Several { wants, next_queue: Mutex::default(), noted: Notify::new() };
        wants.try_into().map_or_else(|wants| Self::Several(Arc::new(several(wants))), Self::One)
    }
}

impl Holding {
    fn new(owner: Owner, wants: Wants) -> Self {
        Self { owner, wants, unclear_release: AtomicBool::new(false), is_standby: false, trail: Trail::default() }
    }

    /// The outcomes of the requests that can take these locks. If one stays pending, the client repeats its release
    /// (C1).
    #[doc(hidden)]
    pub fn trail(&self) -> &Trail {
        &self.trail
    }

    /// Marks a claim that is meant to wait for long, as a candidate's is. Metrics do not count it as a waiter.
    #[doc(hidden)]
    pub fn standing_by(self, is_standby: bool) -> Self {
        Self { is_standby, ..self }
    }

    /// Whether the claim is [standing by](Self::standing_by).
    #[doc(hidden)]
    pub fn is_standby(&self) -> bool {
        self.is_standby
    }

    /// One lock, held alone.
    pub fn exclusive(name: LockName, owner: Owner) -> Self {
        Self::one(Want { name, mode: Mode::Exclusive }, owner)
    }

    /// One lock, in the mode that `want` names.
    pub fn one(want: Want, owner: Owner) -> Self {
        Self::new(owner, Wants::One([want]))
    }

    /// Several locks, all or none. `None` if the list is empty, names a lock twice, or has permits beside other locks,
    /// since their slots could not be told apart.
    pub fn several(wants: Vec<Want>, owner: Owner) -> Option<Self> {
        let repeats_a_name =
            wants.iter().enumerate().any(|(i, want)| wants[..i].iter().any(|other| other.name == want.name));
        let mixes_permits = wants.len() > 1 && wants.iter().any(|want| matches!(want.mode, Mode::Permits { .. }));
        (!wants.is_empty() && !repeats_a_name && !mixes_permits).then(|| Self::new(owner, wants.into()))
    }

    /// Returns the holding after a downgrade: each exclusive lock is a shared one.
    pub fn shared(&self) -> Self {
        let wants = self.wants().iter().map(|want| match want.mode {
            Mode::Exclusive => Want { name: want.name.clone(), mode: Mode::Shared },
            Mode::Shared | Mode::Permits { .. } => want.clone(),
        });
        Self::new(self.owner, Vec::from_iter(wants).into())
    }

    /// The locks. The list is never empty.
    pub fn wants(&self) -> &[Want] {
        match &self.wants {
            Wants::One(one) => one,
            Wants::Several(several) => &several.wants,
        }
    }

    /// The first lock, which names the claim in messages.
    pub fn name(&self) -> &LockName {
        &self.wants()[0].name
    }

    /// For stores: notes that a request whose reply was lost may have released these locks.
    pub fn note_unclear_release(&self) {
        self.unclear_release.store(true, Relaxed);
    }

    /// For stores: corrects the reply to a release by the outcomes of its earlier tries.
    #[doc(hidden)]
    pub fn conclude_release(&self, reply: Release, trail: &Trail) -> Release {
        if trail.is_unclear() {
            self.note_unclear_release();
        }
        reply.after_unclear(trail.is_unclear())
    }

    /// Whether a store has [noted an unclear release](Self::note_unclear_release). If so, a release that finds nothing
    /// before the deadline does not mean that the lease was lost.
    pub fn has_unclear_release(&self) -> bool {
        self.unclear_release.load(Relaxed)
    }

    /// For stores: notes that a queued claim for several locks now waits for another of them, which `busy` describes.
    #[doc(hidden)]
    pub fn note_next_queue(&self, busy: Contention) {
        if let Wants::Several(several) = &self.wants {
            *several.next_queue.lock() = Some(busy);
            several.noted.notify_one();
        }
    }

    /// Completes when a store has [noted another queue](Self::note_next_queue). Cancel safe.
    #[doc(hidden)]
    pub async fn next_queue(&self) -> Contention {
        let Wants::Several(several) = &self.wants else { return std::future::pending().await };
        loop {
            several.noted.notified().await;
            if let Some(busy) = several.next_queue.lock().take() {
                return busy;
            }
        }
    }
}

/// A request to hold one or several locks, all or none.
#[derive(Clone, Debug)]
pub struct Claim {
    /// The owner token and the locks.
    pub holding: Holding,
    /// How long the grant lasts without a renewal.
    pub ttl: Ttl,
    /// Who asks, for display.
    pub claimant: Arc<Claimant>,
}

impl Claim {
    /// The first lock's name.
    pub fn name(&self) -> &LockName {
        self.holding.name()
    }

    /// The owner token.
    pub fn owner(&self) -> &Owner {
        &self.holding.owner
    }
}

/// What a store does with a claim that it cannot grant now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patience {
    /// Return [`Claimed::Busy`] and leave nothing behind.
    Once,
    /// Take a place in the queue and return [`Claimed::Queued`].
    Queue,
}

/// A store's reply to a claim.
#[derive(Clone, Debug)]
pub enum Claimed {
    /// The client holds the lock from now on.
    Granted(Grant),
    /// Another client holds it, and the store keeps nothing of the claim. A store that takes several locks in one step
    /// without a queue for them always returns this; the client then takes them one after the other.
    Busy(Contention),
    /// Another client holds it, and the claim has a place in the queue.
    Queued(Contention),
}

/// A grant as the store returned it. The [lease machine](crate::machine) decides until when the client may rely on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The instant before the request that granted it was sent (T1).
    pub counted_from: Sent,
    /// The TTL that the store granted, which may differ from the requested one; `None` if grants do not expire.
    pub ttl: Option<Duration>,
    /// The fence, if the store issues any. The step that grants also issues it (F2).
    ///
    /// A reader carries the last writer's fence and never advances it. If the store takes its fences from a number that
    /// counts all its changes, a reader may carry a number between those of the last and the next writer; a resource
    /// sees no difference. Permits have one fence for all slots of the grant (F3).
    pub fence: Option<Fence>,
    /// The slots of the permits, from 0 up, in order; empty for other locks.
    pub slots: Arc<[u32]>,
}

impl Grant {
    /// A grant of a lock, without slots.
    pub fn new(counted_from: Sent, ttl: Option<Duration>, fence: Option<Fence>) -> Self {
        Self { counted_from, ttl, fence, slots: Arc::default() }
    }
}

/// A store's reply to a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The client still holds it, for `ttl` from `counted_from`.
    Renewed {
        /// The instant before the request was sent.
        counted_from: Sent,
        /// The TTL the store granted.
        ttl: Duration,
    },
    /// The client no longer holds it. The store changed nothing.
    Lost(LossReason),
}

/// The outcome of a release, which tells you whether you still held the lock.
///
/// None of these is an error, but anything other than `Released` means that your work may have overlapped with another
/// holder's. [`check`](Release::check) turns those outcomes into an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[must_use = "the lease may have been lost before its release; add `.check()?` to fail in that case"]
pub enum Release {
    /// You held the lock, and it is now free or has passed to the next waiter. A queued claim has left the queue.
    Released,
    /// The store had no record of your lease, because it expired, someone deleted it, or an earlier attempt released
    /// it.
    AlreadyExpired,
    /// Another client holds the lock now, so the store changed nothing.
    HeldByOther,
}

impl Release {
    /// Turns a loss into an error, as in `lease.release().await?.check()?`.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Lost`] for every outcome but `Released`.
    pub fn check(self) -> Result<(), Error> {
        let reason = match self {
            Self::Released => return Ok(()),
            Self::AlreadyExpired => LossReason::Expired,
            Self::HeldByOther => LossReason::TakenOver,
        };
        let message = "the lease had ended before its release, so the work may have overlapped with another holder's";
        Err(Error::new(ErrorKind::Lost(reason), Operation::Release, message).not_applied())
    }

    /// Corrects the outcome if an earlier attempt of the same call was `unclear`. That attempt may have passed the lock
    /// on, so finding another holder does not prove a loss.
    pub fn after_unclear(self, unclear: bool) -> Self {
        if unclear && self == Self::HeldByOther { Self::AlreadyExpired } else { self }
    }
}

/// The reason why a lease ended before you released it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LossReason {
    /// The client could not renew the lease before its deadline, usually because of a pause or an outage.
    Expired,
    /// Another client holds the lock now.
    TakenOver,
    /// The store ended the session that the lease belonged to.
    SessionExpired,
    /// Someone broke the lock, or its record disappeared from the store.
    Deleted,
    /// This program closed its client, or released or dropped the lease itself.
    Closed,
    /// The lease reached the `max_hold` limit of its request.
    HeldTooLong,
}

impl fmt::Display for LossReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LossReason::Expired => "it expired before the client could renew it",
            LossReason::TakenOver => "another client holds the lock now",
            LossReason::SessionExpired => "the client's session in the store has ended",
            LossReason::Deleted => "somebody broke the lock, or its record in the store is gone",
            LossReason::Closed => "this program has released the lock, or closed its client",
            LossReason::HeldTooLong => "the maximum hold time is over",
        })
    }
}

/// A client that holds a lock, as shown in a listing or in the error for a busy lock.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Holder {
    /// The process, for display.
    #[serde(serialize_with = "without_process")]
    pub claimant: Claimant,
    /// The owner token, which is left out when the holder is serialized.
    #[serde(skip)]
    pub owner: Option<Owner>,
    /// The mode in which it holds the lock.
    pub mode: Mode,
    /// The slots of its permits.
    #[serde(skip_serializing_if = "<[u32]>::is_empty")]
    pub slots: Box<[u32]>,
    /// The fence of the grant.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
    /// When it got the lock, in milliseconds since 1970, on the store's clock or the holder's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since_unix_ms: Option<u64>,
    /// How much longer the lease lasts unless it is renewed, or `None` if the store's leases do not expire.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_in: Option<Duration>,
}

/// A client that is waiting for a lock, as shown in a listing.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct Waiter {
    /// The process, for display.
    #[serde(serialize_with = "without_process")]
    pub claimant: Claimant,
    /// The requested mode.
    pub mode: Mode,
    /// When it began to wait, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since_unix_ms: Option<u64>,
}

/// The holders and waiters of one lock.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct LockState {
    /// The lock.
    #[serde(serialize_with = "as_text")]
    pub name: LockName,
    /// Its holders. An exclusive holder is the only one.
    pub holders: Vec<Holder>,
    /// Its waiters, in the order of the queue.
    pub waiters: Vec<Waiter>,
}

impl LockState {
    /// Returns whether anyone holds the lock or waits for it. Listings show only such locks.
    pub fn is_in_use(&self) -> bool {
        !self.holders.is_empty() || !self.waiters.is_empty()
    }
}

fn without_process<S: serde::Serializer>(claimant: &Claimant, serializer: S) -> Result<S::Ok, S::Error> {
    claimant.without_process().serialize(serializer)
}

fn as_text<S: serde::Serializer>(name: &LockName, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(name.as_str())
}

/// The outcome of breaking a lock by force.
#[derive(Clone, Debug, PartialEq)]
pub enum Forced {
    /// The lock was taken from this holder. Later fences are still higher than its fence.
    Broken(Option<Holder>),
    /// Nobody held the lock, so nothing was changed.
    NotHeld,
    /// The holder has this fence instead of the one that you named, so nothing was changed.
    OtherFence(Option<Fence>),
}
