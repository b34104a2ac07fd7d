//! Optimistic updates, which read a value, change it, and write it back only if nobody else has changed it.
//!
//! Choose this over a lock when the change is quick to compute and conflicts are rare. Nothing is held in the meantime,
//! so a process that dies or pauses never blocks the others. Call [`update`](CompareAndSet::update) on any of these
//! implementations of [`CompareAndSet`]:
//!
//! | where the value is | what implements it | the write is conditional on |
//! |---|---|---|
//! | a Redis key of your own | `atomic::redis::Scripted`, `.key(…)` | the old value, compared in a script |
//! | the same, for long values | `atomic::redis::Watching`, `.key(…)` | nobody having written since, by `WATCH` |
//! | a PostgreSQL row of your own | `atomic::postgres::Versioned`, `.row(…)` | a column that counts versions |
//! | a cell in etcd | `fencepost::cell::Cell` | the key's revision, in a transaction |
//! | a cell in ZooKeeper | `fencepost::cell::Cell` | the node's version |
//! | a cell in a directory, in Redis, in PostgreSQL, in memory | `fencepost::cell::Cell` | the cell's version |
//!
//! You get a cell from `fencepost::Locks::cell`. To change several Redis keys together, use `Scripted::update` or
//! `Watching::update`.
//!
//! If another writer gets there first, your function is called again with the newer value, after a random pause that
//! grows each time. If that keeps happening, the update ends as [`Update::Contended`], and if your function refuses, as
//! [`Update::Refused`]. Nothing is written in either case. After an `Err` or a crash, the value may or may not have
//! been written, so read it to find out.

// # Design
//
// **The loop exists once.** A store or key implements `read` and `set`; reading, editing, writing, retrying, the
// pauses, the limit and the count of conflicts are a provided method of the trait. An edit can refuse, so "too little"
// is a type and not an error. Rejected: a function for each store (four copies of the loop had two kinds of outcome);
// a URL and a key as text, which would not use the caller's own connection or transaction.

use std::{fmt, future::Future, time::Duration};

use crate::{
    backoff::Backoff,
    clock::{self, BootClock, Clock},
    error::{Error, ErrorKind, Operation},
};

/// The number of conflicts after which an update gives up as [`Contended`](Update::Contended).
pub const MAX_CONFLICTS: u32 = 1_000;

/// What your function wants an update to do with the value that it was given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit<T> {
    /// Replace the value with this one.
    Write(T),
    /// Remove the value.
    Remove,
    /// Change nothing.
    Leave,
    /// Change nothing, and report why the change is not possible, for example because there is too little stock.
    Refuse(Refusal),
}

/// The outcome of an update.
///
/// An update returns `Ok` even if it was refused or gave up, so match on this or call
/// [`into_result`](Update::into_result).
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the value may be unchanged: match on this, or call `into_result`"]
pub enum Update<T> {
    /// The new value was written.
    Written {
        /// The new value.
        value: T,
        /// How often another writer was faster.
        conflicts: u32,
    },
    /// The value was removed, or there was none.
    Removed {
        /// How often another writer was faster.
        conflicts: u32,
    },
    /// Your function chose to leave the value as it was.
    Left,
    /// The change was refused for this reason, and nothing was written.
    Refused(Refusal),
    /// Another writer got there first every time, so the update gave up without writing anything.
    Contended {
        /// The number of conflicts.
        conflicts: u32,
    },
}

impl<T> Update<T> {
    /// Returns the new value and the number of conflicts, or `None` if the value was removed or left as it was.
    ///
    /// # Errors
    /// Returns the refusal, which is [`Refusal::Contended`] if the update gave up.
    pub fn written(self) -> Outcome<Option<(T, u32)>> {
        match self {
            Update::Written { value, conflicts } => Ok(Some((value, conflicts))),
            Update::Removed { .. } | Update::Left => Ok(None),
            Update::Refused(refusal) => Err(refusal),
            Update::Contended { conflicts } => Err(Refusal::Contended { conflicts }),
        }
    }

