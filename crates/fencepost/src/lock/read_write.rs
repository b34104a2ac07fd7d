//! Many readers or one writer.
//!
//! # Design
//!
//! **A reader cannot become a writer,** for the reason that [`RwLock`] gives. Rejected: an upgrade that succeeds for
//! the only reader, which works in tests and fails under load.

use std::sync::Arc;

use fencepost_core::{
    claim::Mode,
    error::{Error, ErrorKind, Operation},
    purpose::Decided,
};

use crate::{
    lease::{Exclusive, Role, Shared},
    locks::Locks,
    request::LockRequest,
};

/// A distributed lock that admits either any number of readers or a single writer.
///
/// Choose it over a plain lock when many processes read something that is rarely changed, and must not see it halfway
/// through a change. A plain [`lock`](Locks::lock) with the same name counts as a writer, and a dead reader's lease
/// expires like any other. Created by [`Locks::read_write`]; a value and its clones count as one owner.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), fencepost::Error> {
/// use fencepost::Locks;
///
/// let locks = Locks::open("memory:read-write").await?.fenced()?;
/// let prices = locks.read_write("prices");
/// let writer = prices.write().await?;
/// println!("writing with fence {}", writer.fence());
/// let mut reader = writer.downgrade().await?;
/// println!("read back under the same fence, {:?}", reader.fence());
/// reader.release().await?.check()?;
/// # Ok(())
/// # }
/// ```
///
/// # Avoiding deadlocks
///
/// On a store that serves waiters in order, a waiting writer blocks all readers that arrive after it, so that it cannot
/// starve. **Don't take a read lock while you already hold one**: if a writer arrives between the two, it waits for
/// your first reader, while your second reader waits for the writer. Pass the lease down instead.
///
/// A reader cannot be upgraded to a writer, because two readers that both tried would wait for each other forever. So
/// [`write`](RwLock::write) fails while this owner has a reader. Release the read lock, take the write lock, and read
/// the data again. The other direction is safe, and [`downgrade`](crate::Lease::downgrade) provides it.
#[derive(Clone, Debug)]
pub struct RwLock<P> {
    locks: Locks<P>,
    owner: Arc<RwOwner>,
}

/// One owner of a read-write lock.
#[derive(Debug)]
struct RwOwner {
    name: String,
    /// Its clones count the readers of this owner: each request and each lease has one.
    readers: Arc<()>,
}

impl<P> RwLock<P> {
    pub(crate) fn new(locks: Locks<P>, name: &str) -> Self {
        Self { locks, owner: Arc::new(RwOwner { name: name.to_owned(), readers: Arc::default() }) }
    }

    /// The error if this owner still reads.
    fn upgrade_error(&self) -> Option<Error> {
        (Arc::strong_count(&self.owner.readers) > 1).then(|| {
            let message = "this owner still holds a read lock, so its write lock would wait for itself";
            Error::new(ErrorKind::InvalidInput, Operation::Claim, message)
                .not_applied()
                .advise("release the read lock, acquire the write lock, and read again")
        })
    }
}

impl<P: Decided> RwLock<P> {
    /// Creates a request for a read lock, which is shared with other readers and excludes writers.
    pub fn read(&self) -> LockRequest<P, Shared> {
        LockRequest::new(self.locks.client().clone(), &self.owner.name, Mode::Shared)
            .in_role(Role::Reader { _counted: self.owner.readers.clone() })
    }

    /// Creates a request for the write lock, which excludes everyone else.
    ///
    /// The request fails with [`ErrorKind::InvalidInput`] if this owner holds or has requested a read lock at the time
    /// you call `write`, because it would wait for itself.
    pub fn write(&self) -> LockRequest<P, Exclusive> {
        LockRequest::new(self.locks.client().clone(), &self.owner.name, Mode::Exclusive)
            .fail_with(self.upgrade_error())
            .in_role(Role::Writer { readers: Arc::downgrade(&self.owner.readers) })
    }
}
