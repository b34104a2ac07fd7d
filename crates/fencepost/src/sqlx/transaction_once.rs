//! Work that runs once for its key, inside the user's own PostgreSQL transaction. The statements and the reasons for them
//! are in [`request_sql`].

use std::{collections::BTreeMap, sync::LazyLock, time::Duration};

use fencepost_core::clock::{BootClock, Clock};
use fencepost_patterns::request_sql::{self, DEFAULT_TABLE, checked_table};
use serde::{Serialize, de::DeserializeOwned};
use sha2::{Digest, Sha256};
use sqlx::{
    AssertSqlSafe, Connection, Executor, PgConnection, Postgres, Row,
    postgres::{PgArguments, PgRow},
    query::Query,
};

use super::{
    Error, Refusal,
    savepoint::Savepoint,
    transaction_lock::{self, Turns},
};
use crate::{
    LockName, Ttl, Wait,
    cell::MAX_CELL_BYTES,
    once::{DEFAULT_RETENTION, RETURN_PLAIN_DATA, as_work_of_transaction, encode_readable, payload_bytes},
};

static RESERVE: LazyLock<String> = LazyLock::new(|| request_sql::RESERVE.text());
static LOOK_UP: LazyLock<String> = LazyLock::new(|| request_sql::LOOK_UP.text());
static REPLACE: LazyLock<String> = LazyLock::new(|| request_sql::REPLACE.text());
static KEEP: LazyLock<String> = LazyLock::new(|| request_sql::KEEP.text());

/// Runs work exactly once for `key`, inside your PostgreSQL transaction, and gives every repeated call its result.
///
/// The key and the result commit or roll back together with the work, so no crash, pause or lost reply can repeat it.
/// Use it for a request whose effects are all in this database, and [`Locks::once`](crate::Locks::once) for effects
/// outside it. It needs no store, only the table that [`create_once_table`] creates, where all languages share their keys.
///
/// # Examples
///
/// ```no_run
/// use fencepost::sqlx::{Error, transaction_once};
///
/// async fn order(pool: &sqlx::PgPool, account: i64, key: &str, item: &str) -> Result<i64, Error> {
///     let mut transaction = pool.begin().await?;
///     // Two customers can choose the same key, so the account has to be part of it.
///     let once = transaction_once(&format!("orders/{account}/{key}")).fingerprint(item);
///     let id = once.run(&mut transaction, async |db| {
///         let insert = sqlx::query_scalar("INSERT INTO orders (account, item) VALUES ($1, $2) RETURNING id");
///         Ok::<i64, Error>(insert.bind(account).bind(item).fetch_one(db).await?)
///     })
///     .await?;
///     transaction.commit().await?;
///     Ok(id)
/// }
/// ```
pub fn transaction_once(key: &str) -> TransactionOnce {
    let (key, table) = (key.to_owned(), DEFAULT_TABLE.to_owned());
    TransactionOnce { key, table, fingerprint: None, wait: Wait::Once, keep_for: DEFAULT_RETENTION }
}

/// Creates `fencepost_requests`, the table of [`transaction_once()`], unless it exists.
///
/// Call this in a migration, rather than at each start. If a schema tool ever drops the table, your calls then fail,
/// whereas a new, empty table would let them repeat their work. It logs a warning if an existing table lacks its index.
///
/// # Errors
/// Fails with [`Error::Database`] if the table is missing and cannot be created.
///
/// # Cancel safety
/// It is safe to repeat the call.
pub async fn create_once_table(db: impl Executor<'_, Database = Postgres>) -> Result<(), Error> {
    create_once_table_named(db, DEFAULT_TABLE).await
}

/// Like [`create_once_table`], for the table that you pass to [`TransactionOnce::table`].
///
/// # Errors
/// The same as for [`create_once_table`], and [`Error::Invalid`] if the name is not valid.
///
/// # Cancel safety
/// It is safe to repeat the call.
pub async fn create_once_table_named(db: impl Executor<'_, Database = Postgres>, table: &str) -> Result<(), Error> {
    let table = checked_table(table).map_err(Error::Invalid)?;
    let script = format!("{}; {}", request_sql::CREATE.text(), request_sql::MISSING_INDEX.text());
    for row in db.fetch_all(in_table(&script, &table)).await? {
        tracing::warn!("{}", row.try_get::<&str, _>("warning")?);
    }
    Ok(())
}

