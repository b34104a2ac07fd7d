//! A synchronous API, for programs that don't use async.
//!
//! Open a [`Locks`], and pass a request and your work to [`Locks::run`], which accepts any kind of lock. If you would
//! rather keep the lease yourself, call [`Locks::take`].
//!
//! ```no_run
//! # fn example() -> Result<(), fencepost::Error> {
//! use fencepost::blocking::Locks;
//! use std::time::Duration;
//!
//! let locks = Locks::open("file:/var/lib/app/locks")?.fenced()?;
//! locks.run(locks.lock("orders/1001").wait(Duration::from_secs(5)), |lease| {
//!     println!("fence {}", lease.fence());
//!     Ok(())
//! })
//! # }
//! ```
//!
//! For everything else, such as elections and cells, pass the async method's future to [`Locks::wait`], which blocks
//! until it completes. Without `wait`, an async method does nothing. None of these calls may be used inside an async
//! task, where they panic.
//!
//! # Do your work outside `wait`
//!
//! All clients that you open through this module share one runtime, which renews leases and releases dropped ones.
//! While a thread is inside `wait`, that thread drives the runtime, so a future that blocks there stops the renewal of
//! **all** leases. That rules out passing blocking work to the async `run` methods. With [`Once`](crate::once::Once),
//! for example, wait for `begin`, then do the work, and then wait for `keep`.

mod driver;

use std::{
    future::Future,
    ops::Deref,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use fencepost_core::{
    claim::{Attempt, LossReason, Release},
    clock,
    error::{Error, ErrorKind, Operation},
    fork::PerProcess,
    purpose::{Correctness, Efficiency, Purpose, Undecided},
};
use tokio::{runtime::Handle, task::JoinHandle};

use self::driver::Driver;
use crate::{
    lease,
    locks::{self, LocksBuilder},
    request::LockRequest,
    scope::{self, Request, Scope},
};

static DRIVER: PerProcess<Result<Driver, std::io::Error>> = PerProcess::new(Driver::start);

fn driver() -> Result<&'static Driver, Error> {
    DRIVER.get().as_ref().map_err(|source| {
        Error::new(
            ErrorKind::Misconfigured,
            Operation::Open,
            "the Tokio runtime for the blocking calls could not start",
        )
        .not_applied()
        .caused_by(source.to_string())
    })
}

/// Blocks this thread until `call` completes. Use it instead of [`Locks::wait`] when you have no `Locks` yet.
///
/// # Errors
/// Fails with [`ErrorKind::Misconfigured`] if the runtime cannot be started.
pub fn wait<F: IntoFuture>(call: F) -> Result<F::Output, Error> {
    Ok(driver()?.wait(call.into_future()))
}

/// Spawns `work` as a background task on the runtime that the blocking calls share.
///
/// # Errors
/// The same as for [`wait`].
pub fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> Result<JoinHandle<T>, Error> {
    Ok(driver()?.spawn(work))
}

/// Returns a handle to the runtime that the blocking calls share, for code that must run inside a Tokio runtime.
///
/// # Errors
/// The same as for [`wait`].
pub fn handle() -> Result<&'static Handle, Error> {
    Ok(driver()?.handle())
}

/// A blocking client for one store, which needs no async runtime in your program.
///
/// It dereferences to the async [`fencepost::Locks`](crate::Locks), so you create requests in the same way, and then
/// pass them to [`run`](Locks::run), [`take`](Locks::take) or [`wait`](Locks::wait). The [module](self) has an example.
#[derive(Clone, Debug)]
pub struct Locks<P = Undecided> {
    locks: locks::Locks<P>,
    driver: &'static Driver,
}

/// A guard for a lock that was taken with [`Locks::take`] or [`Locks::attempt`].
///
/// It dereferences to [`fencepost::Lease`](crate::Lease) for methods such as `check` and `fence`, and has blocking
/// versions of `renew` and `release`. Dropping it only starts the release in the background, so call
/// [`release`](Lease::release) before your program exits.
#[derive(Debug)]
#[must_use = "a lease that is dropped is released"]
pub struct Lease<P> {
    lease: lease::Lease<P>,
    driver: &'static Driver,
    clock: Arc<dyn clock::Clock>,
}

impl Locks {
    /// Connects to the store at `url`, with the default options.
    ///
    /// # Errors
    /// The same as for [`fencepost::Locks::open`](crate::Locks::open). It also fails if the runtime cannot be started.
    pub fn open(url: &str) -> Result<Locks, Error> {
        Self::open_with(locks::Locks::builder(url))
    }

    /// Connects to a store with the options in `builder`, which you get from
    /// [`fencepost::Locks::builder`](crate::Locks::builder).
    ///
    /// # Errors
    /// The same as for [`open`](Locks::open).
    pub fn open_with(builder: LocksBuilder<'_>) -> Result<Locks, Error> {
        let driver = driver()?;
        Ok(Self { locks: driver.wait(builder.open())?, driver })
    }

    /// Declares that these locks protect data, so that every lease has a fence.
    ///
    /// # Errors
    /// The same as for [`fencepost::Locks::fenced`](crate::Locks::fenced).
    pub fn fenced(self) -> Result<Locks<Correctness>, Error> {
        Ok(Locks { locks: self.locks.fenced()?, driver: self.driver })
    }

