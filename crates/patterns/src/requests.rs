//! Idempotency keys inside your own PostgreSQL transaction, so that a request takes effect exactly once.
//!
//! `fencepost::Locks::once` works with any kind of effect, but it cannot know whether a worker that died had finished
//! its work. If all of the work is in one PostgreSQL database, choose this module instead. The effect and the stored
//! result commit together, so the database has both or neither. It is for `tokio-postgres`; with `sqlx` and in the other
//! languages, `transaction_once` does the same on the same table.
//!
//! Create the table once with [`Requests::script`], and then handle each request like this:
//!
//! ```no_run
//! use fencepost::patterns::requests::{Begun, Requests};
//! use std::{error::Error, time::Duration};
//! use tokio_postgres::Client;
//!
//! type Reply = Result<(u16, Vec<u8>), Box<dyn Error>>; // an HTTP status and a body
//!
//! async fn add_note(db: &mut Client, account: i64, key: &str, note: &str) -> Reply {
//!     if key.is_empty() {
//!         return Ok((400, Vec::new()));
//!     }
//!     // Two customers can choose the same key, so the account has to be part of it.
//!     let key = format!("notes/{account}/{key}");
//!     let requests = Requests::of("requests");
//!     let transaction = db.transaction().await?;
//!     match requests.begin(&transaction, &key, Some(note.as_bytes())).await? {
//!         Begun::Ours(ours) => {
//!             let insert = "INSERT INTO notes (account, note) VALUES ($1, $2) RETURNING id";
//!             let id: i64 = transaction.query_one(insert, &[&account, &note]).await?.get(0);
//!             let body = id.to_string().into_bytes();
//!             requests.keep(&transaction, ours, &body, Duration::from_secs(86_400)).await??;
//!             transaction.commit().await?;
//!             Ok((201, body))
//!         }
//!         Begun::Repeated(body) => Ok((201, body)),
//!         Begun::InProgress => Ok((409, Vec::new())),
//!         Begun::OtherPayload => Ok((422, Vec::new())),
//!     }
//! }
//! ```
//!
//! # What can go wrong
//!
//! - If the worker dies or its connection breaks before the commit, nothing was done, and the key is free at once.
//! - If the reply to the commit is lost, call `begin` with the same key to find out whether the work was done.
//! - If a second request arrives during the work, it gets [`Begun::InProgress`] immediately instead of waiting.
//! - If the work fails, roll back to free the key, or store the failure as the result and commit.
//! - Once a result has expired, its key counts as new. Call [`Requests::clean`] from time to time to remove such rows.

use std::{fmt, time::Duration};

use fencepost_core::cells::MAX_CELL_BYTES;
use tokio_postgres::{GenericClient, Transaction};

use crate::{
    atomic::postgres::PgResult,
    request_sql::{CREATE, KEEP, LOOK_UP, REPLACE, RESERVE, Statement},
    table::{creation_script, in_table, quoted_table, raise},
};

/// A table that stores idempotency keys and their results. The [module](self) has an example.
#[derive(Clone, Debug)]
pub struct Requests(String);

/// The outcome of [`Requests::begin`], which tells you whether it is up to you to do the work.
#[derive(Debug)]
#[must_use = "the work may be done, in progress or refused: match on this"]
pub enum Begun {
    /// The key is new. Do the work in this transaction, and call [`Requests::keep`] before you commit.
    Ours(Ours),
    /// An earlier request did the work, and this is its result. It is empty if `transaction_once` could not store one.
    Repeated(Vec<u8>),
    /// Another transaction is doing the work right now. Over HTTP, respond with 409.
    InProgress,
    /// The key was already used with a different payload. Over HTTP, respond with 422.
    OtherPayload,
}

/// Proof that this transaction may do the work for a key, which you pass to [`Requests::keep`].
#[derive(Debug)]
pub struct Ours {
    key: String,
}

/// The error for a result that is longer than [`MAX_CELL_BYTES`]. Roll the transaction back to undo the work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLong {
    /// The length of the result, in bytes.
    pub bytes: usize,
}

