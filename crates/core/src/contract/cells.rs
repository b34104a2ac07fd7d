//! Cells: small values beside the locks, changed on condition of their version.
//!
//! A lock protects work while it is done; a cell remembers something afterwards. Elections keep the leader value in a
//! cell, a latch its count, and work that is done once its result. Each change is one compare-and-set on the store, so
//! a cell needs no lock.

pub mod bells;

use std::{fmt, sync::Arc, time::Duration};

use crate::{
    error::{Error, ErrorKind, Operation},
    limits::Ttl,
    name::LockName,
    owner::Owner,
    store::BoxFuture,
};

/// The longest value of a cell, in bytes. Every store accepts it.
pub const MAX_CELL_BYTES: usize = 256 * 1024;

/// The version of a cell. It rises with each change. No two values of one cell ever have the same version, even if the
/// cell was removed or expired in between.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub u64);

/// A version that no store reaches, whether it counts from 0 or takes the time in microseconds. It stays below 2^53,
/// because Lua's numbers are doubles.
const NEVER: Version = Version((1 << 53) - 1);

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A cell as it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cell {
    /// Its value.
    pub value: Arc<[u8]>,
    /// The version to name in the next change.
    pub version: Version,
    /// Which change wrote it.
    pub by: Owner,
    /// How long it still exists, by the store's clock; `None` if it does not expire.
    pub expires_in: Option<Duration>,
}

/// The state that a change expects to find. A cell that has expired is absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// No cell.
    Absent,
    /// The cell with this version.
    Version(Version),
}

impl Expected {
    /// Expects the cell exactly as it was read.
    pub fn as_read(cell: Option<&Cell>) -> Self {
        cell.map_or(Self::Absent, |cell| Self::Version(cell.version))
    }

    /// The version; `None` if no cell is expected.
    pub fn version(self) -> Option<Version> {
        match self {
            Self::Absent => None,
            Self::Version(version) => Some(version),
        }
    }

    /// Whether `cell` has the expected version.
    pub fn matches(self, cell: Option<&Cell>) -> bool {
        self == Self::as_read(cell)
    }
}

/// One change of one cell.
#[derive(Clone, Debug)]
pub struct Change {
    /// The cell.
    pub key: LockName,
    /// The condition. If it does not hold, the store changes nothing.
    pub expected: Expected,
    /// The new value; `None` removes the cell.
    pub value: Option<Arc<[u8]>>,
    /// When the cell expires, by the store's clock; `None` if it does not.
    pub ttl: Option<Ttl>,
    /// A random value of this change, by which the store recognises a repeat.
    pub by: Owner,
}

impl Change {
    /// A change that writes a `value` that does not expire.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] for a value longer than [`MAX_CELL_BYTES`]; [`ErrorKind::Misconfigured`] without
    /// randomness.
    pub fn write(key: LockName, expected: Expected, value: impl Into<Arc<[u8]>>) -> Result<Self, Error> {
        let value = value.into();
        if value.len() > MAX_CELL_BYTES {
            let message = format!("a value of {} bytes is too long; the limit is {MAX_CELL_BYTES}", value.len());
            return Err(Error::new(ErrorKind::InvalidInput, Operation::Update, message).not_applied().on_lock(&key));
        }
        Ok(Self { key, expected, value: Some(value), ttl: None, by: Owner::random()? })
    }

    /// A change that removes the cell with this version.
    ///
    /// # Errors
    /// [`ErrorKind::Misconfigured`] without randomness.
    pub fn remove(key: LockName, version: Version) -> Result<Self, Error> {
        Ok(Self { key, expected: Expected::Version(version), value: None, ttl: None, by: Owner::random()? })
    }

    /// Lets the cell expire.
    pub fn expiring(mut self, after: Ttl) -> Self {
        self.ttl = Some(after);
        self
    }

    /// The result if the store must not write: this change repeats one whose reply was lost, or `found` is not the
    /// expected cell.
    pub fn answer_without_writing(&self, found: Option<&Cell>) -> Option<Changed> {
        match found {
            Some(cell) if cell.by == self.by => Some(Changed::Done(cell.version)),
            _ => (!self.expected.matches(found)).then(|| Changed::Conflict(found.cloned())),
        }
    }
}

/// A store's reply to a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Changed {
    /// The change is done. This is the version that it wrote, or the one that it removed.
    Done(Version),
    /// The store found this cell instead of the expected one, and changed nothing.
    Conflict(Option<Cell>),
}

impl Changed {
    /// The cell that was there instead of the expected one, if any.
    pub fn found_instead(self) -> Option<Cell> {
        match self {
            Self::Done(_) => None,
            Self::Conflict(found) => found,
        }
    }
}

/// A place for cells. A cell and a lock may have the same name without conflict. A cell's name can exceed the limit for
/// a lock's name by the prefix that [`LockName::of_kind`] adds.
///
/// # Requirements
///
/// - A change is one atomic step of comparison and write, judged by the store's clock where it expires (T2).
/// - **Changes can be repeated.** As long as the cell is as a change left it, the same change returns [`Changed::Done`]
///   again. This resolves most unknown outcomes. If another change has overwritten the cell, a repeat returns
///   [`Changed::Conflict`]; a repeated removal returns [`Changed::Conflict`] without a cell.
/// - A store that repeats a change by itself never returns [`Changed::Conflict`] for a change that it may have applied
///   before: the caller would decide again, and change the cell twice. The outcome of such a change is unknown.
/// - Every call ends. The caller may drop it at any point; a change may then have been applied.
pub trait Cells: fmt::Debug + Send + Sync {
    /// Reads the cell; `None` if there is none, or it has expired.
    fn read<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>>;

    /// Reads the cell, and fails if the caller could read it but not change it. Changes nothing that anybody could see.
    /// For callers that must know before their work whether they can store its result.
    fn read_to_change<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>> {
        Box::pin(async move {
            // This removal never matches, but it needs the same permissions as any change.
            Ok(self.change(&Change::remove(key.clone(), NEVER)?).await?.found_instead())
        })
    }

    /// Changes a cell if it is as the change expects.
    fn change<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Changed, Error>>;

    /// Completes when the cell may differ from the version `seen`; read it then. Does not poll where the store can send
    /// messages (W1). A client can wait for thousands of cells, so the store must not read all their values at once
    /// (R1).
    ///
    /// # Cancel safety
    /// Safe.
    fn changed<'a>(&'a self, key: &'a LockName, seen: Option<Version>) -> BoxFuture<'a, Result<(), Error>>;
}
