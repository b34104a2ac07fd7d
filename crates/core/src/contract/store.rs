//! The contract between the primitives and a store.
//!
//! # Design
//!
//! **A guard is an opaque value of the store's own type.** `Store::guard` returns an `Any`, and `Lease::guard` casts it
//! to the type that the caller names. So a store can lend its users a condition for their own transactions, while the
//! core and the primitives know no store. Rejected: a trait for guards, since a comparison in etcd, a version check in
//! ZooKeeper and a row in PostgreSQL have nothing in common; casting the store itself, which fails as soon as a layer
//! is around it.

mod reports;

use std::{any::Any, fmt, future::Future, pin::Pin, sync::Arc, time::Duration};

pub use self::reports::{LossReporter, LossWitness, Losses};
use crate::{
    capabilities::Capabilities,
    cells::Cells,
    claim::{
        Claim, Claimed, Contention, Forced, Grant, Holder, Holding, LockState, Patience, Release, Renewal,
        SERVICE_KEEPS_LABEL,
    },
    diagnosis::Finding,
    error::{Error, ErrorKind, Operation},
    fence::Fence,
    listing::{Page, PageRequest},
    name::LockName,
    owner::Owner,
    pruning::Pruning,
};

/// An open file, which is an `OwnedFd` on Unix and an `OwnedHandle` on Windows.
pub type Descriptor = crate::os::Descriptor;

/// The boxed future that the methods of [`Store`] return, so that it can be used as a trait object.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A store-specific condition, as returned by [`Store::guard`]. The store's documentation names the actual type.
pub type Guard = Box<dyn Any + Send + Sync>;

