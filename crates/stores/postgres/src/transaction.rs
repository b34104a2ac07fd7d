//! Locks inside your own transaction: they end with it, by commit or rollback, and however the client dies.
//!
//! If the protected data are in the same database, you need nothing else: no TTL, no fence, no table of Fencepost. You
//! lend the transaction to the lock and use it through the lock; nothing stays on its connection. Such a lock and a
//! lock of the store do not exclude each other, also if they have the same name.
//!
//! ```no_run
//! # async fn example(client: &mut tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
//! # mod fencepost {
//! #     pub use fencepost_core::{limits::Wait, name::{LockName, Namespace}};
//! #     pub mod stores { pub use fencepost_postgres as postgres; }
//! # }
//! use fencepost::stores::postgres::transaction::{self, RowWait};
//! use fencepost::{LockName, Namespace, Wait};
//!
//! let mut transaction = client.transaction().await?;
//! // One row, which the database locks anyway when it is written.
//! let orders = "SELECT state FROM orders WHERE id = $1";
//! let order = transaction::row(&mut transaction, orders, &[&1001_i64], RowWait::No).await?.into_result()?;
//! println!("{:?}", order.rows());
//! order.execute("UPDATE orders SET state = 'shipped' WHERE id = $1", &[&1001_i64]).await?;
//! // Or a name that stands for more than one row.
//! let namespace = Namespace::default();
//! let name = LockName::new("stock/recount")?;
//! let held = transaction::xact(&mut transaction, &namespace, &name, Wait::Once).await?.into_result()?;
//! held.execute("UPDATE stock SET counted = actual", &[]).await?;
//! transaction.commit().await?; // both locks end here
//! # Ok(())
//! # }
//! ```
//!
//! # With `sqlx` or another client
//!
//! With `sqlx`, call `fencepost::sqlx::transaction_lock`, which takes the same locks as [`xact`]. With another client,
//! send [`TRY_XACT`] with [`advisory_key`] inside the transaction, and read its one column. For a row, send [`row_sql`]
//! below a savepoint, since a busy row is an error of SQLSTATE `55P03`.
//!
//! # Design
//!
//! **The server never waits for these locks; the client tries again.** If the caller drops the future, a statement that
//! waits would stay on the borrowed connection, and delay its next statement. Rejected:
//! `pg_advisory_xact_lock`, although it is first come, first served and wakes at once.

use std::{fmt, ops::Deref, time::Duration};

use fencepost_core::{
    advisory,
    backoff::Backoff,
    claim::{Attempt, Contention},
    clock::{self, BootClock, Clock},
    error::{Applied, Error, ErrorKind, Operation},
    limits::Wait,
    name::{LockName, Namespace},
    owner::Owner,
};
use tokio_postgres::{
    Row, Transaction,
    error::SqlState,
    types::{FromSqlOwned, Type},
};

use crate::{
    failure::{self, Failure},
    session::Parameter,
    wire::{has_tag, tag_from, tagged},
};

/// Tries to take the advisory lock `$1` until the transaction ends. [`XactAnswer::read`] reads its one column:
///
/// `taken`, `busy`, `ours` (this session already has the lock, and would get it twice), or `standby` (the server is a
/// standby, where the lock excludes nobody).
pub const TRY_XACT: &str = include_str!("sql/try_xact.sql");

/// The 64-bit key of a name: the first eight bytes, most significant first, of SHA-256 over namespace, a zero byte and
/// name.
///
/// Neither can contain a zero byte, so the text is unambiguous. All programs of one database share the keys: the same
/// key of another program is the same lock. Among a million names, the odds that two have the same key are one to forty
/// million. Then they exclude each other, and nothing worse happens.
pub fn advisory_key(namespace: &Namespace, name: &LockName) -> i64 {
    advisory::key(namespace, name)
}

/// What [`TRY_XACT`] found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "another session may hold the lock"]
pub enum XactAnswer {
    /// The transaction holds the lock until it ends.
    Taken,
    /// Another session holds it.
    Busy,
}

impl XactAnswer {
    /// Reads the answer to [`TRY_XACT`].
    ///
    /// # Errors
    /// [`ErrorKind::Misconfigured`] on a standby; [`ErrorKind::InvalidInput`] when this session has the lock already.
    pub fn read(answer: &str) -> Result<Self, Error> {
        let failure = match answer {
            "taken" => return Ok(Self::Taken),
            "busy" => return Ok(Self::Busy),
            "standby" => failure::standby("this server"),
            "ours" => Failure::new(ErrorKind::InvalidInput, Applied::No, "this session already holds the lock")
                .advise("acquire the lock only once; it lasts until the transaction ends"),
            _ => failure::unexpected_answer(),
        };
        Err(failure.error(Operation::Claim, None))
    }
}

