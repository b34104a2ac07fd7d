//! Opening a store and asking it for locks.

mod builder;
mod closing;

use std::{
    marker::PhantomData,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use fencepost_core::{
    capabilities::{Capabilities, FenceSource},
    claim::{Holding, LockState, Mode},
    clock::Clock,
    error::{Error, ErrorKind, Operation},
    listing::PageRequest,
    name::LockName,
    purpose::{Correctness, Decided, Efficiency, Purpose, TypedStore, Undecided},
    store::Store,
};

pub use self::builder::LocksBuilder;
use crate::{
    barrier::{Barrier, Latch},
    breaks::Breaks,
    cell::Cell,
    client::Client,
    election::Election,
    jobs::Jobs,
    lock::{AnyMode, Reentrant, RwLock, SeveralRequest},
    members::{self, Group, GroupMember, Members},
    observe::{ClientMetrics, DetachedLosses, Observed},
    once::{Once, OncePer},
    registry,
    request::LockRequest,
    scheduler::{Schedule, Scheduled},
    semaphore::Semaphore,
};

/// A client for one store, and the starting point for locks, semaphores, elections and scheduled jobs.
///
/// Open it once when your program starts, and clone it wherever you need it. Clones are cheap, because they share the
/// same connections and the same background task that renews your leases.
///
/// Before you can take a lock, you have to say what your locks are for, which sets the type parameter `P`. Call
/// [`fenced`](Locks::fenced) if two holders at once could damage data, or [`for_efficiency`](Locks::for_efficiency) if
/// they would only repeat some work.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # async fn rebuild_index() -> std::io::Result<()> { Ok(()) }
/// use fencepost::Locks;
/// use std::time::Duration;
///
/// // In production, open a URL such as `redis://10.0.0.5` or `postgres://10.0.0.6/shop`.
/// let locks = Locks::open("memory:shop").await?.for_efficiency();
///
/// let request = locks.lock("search-index").wait(Duration::from_secs(5));
/// request.run(async |_lease| rebuild_index().await).await?;
///
/// // Closing releases anything that is still held, so that nobody has to wait for a TTL.
/// locks.close().await;
/// # Ok(())
/// # }
/// ```
///
/// # Choosing a primitive
///
/// | if you want | call |
/// |---|---|
/// | one process at a time to work on something | [`lock`](Locks::lock), or [`several`](Locks::several) for more than one thing |
/// | many readers or one writer | [`read_write`](Locks::read_write) |
/// | up to N processes to work at a time | [`semaphore`](Locks::semaphore) |
/// | a repeated request to get the first one's result | [`once`](Locks::once) |
/// | one of your hosts to run a recurring job | [`on_schedule`](Locks::on_schedule) or [`once_per`](Locks::once_per) |
/// | one instance to stay active while the others stand by | [`election`](Locks::election) |
/// | all instances to divide the work among themselves | [`members`](Locks::members) |
///
/// # Using more than one runtime
///
/// The Tokio runtime that opened the client renews its leases and wakes its waiters, so keep that runtime running for
/// as long as you use the locks. You can call the client from another runtime, but such a call may open a connection
/// there. When that runtime shuts down, the connection ends as if it had failed, and with `mode=session` its locks are
/// lost too.
#[derive(Debug)]
pub struct Locks<P = Undecided> {
    client: Arc<Client>,
    purpose: PhantomData<fn() -> P>,
}

impl Locks {
    /// Connects to the store at `url`, such as `redis://10.0.0.5`, `postgres://10.0.0.6/shop` or `file:/var/lib/locks`.
    ///
    /// Instead of a URL, you can pass the [name of a configured store](crate::config), or `"default"`. This call tries
    /// only once, so if your program may start before its store does, use [`builder`](Locks::builder) and set a
    /// [`wait`](LocksBuilder::wait). The builder also lets you replace the default namespace and clock.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if no store in this build supports the URL, or with
    /// [`ErrorKind::Misconfigured`] if you have to [choose a namespace](LocksBuilder::namespace) or the server is known
    /// to break locks, such as a Redis that evicts keys. Each store's page in the manual lists its other errors.
    ///
    /// # Cancel safety
    /// This call is cancel safe, because opening takes no lock.
    pub async fn open(url: &str) -> Result<Locks, Error> {
        Locks::builder(url).open().await
    }

    /// Returns a builder, for opening a store with options such as a namespace, a password, metrics or a test clock.
    pub fn builder(url: &str) -> LocksBuilder<'_> {
        LocksBuilder::new(url)
    }

    /// Creates a client for a store that you have constructed yourself rather than opened by URL.
    ///
    /// The store's type determines whether its locks have fences, so you don't call `fenced` or `for_efficiency`.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Misconfigured`] if you call it outside a Tokio runtime.
    pub fn with_store<S: TypedStore>(store: Arc<S>, clock: Arc<dyn Clock>) -> Result<Locks<S::Serves>, Error> {
        Ok(Locks::on(Client::start(store, clock)?))
    }

    /// Like [`with_store`](Locks::with_store), but the client also reports [metrics and traces](crate::observe).
    ///
    /// # Errors
    /// The same as for [`with_store`](Locks::with_store).
    pub fn with_observed_store<S: TypedStore>(store: Arc<S>, clock: Arc<dyn Clock>) -> Result<Locks<S::Serves>, Error> {
        let observed = Arc::new(Observed::new(store, clock.clone()));
        let client = Client::start(observed.clone(), clock)?;
        client.shared::<ClientMetrics>().turn_on(&observed);
        Ok(Locks::on(client))
    }
}

