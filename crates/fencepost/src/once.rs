//! Doing work only once, either for each idempotency key or in each period.
//!
//! - [`Once`] stores the result for a key and returns it to everyone who asks again. Use it for requests that clients
//!   retry, such as payments.
//! - [`OncePer`] only remembers when the work last started. Use it for recurring work that many hosts trigger.
//! - [`Scheduled`](crate::scheduler::Scheduled) follows a cron schedule instead, and lets another host take over after
//!   a failure.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use fencepost::Locks;
//!
//! let locks = Locks::open("memory:once").await?.for_efficiency();
//! let issue = async |number: u32| std::io::Result::Ok(number);
//!
//! let first = locks.once("invoice/order-1001").run(issue(1)).await?.into_result()?;
//! let again = locks.once("invoice/order-1001").run(issue(2)).await?.into_result()?;
//! assert_eq!((first, again), (1, 1), "the second call gets the stored result");
//! # Ok(())
//! # }
//! ```

// # Design
//
// **`Once` is a lock and a cell.** The lock shows who does the work, queues the others, is renewed, passes on after a
// crash, and can be listed and broken like any other lock; the cell keeps the result. The work is dropped when its
// lease is lost. The result is written only if there is none yet, with or without the lock: if two clients did the
// work, one of them learns it. Rejected: one record for both. It would save the first client two round trips, but
// would need a second kind of lease with its own queue and watchdog.
//
// **If the result cannot be stored, the cell records that the work is done.** Otherwise the next client would do it
// again. Rejected: an error before the work, since the length of the result is not known then.
//
// **`close` itself waits for spawned work.** Rejected: a separate call, which a shutdown can forget.

mod guard;
mod job;
mod json;
mod outcome;
mod period;
mod reading;
mod record;
mod running;
mod tick;
mod transactions;

use std::time::Duration;

use fencepost_core::{
    claim::{Attempt, Contention, Holding, LossReason},
    error::{Error, ErrorKind, Operation},
    future::boxed,
    limits::Wait,
    name::{LockName, MAX_NAME_BYTES},
    owner::Owner,
    purpose::Purpose,
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};
use tokio::sync::oneshot;

pub use guard::OnceGuard;
#[cfg(feature = "sqlx-postgres")]
pub(crate) use json::encode_readable;
#[doc(hidden)]
pub use json::payload_bytes;
#[cfg(feature = "sqlx-postgres")]
pub(crate) use outcome::RETURN_PLAIN_DATA;
pub use outcome::{Kept, NotKept, Ran, Refusal};
pub use period::{Due, OncePer, Turn};
pub use tick::Tick;
#[cfg(any(feature = "sqlx-mysql", feature = "sqlx-postgres"))]
pub(crate) use transactions::as_work_of_transaction;

use self::{
    guard::release,
    reading::read_within,
    record::{Record, ResultCell, keep_detached},
};
use crate::{
    cell::Cell,
    locks::Locks,
    request::{LeaseOptions, acquire_lease, lease_options},
};

/// How long [`Once`] keeps a result, unless you call [`Once::keep_for`].
pub const DEFAULT_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);

/// The kind of the cells, and the prefix of the names of the locks.
const KIND: &str = "once";
/// The label of the lease with the fingerprint, for clients that ask during the work.
const PAYLOAD: &str = "payload";
/// The label of the lease with the time that the result is kept, if it is not the default, for [`Once::keep`].
const KEEP_FOR: &str = "keep_for";