/// A lock that lasts until the transaction ends. The transaction is used through it.
#[must_use = "the lock lasts until the transaction ends, whether this is kept or not"]
pub struct Held<'a, 'c> {
    transaction: &'a mut Transaction<'c>,
    rows: Vec<Row>,
}

impl Held<'_, '_> {
    /// The rows that were locked; none for an advisory lock.
    pub fn rows(&self) -> &[Row] {
        &self.rows
    }
}

impl fmt::Debug for Held<'_, '_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Held").field("rows", &self.rows.len()).finish_non_exhaustive()
    }
}

impl<'c> Deref for Held<'_, 'c> {
    type Target = Transaction<'c>;

    fn deref(&self) -> &Transaction<'c> {
        self.transaction
    }
}

/// Takes the lock of a name until the transaction ends.
///
/// It never waits inside the server: a statement that waits for an advisory lock keeps its place in the server's queue
/// when the client gives up, holds back vacuum, and can report a timeout of a lock that was granted. So the client
/// tries again every few milliseconds, and waiters get the lock in no particular order.
///
/// Use the isolation level `READ COMMITTED`, or `SERIALIZABLE` in all holders. At `REPEATABLE READ`, the transaction
/// takes its snapshot before it has the lock, and does not see what the last holder wrote.
///
/// # Errors
/// A busy lock is no error. [`ErrorKind::InvalidInput`] when this session has it already, or the transaction has
/// failed before; [`ErrorKind::Misconfigured`] on a standby; [`ErrorKind::Unavailable`] when the connection broke.
///
/// # Cancel safety
/// Safe: a lock that was granted all the same ends with the transaction.
pub async fn xact<'a, 'c>(
    transaction: &'a mut Transaction<'c>,
    namespace: &Namespace,
    name: &LockName,
    wait: impl Into<Wait>,
) -> Result<Attempt<Held<'a, 'c>>, Error> {
    let key = advisory_key(namespace, name);
    let mut retries = Retries::new(wait.into());
    let answer: Option<String> = try_key(transaction, TRY_XACT, key, name).await?;
    let mut is_taken =
        XactAnswer::read(&answer.unwrap_or_default()).map_err(|error| error.on_lock(name))? == XactAnswer::Taken;
    while !is_taken {
        if !retries.pause().await {
            return Ok(Attempt::Busy(Contention::default()));
        }
        // Without the checks of the first try, which read all locks of the server.
        is_taken = try_key(transaction, "SELECT pg_catalog.pg_try_advisory_xact_lock($1)", key, name).await?;
    }
    Ok(Attempt::Acquired(Held { transaction, rows: Vec::new() }))
}

/// Sends one try. Its reply must repeat a random tag (O2).
async fn try_key<T: FromSqlOwned>(
    transaction: &Transaction<'_>,
    text: &str,
    key: i64,
    name: &LockName,
) -> Result<T, Error> {
    let failed = |error| failed(&error, Some(name));
    let tag = tag_from(Owner::random()?);
    let rows = transaction.query_typed(&tagged(text, 1), &[(&key, Type::INT8), (&tag, Type::INT8)]).await;
    match &rows.map_err(failed)?[..] {
        [row] if has_tag(row, tag) => row.try_get(0).map_err(failed),
        _ => Err(failure::stray_reply().error(Operation::Claim, Some(name)).advise("close this connection")),
    }
}

/// What to do about a row that another transaction has locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowWait {
    /// Report the row as busy.
    No,
    /// Skip the row, and report busy if no row is left. For queues, where any row will do.
    Skip,
    /// Try again for at most this long.
    AtMost(Duration),
}

/// The statement that locks what `select` finds, without waiting.
pub fn row_sql(select: &str, wait: RowWait) -> String {
    // On a line of its own, since `select` may end in a comment.
    format!("{select}\nFOR UPDATE {}", if wait == RowWait::Skip { "SKIP LOCKED" } else { "NOWAIT" })
}

