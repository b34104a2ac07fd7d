//! A lock inside the user's own PostgreSQL transaction.
//!
//! # Design
//!
//! **The server waits, but a long wait takes several requests.** `sqlx` does not cancel the statement of a dropped
//! future, which then blocks the connection for its next user. But each request joins the queue at its end, so equally
//! short ones would starve behind waiters that stay. They therefore grow with the time that the call has waited.
//! Rejected: polling, which serves waiters in no order and leaves the lock idle between two polls.
//!
//! **Each request is one simple query.** So it takes one round trip, needs no prepared statements of a pooler, and
//! leaves no failed transaction behind if the caller drops the future. The text has only numbers of ours in it.
//! Rejected: a savepoint to undo a try at several locks. It needs a second request, which a dropped future never sends.
//!
//! **A plain query tries first where it need not undo a lock,** since the server compiles the block of `lock_wait.sql`
//! for each request. Rejected: Python's try at several locks with session locks. It pays only as a prepared statement.

use std::{collections::BTreeMap, iter, sync::LazyLock, time::Duration};

use fencepost_core::{
    advisory,
    claim::Contention,
    clock::{BootClock, Clock},
    future::boxed,
};
use fencepost_patterns::fenced::postgres::{LOCK_ANSWER, LOCK_ARGUMENTS, LOCK_REFUSAL, LOCK_WAIT};
use sqlx::{Executor, PgConnection, Postgres, QueryBuilder, Row};

use super::Error;
use crate::{LockName, Namespace, Wait, lock::MAX_NAMES};

/// `sqlx` doesn't know of a transaction that began with a BEGIN statement, so the server has to tell, as in `is_outside.sql`.
static REFUSAL: LazyLock<String> = LazyLock::new(|| {
    let is_outside = "pg_catalog.statement_timestamp() OPERATOR(pg_catalog.=) pg_catalog.transaction_timestamp()";
    format!("WHEN {is_outside} THEN 'outside' {}", LOCK_REFUSAL.text())
});
static WAIT: LazyLock<String> = LazyLock::new(|| {
    let arguments = LOCK_ARGUMENTS.text().replace(&LOCK_REFUSAL.text(), &REFUSAL);
    format!("{arguments}; {}; {}", LOCK_WAIT.text(), LOCK_ANSWER.text().replace("$1", "$2"))
});
/// A wait of at most this length is one request, and so keeps its place in the queue.
const SHORT_WAIT: Duration = Duration::from_secs(10);
/// The most that a request asks for.
const LONGEST_WAIT: Duration = Duration::from_secs(60);

/// Takes one lock or several inside your PostgreSQL transaction, and holds them until it ends.
///
/// Choose this when all of the work is one transaction. The locks and your writes end together, whether by commit,
/// rollback or a broken connection, so you need no store, lease or fence. It also works behind PgBouncer.
///
/// A transaction lock **does not exclude a lease** of the same name, so all writers of the data must use transaction
/// locks. Python's `transaction_lock` takes the same ones.
///
/// # Examples
///
/// ```no_run
/// use fencepost::sqlx::{Error, transaction_lock};
/// use std::time::Duration;
///
/// async fn book(pool: &sqlx::PgPool, room: i64, day: &str) -> Result<bool, Error> {
///     let mut transaction = pool.begin().await?;
///     transaction_lock(&mut transaction, format!("rooms/{room}"), Duration::from_secs(5)).await?;
///     let insert = "INSERT INTO bookings SELECT $1, $2
///         WHERE NOT EXISTS (SELECT FROM bookings WHERE room = $1 AND day = $2)";
///     let booked = sqlx::query(insert).bind(room).bind(day).execute(&mut *transaction).await?;
///     transaction.commit().await?;
///     Ok(booked.rows_affected() == 1)
/// }
/// ```
///
/// # Several locks
///
/// Name all the locks that you need in one call, up to [`MAX_NAMES`], because all clients then take them in the same
/// order and cannot deadlock. A transaction can take the same lock twice, and rolling back to a savepoint frees the
/// locks that were taken after it.
///
/// # Fairness
///
/// Waiters queue in the server, and a `wait` of up to 10 seconds keeps its place. A longer one goes to the back of the
/// queue after about two seconds, and then stays for as long as it has already waited, up to a minute each time. No
/// turn lasts longer than half of `statement_timeout`.
///
/// # Errors
/// - [`Error::Busy`] means that `wait` has expired. The transaction has none of the new locks, keeps its settings, and
///   can continue.
/// - [`Error::Invalid`] means that the names are not valid, no transaction is open, or the server is a standby. You
///   also get it at an isolation level above `READ COMMITTED`, which would hide the previous holder's writes from you.
/// - [`Error::Database`] means that the server has aborted the transaction, for example after a deadlock between two
///   calls, or because its lock table is full.
///
/// # Cancel safety
/// This call is cancel safe. The connection stays busy until its [turn in the queue](#fairness) has ended, and the
/// transaction may then have some of the locks. So limit the call with `wait` rather than by dropping it.
pub async fn transaction_lock<Form>(
    db: &mut PgConnection,
    names: impl LockNames<Form>,
    wait: impl Into<Wait>,
) -> Result<(), Error> {
    transaction_lock_in(db, &Namespace::default(), names, wait).await
}

/// Like [`transaction_lock`], but in the given namespace instead of the default one.
///
/// # Errors
/// The same as for [`transaction_lock`].
///
/// # Cancel safety
/// The same as for [`transaction_lock`].
pub async fn transaction_lock_in<Form>(
    db: &mut PgConnection,
    namespace: &Namespace,
    names: impl LockNames<Form>,
    wait: impl Into<Wait>,
) -> Result<(), Error> {
    let locks = by_key(namespace, names.into_names())?;
    boxed(take(db, locks, wait.into(), Turns::Growing)).await
}