    /// Returns the new value, or `None` if it was removed or left as it was, and turns the other outcomes into errors.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Unavailable`] if others changed the value first each time, or with
    /// [`ErrorKind::Mismatch`] if the edit refused, or the value cannot be changed this way. Nothing was changed.
    pub fn into_result(self) -> Result<Option<T>, Error> {
        self.value_of("the value")
    }

    /// Like [`into_result`](Update::into_result), with `what` as the name of the value in the message.
    ///
    /// # Errors
    /// The same as for [`into_result`](Update::into_result).
    pub fn settled(self, what: &str) -> Result<(), Error> {
        self.value_of(what).map(drop)
    }

    fn value_of(self, what: &str) -> Result<Option<T>, Error> {
        match self {
            Update::Refused(refusal) => {
                Err(Error::new(ErrorKind::Mismatch, Operation::Update, format!("{what}: {refusal}")).not_applied())
            }
            Update::Contended { conflicts } => {
                let message = format!("other clients changed {what} first, {conflicts} times in a row");
                Err(Error::new(ErrorKind::Unavailable, Operation::Update, message).not_applied().advise("try again"))
            }
            Update::Written { value, .. } => Ok(Some(value)),
            Update::Removed { .. } | Update::Left => Ok(None),
        }
    }
}

/// A value together with its version, as returned by [`CompareAndSet::read`].
#[derive(Clone, Debug)]
pub struct Found<V, S> {
    /// The value, or `None` if there is none.
    pub value: Option<V>,
    /// The condition for the next write, such as a version.
    pub seen: S,
}

/// The result of a read: the value, or why it cannot be changed this way.
pub type Shown<V, S> = Outcome<Found<V, S>>;

/// The result of a conditional write.
#[derive(Clone, Debug)]
pub enum Set<V, S> {
    /// The value was written.
    Done,
    /// Another writer was faster, and nothing was written. Some stores return the present value at once.
    Conflict(Option<Found<V, S>>),
}

/// A value that can be written on the condition that nobody has changed it since it was read.
///
/// Usually you call [`update`](Self::update), which reads, edits and retries for you. If you keep the old value for
/// longer, for example while a person edits it in a form, call [`read`](Self::read) and [`set`](Self::set) yourself.
pub trait CompareAndSet: Send {
    /// The type of the value.
    type Value: Send;
    /// The condition of a write, such as a version.
    type Seen: Send;
    /// The error of the connection or the server.
    type Error: Send;

    /// Reads the value together with its version, which you pass to [`set`](Self::set).
    ///
    /// You get a refusal instead if the value cannot be changed in this way.
    fn read(&mut self) -> impl Future<Output = Result<Shown<Self::Value, Self::Seen>, Self::Error>> + Send;

    /// Writes `new`, or removes the value for `None`, provided that it still matches `seen`.
    ///
    /// # Cancel safety
    /// If you drop the future or get an `Err`, the value may or may not have been written.
    fn set(
        &mut self,
        seen: Self::Seen,
        new: Option<&Self::Value>,
    ) -> impl Future<Output = Result<Set<Self::Value, Self::Seen>, Self::Error>> + Send;

    /// Returns the clock that times the pauses between retries.
    fn clock(&self) -> &dyn Clock {
        &BootClock
    }

    /// Reads the value, passes it to `edit`, and applies the [`Edit`] that it returns.
    ///
    /// If another writer gets there first, this pauses for a random, growing time and calls `edit` again with the new
    /// value, up to [`MAX_CONFLICTS`] times. So `edit` should have no side effects.
    ///
    /// # Errors
    /// Fails if the connection or the server does, and the value may or may not have been written then.
    ///
    /// # Cancel safety
    /// If you drop the future, the value may or may not have been written. Read it to find out.
    fn update(
        &mut self,
        edit: impl FnMut(Option<Self::Value>) -> Edit<Self::Value> + Send,
    ) -> impl Future<Output = Result<Update<Self::Value>, Self::Error>> + Send {
        self.update_within(MAX_CONFLICTS, edit)
    }

