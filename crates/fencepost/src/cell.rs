//! Small shared values that processes can update safely without a lock.
//!
//! Cells are also what elections, scheduled jobs, groups, latches and [`Once`](crate::once::Once) keep their state in,
//! so those need a store that has them. Every store does, except for Redlock.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), fencepost::Error> {
//! use fencepost::{
//!     Locks,
//!     cell::{Edit, Update},
//! };
//!
//! let locks = Locks::open("memory:cell").await?;
//! let stock = locks.cell::<u32>("stock/4711")?;
//! stock.update(|_| Edit::Write(3)).await?.into_result()?;
//! let sold = stock.update(|left| match left {
//!     Some(left @ 1..) => Edit::Write(left - 1),
//!     _ => Edit::Leave, // sold out
//! });
//! assert!(matches!(sold.await?, Update::Written { value: 2, .. }));
//! # Ok(())
//! # }
//! ```
//!
//! To update a Redis key or a PostgreSQL row of your own in the same way, see [`CompareAndSet`] and
//! [`patterns::atomic`](crate::patterns::atomic).

// # Design
//
// **After its first conflict, an update stands in line behind the others of its client.** Of those that read the cell at
// the same time, only one can write it, so n of them would otherwise need n² requests.

mod raw;

use std::{fmt, future::Future, io, sync::Arc, time::Duration};

pub use fencepost_core::{
    cells::MAX_CELL_BYTES,
    update::{CompareAndSet, Edit, MAX_CONFLICTS, Refusal, Update},
};
use fencepost_core::{
    cells::{self, Change, Changed, Expected, Version},
    clock::Clock,
    error::{Error, ErrorKind},
    limits::Ttl,
    name::LockName,
    owner::Owner,
    record::Lines,
    store::BoxFuture,
    update::{Found, Set, Shown},
};
use serde::{Serialize, de::DeserializeOwned};

use self::raw::RawCell;
use crate::client::{Client, cleaner::PendingWork};

/// The longest time for which a client tries to store the result of finished work.
pub(crate) const MAX_OUTAGE: Duration = Duration::from_secs(60);

/// A small value in the store that all your processes can read, update and watch.
///
/// Use it for state such as a cursor, a counter or a setting, when that is not worth a table of its own. Every update
/// is a compare-and-set, so concurrent updates don't overwrite each other and you need no lock. The value is stored as
/// JSON, which can be up to [`MAX_CELL_BYTES`] long. Created by [`Locks::cell`](crate::Locks::cell), and the
/// [module](self) has an example.
pub struct Cell<T> {
    pub(crate) raw: RawCell,
    expires: Expires<T>,
}

/// When a value expires.
enum Expires<T> {
    Never,
    After(Ttl),
    By(fn(&T) -> Ttl),
}

/// The updates of a client that have met a conflict.
#[derive(Default)]
struct Conflicts(Lines);

/// A value with its version, which is the condition of the next change.
pub(crate) type Versioned<T> = Found<T, Expected>;

impl<T> Cell<T> {
    /// The cell `name` of a primitive. An election and a latch of the same name have different cells.
    pub(crate) fn new(client: Arc<Client>, kind: &'static str, name: &LockName) -> Result<Self, Error> {
        Ok(Self { raw: RawCell::new(client, kind, name)?, expires: Expires::Never })
    }

    /// Makes the value expire this long after each change, as measured by the store's clock.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if the duration is outside the limits of a [`Ttl`].
    pub fn expiring(mut self, after: Duration) -> Result<Self, Error> {
        self.expires = Expires::After(Ttl::called("time to keep the value", after)?);
        Ok(self)
    }

    /// The same cell, where each value determines its TTL.
    pub(crate) fn expiring_by(self, after: fn(&T) -> Ttl) -> Self {
        Self { expires: Expires::By(after), ..self }
    }

    /// The same cell for clean-up work, which can change it while the client closes. The client waits for work
    /// [in the background](Cell::in_background).
    pub(crate) fn while_closing(&self) -> Self {
        let mut cell = self.clone();
        cell.raw.while_closing = true;
        cell
    }

    /// The same cell, whose calls bridge an outage of the store for this long.
    pub(crate) fn patient_for(&self, outage: Duration) -> Self {
        let mut cell = self.clone();
        cell.raw.outage_limit = outage;
        cell
    }

    /// How long after a change the value expires, if that is the same for all values.
    pub(crate) fn lasts(&self) -> Option<Duration> {
        match self.expires {
            Expires::After(ttl) => Some(ttl.get()),
            Expires::Never | Expires::By(_) => None,
        }
    }

