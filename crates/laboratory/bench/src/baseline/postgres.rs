//! The baseline of PostgreSQL: prepared statements on the same rows, on one connection. In session mode, it is also a
//! bare advisory lock.

use std::{sync::Arc, time::Duration};

use fencepost::{Error, ErrorKind, LockName, Namespace, error::Operation, lock::Owner, url::StoreUrl};
use fencepost_postgres::{
    internal::{BarePostgres, Mode},
    transaction::advisory_key,
};
use tokio_postgres::{Client, error::SqlState};

use crate::{
    baseline::{Baseline, CONFIRMED, Commands, HAND_OVER, Measured, THROUGHPUT},
    samples::now,
};

/// A value of the size of a claimant.
const CLAIMANT: &str = r#"{"host":"localhost","pid":12345,"user":"somebody"}"#;

/// Opens a connection for each bare operation.
pub(super) async fn open(url: StoreUrl, namespace: &Namespace) -> Result<Baseline, Error> {
    let by_scheme = url.scheme() == "postgres+session";
    let server = BarePostgres::from_url(url)?;
    // Outside the locks' namespace, so that no listing shows the row as a lock.
    let namespace = Namespace::new(format!("{namespace}/floor"))?;
    let mut cycles = vec![rows(&server, namespace.to_string()).await?, guarded(&server, namespace.to_string()).await?];
    let hand_over = hand_over(&server, namespace.to_string()).await?;
    if by_scheme || server.config().mode == Mode::Session {
        cycles.insert(0, advisory_lock(&server, namespace).await?);
    }

    let admin = Arc::new(connect(&server).await?);
    let ask = admin.prepare("SELECT 1").await.map_err(failed)?;

    // Counts the statements of locks. The extension `pg_stat_statements` may be missing, or the user may lack the
    // permission to read it.
    let count = format!(
        "SELECT coalesce(sum(calls), 0)::bigint, coalesce(sum(wal_records), 0)::bigint FROM pg_stat_statements \
         WHERE query ~ '^(/[*].*?[*]/ )?(SELECT|WITH request)' AND query LIKE '%{0}.%(%' \
         OR query LIKE '%UPDATE {0}.locks%RETURNING k.fence, $%'",
        server.config().schema
    );
    let count = admin.prepare(&count).await.ok();
    let message = {
        let admin = admin.clone();
        Measured::new("one round trip (SELECT 1), same kind of connection", async move |_, until, samples| {
            samples.fill(until, async || admin.query(&ask, &[]).await.map(drop).map_err(failed)).await
        })
    };

    // The server publishes a connection's own statistics only about once a second. The extension counts at once.
    let commands = async move || {
        let Some(count) = &count else { return Ok(None) };
        let row = admin.query_one(count, &[]).await.map_err(failed)?;
        let number = |place| row.get::<_, i64>(place).unsigned_abs();
        Ok(Some(Commands { scripts: number(0), all: number(1) }))
    };

    Ok(Baseline {
        hand_over,
        counted: ["statements", "records in the log"],
        uncounted: "no statements counted: the database has no extension pg_stat_statements",
        ..Baseline::new(cycles, message.time_at_most(HAND_OVER), commands)
    })
}

/// One upsert and one update of a row like that of a lock.
async fn rows(server: &BarePostgres, namespace: String) -> Result<Measured, Error> {
    let table = format!("{}.locks", server.config().schema);
    let take = format!(
        "INSERT INTO {table} AS l (namespace, name, fence, owner, ttl, expires_at, since, claimant) \
         VALUES ($1, $2, 1, $3, 30000, clock_timestamp() + interval '30 s', clock_timestamp(), $4) \
         ON CONFLICT (namespace, name) DO UPDATE SET fence = l.fence + 1, owner = excluded.owner, \
         ttl = excluded.ttl, expires_at = excluded.expires_at, since = excluded.since, \
         claimant = excluded.claimant WHERE l.owner IS NULL RETURNING fence"
    );
    let release = format!(
        "UPDATE {table} SET owner = NULL, ttl = NULL, expires_at = NULL, claimant = NULL \
         WHERE namespace = $1 AND name = $2 AND owner = $3"
    );
    statements("one upsert and one update, prepared, same kind of connection", server, namespace, [take, release]).await
}

/// Two updates with the conditions that a lock needs: they overtake no waiter and no reader (W3), a repeated claim gets
/// the same result, and the fence rises after a failover too (F1). [`rows`] has its turn first, and inserts the row.
async fn guarded(server: &BarePostgres, namespace: String) -> Result<Measured, Error> {
    let schema = &server.config().schema;
    let take = format!(
        "UPDATE {schema}.locks AS l \
         SET fence = CASE WHEN owner IS NULL THEN greatest(fence, s.epoch, s.floor) + 1 ELSE fence END, owner = $3, \
         ttl = 30000, expires_at = clock_timestamp() + interval '30 s', since = clock_timestamp(), claimant = $4 \
         FROM {schema}.state AS s WHERE namespace = $1 AND name = $2 AND s.started = pg_postmaster_start_time() \
         AND (owner IS NULL AND waiters = 0 AND readers = 0 OR owner = $3 AND expires_at > clock_timestamp()) \
         RETURNING fence"
    );
    let release = format!(
        "UPDATE {schema}.locks SET owner = NULL, ttl = NULL, expires_at = NULL, claimant = NULL \
         WHERE namespace = $1 AND name = $2 AND owner = $3 AND waiters = 0 AND expires_at > clock_timestamp()"
    );
    statements("two updates with the conditions of a lock", server, namespace, [take, release]).await
}