/// The options of one call of [`transaction_once()`].
#[derive(Clone, Debug)]
#[must_use = "nothing happens before `run`"]
pub struct TransactionOnce {
    key: String,
    table: String,
    fingerprint: Option<[u8; 32]>,
    wait: Wait,
    keep_for: Duration,
}

/// What the table says about a key, once nobody else is working on it.
enum Begun {
    Ours,
    Repeated(Vec<u8>),
}

impl TransactionOnce {
    /// Ties the key to the request's payload, so that a later call with another one gets [`Refusal::OtherPayload`]. A call
    /// without a payload is never compared. The table keeps only a SHA-256 hash.
    pub fn fingerprint(mut self, payload: impl AsRef<[u8]>) -> Self {
        self.fingerprint = Some(Sha256::digest(payload).into());
        self
    }

    /// Like [`fingerprint`](Self::fingerprint), for a payload that is a value, such as a parsed request. Values with the
    /// same JSON are the same payload in every language, whatever the order of their keys.
    ///
    /// A `HashSet` has a random order, so the same set would be another payload at each retry. Use a `BTreeSet`.
    ///
    /// # Errors
    /// Fails with [`Error::Invalid`] if the value cannot be written as JSON.
    pub fn fingerprint_json<T: Serialize + ?Sized>(self, payload: &T) -> Result<Self, Error> {
        Ok(payload_bytes(payload).map_err(invalid)?.into_iter().fold(self, Self::fingerprint))
    }

    /// Sets how long to wait for another transaction that is doing the work. By default the call doesn't wait, and it
    /// never does above the isolation level `READ COMMITTED`, where it could not see the result.
    pub fn wait(mut self, limit: impl Into<Wait>) -> Self {
        self.wait = limit.into();
        self
    }

    /// Sets how long the result is kept, from 10 ms to 365 days, or with `Duration::MAX`, for good. The default is 24 hours.
    /// After that, the key does the work again, so choose longer than your clients keep retrying.
    pub fn keep_for(mut self, span: Duration) -> Self {
        self.keep_for = span;
        self
    }

    /// Keeps the key in `table`, which can be `TABLE` or `SCHEMA.TABLE`, instead of `fencepost_requests`.
    pub fn table(mut self, table: &str) -> Self {
        table.clone_into(&mut self.table);
        self
    }

    /// Runs `work` in the open transaction of `db`, unless it has been done for this key, and returns its result.
    ///
    /// Nothing is final until you commit, so answer your client only after that. If the commit gets no reply, repeat the
    /// whole transaction, which either finds the result or does the work.
    ///
    /// If the work fails, its writes are rolled back and the key is free, while your transaction can go on. To store a
    /// failure, such as a declined card, make it part of `T`. A result that JSON cannot hold, or that is longer than
    /// [`MAX_CELL_BYTES`], is returned with a warning, and later calls get [`Refusal::ResultNotKept`].
    ///
    /// # Errors
    /// Returns the error of `work`, or one of these:
    /// - [`Error::Refused`] if the call may neither do the work nor have its result. It has the HTTP status to send.
    /// - [`Error::InvalidKey`] if the key is empty, too long, or has a control character.
    /// - [`Error::Invalid`] if an option is not valid, the table is missing, or `sqlx` has begun no transaction. You also
    ///   get it if the stored result is not a `T`, or if the work has caught a database error or ended the transaction.
    /// - [`Error::Database`] for other failures of the database.
    ///
    /// # Cancel safety
    /// If you drop the future, the work is rolled back before the connection's next statement, and your transaction can go
    /// on. A call that was waiting keeps the connection busy for little more than the server's `deadlock_timeout`.
    ///
    /// The work must not roll back to a savepoint from before the call. That fails the transaction when the work ends, but
    /// a call that is dropped before then cannot notice it, and may roll back further.
    pub async fn run<T: Serialize + DeserializeOwned, E: From<Error>>(
        self,
        db: &mut PgConnection,
        work: impl AsyncFnOnce(&mut PgConnection) -> Result<T, E>,
    ) -> Result<T, E> {
        let call = self.checked(db)?;
        let savepoint = Savepoint::begin(db).await.map_err(Error::from)?;
        let outcome = match call.begin(savepoint.db).await {
            Ok(Begun::Ours) => call.work_and_keep(savepoint.db, work).await,
            Ok(Begun::Repeated(stored)) => {
                savepoint.roll_back().await.map_err(Error::from)?; // which frees the key's advisory lock
                return Ok(call.decode(&stored)?);
            }
            Err(error) => Err(error.into()),
        };

        if outcome.is_ok() {
            savepoint.release().await.map_err(Error::from)?;
        } else {
            let _ = savepoint.roll_back().await; // if that fails, the transaction cannot commit
        }
        outcome
    }