    pub(crate) fn clock(&self) -> &dyn Clock {
        &*self.raw.client.clock
    }

    /// Runs `work` to its end, even if the caller is dropped.
    pub(crate) fn in_background(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.raw.client.cleaner.run(work);
    }

    /// Makes a client that closes wait until the returned guard is dropped.
    pub(crate) fn pending(&self) -> PendingWork {
        self.raw.client.cleaner.begin()
    }

    /// Repeats an update that has met a conflict, after the others of this client that have.
    ///
    /// # Errors
    /// That of `update`.
    #[doc(hidden)] // for the Python package
    pub async fn in_turn<A, E>(&self, update: BoxFuture<'_, Result<A, E>>) -> Result<A, E> {
        self.raw.client.shared::<Conflicts>().0.in_turn(&self.raw.key, self.clock(), update).await
    }

    /// Completes when the value may have another version than `seen`. Cancel safe.
    pub(crate) async fn changed_since(&self, seen: Option<Version>) -> Result<(), Error> {
        self.raw.changed_since(seen).await
    }
}

impl<T: Serialize + DeserializeOwned> Cell<T> {
    /// Reads the value, or returns `None` if the cell is empty.
    ///
    /// While the store is unreachable, the call retries for 10 seconds, so that a short outage goes unnoticed. If you
    /// need an answer sooner, as a readiness probe does, wrap the call in `tokio::time::timeout`.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Corrupt`] if the value is not a `T`, or with [`ErrorKind::Unavailable`] if the store
    /// does not answer.
    ///
    /// # Cancel safety
    /// This call is cancel safe.
    pub async fn read(&self) -> Result<Option<T>, Error> {
        Ok(self.fetch().await?.value)
    }

    /// Reads the value, passes it to `edit`, and applies the [`Edit`] that it returns.
    ///
    /// If another client changes the value in between, `edit` is called again with the new value, so it should have no
    /// side effects. **This returns `Ok` even if nothing was written**, so match on the [`Update`] or call
    /// [`into_result`](Update::into_result).
    ///
    /// If the store does not answer a write, the client repeats it, and it cannot tell a cell that is empty again from
    /// one that never changed. So a first value can be written twice if another client removes it between the two
    /// attempts, and two clients can both get [`Update::Removed`] for the same value. To claim a value for one client
    /// alone, overwrite it instead of removing it.
    ///
    /// # Errors
    /// The same as for [`read`](Cell::read), plus [`ErrorKind::InvalidInput`] if the new value is too long. After an
    /// [`Unavailable`](ErrorKind::Unavailable) error whose outcome is
    /// [unknown](fencepost_core::error::Applied::Unknown), the value may or may not have changed.
    ///
    /// # Cancel safety
    /// If you drop the future, the change may or may not have been applied, but not more than once.
    pub async fn update(&self, mut edit: impl FnMut(Option<T>) -> Edit<T> + Send) -> Result<Update<T>, Error>
    where
        T: Send,
    {
        let mut cell = self.clone();
        let first = cell.update_within(1, &mut edit).await?;
        if !matches!(first, Update::Contended { .. }) {
            return Ok(first);
        }

        let mut update = self.in_turn(Box::pin(cell.update_within(MAX_CONFLICTS - 1, &mut edit))).await?;
        if let Update::Written { conflicts, .. } | Update::Removed { conflicts } | Update::Contended { conflicts } =
            &mut update
        {
            *conflicts += 1;
        }
        Ok(update)
    }

    /// Waits until the value may differ from `seen`, which is your last result of [`read`](Cell::read).
    ///
    /// It can also return when the value is still the same, so read and compare it afterwards.
    ///
    /// # Errors
    /// The same as for [`read`](Cell::read).
    ///
    /// # Cancel safety
    /// This call is cancel safe.
    pub async fn changed(&self, seen: &Option<T>) -> Result<(), Error>
    where
        T: PartialEq,
    {
        let found = self.fetch().await?;
        if found.value != *seen {
            return Ok(());
        }
        self.changed_since(found.seen.version()).await
    }

    /// Reads the value with its version.
    pub(crate) async fn fetch(&self) -> Result<Versioned<T>, Error> {
        self.decoded(self.raw.read().await?)
    }

    /// Like [`fetch`](Cell::fetch), but fails if this client has no permission to write the value.
    pub(crate) async fn fetch_to_change(&self) -> Result<Versioned<T>, Error> {
        self.decoded(self.raw.read_to_change().await?)
    }

