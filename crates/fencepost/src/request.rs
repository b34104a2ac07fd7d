//! A request for a lock, and the options that all requests for a lease share.

mod acquire;

use std::{marker::PhantomData, sync::Arc, time::Duration};

use fencepost_core::{
    claim::{Attempt, Holding, Mode, Want},
    error::Error,
    limits::{Ttl, Wait},
    machine::Upkeep,
    name::LockName,
    purpose::Purpose,
};

pub(crate) use self::acquire::{FIRST_ANSWER_WITHIN, acquire_lease};
use crate::{
    client::Client,
    lease::{AnyMode, Exclusive, Hold, Lease, Role},
};

/// A request for a lock, on which you set options such as the wait timeout and the TTL.
///
/// Created by [`Locks::lock`](crate::Locks::lock), and also by read-write locks and semaphores. Nothing happens until
/// you use it in one of three ways:
///
/// - [`run`](Self::run) takes the lock, runs your work and releases the lock. Start with this one.
/// - Awaiting the request returns a [`Lease`], which you keep and release yourself.
/// - [`attempt`](Self::attempt) returns a busy lock as a normal result, where the other two return an error.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # async fn import_prices() -> std::io::Result<()> { Ok(()) }
/// # let locks = fencepost::Locks::open("memory:shop").await?.for_efficiency();
/// use std::time::Duration;
///
/// let request = locks
///     .lock("import")
///     .wait(Duration::from_secs(5)) // give up if the lock stays busy
///     .ttl(Duration::from_secs(10)) // free it this soon if the host dies
///     .max_hold(Duration::from_secs(600)); // end the lease if the work hangs
/// request.run(async |_lease| import_prices().await).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "a request takes no lock until you await it or call `run`"]
pub struct LockRequest<P, H = Exclusive> {
    client: Arc<Client>,
    want: Result<Want, Error>,
    pub(crate) options: LeaseOptions,
    /// Lets an [`RwLock`](crate::lock::RwLock) count its readers.
    role: Option<Role>,
    is_standby: bool,
    kind: PhantomData<fn() -> (P, H)>,
}

/// The options that all requests for a lease have.
#[derive(Clone, Debug)]
pub(crate) struct LeaseOptions {
    pub(crate) ttl: Duration,
    pub(crate) wait: Wait,
    /// If not, a busy lock ends the request at once, and `wait` only limits how long the store may take.
    pub(crate) may_queue: bool,
    pub(crate) labels: Vec<(String, String)>,
    pub(crate) upkeep: Upkeep,
}

impl Default for LeaseOptions {
    fn default() -> Self {
        Self {
            ttl: Ttl::DEFAULT.get(),
            wait: Wait::Forever,
            may_queue: true,
            labels: Vec::new(),
            upkeep: Upkeep::default(),
        }
    }
}

impl LeaseOptions {
    pub(crate) fn set(&mut self, Options { ttl, wait, max_hold, labels }: Options) {
        self.ttl = ttl.unwrap_or(self.ttl);
        self.wait = wait.unwrap_or(self.wait);
        self.upkeep.max_hold = max_hold.or(self.upkeep.max_hold);
        self.labels.extend(labels);
    }
}

/// The options that every request accepts through its method `with`. `None` keeps the request's own value.
#[derive(Clone, Debug, Default)]
#[expect(missing_docs, reason = "each request has a setter of the same name")]
pub struct Options {
    pub ttl: Option<Duration>,
    pub wait: Option<Wait>,
    pub max_hold: Option<Duration>,
    pub labels: Vec<(String, String)>,
}

/// The public setters of [`LeaseOptions`], for a type with the field `options`.
macro_rules! lease_options {
    () => {
        /// Sets how long to wait for the lock in total. Pass [`Duration::ZERO`] to try only once.
        ///
        /// By default a request waits for as long as the lock is busy, although a long outage of the store still fails
        /// it. The exception is [`Once`](crate::once::Once), which tries only once.
        pub fn wait(mut self, limit: impl Into<Wait>) -> Self {
            self.options.wait = limit.into();
            self
        }

        /// Sets options that are known only at run time.
        #[doc(hidden)]
        pub fn with(mut self, options: $crate::request::Options) -> Self {
            self.options.set(options);
            self
        }

        $crate::request::lease_options!(except_wait);
    };
    (except_wait) => {
        /// Sets the lease's time to live (TTL), which is how long the lock stays held if this host dies.
        ///
        /// The client renews the lease in the background, so the TTL does not limit how long your work can take. A
        /// shorter one frees the lock sooner after a crash, while a longer one survives longer pauses and outages. It
        /// can be from 10 ms to 365 days, and the default is 30 s. Stores whose leases do not expire ignore it.
        pub fn ttl(mut self, ttl: Duration) -> Self {
            self.options.ttl = ttl;
            self
        }

        /// Attaches a label that shows up in listings such as `fencepost ls`, to tell people what the holder is doing.
        pub fn label(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
            self.options.labels.push((key.into(), value.into()));
            self
        }

        /// Limits how long the lease can last in total, including all renewals. By default there is no limit.
        ///
        /// Set it so that work that hangs cannot keep the lock forever. When the time is up, the lease is lost.
        pub fn max_hold(mut self, limit: Duration) -> Self {
            self.options.upkeep.max_hold = Some(limit);
            self
        }
    };
}
pub(crate) use lease_options;