impl Requests {
    /// Keeps the keys in `table`, which can be `TABLE` or `SCHEMA.TABLE`.
    pub fn of(table: &str) -> Self {
        Self(quoted_table(table))
    }

    /// Returns the SQL that creates the table, which is safe to run again.
    pub fn script(&self) -> String {
        creation_script(&CREATE.text(), &self.0)
    }

    /// Checks whether the work for `key` has been done, and if not, reserves the key for this transaction.
    ///
    /// If you pass a `payload`, the table stores its hash, and the same key is refused with any other payload. A key
    /// that this transaction has begun but not kept is [in progress](Begun::InProgress) too.
    ///
    /// Above the isolation level `READ COMMITTED`, the call fails with a serialization failure if the result was
    /// committed after your snapshot, so repeat the transaction then.
    ///
    /// The reservation is an advisory lock that lasts until the transaction ends. It uses a 64-bit hash of the key, and
    /// if two keys happen to collide, one merely gets [`Begun::InProgress`].
    ///
    /// # Cancel safety
    /// This call is cancel safe, because nothing changes until the transaction commits.
    pub async fn begin(&self, transaction: &Transaction<'_>, key: &str, payload: Option<&[u8]>) -> PgResult<Begun> {
        let sql = |statement: Statement| in_table(&statement.text().replace("$2", "pg_catalog.sha256($2)"), &self.0);
        let ours = Begun::Ours(Ours { key: key.to_owned() });
        // The reservation expires at once, so a commit without `keep` leaves the key free.
        if transaction.query_opt(&sql(RESERVE), &[&key, &payload, &0.0]).await?.is_some() {
            return Ok(ours);
        }

        let Some(stored) = transaction.query_opt(&sql(LOOK_UP), &[&key, &payload]).await? else {
            let replaced = transaction.query_one(&sql(REPLACE), &[&key, &payload, &0.0]).await?;
            return Ok(if replaced.try_get("is_ours")? { ours } else { Begun::InProgress });
        };
        Ok(match stored.try_get("answer")? {
            "repeated" => Begun::Repeated(stored.try_get("result")?),
            "not_kept" => Begun::Repeated(Vec::new()),
            "other_payload" => Begun::OtherPayload,
            _ => Begun::InProgress,
        })
    }

    /// Stores the result as part of this transaction, and keeps it for `span` from now, by the server's clock. With
    /// `Duration::MAX`, it keeps the result for good.
    ///
    /// It fails and aborts the transaction if `ours` comes from another one, or from a savepoint that was rolled back.
    ///
    /// # Cancel safety
    /// The same as for [`begin`](Self::begin).
    pub async fn keep(
        &self,
        transaction: &Transaction<'_>,
        ours: Ours,
        result: &[u8],
        span: Duration,
    ) -> PgResult<Result<(), TooLong>> {
        if result.len() > MAX_CELL_BYTES {
            return Ok(Err(TooLong { bytes: result.len() }));
        }

        let seconds = (span != Duration::MAX).then_some(span.as_secs_f64());
        let kept = transaction.query_opt(&in_table(&KEEP.text(), &self.0), &[&ours.key, &result, &seconds]).await?;
        let should_clean: Option<bool> = kept.map_or(Ok(None), |row| row.try_get("should_clean"))?;
        if should_clean.is_none() {
            let message = "this transaction has not reserved the key, so its result is not stored; call `begin` in it";
            raise(transaction, "invalid_transaction_state", message).await?;
        }
        Ok(Ok(()))
    }

    /// Deletes the keys whose results have expired, and returns how many there were.
    ///
    /// # Cancel safety
    /// It is safe to repeat the call.
    pub async fn clean<C: GenericClient>(&self, client: &C) -> PgResult<u64> {
        client.execute(&format!("DELETE FROM {} WHERE kept_until <= statement_timestamp()", self.0), &[]).await
    }
}

impl fmt::Display for TooLong {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the result has {} bytes, but the limit is {MAX_CELL_BYTES}", self.bytes)
    }
}

impl std::error::Error for TooLong {}