impl<P: Purpose> Locks<P> {
    fn on(client: Arc<Client>) -> Self {
        Self { client, purpose: PhantomData }
    }

    pub(crate) fn client(&self) -> &Arc<Client> {
        &self.client
    }

    /// Returns a [`Cell`], which holds a small value that all your processes can read and update.
    ///
    /// A cell needs no lock, so you can call this before you say what your locks are for.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if the name is not valid, or with [`ErrorKind::Unsupported`] if the store
    /// has no cells.
    pub fn cell<T>(&self, name: impl AsRef<str>) -> Result<Cell<T>, Error> {
        Cell::new(self.client.clone(), "cell", &LockName::new(name)?)
    }

    /// Returns a [`Latch`], which opens once `parties` different parties have arrived, and then stays open.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if the name is not valid, or for 0 parties or more than
    /// [`MAX_PARTIES`](crate::barrier::MAX_PARTIES), or with [`ErrorKind::Unsupported`] if the store has no cells.
    pub fn latch(&self, name: impl AsRef<str>, parties: u32) -> Result<Latch, Error> {
        Latch::new(self.client.clone(), name.as_ref(), parties)
    }

    /// Returns a [`Barrier`], which makes `parties` processes wait for each other, round after round.
    ///
    /// # Errors
    /// The same as for [`latch`](Locks::latch).
    pub fn barrier(&self, name: impl AsRef<str>, parties: u32) -> Result<Barrier, Error> {
        Barrier::new(self.client.clone(), name.as_ref(), parties)
    }

    /// Returns a [`OncePer`], which lets work run at most once per `period`, however many hosts try to start it.
    ///
    /// Use it for work such as a cleanup, where the interval matters but the time of day doesn't.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if the name is not valid, or for a period outside the limits of a
    /// [`Ttl`](crate::Ttl), or with [`ErrorKind::Unsupported`] if the store has no cells.
    pub fn once_per(&self, name: impl AsRef<str>, period: Duration) -> Result<OncePer, Error> {
        OncePer::new(self.client.clone(), name.as_ref(), period)
    }