    /// How long the value that was `seen` still exists. `None` if it does not expire, or has changed.
    pub(crate) async fn expires_in(&self, seen: Expected) -> Result<Option<Duration>, Error> {
        Ok(self.raw.read().await?.filter(|cell| seen.matches(Some(cell))).and_then(|cell| cell.expires_in))
    }

    /// Writes `value` if nobody has changed the cell since `found`. Otherwise returns the newer value.
    pub(crate) async fn write(&self, found: &Versioned<T>, value: &T) -> Result<Result<Version, Versioned<T>>, Error> {
        match self.set(found.seen, Some(value)).await? {
            Changed::Done(version) => Ok(Ok(version)),
            Changed::Conflict(now) => Ok(Err(self.decoded(now)?)),
        }
    }

    /// Removes the value with this version. Returns whether it was still there.
    pub(crate) async fn remove(&self, version: Version) -> Result<bool, Error> {
        Ok(matches!(self.set(Expected::Version(version), None).await?, Changed::Done(_)))
    }

    async fn set(&self, expected: Expected, value: Option<&T>) -> Result<Changed, Error> {
        self.raw.apply(self.change(expected, value)?).await
    }

    fn change(&self, expected: Expected, value: Option<&T>) -> Result<Change, Error> {
        let ttl = match self.expires {
            Expires::Never => None,
            Expires::After(ttl) => Some(ttl),
            Expires::By(after) => value.map(after),
        };
        let value = value.map(|value| self.encoded(value)).transpose()?;
        Ok(Change { key: self.raw.key.clone(), expected, value, ttl, by: Owner::random()? })
    }

    fn encoded(&self, value: &T) -> Result<Arc<[u8]>, Error> {
        let mut json = Limited(Vec::new());
        serde_json::to_writer(&mut json, value).map_err(|source| {
            let refused = |message: &str| self.raw.error(ErrorKind::InvalidInput, message).not_applied();
            if source.is_io() {
                refused(&format!("the value is too long; the limit is {MAX_CELL_BYTES} bytes of JSON"))
            } else {
                refused("the value cannot be written as JSON").caused_by(source)
            }
        })?;
        let Limited(json) = json;
        // JSON with more than 127 levels can be written, and nobody could read it again.
        serde_json::from_slice::<T>(&json).map_err(|source| {
            let message = "the value cannot be read again after it is written as JSON";
            self.raw.error(ErrorKind::InvalidInput, message).not_applied().caused_by(source)
        })?;
        Ok(json.into())
    }

    fn decoded(&self, cell: Option<cells::Cell>) -> Result<Versioned<T>, Error> {
        let seen = Expected::as_read(cell.as_ref());
        let value = cell.map(|cell| serde_json::from_slice(&cell.value)).transpose();
        let value = value.map_err(|source| {
            let message = "the stored value has a different type than this program expects";
            self.raw.error(ErrorKind::Corrupt, message).not_applied().caused_by(source)
        })?;
        Ok(Found { value, seen })
    }
}

impl<T: Serialize + DeserializeOwned + Send> CompareAndSet for Cell<T> {
    type Value = T;
    type Seen = Expected;
    type Error = Error;

    async fn read(&mut self) -> Result<Shown<T, Expected>, Error> {
        Ok(Ok(self.fetch().await?))
    }

    fn set(&mut self, seen: Expected, new: Option<&T>) -> impl Future<Output = Result<Set<T, Expected>, Error>> + Send {
        // Before the first await, so that `T` need not be `Sync`.
        let change = self.change(seen, new);
        async move {
            match self.raw.apply(change?).await? {
                Changed::Done(_) => Ok(Set::Done),
                Changed::Conflict(now) => Ok(Set::Conflict(Some(self.decoded(now)?))),
            }
        }
    }

    fn clock(&self) -> &dyn Clock {
        Cell::clock(self)
    }
}

/// A buffer that fails at the limit of a cell, so that a huge value is never converted whole. Once it is full,
/// it takes no more bytes, which `write_all` reports as an error.
struct Limited(Vec<u8>);

impl io::Write for Limited {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = MAX_CELL_BYTES - self.0.len();
        self.0.write(&bytes[..bytes.len().min(room)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<T> Clone for Cell<T> {
    fn clone(&self) -> Self {
        Self { raw: self.raw.clone(), expires: self.expires }
    }
}

// Not derived, because that would require `T: Clone`.
impl<T> Clone for Expires<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Expires<T> {}

impl<T> fmt::Debug for Cell<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cell").field("key", &self.raw.key).finish_non_exhaustive()
    }
}