    /// Like [`update`](Self::update), but gives up after `most_conflicts` conflicts. Pass 1 to never retry.
    ///
    /// # Errors
    /// The same as for [`update`](Self::update).
    ///
    /// # Cancel safety
    /// The same as for [`update`](Self::update).
    fn update_within(
        &mut self,
        most_conflicts: u32,
        mut edit: impl FnMut(Option<Self::Value>) -> Edit<Self::Value> + Send,
    ) -> impl Future<Output = Result<Update<Self::Value>, Self::Error>> + Send {
        async move {
            let mut pauses = Backoff::new(Duration::from_micros(200), Duration::from_millis(20));
            let mut from_conflict = None;
            for conflicts in 0..most_conflicts.max(1) {
                let found = match from_conflict.take() {
                    // After the longer pauses, the value that came with the conflict is stale.
                    Some(found) if conflicts < 3 => found,
                    _ => match self.read().await? {
                        Ok(found) => found,
                        Err(refusal) => return Ok(Update::Refused(refusal)),
                    },
                };

                let absent = found.value.is_none();
                let new = match edit(found.value) {
                    Edit::Write(new) => Some(new),
                    Edit::Remove if absent => return Ok(Update::Removed { conflicts }),
                    Edit::Remove => None,
                    Edit::Leave => return Ok(Update::Left),
                    Edit::Refuse(refusal) => return Ok(Update::Refused(refusal)),
                };

                match (self.set(found.seen, new.as_ref()).await?, new) {
                    (Set::Done, Some(value)) => return Ok(Update::Written { value, conflicts }),
                    (Set::Done, None) => return Ok(Update::Removed { conflicts }),
                    (Set::Conflict(now), _) => from_conflict = now,
                }
                clock::sleep(self.clock(), pauses.pause()).await;
            }

            Ok(Update::Contended { conflicts: most_conflicts.max(1) })
        }
    }
}

/// The reason why a change was refused. In every case, nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The amount is smaller than what you wanted to take.
    Insufficient {
        /// The current amount.
        has: i64,
    },
    /// The key or row does not exist.
    Missing {
        /// The key or row.
        what: String,
    },
    /// The value is not a whole number of 64 bits.
    NotANumber {
        /// The key or row.
        what: String,
    },
    /// The key has another type, such as a list.
    WrongType {
        /// The key or row.
        what: String,
        /// What it holds: a `hash`, a `list` and so on.
        holds: String,
    },
    /// The sum would not fit a signed 64-bit number.
    Overflow {
        /// The current amount.
        has: i64,
    },
    /// The amount is zero or less.
    NotPositive {
        /// The requested amount.
        amount: i64,
    },
    /// A transfer or an update names the same account or key twice.
    SameAccount,
    /// An order with this name already exists with a different amount, or has already been settled the other way.
    OtherOrder {
        /// Its amount.
        amount: i64,
        /// `reserved`, `confirmed` or `cancelled`.
        state: String,
    },
    /// Other writers got there first every time, or something else, such as a trigger, prevented the change.
    Contended {
        /// The number of conflicts.
        conflicts: u32,
    },
    /// The keys are in different slots of a Redis cluster, so they cannot be changed together. Give them the same hash
    /// tag.
    OtherSlot {
        /// Two of them.
        keys: [String; 2],
    },
}

/// The result of a change that was either made, or refused without any effect.
pub type Outcome<T> = Result<T, Refusal>;

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Insufficient { has } => write!(f, "there are only {has}"),
            Self::Missing { what } => write!(f, "{what:?} does not exist"),
            Self::NotANumber { what } => write!(f, "{what:?} is not a whole number of 64 bits"),
            Self::WrongType { what, holds } => write!(f, "{what:?} is a {holds}, not a single value"),
            Self::Overflow { has } => write!(f, "the amount is {has}, and the sum would exceed 63 bits"),
            Self::NotPositive { amount } => write!(f, "the amount {amount} must be more than zero"),
            Self::SameAccount => f.write_str("the same account or key is named twice"),
            Self::OtherOrder { amount, state } => write!(f, "the order is already {state}, with an amount of {amount}"),
            Self::Contended { conflicts } => write!(f, "other clients changed it first, {conflicts} times in a row"),
            Self::OtherSlot { keys: [a, b] } => write!(
                f,
                "{a:?} and {b:?} are in different slots of the cluster; give both the same hash tag, as in {{shop}}:{a}"
            ),
        }?;
        f.write_str("; nothing was changed")
    }
}

impl std::error::Error for Refusal {}