    /// Returns a [`Scheduled`] job, which runs on a cron schedule.
    ///
    /// If several hosts start a job with the same name, only one of them runs it each time.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if the name is not valid, or with [`ErrorKind::Unsupported`] if the store
    /// has no cells.
    pub fn on_schedule(&self, name: impl AsRef<str>, schedule: Schedule) -> Result<Scheduled<P>, Error> {
        Scheduled::new(self.client.clone(), name.as_ref(), schedule)
    }

    /// For the service: releases a detached lease in the background, as if its guard had been dropped. Call it only if
    /// nobody will renew that lease, which ends by itself after `remaining`.
    #[doc(hidden)]
    pub fn release_in_background(&self, holding: Holding, remaining: Duration) {
        self.client.release_detached(holding, remaining);
    }

    /// For the service: the counter of its clients' lost leases.
    #[doc(hidden)]
    pub fn detached_losses(&self) -> DetachedLosses {
        self.client.shared::<ClientMetrics>().detached_losses()
    }

    /// Returns the job history, where you can see whether a job ran and how it ended, and pause or resume it.
    pub fn jobs(&self) -> Jobs {
        Jobs { client: self.client.clone() }
    }

    /// Returns the log of broken locks, which says who broke them, when and why. You can also break a lock through it.
    pub fn breaks(&self) -> Breaks {
        Breaks { client: self.client.clone() }
    }