/// Locks the rows that `select` finds until the transaction ends, and returns them. `select` is a statement that `FOR
/// UPDATE` can follow.
///
/// The transaction stays usable when a row is busy: the try is made below a savepoint.
///
/// # Errors
/// A busy row is no error. [`ErrorKind::InvalidInput`] when the transaction has failed before, or the
/// parameters do not fit; otherwise the server's error for the statement.
///
/// # Cancel safety
/// The savepoint may be left behind, and ends with the transaction.
pub async fn row<'a, 'c>(
    transaction: &'a mut Transaction<'c>,
    select: &str,
    with: &[Parameter<'_>],
    wait: RowWait,
) -> Result<Attempt<Held<'a, 'c>>, Error> {
    let text = row_sql(select, wait);
    let mut retries = Retries::new(match wait {
        RowWait::No | RowWait::Skip => Wait::Once,
        RowWait::AtMost(span) => Wait::from(span),
    });

    // A rollback keeps its savepoint, so all tries share one. Nested ones would each get a transaction id.
    let savepoint = transaction.savepoint("fencepost_row").await.map_err(|error| failed(&error, None))?;
    let rows = loop {
        match savepoint.query(&text, with).await {
            Ok(rows) => break Some(rows).filter(|rows| wait != RowWait::Skip || !rows.is_empty()),
            Err(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => {
                savepoint.batch_execute("ROLLBACK TO fencepost_row").await.map_err(|error| failed(&error, None))?;
                if !retries.pause().await {
                    break None;
                }
            }
            Err(error) => return Err(select_failed(error)),
        }
    };
    savepoint.commit().await.map_err(|error| failed(&error, None))?;
    Ok(rows.map_or_else(|| Attempt::Busy(Contention::default()), |rows| Attempt::Acquired(Held { transaction, rows })))
}

/// The statement and its parameters are the caller's, so most failures are its mistakes.
fn select_failed(error: tokio_postgres::Error) -> Error {
    if error.code() == Some(&SqlState::UNDEFINED_TABLE) || error.code() == Some(&SqlState::UNDEFINED_FUNCTION) {
        return failed(&error, None).advise("check the names in your statement");
    }
    // Only the text tells these errors of the driver from a broken connection.
    let message = error.to_string();
    if error.as_db_error().is_none() && message.contains("parameter") {
        let message = "the parameters do not fit the statement";
        return Error::new(ErrorKind::InvalidInput, Operation::Claim, message).not_applied().caused_by(error);
    }
    failed(&error, None)
}

fn failed(error: &tokio_postgres::Error, name: Option<&LockName>) -> Error {
    failure::answered(error).error(Operation::Claim, name)
}

/// The pauses between the tries, until the wait timeout has expired.
struct Retries {
    wait: Wait,
    since: clock::Moment,
    backoff: Backoff,
}

impl Retries {
    fn new(wait: Wait) -> Self {
        let backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(50));
        Self { wait, since: BootClock.now(), backoff }
    }

    /// Pauses before another try. False if the wait timeout has expired.
    async fn pause(&mut self) -> bool {
        let pause = match self.wait.left_after(BootClock.now().since(self.since)) {
            Wait::Once => return false,
            Wait::Forever => self.backoff.pause(),
            Wait::AtMost(left) => self.backoff.pause().min(left),
        };
        clock::sleep(&BootClock, pause).await;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clause_that_locks_a_row_has_a_line_of_its_own() {
        assert_eq!(row_sql("SELECT 1 FROM t", RowWait::Skip), "SELECT 1 FROM t\nFOR UPDATE SKIP LOCKED");
    }

    /// The keys must never change, since other versions and other programs compute them too.
    #[test]
    fn c3_keys_of_names_are_golden() {
        let key = |namespace: &str, name: &str| {
            advisory_key(&Namespace::new(namespace).unwrap(), &LockName::new(name).unwrap())
        };
        for (namespace, name, expected) in [
            ("fencepost", "a", 2_061_527_955_741_173_310),
            ("fencepost", "orders/1001", -1_201_082_539_711_879_728),
            ("shop", "orders/1001", 919_789_565_490_099_473),
            ("fencepost", "이름", -3_477_445_280_292_100_049),
        ] {
            assert_eq!(key(namespace, name), expected, "{namespace} {name}");
        }
        // The border between namespace and name counts.
        assert_ne!(key("ab", "c"), key("a", "bc"));
        // Some of these have the same `hashtext` in PostgreSQL, which has 32 bits.
        let keys: std::collections::HashSet<_> =
            (0..100_000).map(|number| key("fencepost", &format!("{number}"))).collect();
        assert_eq!(keys.len(), 100_000);
    }
}