    /// Declares that these locks only avoid duplicate work, like
    /// [`fencepost::Locks::for_efficiency`](crate::Locks::for_efficiency).
    pub fn for_efficiency(self) -> Locks<Efficiency> {
        Locks { locks: self.locks.for_efficiency(), driver: self.driver }
    }
}

impl<P: Purpose> Locks<P> {
    /// Keeps locks held for their TTL after this process dies, like
    /// [`fencepost::Locks::without_takeover`](crate::Locks::without_takeover).
    pub fn without_takeover(self) -> Self {
        Locks { locks: self.locks.without_takeover(), driver: self.driver }
    }

    /// Lets others take over even while children of this process run, like
    /// [`fencepost::Locks::with_immediate_takeover`](crate::Locks::with_immediate_takeover).
    pub fn with_immediate_takeover(self) -> Self {
        Locks { locks: self.locks.with_immediate_takeover(), driver: self.driver }
    }

    /// Takes the lock, calls `work` while the client keeps renewing it, and then releases it, even after an error or a
    /// panic.
    ///
    /// `request` can be for any kind of lock, or a campaign. Nothing can interrupt an ordinary function, so `work`
    /// keeps running if the lease is lost. Call [`check`](crate::Lease::check) between its steps to find out.
    ///
    /// # Errors
    /// The same as for [`LockRequest::run`].
    pub fn run<R: Request, T, E: From<Error>>(
        &self,
        request: R,
        work: impl FnOnce(&R::Guard) -> Result<T, E>,
    ) -> Result<T, E> {
        let scope = Scope::new(self.wait(request.take())?);
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            scope.check()?;
            work(&scope.guard)
        }));
        scope::conclude(outcome, self.wait(scope.end()))
    }

    /// Blocks this thread until the async `call` completes, and returns its output.
    ///
    /// You can also pass a request for any kind of lock, and get its guard.
    ///
    /// ```
    /// let locks = fencepost::blocking::Locks::open("memory:wait")?.fenced()?;
    /// let leader = locks.wait(locks.election("scheduler")?.observe().next())?;
    /// assert_eq!(leader, None);
    /// # Ok::<(), fencepost::Error>(())
    /// ```
    pub fn wait<F: IntoFuture>(&self, call: F) -> F::Output {
        self.driver.wait(call.into_future())
    }

    /// Waits for the exclusive lock in `request` and returns its lease, so after `?` you hold the lock.
    ///
    /// For other kinds of request, use [`wait`](Locks::wait).
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Busy`] if the wait timeout expires. Other errors are the same as for
    /// [`LockRequest::attempt`].
    pub fn take(&self, request: LockRequest<P>) -> Result<Lease<P>, Error> {
        self.wait(request).map(|lease| self.wrap(lease))
    }

    /// Tries to take the lock in `request`. **This returns `Ok` even when someone else holds it**, so match on the
    /// result.
    ///
    /// # Errors
    /// The same as for [`LockRequest::attempt`].
    pub fn attempt(&self, request: LockRequest<P>) -> Result<Attempt<Lease<P>>, Error> {
        Ok(match self.wait(request.attempt())? {
            Attempt::Acquired(lease) => Attempt::Acquired(self.wrap(lease)),
            Attempt::Busy(busy) => Attempt::Busy(busy),
        })
    }

    fn wrap(&self, lease: lease::Lease<P>) -> Lease<P> {
        Lease { lease, driver: self.driver, clock: self.locks.clock().clone() }
    }

    /// Shuts down this client after its work has finished, like [`fencepost::Locks::close`](crate::Locks::close).
    pub fn close(&self) {
        self.wait(self.locks.close());
    }

    /// Like [`fencepost::Locks::close_with_timeout`](crate::Locks::close_with_timeout).
    pub fn close_with_timeout(&self, stop_timeout: Duration) {
        self.wait(self.locks.close_with_timeout(stop_timeout));
    }
}

impl<P> Deref for Locks<P> {
    type Target = locks::Locks<P>;

    fn deref(&self) -> &locks::Locks<P> {
        &self.locks
    }
}

impl<P: Purpose> Lease<P> {
    /// Blocks for up to `limit`, and returns the reason as soon as the lease is lost, or `None` if it is still valid
    /// then.
    ///
    /// Use it in place of `thread::sleep` while you hold the lock.
    pub fn lost_within(&self, limit: Duration) -> Option<LossReason> {
        self.driver.wait(clock::within(&*self.clock, limit, self.lease.lost()))
    }

    /// Renews the lease now, and returns its remaining time.
    ///
    /// # Errors
    /// The same as for [`fencepost::Lease::renew`](crate::Lease::renew).
    pub fn renew(&self) -> Result<Option<Duration>, Error> {
        self.driver.wait(self.lease.renew())
    }

    /// Releases the lock, and blocks until the store has confirmed it.
    ///
    /// # Errors
    /// The same as for [`fencepost::Lease::release`](crate::Lease::release).
    pub fn release(&mut self) -> Result<Release, Error> {
        self.driver.wait(self.lease.release())
    }
}

impl<P> Deref for Lease<P> {
    type Target = lease::Lease<P>;

    fn deref(&self) -> &lease::Lease<P> {
        &self.lease
    }
}