/// The names that [`transaction_lock`] accepts: one string, or anything that iterates over strings.
///
/// The compiler infers `Form`, which only keeps those two cases apart.
pub trait LockNames<Form> {
    /// Returns each name.
    fn into_names(self) -> impl Iterator<Item = impl AsRef<str>>;
}

/// The form of [`LockNames`] for a string.
#[derive(Debug)]
pub enum OneName {}

/// The form of [`LockNames`] for a list or an iterator.
#[derive(Debug)]
pub enum ManyNames {}

impl<Name: AsRef<str>> LockNames<OneName> for Name {
    fn into_names(self) -> impl Iterator<Item = impl AsRef<str>> {
        iter::once(self)
    }
}

impl<Names: IntoIterator<Item: AsRef<str>>> LockNames<ManyNames> for Names {
    fn into_names(self) -> impl Iterator<Item = impl AsRef<str>> {
        self.into_iter()
    }
}

/// How long each request of a wait stays in the server's queue.
#[derive(Clone, Copy)]
pub(super) enum Turns {
    /// Long enough to keep a place among the other waiters.
    Growing,
    /// Only long enough for the server to find a deadlock, so that a dropped call soon frees its connection. This suits the
    /// duplicates of a request, whose order doesn't matter.
    Short,
}

pub(super) async fn take(
    db: &mut PgConnection,
    locks: BTreeMap<i64, LockName>,
    wait: Wait,
    turns: Turns,
) -> Result<(), Error> {
    let began = BootClock.now();
    let tries_first = locks.len() == 1 || wait == Wait::Forever;
    let mut query = if tries_first { try_in_turn(&locks) } else { wait_query(&locks, wait, Duration::ZERO, turns) };
    loop {
        let rows = db.fetch_all(QueryBuilder::<Postgres>::new(query).sql()).await?;
        let answer: String = rows.last().ok_or(sqlx::Error::RowNotFound)?.try_get(0)?;
        let waited = BootClock.now().since(began);
        let left = wait.left_after(waited);
        let Some(busy) = read_answer(&answer, &locks)? else { return Ok(()) };
        if left == Wait::Once {
            return Err(Contention { lock: Some(busy), ..Contention::default() }.into_error().into());
        }
        query = wait_query(&locks, left, waited, turns);
    }
}

/// The lock that was busy, if any.
fn read_answer(answer: &str, locks: &BTreeMap<i64, LockName>) -> Result<Option<LockName>, Error> {
    let refusal = match answer {
        "taken" => return Ok(None),
        "outside" => "no transaction is open, so the lock would end at once; call `begin` first",
        "standby" => "the server is a standby, where a lock excludes no writer; connect to the primary",
        "snapshot" => {
            "the transaction's snapshot would hide the writes of the lock's last holder; use the isolation level \
             READ COMMITTED"
        }
        key => match key.parse().ok().and_then(|key| locks.get(&key)) {
            Some(busy) => return Ok(Some(busy.clone())),
            None => "the server's reply belongs to another request; close this connection",
        },
    };
    Err(Error::Invalid(refusal.to_owned()))
}

/// Tries each key in turn, and returns what `lock_answer.sql` does. It keeps the earlier locks if a later one is busy.
fn try_in_turn(locks: &BTreeMap<i64, LockName>) -> String {
    let try_key = |key| format!("WHEN NOT pg_catalog.pg_try_advisory_xact_lock('{key}'::bigint) THEN '{key}' ");
    // Each length is another entry of `pg_stat_statements`. Repeated keys leave 11 lengths, and change no result.
    let tries: String = locks.keys().cycle().take(locks.len().next_power_of_two()).map(try_key).collect();
    format!("SELECT CASE {} {tries}ELSE 'taken' END", *REFUSAL)
}

fn wait_query(locks: &BTreeMap<i64, LockName>, left: Wait, waited: Duration, turns: Turns) -> String {
    let longest = match left {
        Wait::Once => Duration::ZERO,
        Wait::AtMost(span) => span.min(LONGEST_WAIT),
        Wait::Forever => LONGEST_WAIT,
    };
    // Even the first turn is long enough for the server to find a deadlock.
    let (turn, beyond_deadlock_check) = match turns {
        Turns::Growing if longest <= SHORT_WAIT => (longest, "1 s"),
        Turns::Growing => (waited.min(longest), "1 s"),
        Turns::Short => (Duration::ZERO, "100 ms"),
    };
    let keys: Vec<_> = locks.keys().map(i64::to_string).collect();
    let limit = format!(
        "least('{} ms', greatest('{} ms', \
         pg_catalog.current_setting('deadlock_timeout')::interval OPERATOR(pg_catalog.+) '{beyond_deadlock_check}'\
         ))::pg_catalog.text",
        longest.as_micros().div_ceil(1000),
        turn.as_micros().div_ceil(1000)
    );
    WAIT.replace("$1", &limit).replace("$2", &format!("'{{{}}}'", keys.join(",")))
}

/// The locks in the order in which all clients take them.
fn by_key(
    namespace: &Namespace,
    names: impl IntoIterator<Item = impl AsRef<str>>,
) -> Result<BTreeMap<i64, LockName>, Error> {
    let mut locks = BTreeMap::new();
    for name in names {
        let name = LockName::new(name).map_err(|error| Error::Invalid(error.to_string()))?;
        locks.insert(advisory::key(namespace, &name), name);
        if locks.len() > MAX_NAMES {
            return Err(Error::Invalid(format!(
                "the call names more than {MAX_NAMES} locks; use one for all the work"
            )));
        }
    }
    if locks.is_empty() {
        return Err(Error::Invalid("the call names no lock; name at least one".to_owned()));
    }
    Ok(locks)
}