/// The operations that the client needs from a lock server.
///
/// If your server can write a value on condition of its version, implement [`Backend`](crate::engine::Backend) instead.
/// To wrap another store, implement [`StoreLayer`](crate::layer::StoreLayer).
///
/// # What a store must implement
///
/// | job | methods |
/// |---|---|
/// | take, keep and release a lock | [`claim`](Store::claim), [`turn`](Store::turn), [`renew`](Store::renew), [`release`](Store::release) |
/// | list and break locks | [`inspect`](Store::inspect), [`force`](Store::force) |
/// | start and end with the client | [`capabilities`](Store::capabilities), [`report_losses`](Store::report_losses), [`close`](Store::close) |
///
/// To acquire a lock, the client calls `claim`, and then `turn` if the store has queued the claim. It calls `renew`
/// while it holds the lock, and `release` at the end.
///
/// # What a store may add
///
/// All other methods have a default.
///
/// | group | method | implement it if the store |
/// |---|---|---|
/// | more primitives | [`cells`](Store::cells) | sets [`Capabilities::cells`] |
/// | | [`downgrade`](Store::downgrade) | sets [`Capabilities::shared`] |
/// | | [`resize`](Store::resize) | sets [`Capabilities::permits`] |
/// | detached leases | [`detach`](Store::detach) | keeps a part of a grant in the client, such as a session |
/// | | [`find_holder`](Store::find_holder) | can read one holder of a lock without the others |
/// | | [`expect_primary`](Store::expect_primary) | may list locks from a replica |
/// | administration | [`list`](Store::list) | can read one page without reading all locks |
/// | | [`prune`](Store::prune) | can remove the records of unused names |
/// | | [`diagnose`](Store::diagnose) | has server settings that affect safety |
/// | | [`known_risks`](Store::known_risks) | can recognise a server that breaks locks |
/// | moves between stores | [`raise_fences`](Store::raise_fences) | can choose its fences |
/// | access to a grant | [`guard`](Store::guard) | can make the user's own writes conditional on a grant |
/// | | [`descriptor`](Store::descriptor) | holds a grant by an open file |
///
/// # Requirements
///
/// Labels such as (O2) are [the names of rules](crate#labels).
///
/// - **Conditional on the owner (O2).** Each change names an owner token, and changes only what has this value. A
///   renewal never creates a record.
/// - **Claims can be repeated.** If the owner token of a claim already holds or queues, the result is the same as the
///   first time. This resolves an unknown outcome.
/// - **Times (T1).** [`Grant::counted_from`] and [`Renewal::Renewed::counted_from`] are read from the store's
///   [`Clock`](crate::clock::Clock) before the request leaves, never after the reply came.
/// - **The caller may drop every future at any point (C1).** The client then sends a [`release`](Store::release) of the
///   same holding, which removes what a dropped claim or turn may have left. A dropped future must not break a
///   connection.
/// - **Every call ends (C2).** A store that does not answer yields [`ErrorKind::Unavailable`] within the store's
///   own limit for one call, a few seconds by default. Only [`turn`](Store::turn) waits for as long as others hold.
/// - **Names (C3)** never collide with each other or with keys that are not ours.
pub trait Store: fmt::Debug + Send + Sync + 'static {
    /// Returns what this store supports and guarantees.
    fn capabilities(&self) -> &Capabilities;

    /// Claims locks, all or none. If a store takes several locks in one step but cannot take these, it returns
    /// [`ErrorKind::Unsupported`], and the client takes them one after the other.
    fn claim<'a>(&'a self, claim: &'a Claim, patience: Patience) -> BoxFuture<'a, Result<Claimed, Error>>;

    /// Waits until the store grants a claim that it has [queued](Claimed::Queued).
    ///
    /// When a release hands the lock to this claim, the store confirms it on condition of the owner token before it
    /// returns; the grant counts from before that request (T1).
    ///
    /// The store bridges short outages itself. After an error with which a retry can help, the client claims again with
    /// the same owner token, and keeps its place if the store still has it.
    fn turn<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Grant, Error>>;

    /// Extends grants. Returns one result for each claim, in the same order. One that fails does not affect the others
    /// (R1).
    fn renew<'a>(&'a self, claims: &'a [Arc<Claim>]) -> BoxFuture<'a, Vec<Result<Renewal, Error>>>;

    /// Releases the grant of this owner token, or removes its place in the queue. A store that repeats the request
    /// after a lost reply corrects its result with [`Release::after_unclear`], and calls
    /// [`Holding::note_unclear_release`]. Only a caller that knows the deadline may count that as released.
    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>>;

    /// Lists all locks that are held or awaited, sorted by name, or just the lock `only` if you pass one.
    ///
    /// A lock that is not in use is left out, so the list can be empty. For a large store, use [`list`](Store::list).
    fn inspect<'a>(&'a self, only: Option<&'a LockName>) -> BoxFuture<'a, Result<Vec<LockState>, Error>>;

    /// Breaks a lock by taking it from its holder, and reports the loss to that holder. Waiters keep their places.
    ///
    /// With `if_fence`, the lock is only broken if its holder has that fence, so that you cannot hit a successor.
    fn force<'a>(&'a self, name: &'a LockName, if_fence: Option<Fence>) -> BoxFuture<'a, Result<Forced, Error>>;

    /// Sets where the store reports losses that it notices by itself (L4). The client calls this once, before any
    /// claim.
    fn report_losses(&self, to: LossReporter);

    /// Closes the store's connections and ends its background work, without releasing any locks.
    fn close(&self) -> BoxFuture<'_, ()>;

    /// Returns who is in the way of a claim, or `None` if the lock has room for it. Changes nothing.
    ///
    /// The client calls this for a claim that has had no answer for long. It is for a store in which the claims of many
    /// clients hold each other up, while a read still gets through. The default knows of nobody.
    #[doc(hidden)] // for the MySQL store
    fn peek<'a>(&'a self, _claim: &'a Claim) -> BoxFuture<'a, Result<Option<Contention>, Error>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    // Optional: more primitives

    /// Returns the store's cells, or `None` if it has none.
    fn cells(&self) -> Option<&dyn Cells> {
        None
    }

    /// Makes a writer a reader without a gap. The exclusive grant becomes a shared one with the same fence and a new
    /// TTL, and the readers that wait next may hold the lock too. `claim` names the exclusive grant; after the reply,
    /// the client renews and releases the shared one. A repeat gets the same result.
    ///
    /// Stores whose capabilities say `shared` implement it.
    fn downgrade<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Renewal, Error>> {
        let refused = unsupported(self.capabilities(), "shared locks", claim.name());
        Box::pin(std::future::ready(Err(refused)))
    }

    /// Sets the number of permits of a semaphore that is in use, and returns the old number. Nobody loses a permit: if
    /// more are held than the new number, the store grants new ones only when enough have come back. Waiters that want
    /// more than the new number get [`ErrorKind::Mismatch`], at the latest when they are first in the queue. If nobody
    /// holds or waits, it returns `None` and changes nothing, since the next claim sets the number.
    ///
    /// Stores whose capabilities say `permits` implement it.
    fn resize<'a>(&'a self, name: &'a LockName, of: u32) -> BoxFuture<'a, Result<Option<u32>, Error>> {
        let _ = of;
        let refused = unsupported(self.capabilities(), "permits", name);
        Box::pin(std::future::ready(Err(refused)))
    }

    // Optional: detached leases

    /// Makes this client forget a grant but leaves the lock held, so that whoever has the owner token can take care of
    /// it.
    ///
    /// Where [any client can renew](Capabilities::any_client_renews) a grant, it then ends after its TTL unless someone does.
    /// Returns `None` if the grant's end has not changed. The default does nothing, which suits stores that keep no
    /// part of a grant in the client.
    fn detach<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Option<Renewal>, Error>> {
        let _ = claim;
        Box::pin(std::future::ready(Ok(None)))
    }

    /// Returns the holder with this owner token as [`inspect`](Store::inspect) would list it, if there is one.
    ///
    /// A service calls this for each renewal. The default lists the whole lock, so override it if a lock can have many
    /// holders or waiters.
    fn find_holder<'a>(&'a self, name: &'a LockName, owner: &'a Owner) -> BoxFuture<'a, Result<Option<Holder>, Error>> {
        Box::pin(async { Ok(holder_among(self.inspect(Some(name)).await?, owner)) })
    }

    /// Fails if the client reads from a replica, whose listing can show a holder that has lost its lock. The next
    /// request then looks for the primary anew.
    ///
    /// The default is for stores that never list from one.
    fn expect_primary(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    // Optional: administration

    /// Returns one page of the locks that are held or awaited. A lock that stays in use from the first page to the last
    /// appears on exactly one of them.
    ///
    /// The default reads all locks for each page, so override it to make memory use depend only on the page size.
    fn list<'a>(&'a self, request: &'a PageRequest) -> BoxFuture<'a, Result<Page, Error>> {
        Box::pin(async { Ok(request.page_of(self.inspect(None).await?, None)) })
    }

    /// Removes the records of locks that nobody holds or waits for, and of cells that have expired or were deleted.
    /// Other clients go on meanwhile: none loses a grant or its place, no fence goes back (F4), and no version of a
    /// cell comes twice. The store works in short steps, each within its limit for one call, and counts them in
    /// `pruning`.
    ///
    /// A store whose server removes these records by itself does nothing. The default refuses with
    /// [`ErrorKind::Unsupported`].
    fn prune<'a>(&'a self, pruning: &'a Pruning) -> BoxFuture<'a, Result<(), Error>> {
        let _ = pruning;
        let store = self.capabilities().store;
        let refused =
            Error::new(ErrorKind::Unsupported, Operation::Prune, format!("{store} cannot remove unused names"));
        Box::pin(std::future::ready(Err(refused.not_applied().in_store(store))))
    }

    /// Checks the server's settings, and reports what they mean for locks without changing anything.
    ///
    /// A setting that the client has no permission to read is reported as a finding too, unless it determines the
    /// store's class, in which case the call fails. The default reports nothing.
    fn diagnose(&self) -> BoxFuture<'_, Result<Vec<Finding>, Error>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Returns the reasons why this server is known to break locks, as the store found them when it was opened.
    ///
    /// The client then refuses the store, unless its user accepts each risk by the name in [`Finding::check`], which
    /// is `eviction`, `replica`, `incompatible` or `schemas`. Report only what is certain. The default reports nothing.
    fn known_risks(&self) -> &[Finding] {
        &[]
    }

    // Optional: moves between stores

    /// Makes every later grant of any lock have a fence higher than `above`, for when clients move here from another
    /// store.
    ///
    /// The store remembers this, so it also applies to clients that know nothing of the move. The default fails with
    /// [`ErrorKind::Unsupported`], which suits stores that cannot choose their fences.
    fn raise_fences<'a>(&'a self, above: Fence) -> BoxFuture<'a, Result<(), Error>> {
        let message = format!("{} cannot raise its fences above {above}", self.capabilities().store);
        let refused = Error::new(ErrorKind::Unsupported, Operation::Update, message).not_applied();
        Box::pin(std::future::ready(Err(refused.in_store(self.capabilities().store))))
    }

    /// Lets the later writers of one lock have fences above `to`, in a store that cannot
    /// [raise all fences](Self::raise_fences). The default does nothing.
    #[doc(hidden)] // for moves
    fn raise_last_fence<'a>(&'a self, _name: &'a LockName, _to: Fence) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// How far the store has put this fence ahead of its own clock. Zero by default.
    #[doc(hidden)] // for moves
    fn lead_of(&self, _fence: Fence) -> Duration {
        Duration::ZERO
    }

    // Optional: access to a grant

    /// Returns a condition that makes the caller's own transaction in this store succeed only while the lock is held.
    ///
    /// Returns `None` if the store has no such condition or this client does not hold the lock. The store's
    /// documentation names the type.
    fn guard(&self, holding: &Holding) -> Option<Guard> {
        let _ = holding;
        None
    }

    /// Returns a copy of the grant's file descriptor, if it has one. The grant lasts as long as any process has that
    /// open, so a child that inherits it keeps the lock.
    fn descriptor(&self, holding: &Holding) -> Option<std::io::Result<Descriptor>> {
        let _ = holding;
        None
    }
}

