//! Locks that last until your own transaction ends, whether it commits, rolls back or loses its connection.
//!
//! Use them when all the protected work fits into one PostgreSQL transaction, because you then need no TTL, no fence
//! and none of Fencepost's tables. [`row`] locks the rows of a query, and [`xact`] locks a name. These locks are
//! separate from those that you take through `Locks`, so the two never exclude each other, whatever their names.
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
//!
//! // Lock one row, and fail if another transaction has it.
//! let orders = "SELECT state FROM orders WHERE id = $1";
//! let order = transaction::row(&mut transaction, orders, &[&1001_i64], RowWait::No).await?.into_result()?;
//! println!("{:?}", order.rows());
//! order.execute("UPDATE orders SET state = 'shipped' WHERE id = $1", &[&1001_i64]).await?;
//!
//! // Or lock a name, which can stand for any number of rows.
//! let namespace = Namespace::default();
//! let name = LockName::new("stock/recount")?;
//! let held = transaction::xact(&mut transaction, &namespace, &name, Wait::Once).await?.into_result()?;
//! held.execute("UPDATE stock SET counted = actual", &[]).await?;
//! transaction.commit().await?; // both locks end here
//! # Ok(())
//! # }
//! ```
//!
//! # With `sqlx` or another driver
//!
//! With `sqlx`, call `fencepost::sqlx::transaction_lock`, which takes the same locks as [`xact`]. With another driver,
//! send [`TRY_XACT`] with the [`advisory_key`] inside your transaction. To lock rows, send [`row_sql`] after a
//! savepoint, because a busy row raises SQLSTATE `55P03`, which would otherwise abort the transaction.

// # Design
//
// **The server never waits for these locks; the client tries again.** If the caller drops the future, a statement that
// waits would stay on the borrowed connection, and delay its next statement. It would also keep its place in the
// server's queue, hold back vacuum, and could report a timeout for a lock that was granted. Rejected:
// `pg_advisory_xact_lock`, although it is first come, first served and wakes at once.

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

/// The SQL with which any driver can try to take the lock of [`xact`]. Bind the [`advisory_key`] to `$1`.
///
/// It returns one text column, which you pass to [`XactAnswer::read`]. The value is `taken`, `busy`, `ours` if this
/// session already holds the lock, `snapshot` at `REPEATABLE READ`, or `standby` if the server is a standby, where the
/// lock would exclude nobody.
pub const TRY_XACT: &str = include_str!("sql/try_xact.sql");

/// Returns the key of the advisory lock that [`xact`] takes for `name`, so that other code can take the same lock.
///
/// The key is the first eight bytes, read as big-endian, of the SHA-256 of the namespace, a zero byte and the name. All
/// programs that use a database share its keys. Among a million names, the odds that any two have the same key are
/// about one in forty million, and those two would merely exclude each other.
pub fn advisory_key(namespace: &Namespace, name: &LockName) -> i64 {
    advisory::key(namespace, name)
}

/// Tells you whether [`TRY_XACT`] got the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "another session may hold the lock"]
pub enum XactAnswer {
    /// The transaction holds the lock until it ends.
    Taken,
    /// Another session holds the lock, so don't start the work.
    Busy,
}

impl XactAnswer {
    /// Parses the text that [`TRY_XACT`] returned.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Misconfigured`] on a standby, or with [`ErrorKind::InvalidInput`] if this session
    /// already holds the lock or is at `REPEATABLE READ`. Any unknown text is an error too.
    pub fn read(answer: &str) -> Result<Self, Error> {
        let failure = match answer {
            "taken" => return Ok(Self::Taken),
            "busy" => return Ok(Self::Busy),
            "standby" => failure::standby("this server"),
            "ours" => Failure::new(ErrorKind::InvalidInput, Applied::No, "this session already holds the lock")
                .advise("acquire the lock only once; it lasts until the transaction ends"),
            "snapshot" => {
                let problem = "the transaction's snapshot would hide the writes of the lock's last holder";
                Failure::new(ErrorKind::InvalidInput, Applied::No, problem)
                    .advise("use the isolation level READ COMMITTED")
            }
            _ => failure::unexpected_answer(),
        };
        Err(failure.error(Operation::Claim, None))
    }
}

/// Your transaction while it holds a lock. It dereferences to the [`Transaction`], so run your statements on it.
///
/// Dropping it gives the transaction back, so that you can commit. The lock stays held until the transaction ends.
#[must_use = "the lock lasts until the transaction ends, whether this is kept or not"]
pub struct Held<'a, 'c> {
    transaction: &'a mut Transaction<'c>,
    rows: Vec<Row>,
}

impl Held<'_, '_> {
    /// Returns the rows that [`row`] has locked. The slice is empty for a lock from [`xact`].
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

/// Takes the lock `name` until the transaction ends. The [module's page](self) has an example.
///
/// Use it when the lock stands for more than one row, or for a row that doesn't exist yet. While the lock is busy, the
/// client tries again at least every 50 ms until `wait` is over, so waiters get it in no particular order. If it stays
/// busy, you get `Ok` with [`Attempt::Busy`], so check the result before you start the work.
///
/// Use the isolation level `READ COMMITTED`, or `SERIALIZABLE` in all holders. `REPEATABLE READ` is refused, because
/// the transaction takes its snapshot before it has the lock, and would not see what the last holder wrote.
///
/// # Errors
/// Fails with [`ErrorKind::InvalidInput`] at that level, if this session already holds the lock, or if the transaction
/// has already failed. It fails with [`ErrorKind::Misconfigured`] on a standby, and with [`ErrorKind::Unavailable`] if
/// the connection breaks.
///
/// # Cancel safety
/// If you drop the future, the lock may have been granted, and then it lasts until the transaction ends.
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

/// Tells [`row`] what to do if another transaction has locked one of the rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowWait {
    /// Report busy immediately.
    No,
    /// Skip such rows, and report busy only if no row is left. Use it for a job queue, where any row will do.
    Skip,
    /// Keep trying for up to this long, and then report busy.
    AtMost(Duration),
}

/// Returns `select` with the locking clause that [`row`] adds, so that you can send it with another driver. The
/// statement never waits for a row, so with [`RowWait::AtMost`] you have to retry it yourself.
pub fn row_sql(select: &str, wait: RowWait) -> String {
    // On a line of its own, since `select` may end in a comment.
    format!("{select}\nFOR UPDATE {}", if wait == RowWait::Skip { "SKIP LOCKED" } else { "NOWAIT" })
}

/// Locks the rows that `select` finds until the transaction ends. The [module's page](self) has an example.
///
/// `select` is a query to which `FOR UPDATE` can be appended, and `with` has its parameters. If a row is busy, you get
/// `Ok` with [`Attempt::Busy`], and the transaction stays usable. A query that finds nothing locks nothing, but still
/// counts as acquired unless you pass [`RowWait::Skip`], so check [`Held::rows`].
///
/// # Errors
/// Fails with [`ErrorKind::InvalidInput`] if the transaction has already failed or the parameters don't fit the query.
/// Otherwise you get the server's error for the query.
///
/// # Cancel safety
/// If you drop the future, it may leave a savepoint behind, which ends with the transaction.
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