impl<P: Purpose, H: Hold> LockRequest<P, H> {
    pub(crate) fn new(client: Arc<Client>, name: &str, mode: Mode) -> Self {
        let want = LockName::new(name).map(|name| Want { name, mode });
        Self { client, want, options: LeaseOptions::default(), role: None, is_standby: false, kind: PhantomData }
    }

    /// Makes [`attempt`](LockRequest::attempt) fail with `error`.
    pub(crate) fn fail_with(mut self, error: Option<Error>) -> Self {
        if let (Ok(_), Some(error)) = (&self.want, error) {
            self.want = Err(error);
        }
        self
    }

    /// `None` if the request is not valid.
    pub(crate) fn name(&self) -> Option<&LockName> {
        self.want.as_ref().ok().map(|want| &want.name)
    }

    /// Erases the mode from the request's type.
    #[doc(hidden)]
    pub fn in_any_mode(self) -> LockRequest<P, AnyMode> {
        let Self { client, want, options, role, is_standby, .. } = self;
        LockRequest { client, want, options, role, is_standby, kind: PhantomData }
    }

    pub(crate) fn in_role(mut self, role: Role) -> Self {
        self.role = Some(role);
        self
    }

    /// For a host that waits for a scheduled job. Metrics do not count it as a waiter.
    #[doc(hidden)]
    pub fn standing_by(self) -> Self {
        Self { is_standby: true, ..self }
    }

    lease_options!();

    /// Turns off automatic renewal, so that the lease lasts only as long as you keep calling [`Lease::renew`].
    ///
    /// Use it to tie the lock to the progress of your work. The client still tells you when the lease is lost. On a
    /// store whose leases do not expire, this has no effect, so set [`max_hold`](Self::max_hold) instead.
    pub fn manual_renewal(mut self) -> Self {
        self.options.upkeep.manual = true;
        self
    }

    /// Tries to take the lock within the wait timeout, and returns a busy lock as a result rather than as an error.
    ///
    /// **This returns `Ok` even when someone else holds the lock**, so match on the result before you start the work.
    /// If you want either a lease or an error, await the request itself.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencepost::Error> {
    /// # async fn send_digest() {}
    /// # let locks = fencepost::Locks::open("memory:shop").await?.for_efficiency();
    /// use fencepost::{Acquired, Busy};
    /// use std::time::Duration;
    ///
    /// match locks.lock("digest").wait(Duration::ZERO).attempt().await? {
    ///     Acquired(mut lease) => {
    ///         lease.run(send_digest()).await?;
    ///         lease.release().await?.check()?;
    ///     }
    ///     Busy(contention) => println!("skipped: {contention}"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// | error | reason |
    /// |---|---|
    /// | [`ErrorKind::InvalidInput`](crate::ErrorKind::InvalidInput) | the name or the TTL is not valid |
    /// | [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) | the store did not answer within the wait timeout, or for [`OUTAGE_TIMEOUT`](crate::lock::OUTAGE_TIMEOUT) if there is none |
    /// | [`ErrorKind::Misconfigured`](crate::ErrorKind::Misconfigured) | the server stayed [read-only](Error::is_read_only) for that time |
    /// | [`ErrorKind::Closed`](crate::ErrorKind::Closed) | the client is closed |
    /// | [`ErrorKind::LateGrant`](crate::ErrorKind::LateGrant) | the store's reply took longer than the lease lasts |
    ///
    /// If an error leaves it unknown whether the store granted the lock, the client releases it in the background. At
    /// worst, it expires after its TTL.
    ///
    /// # Cancel safety
    /// This call is cancel safe. If you drop the future, the client gives up its place in the queue, and releases the
    /// lock if the store has already granted it. Both happen in the background, and take one TTL at worst.
    ///
    /// Don't keep the future around without polling it, as `buffer_unordered` does while the body of its loop runs.
    /// Spawn a task instead. A future that is not polled misses its turn and can delay this client's other requests,
    /// including renewals if the client is connecting at that moment. On the directory store it keeps its turn, so
    /// everyone else waits for it.
    pub async fn attempt(self) -> Result<Attempt<Lease<P, H>>, Error> {
        let Self { client, want, options, role, is_standby, .. } = self;
        let want = want?;
        let attempt = acquire_lease(client, options, |owner| Holding::one(want, owner).standing_by(is_standby)).await?;
        Ok(match (attempt, role) {
            (Attempt::Acquired(lease), Some(role)) => Attempt::Acquired(lease.in_role(role)),
            (attempt, _) => attempt,
        })
    }
}