    /// Lists all groups that currently have members, for example for a status page.
    ///
    /// To join a group, use [`members`](Locks::members).
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Unsupported`] if the store has no cells. Other errors are the same as for
    /// [`Cell::read`].
    ///
    /// # Cancel safety
    /// This call is cancel safe.
    pub async fn groups(&self) -> Result<Vec<Group>, Error> {
        self.groups_in(&PageRequest::default()).await
    }

    /// For `fencepost ls`: only the groups that `request` asks for.
    #[doc(hidden)]
    pub async fn groups_in(&self, request: &PageRequest) -> Result<Vec<Group>, Error> {
        members::groups(&self.client, request).await
    }

    /// Lists the members of the group `name` without joining it. The list is empty if there is no such group.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if the name is not valid. Other errors are the same as for
    /// [`groups`](Locks::groups).
    ///
    /// # Cancel safety
    /// This call is cancel safe.
    pub async fn members_of(&self, name: impl AsRef<str>) -> Result<Vec<GroupMember>, Error> {
        members::members_of(&self.client, name.as_ref()).await
    }

    /// Keeps this client's locks held until their TTL runs out, even if its process has died.
    ///
    /// Normally, another client on the same host takes a lock over as soon as its holder and all the processes that it
    /// started have ended. That is unsafe if the work goes on elsewhere, for example in a daemon such as Docker. It also
    /// means that a write which the dead process had already sent can arrive after the next holder's first write,
    /// although a resource that checks fences rejects it.
    ///
    /// The setting applies to all clones of this client, and to the locks that they acquire from now on. It buys only
    /// the rest of one TTL, because nobody renews the lease of a dead process. On a store whose leases do not expire,
    /// it has no effect and logs a warning.
    pub fn without_takeover(self) -> Self {
        self.client.ignored.check_without_takeover(self.capabilities());
        self.client.outlives_process.store(true, Ordering::Relaxed);
        self
    }

    /// Lets other clients on this host take over as soon as this process has died, even if its children still run.
    ///
    /// Use it only if no child process ever works under your locks. Without it, a long-lived helper process would keep
    /// them held for their TTL after a crash. The setting applies to all clones of this client, and to the locks that
    /// they acquire from now on, unless you also call [`without_takeover`](Locks::without_takeover).
    pub fn with_immediate_takeover(self) -> Self {
        self.client.ignores_descendants.store(true, Ordering::Relaxed);
        self
    }

    /// For a program that takes locks for processes which can outlive it: turns takeover off where that has an effect.
    /// It also turns the gauges of elections off, since this process is not the one that leads, and makes `close` release
    /// all locks at once.
    #[doc(hidden)]
    pub fn for_other_processes(self) -> Self {
        self.client.shared::<ClientMetrics>().elections.turn_off();
        self.client.serves_other_processes.store(true, Ordering::Relaxed);
        if self.capabilities().expires { self.without_takeover() } else { self }
    }

    /// Returns what the store supports and guarantees, such as whether it issues fences or serves waiters in order.
    pub fn capabilities(&self) -> &Capabilities {
        self.client.store.capabilities()
    }

    /// Returns the underlying store, which you need for administrative tasks such as listing or breaking locks.
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.client.store
    }

    /// Reads a lock without waiting behind the client's other reads, because a renewal depends on it (R1).
    #[doc(hidden)] // for the service
    pub async fn inspect_for_renewal(&self, name: &LockName) -> Result<Vec<LockState>, Error> {
        self.client.unpaced_store.inspect(Some(name)).await
    }

    /// Returns the clock that this client uses for lease deadlines.
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.client.clock
    }
}

impl Locks<Undecided> {
    /// Declares that these locks protect data, so that every lease comes with a [`Fence`](crate::Fence).
    ///
    /// Choose this if two holders at once could damage something. The fence only protects you if the resource checks
    /// it, so send it with every write, as the [`fence`](crate::fence) module shows.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Unsupported`] if the store cannot issue fences. The error explains why, and names the
    /// stores that can.
    pub fn fenced(self) -> Result<Locks<Correctness>, Error> {
        let capabilities = self.capabilities();
        match capabilities.fence {
            FenceSource::Issued(_) => Ok(Locks::on(self.client)),
            FenceSource::None(why) => {
                let message = format!("{} cannot issue a fence: {why}", capabilities.store);
                let error = Error::new(ErrorKind::Unsupported, Operation::Open, message);
                let error = error.not_applied().in_store(capabilities.store);
                // The memory store is no alternative, because it excludes no other process.
                let others = registry::stores_with_fence().into_iter().filter(|scheme| *scheme != "memory:");
                let others = others.map(|scheme| format!("`{scheme}`")).collect::<Vec<_>>().join(", ");
                if others.is_empty() {
                    return Err(error);
                }
                Err(error.advise(format!("alternatively, these stores issue fences by default: {others}")))
            }
        }
    }

    /// Declares that these locks only avoid duplicate work, such as rebuilding the same cache twice.
    ///
    /// This works on every store, but the leases have no fence. After a long pause or a failover, two processes can
    /// both believe that they hold a lock, so use [`fenced`](Locks::fenced) if that could damage data.
    pub fn for_efficiency(self) -> Locks<Efficiency> {
        Locks::on(self.client)
    }
}

// Each method has the bound itself, since only then does the compiler show the advice of `Decided`.
impl<P> Locks<P> {
    /// Creates a request for the exclusive lock `name`, which only one holder can have at a time.
    ///
    /// Nothing happens until you pass your work to [`run`](LockRequest::run), or await the request to get a
    /// [`Lease`](crate::Lease). Both fail if the name is not [valid](LockName), or if the lock is still busy when the
    /// [`wait`](LockRequest::wait) timeout expires. Without a timeout, they wait as long as the lock is busy, but fail
    /// if the store stays unreachable for [`OUTAGE_TIMEOUT`](crate::lock::OUTAGE_TIMEOUT).
    ///
    /// The lock is not reentrant, so code that asks for a lock that it already holds waits for itself. Pass the lease
    /// down instead, or use [`reentrant`](Locks::reentrant).
    ///
    /// # Examples
    ///
    /// ```
    /// # async fn example(locks: fencepost::Locks<fencepost::Efficiency>) -> Result<(), fencepost::Error> {
    /// let mut lease = locks.lock("import").wait(std::time::Duration::from_secs(5)).await?;
    /// println!("this process holds the lock");
    /// lease.release().await?.check()?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn lock(&self, name: impl AsRef<str>) -> LockRequest<P>
    where
        P: Decided,
    {
        LockRequest::new(self.client.clone(), name.as_ref(), Mode::Exclusive)
    }