impl dyn Store {
    /// Looks up the holder with this owner token, or returns `None` if it no longer holds the lock.
    ///
    /// # Errors
    /// Returns the errors of [`find_holder`](Store::find_holder) and [`expect_primary`](Store::expect_primary).
    ///
    /// # Cancel safety
    /// This call is cancel safe.
    pub async fn holder(&self, name: &LockName, owner: &Owner) -> Result<Option<Holder>, Error> {
        let mut holder = self.find_holder(name, owner).await?;
        // After a failover, the second try reaches the new primary.
        if self.expect_primary().await.is_err() {
            holder = self.find_holder(name, owner).await?;
            self.expect_primary().await?;
        }
        Ok(holder)
    }

    /// Returns whether this client can renew the lease of `holder` by its owner token, because all of it is in the
    /// store.
    pub fn can_renew(&self, holder: &Holder) -> bool {
        holder.expires_in.is_some()
            && self.capabilities().any_client_renews()
            && holder.claimant.label(SERVICE_KEEPS_LABEL).is_none()
    }
}

/// Picks the holder with this owner token from a listing.
#[doc(hidden)] // for the stores
pub fn holder_among(states: Vec<LockState>, owner: &Owner) -> Option<Holder> {
    states.into_iter().flat_map(|state| state.holders).find(|holder| holder.owner.as_ref() == Some(owner))
}

fn unsupported(store: &Capabilities, what: &str, name: &LockName) -> Error {
    Error::new(ErrorKind::Unsupported, Operation::Claim, format!("{} has no {what}", store.store))
        .not_applied()
        .on_lock(name)
        .in_store(store.store)
        .advise("use a store that does, as listed in docs/reference/primitives.md")
}