/// Does a piece of work once per idempotency key, and gives every repeated call the same result.
///
/// Use it for requests that a client may retry but that must not take effect twice, such as a payment or a webhook. If
/// all of the work happens in one PostgreSQL database, use `sqlx::transaction_once` instead, which stores the key in the
/// same transaction. Created by [`Locks::once`](crate::Locks::once).
///
/// The first caller does the work under a lease, and the store keeps its result as JSON for 24 hours after the work
/// ends, or as long as [`keep_for`](Once::keep_for) says. Later callers get that result without doing anything. A
/// caller that arrives while the work is running gets [`Refusal::InProgress`] immediately, unless you set a
/// [`wait`](Once::wait).
///
/// Start the work with [`spawn`](Once::spawn) in a web handler, because the work then survives a client that hangs up.
/// Use [`run`](Once::run) if the work has to borrow from its caller, and [`begin`](Once::begin) if it is not async.
///
/// # Examples
///
/// ```
/// use fencepost::{Efficiency, Locks};
///
/// type Failure = Box<dyn std::error::Error + Send + Sync>;
///
/// async fn pay(
///     locks: &Locks<Efficiency>,
///     account: u64,
///     key: &str,
///     cents: u64,
/// ) -> Result<String, Failure> {
///     if key.is_empty() {
///         return Err("the idempotency key is missing".into());
///     }
///     // Two customers can choose the same key, so the account has to be part of it.
///     let key = format!("payment/{account}/{key}");
///
///     // The fingerprint refuses a key that is reused for a different amount.
///     let once = locks.once(&key).fingerprint(cents.to_string());
///
///     // The provider gets the key too, because a crash makes the work start again.
///     once.spawn(charge(key, account, cents)).await?.into_result()
/// }
/// # async fn charge(_key: String, account: u64, _cents: u64) -> Result<String, Failure> {
/// #     Ok(format!("receipt {} for {account}", fencepost::lock::Owner::random()?))
/// # }
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Failure> {
/// # let locks = Locks::open("memory:shop").await?.for_efficiency();
/// # let receipt = pay(&locks, 7, "8e03", 100).await?;
/// # assert_eq!(pay(&locks, 7, "8e03", 100).await?, receipt);
/// # assert_ne!(pay(&locks, 9, "8e03", 100).await?, receipt);
/// # assert!(pay(&locks, 7, "8e03", 200).await.is_err());
/// # assert!(pay(&locks, 7, "", 100).await.is_err());
/// # Ok(())
/// # }
/// ```
///
/// To answer each case with its own HTTP status, match on the [`Ran`] instead of calling `into_result`.
///
/// # Crashes
///
/// If the process dies during the work, its lease ends and the next caller does the work **from the beginning**. So
/// every step has to be safe to repeat, which is why the example passes the key on to the payment provider.
///
/// # Results that are errors
///
/// Only an `Ok` is stored. After an `Err`, the key is free again and the next caller retries the work. If a failure is
/// final, such as a declined card, make it part of the result: return `Ok(Err(Declined))`, with
/// `T = Result<Receipt, Declined>`.
#[derive(Debug)]
#[must_use = "nothing happens before `run` or `spawn`"]
pub struct Once<P> {
    locks: Locks<P>,
    key: String,
    fingerprint: Option<String>,
    keep_for: Duration,
    again: bool,
    in_transaction: bool,
    options: LeaseOptions,
}

/// The outcome of [`Once::begin`], which tells you whether it is up to you to do the work.
#[derive(Debug)]
#[must_use = "the caller may have to do the work: match on this"]
pub enum Begun<P, T> {
    /// Nobody has done the work yet. Do it now, and pass the result to [`OnceGuard::keep`].
    Ours(Box<OnceGuard<P>>),
    /// An earlier call did the work, and this is its result.
    Repeated(Kept<T>),
    /// You must not do the work, but there is no result for you either.
    Refused(Refusal),
}

impl<P: Purpose> Once<P> {
    pub(crate) fn new(locks: Locks<P>, key: &str) -> Self {
        let options = LeaseOptions { wait: Wait::Once, ..LeaseOptions::default() };
        let key = key.to_owned();
        Self {
            locks,
            key,
            fingerprint: None,
            keep_for: DEFAULT_RETENTION,
            again: false,
            in_transaction: false,
            options,
        }
    }

    /// Ties the key to the request's payload, so that a key which is reused for a different request is refused.
    ///
    /// A later call with a different payload gets [`Refusal::OtherPayload`], even while the work is still running. So
    /// does a call with a payload if the first call had none, whereas a call without a payload is never compared. The
    /// store keeps only 128 bits of a SHA-256 hash of the key and the payload.
    pub fn fingerprint(mut self, payload: impl AsRef<[u8]>) -> Self {
        let digest = Sha256::new().chain_update(&self.key).chain_update([0]).chain_update(payload).finalize();
        self.fingerprint = Some(hex::encode(&digest[..16]));
        self
    }

    /// Sets how long the result is kept, from 10 ms to 365 days. The default is [`DEFAULT_RETENTION`], 24 hours.
    ///
    /// After that time, a call with the same key does the work again, so choose longer than your clients keep retrying.
    pub fn keep_for(mut self, span: Duration) -> Self {
        self.keep_for = span;
        self
    }

    /// Discards the stored result and does the work again, for example because that result turned out to be wrong.
    ///
    /// If another client stores a new result while this call waits for the lock, you get that one instead.
    pub fn again(mut self) -> Self {
        self.again = true;
        self
    }

    /// Allows the call inside the work of a fenced transaction or of `transaction_once`.
    ///
    /// It is refused there by default, because the stored result would outlast a rollback. So allow it only for work
    /// that writes nothing in that transaction. [`spawn`](Once::spawn) doesn't need this, since its work cannot borrow
    /// the transaction.
    pub fn in_transaction(mut self) -> Self {
        self.in_transaction = true;
        self
    }

    lease_options!();

    /// Claims the key for work that is not a future, such as blocking code or a child process.
    ///
    /// If you get [`Begun::Ours`], do the work and then call [`OnceGuard::keep`]. For async work, [`run`](Once::run)
    /// does all of that for you.
    ///
    /// # Errors
    /// The same as for [`run`](Once::run).
    ///
    /// # Cancel safety
    /// If you drop the future, the key becomes free again, after one TTL at worst.
    pub async fn begin<T: DeserializeOwned>(self) -> Result<Begun<P, T>, Error> {
        self.claim().await
    }

    /// Returns the stored result if there is one, and otherwise takes the lock for the work. It reads the cell before
    /// it takes the lock and again afterwards, and the work is ours only if the cell is empty then.
    async fn claim<T: DeserializeOwned>(&self) -> Result<Begun<P, T>, Error> {
        if !self.in_transaction {
            transactions::refuse_inside_transaction()?;
        }
        let (lock, cell) = self.lock_and_cell()?;
        let client = self.locks.client();
        let cell = cell.expiring(self.keep_for)?;
        let started = client.clock.now();

        // Read first without the lock, so that repeated calls do not wait for each other. `read_within` retries during
        // an outage, so the cell itself must not.
        let single_try = cell.patient_for(Duration::ZERO);
        let limit = match self.options.wait {
            Wait::AtMost(span) => span,
            Wait::Once | Wait::Forever => cell.raw.outage_limit,
        };
        let kept = read_within(client, limit, || boxed(single_try.fetch())).await?;
        // `again` discards only the version that this read has seen, and never the result of another payload.
        let to_discard = kept.seen.version().filter(|_| self.again);
        if let Some(record) = kept.value.filter(|record| to_discard.is_none() || !record.is_for(self)) {
            return record.outcome_for(self).map(Begun::already_done);
        }

        let holding = |owner| Holding::exclusive(lock.clone(), owner);
        let mut options = self.options();
        options.wait = options.wait.left_after(client.clock.now().since(started));

        let lease = match acquire_lease(client.clone(), options, holding).await? {
            Attempt::Acquired(lease) => lease,
            Attempt::Busy(mut busy) => {
                if self.has_other_payload(&busy) {
                    // Callers don't retry after `OtherPayload`, so make sure of it. `busy` can name a holder that has
                    // left during the wait.
                    let states = client.store.inspect(Some(&lock)).await.unwrap_or_default();
                    busy.holder = states.into_iter().flat_map(|state| state.holders).next();
                    // If the work is done by now, the holder is only reading the result, so the record decides.
                    if to_discard.is_none()
                        && let Some(record) = cell.fetch().await?.value
                    {
                        return record.outcome_for(self).map(Begun::already_done);
                    }
                }
                return Ok(Begun::Refused(self.refusal(busy)));
            }
        };

        // The lock's previous holder may have done the work. This read also fails if the client has no permission to
        // store a result, before the work begins.
        let mut found = read_within(client, cell.raw.outage_limit, || boxed(single_try.fetch_to_change())).await?;
        if let Some(version) = to_discard
            && found.seen.version() == Some(version)
        {
            cell.remove(version).await?;
            found = cell.fetch_to_change().await?;
        }

        let done = found.value.take();
        match done {
            Some(record) => {
                release(lease).await;
                record.outcome_for(self).map(Begun::already_done)
            }
            None => {
                lease.check()?; // the read may have taken long
                let by = (*client.claimant).clone();
                let result_cell =
                    ResultCell { cell: cell.while_closing(), found, fingerprint: self.fingerprint.clone(), by };
                Ok(Begun::Ours(Box::new(OnceGuard { lease, result_cell })))
            }
        }
    }

    /// Looks up the stored result without taking the lock or doing any work.
    ///
    /// Returns `None` if the work has not finished, and a [`Refusal`] if it has but this call cannot have its result.
    ///
    /// # Errors
    /// The same as for [`run`](Once::run).
    ///
    /// # Cancel safety
    /// This call is cancel safe.
    pub async fn kept<T: DeserializeOwned>(self) -> Result<Option<Result<Kept<T>, Refusal>>, Error> {
        let (_, cell) = self.lock_and_cell()?;
        cell.fetch().await?.value.map(|record| record.outcome_for(&self)).transpose()
    }

    /// Stores the result of work whose lease was [detached](crate::Lease::detach), and frees the key.
    ///
    /// Use it when one process calls [`begin`](Once::begin) and another finishes the work. `owner` is the owner token
    /// of the lease. The options that were set for `begin` apply, and those of this request are ignored.
    ///
    /// # Errors
    /// The [`NotKept`] error tells you what later calls will find. After [`NotKept::Unknown`], the key stays locked
    /// until the lease ends, so call this again, which succeeds if it finds the same result already stored. If the
    /// lease has ended and there is no stored result, the error inside has the kind [`Lost`](ErrorKind::Lost).
    ///
    /// # Cancel safety
    /// If you drop the future, the client finishes storing the result in the background.
    pub async fn keep<T: Serialize>(self, owner: &Owner, value: &T) -> Result<(), NotKept> {
        let (lock, cell) = self.lock_and_cell().map_err(NotKept::Unknown)?;
        let holding = Holding::exclusive(lock, *owner);
        let cell = cell.while_closing();
        let client = self.locks.client().clone();
        let value = json::encode(value);
        let (sender, receiver) = oneshot::channel();
        cell.clone().in_background(async move {
            let kept = keep_detached(&client, &holding, cell, value).await;
            // The caller may be gone.
            let _ = sender.send(kept.unwrap_or_else(|error| Err(NotKept::Unknown(error))));
        });
        receiver.await.unwrap_or_else(|_| {
            let error = Error::new(ErrorKind::Closed, Operation::Update, "the program is ending");
            Err(NotKept::Unknown(error))
        })
    }

    /// For the service: stores the result of work whose detached lease has ended, unless the key has one. The labels of
    /// that lease are gone, so the options of this request apply. Returns what a retry would get.
    #[doc(hidden)]
    pub async fn keep_late<T: Serialize>(self, value: &T) -> Result<Result<Kept<Box<RawValue>>, Refusal>, Error> {
        let (_, cell) = self.lock_and_cell()?;
        let cell = cell.expiring(self.keep_for)?.while_closing();
        let found = cell.fetch_to_change().await?;
        if found.value.is_none() {
            let by = self.locks.client().claimant_with(self.options.labels.clone()).without_process();
            let result_cell = ResultCell { cell: cell.clone(), found, fingerprint: self.fingerprint.clone(), by };
            if let Err(NotKept::Unknown(error)) = result_cell.keep(json::encode(value)).await {
                return Err(error);
            }
        }
        let expired = || Error::new(ErrorKind::Lost(LossReason::Expired), Operation::Update, "the result has expired");
        cell.read().await?.ok_or_else(expired)?.outcome_for(&self)
    }

    /// The lock that is held while the work is done, and the cell for its result.
    fn lock_and_cell(&self) -> Result<(LockName, Cell<Record>), Error> {
        let longest = MAX_NAME_BYTES - KIND.len() - 1;
        if self.key.len() > longest {
            let message = format!("the key has {} bytes; the limit is {longest}", self.key.len());
            return Err(Error::new(ErrorKind::InvalidInput, Operation::Parse, message).not_applied());
        }
        let key = LockName::called("key", &self.key)?;
        let lock = LockName::new(format!("{KIND}/{key}"))?;
        let mut cell = Cell::new(self.locks.client().clone(), KIND, &key)?;
        cell.raw.logs_outage = true;
        Ok((lock, cell))
    }

    fn options(&self) -> LeaseOptions {
        let mut options = self.options.clone();
        options.labels.extend(self.fingerprint.clone().map(|fingerprint| (PAYLOAD.to_owned(), fingerprint)));
        // The last label of a name counts, so this also hides one that the caller has set.
        if self.keep_for != DEFAULT_RETENTION || options.labels.iter().any(|(key, _)| key == KEEP_FOR) {
            options.labels.push((KEEP_FOR.to_owned(), format!("{:?}", self.keep_for)));
        }
        options
    }

    /// The label of the holder's lease has the fingerprint. A missing label proves nothing, since a store can leave
    /// labels out. The kept result decides then.
    fn has_other_payload(&self, busy: &Contention) -> bool {
        let theirs = busy.holder.as_ref().and_then(|holder| holder.claimant.label(PAYLOAD));
        self.fingerprint.as_deref().zip(theirs).is_some_and(|(ours, theirs)| ours != theirs)
    }

    /// Why there is no result while another client does the work.
    fn refusal(&self, mut busy: Contention) -> Refusal {
        if self.has_other_payload(&busy) {
            return Refusal::OtherPayload;
        }
        if let Some(holder) = &mut busy.holder {
            holder.claimant.labels.retain(|(key, _)| key != PAYLOAD); // a hash means nothing to people
        }
        Refusal::InProgress(Box::new(busy))
    }
}

impl<P, T> Begun<P, T> {
    /// The outcome for work that an earlier call has done.
    fn already_done(done: Result<Kept<T>, Refusal>) -> Self {
        done.map_or_else(Self::Refused, Self::Repeated)
    }
}