    /// Creates a request for the lock `name` in a mode that you only know at run time, as in a service that takes locks
    /// for its clients.
    ///
    /// Prefer [`lock`](Locks::lock), [`read_write`](Locks::read_write) or [`semaphore`](Locks::semaphore) where you
    /// can, because the types of their leases tell you what the fence means.
    pub fn lock_in(&self, name: impl AsRef<str>, mode: Mode) -> LockRequest<P, AnyMode>
    where
        P: Decided,
    {
        LockRequest::new(self.client.clone(), name.as_ref(), mode)
    }

    /// Returns a read-write lock, which admits either any number of readers or a single writer.
    ///
    /// Each call creates a separate owner, so clone the [`RwLock`] if two parts of your code should count as one.
    pub fn read_write(&self, name: impl AsRef<str>) -> RwLock<P>
    where
        P: Decided,
    {
        RwLock::new(self.clone(), name.as_ref())
    }

    /// Returns a [`Semaphore`], which lets up to `limit` holders work at once across all your machines.
    ///
    /// Use it to cap the load on something that they share, such as an API.
    pub fn semaphore(&self, name: impl AsRef<str>, limit: u32) -> Semaphore<P>
    where
        P: Decided,
    {
        Semaphore::new(self.clone(), name.as_ref(), limit)
    }

    /// Creates a request that takes either all of the locks in `names` or none of them.
    ///
    /// Use it instead of nesting locks, for example for both accounts of a transfer. Every client takes the locks in
    /// the same order, so two such requests cannot deadlock. See [`SeveralRequest`] for an example.
    pub fn several(&self, names: impl IntoIterator<Item = impl AsRef<str>>) -> SeveralRequest<P>
    where
        P: Decided,
    {
        SeveralRequest::new(self.clone(), names)
    }

    /// Returns an [`Election`], in which one of your processes leads while the others stand by.
    ///
    /// The leader holds the lock `name`, so don't use that name for another lock.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if the name is not valid, or with [`ErrorKind::Unsupported`] if the store
    /// has no cells.
    pub fn election(&self, name: impl AsRef<str>) -> Result<Election<P>, Error>
    where
        P: Decided,
    {
        Election::new(self.clone(), name.as_ref())
    }

    /// Returns the group `name`, which processes join to divide work among themselves. See [`Members`].
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if the name is not valid, or with [`ErrorKind::Unsupported`] if the store
    /// has no cells.
    pub fn members(&self, name: impl AsRef<str>) -> Result<Members<P>, Error>
    where
        P: Decided,
    {
        Members::new(self.clone(), name.as_ref())
    }

    /// Returns a [`Once`], which does a piece of work for an idempotency key and gives every repeated call the same
    /// result.
    ///
    /// Keys are shared by everyone in the namespace, so if a key comes from a customer, put their account into it.
    /// Otherwise one customer could get another's result.
    ///
    /// While the work runs, the client holds the lock `once/KEY`. A key can have up to 507 bytes, and an invalid one is
    /// reported when you call [`run`](Once::run) or [`spawn`](Once::spawn).
    pub fn once(&self, key: impl AsRef<str>) -> Once<P>
    where
        P: Decided,
    {
        Once::new(self.clone(), key.as_ref())
    }

    /// Returns a [`Reentrant`] owner, which can take a lock again while it already holds it.
    ///
    /// Use it when a function that takes a lock calls another one that takes the same lock.
    pub fn reentrant(&self) -> Reentrant<P>
    where
        P: Decided,
    {
        Reentrant::new(self.clone())
    }
}

impl<P> Clone for Locks<P> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), purpose: PhantomData }
    }
}