    fn checked(self, db: &PgConnection) -> Result<Call, Error> {
        let key = LockName::called("key", &self.key).map_err(Error::InvalidKey)?;
        let table = checked_table(&self.table).map_err(Error::Invalid)?;
        let seconds = match self.keep_for {
            Duration::MAX => None,
            span => Some(Ttl::called("time to keep the result", span).map_err(invalid)?.get().as_secs_f64()),
        };
        if !db.is_in_transaction() {
            let message = "no transaction is open that sqlx knows of, so the work has not run; call `begin` first";
            return Err(Error::Invalid(message.to_owned()));
        }
        Ok(Call { key, table, fingerprint: self.fingerprint, wait: self.wait, seconds })
    }
}

/// A call whose options are valid.
struct Call {
    key: LockName,
    /// In quotes.
    table: String,
    fingerprint: Option<[u8; 32]>,
    wait: Wait,
    /// `None` keeps the key for good.
    seconds: Option<f64>,
}

impl Call {
    async fn begin(&self, db: &mut PgConnection) -> Result<Begun, Error> {
        let began = BootClock.now();
        let reserve = self.query(&RESERVE).bind(self.fingerprint).bind(self.seconds);
        if reserve.fetch_optional(&mut *db).await.map_err(|error| self.explain(error))?.is_some() {
            return Ok(Begun::Ours);
        }
        for may_wait in [true, false] {
            if let Some(stored) = self.query(&LOOK_UP).bind(self.fingerprint).fetch_optional(&mut *db).await? {
                return read_stored(&stored).map(Begun::Repeated);
            }
            let replaced = self.query(&REPLACE).bind(self.fingerprint).bind(self.seconds).fetch_one(&mut *db).await?;
            if replaced.try_get("is_ours")? {
                return Ok(Begun::Ours);
            }
            if may_wait {
                let left = self.wait.left_after(BootClock.now().since(began));
                self.wait_for(db, replaced.try_get("wait_for")?, left).await?;
            }
        }
        Err(Error::Refused(Refusal::InProgress))
    }

    /// Waits until the transaction that holds the advisory lock `lock` has ended.
    async fn wait_for(&self, db: &mut PgConnection, lock: Option<String>, left: Wait) -> Result<(), Error> {
        let Some(lock) = lock.and_then(|lock| lock.parse().ok()).filter(|_| left != Wait::Once) else {
            return Err(Error::Refused(Refusal::InProgress));
        };
        match transaction_lock::take(db, BTreeMap::from([(lock, self.key.clone())]), left, Turns::Short).await {
            Err(Error::Busy(_)) => Err(Error::Refused(Refusal::InProgress)),
            waited => waited,
        }
    }

    async fn work_and_keep<T: Serialize + DeserializeOwned, E: From<Error>>(
        &self,
        db: &mut PgConnection,
        work: impl AsyncFnOnce(&mut PgConnection) -> Result<T, E>,
    ) -> Result<T, E> {
        let done = as_work_of_transaction(work(db)).await?;
        self.keep(db, self.encode(&done)).await?;
        Ok(done)
    }