/// Sends both statements, with a new random owner token each time and a timeout for each reply.
async fn statements(
    what: &'static str,
    server: &BarePostgres,
    namespace: String,
    [take, release]: [String; 2],
) -> Result<Measured, Error> {
    let client = connect(server).await?;
    let limit = server.config().timeout;
    let take = client.prepare(&take).await.map_err(failed)?;
    let release = client.prepare(&release).await.map_err(failed)?;

    let rows = Measured::new(what, async move |name, until, samples| {
        let statements = async || {
            let owner = Owner::random()?;
            let owner = owner.as_bytes().as_slice();
            in_time(limit, client.query_one(&take, &[&namespace, &name, &owner, &CLAIMANT])).await?;
            in_time(limit, client.execute(&release, &[&namespace, &name, &owner])).await.map(drop)
        };
        samples.fill(until, statements).await
    });
    Ok(rows.time_at_most(1.08).throughput_at_least(THROUGHPUT))
}

/// The holder commits with a `NOTIFY`, and then the waiter commits. `None` if no notifications arrive, as behind a
/// pooler.
async fn hand_over(server: &BarePostgres, namespace: String) -> Result<Option<Measured>, Error> {
    let holder = connect(server).await?;
    let (waiter, messages) = server.connect().await?;
    let limit = server.config().timeout;
    let table = format!("{}.locks", server.config().schema);
    let channel = format!("floor_{}", Owner::random()?);
    waiter.batch_execute(&format!("LISTEN {channel}")).await.map_err(failed)?;
    holder.batch_execute(&format!("NOTIFY {channel}")).await.map_err(failed)?;
    if tokio::time::timeout(limit, messages.notified()).await.is_err() {
        return Ok(None);
    }

    let insert = format!("INSERT INTO {table} (namespace, name, fence) VALUES ($1, $2, 0) ON CONFLICT DO NOTHING");
    let update = format!("UPDATE {table} SET since = clock_timestamp() WHERE namespace = $1 AND name = $2");
    let release = holder.prepare(&format!("{update} RETURNING pg_notify('{channel}', '')")).await.map_err(failed)?;
    let confirm = waiter.prepare(&update).await.map_err(failed)?;

    Ok(Some(Measured::new(CONFIRMED, async move |name, until, samples| {
        in_time(limit, holder.execute(&insert, &[&namespace, &name])).await?;
        loop {
            let turn = async {
                messages.notified().await;
                in_time(limit, waiter.execute(&confirm, &[&namespace, &name])).await
            };
            samples.hand_over(in_time(limit, holder.execute(&release, &[&namespace, &name])), turn).await?;
            if now() >= until {
                return Ok(());
            }
        }
    })))
}

async fn in_time<T>(
    limit: Duration,
    statement: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, Error> {
    let late = |_| Error::new(ErrorKind::Unavailable, Operation::Run, "PostgreSQL did not answer in time");
    tokio::time::timeout(limit, statement).await.map_err(late)?.map_err(failed)
}

async fn advisory_lock(server: &BarePostgres, namespace: Namespace) -> Result<Measured, Error> {
    let client = connect(server).await?;
    let lock = client.prepare("SELECT pg_try_advisory_lock($1)").await.map_err(failed)?;
    let unlock = client.prepare("SELECT pg_advisory_unlock($1)").await.map_err(failed)?;
    let what = "pg_try_advisory_lock and pg_advisory_unlock, prepared";
    let advisory = Measured::new(what, async move |name, until, samples| {
        let key = advisory_key(&namespace, &LockName::new(name)?);
        let statements = async || {
            for statement in [&lock, &unlock] {
                client.query(statement, &[&key]).await.map_err(failed)?;
            }
            Ok(())
        };
        samples.fill(until, statements).await
    });
    Ok(advisory.time_at_most(1.08).throughput_at_least(THROUGHPUT))
}

pub(crate) async fn connect(server: &BarePostgres) -> Result<Client, Error> {
    Ok(server.connect().await?.0)
}

pub(crate) fn failed(source: tokio_postgres::Error) -> Error {
    let error = Error::new(ErrorKind::Unavailable, Operation::Run, "the bare statements failed");
    let lacks_tables =
        source.code().is_some_and(|code| [SqlState::UNDEFINED_TABLE, SqlState::INVALID_SCHEMA_NAME].contains(code));
    let error = if lacks_tables { error.advise("run `fencepost migrate` on this store first") } else { error };
    error.caused_by(source)
}