    async fn keep(&self, db: &mut PgConnection, result: Option<Vec<u8>>) -> Result<(), Error> {
        let keep = self.query(&KEEP).bind(result).bind(self.seconds);
        let kept = keep.fetch_optional(&mut *db).await.map_err(|error| self.explain(error))?;
        let Some(should_clean) = kept.map_or(Ok(None), |row| row.try_get("should_clean"))? else {
            let message = "the work has ended the transaction, so its result is not stored; if it has committed, later \
                           calls are refused rather than repeat it; leave the commit to the caller";
            return Err(Error::Invalid(message.to_owned()));
        };
        if should_clean {
            self.clean(db).await?;
        }
        Ok(())
    }

    /// Fails only if the transaction is lost.
    async fn clean(&self, db: &mut PgConnection) -> Result<(), Error> {
        let script = format!("SAVEPOINT fencepost_clean; {}; RELEASE fencepost_clean", request_sql::CLEAN.text());
        if let Err(error) = db.execute(in_table(&script, &self.table)).await {
            db.execute("ROLLBACK TO fencepost_clean; RELEASE fencepost_clean").await?;
            tracing::warn!(%error, "expired keys stay in {} for now", self.table);
        }
        Ok(())
    }

    /// Returns a shared statement, with the key as its first parameter.
    fn query(&self, statement: &str) -> Query<'static, Postgres, PgArguments> {
        sqlx::query(in_table(statement, &self.table)).bind(self.key.as_str())
    }

    /// Returns `None`, with a warning, for a result that cannot be stored.
    fn encode<T: Serialize + DeserializeOwned>(&self, result: &T) -> Option<Vec<u8>> {
        let why = match encode_readable(result) {
            Ok(json) if json.get().len() <= MAX_CELL_BYTES => return Some(json.get().into()),
            Ok(json) => format!("it has {} bytes, and the limit is {MAX_CELL_BYTES}", json.get().len()),
            Err(error) => error.to_string(),
        };
        let key = self.key.masked();
        let problem = "the work is done, but its result cannot be stored, so a repeated request gets none";
        tracing::warn!(%key, "{problem}: {why}; {RETURN_PLAIN_DATA}");
        None
    }

    fn decode<T: DeserializeOwned>(&self, stored: &[u8]) -> Result<T, Error> {
        serde_json::from_slice(stored).map_err(|_| {
            let key = self.key.masked();
            Error::Invalid(format!(
                "the work of {key} is done, but its stored result is not of the type that this call returns; ask for \
                 the type that the first call had"
            ))
        })
    }

    fn explain(&self, error: sqlx::Error) -> Error {
        Error::Invalid(match error.as_database_error().and_then(|reply| reply.code()).as_deref() {
            Some("42P01" | "3F000") => format!(
                "the table {} does not exist, so the work has not run; call `create_once_table` in a migration",
                self.table
            ),
            Some("25P02") => "the work has caught a database error, so it is rolled back, and the key is free; return \
                              such errors from the work, or catch them around a nested `begin`"
                .to_owned(),
            _ => return error.into(),
        })
    }
}

/// Returns the result in a row of `look_up.sql`, or the refusal.
fn read_stored(row: &PgRow) -> Result<Vec<u8>, Error> {
    match row.try_get("answer")? {
        "repeated" => Ok(row.try_get("result")?),
        "other_payload" => Err(Error::Refused(Refusal::OtherPayload)),
        "not_kept" => Err(Error::Refused(Refusal::ResultNotKept)),
        _ => {
            let message = "this call is inside the work of its own key, so it has not run; give it another key";
            Err(Error::Invalid(message.to_owned()))
        }
    }
}

/// `table` has passed [`checked_table`].
fn in_table(statement: &str, table: &str) -> AssertSqlSafe<String> {
    AssertSqlSafe(statement.replace("{table}", table))
}

fn invalid(error: crate::Error) -> Error {
    Error::Invalid(error.to_string())
}
