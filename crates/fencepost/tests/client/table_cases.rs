//! The cases that all four languages pass on PostgreSQL. `tests/database-cases/README.md` explains their format.

use std::time::Duration;

use fencepost::{
    Correctness, ErrorKind, Locks, Namespace,
    clock::{BootClock, Clock, ManualClock},
    sqlx::{Error, Row, fenced, transaction_lock_in},
    stores::postgres::fenced::FencedTable,
};
use fencepost_servers::{ClientLog, Network, PostgresServer};
use serde_json::Value;
use sqlx::{Connection, Executor, PgConnection, PgPool, Postgres, Row as _};
use tokio::time::{sleep, timeout};

use crate::{
    open_on,
    table_faults::{PATIENCE, one_connection},
    tables::{static_sql, take},
};

pub(crate) fn cases() -> Value {
    serde_json::from_str(include_str!("../../../../tests/database-cases/cases.json")).unwrap()
}

pub(crate) fn text(value: &Value) -> &'static str {
    static_sql(value.as_str().unwrap().to_owned())
}

pub(crate) fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

pub(crate) fn texts(value: &Value) -> Vec<&'static str> {
    list(value).iter().map(text).collect()
}

#[derive(Debug)]
pub(crate) enum Failure {
    Thrown,
    TimedOut,
    Call(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Call(error)
    }
}

pub(crate) fn server_with_schema(table: &Value) -> PostgresServer {
    let server = PostgresServer::start();
    server.sql("postgres", &texts(&table["schema"]).join(";"));
    for name in texts(&table["strict"]) {
        server.sql("postgres", &FencedTable::new(name).unwrap().strict().install_statements().join(";"));
    }
    server.sql("postgres", &texts(&table["fill"]).join(";"));
    server
}

/// Ends all sessions, so that they report their counts, and checks that none of them has scanned a filled table.
pub(crate) fn assert_few_rows_read(table: &Value, server: &PostgresServer) {
    server.sql("postgres", text(&table["end_sessions"]));
    let rows: u64 = server.value("postgres", text(&table["rows_read"])).parse().unwrap();
    assert!((1..table["max_rows_read"].as_u64().unwrap()).contains(&rows), "{rows} rows were read");
}

struct Bank {
    table: Value,
    other: PgPool,
    network: Network,
    clock: ManualClock,
    locks: Locks<Correctness>,
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn run_fenced_passes_the_cases_of_all_languages() {
    let table = cases();
    let server = server_with_schema(&table);
    let clock = ManualClock::new();
    let bank = Bank {
        table,
        other: one_connection(&server.url("postgres")).await,
        network: Network::before(server.address()).await.unwrap(),
        locks: open_on("database-cases", &clock).await,
        clock,
    };

    for case in list(&bank.table["fenced"]) {
        let name = text(&case["name"]);
        let result = timeout(PATIENCE, bank.play(case)).await.expect(name);
        assert!(texts(&case["outcome"]).contains(&outcome(&result)), "{name}: {result:?}");
        assert_eq!(server.value("postgres", text(&bank.table["state"])), text(&case["state"]), "{name}");
        for lock in texts(&case["locks"]) {
            _ = take(&bank.locks, lock).await.release().await.unwrap();
        }
    }
    assert_few_rows_read(&bank.table, &server);
}

impl Bank {
    async fn play(&self, case: &Value) -> Result<u8, Failure> {
        self.other.execute(static_sql(texts(&self.table["reset"]).join(";"))).await.unwrap();
        if case["before"].is_string() {
            self.other.execute(text(&case["before"])).await.unwrap();
        }
        let pool = one_connection::<Postgres>(&format!("postgres://postgres@{}/postgres", self.network.address)).await;

        let result = match (case["given"].as_str(), case["during_commit"].as_str()) {
            (Some("busy_lock"), _) => {
                let mut rival = take(&self.locks, text(&case["locks"][0])).await;
                let result = self.call(case, &pool).await;
                _ = rival.release().await.unwrap();
                result
            }
            (Some("open_transaction"), _) => {
                pool.execute("BEGIN; INSERT INTO ledger VALUES (2)").await.unwrap();
                let result = self.call(case, &pool).await;
                assert!(pool.execute("SAVEPOINT only_in_a_transaction").await.is_err(), "the pool has recovered");
                result
            }
            (None, Some(event)) => {
                self.other.execute(text(&self.table["close_gate"])).await.unwrap();
                tokio::join!(self.call(case, &pool), self.disturb_commit(event)).0
            }
            (None, None) => self.call(case, &pool).await,
            unknown => panic!("{unknown:?}"),
        };
        let left: String = pool.fetch_one(text(&self.table["left_in_session"])).await.unwrap().get(0);
        assert_eq!(left, "", "{}", case["name"]);
        pool.close().await;
        result
    }

    async fn call(&self, case: &Value, pool: &PgPool) -> Result<u8, Failure> {
        let names = texts(&case["locks"]);
        let work = async |db: &mut PgConnection| {
            for step in list(&case["work"]) {
                self.step(step, db).await?;
            }
            Ok(7)
        };

        if case["passes_lease"] == true {
            let mut held = self.locks.several(names).await.unwrap();
            let rows = rows(case, |lock, table| Row::among(&held, lock, table));
            let fence = held.leases()[0].fence().get();
            // `fenced` has no wait timeout, so its documentation says to put one around it.
            let limit = if case["outcome"][0] == "busy" { Duration::from_secs(1) } else { PATIENCE };
            let call = async { timeout(limit, fenced(pool, &rows, work)).await.unwrap_or(Err(Failure::TimedOut)) };
            let result = self.behind_blocker(case, fence, call).await;
            _ = held.release().await.unwrap();
            return result;
        }

        let wait = Duration::from_millis(case["wait_ms"].as_u64().unwrap_or(0));
        let call = async {
            match (&names[..], case["setup"].is_string()) {
                (&[name], false) => {
                    self.locks.lock(name).wait(wait).run_fenced(pool, rows(case, |_, table| Row::of(table)), work).await
                }
                (_, false) => self.locks.several(names).wait(wait).run_fenced(pool, rows(case, Row::under), work).await,
                (_, true) => {
                    let setup = || sqlx::query(text(&case["setup"]));
                    self.locks
                        .several(names)
                        .wait(wait)
                        .run_fenced_with(pool, rows(case, Row::under), setup, work)
                        .await
                }
            }
        };
        self.behind_blocker(case, 0, call).await
    }

    /// Runs the call while the other connection has a transaction with the case's `blocker`, if there is one.
    async fn behind_blocker<T>(&self, case: &Value, fence: u64, call: impl Future<Output = T>) -> T {
        let call = Box::pin(call);
        let Some(blocker) = case["blocker"].as_str() else { return call.await };
        let mut other = self.other.acquire().await.unwrap();
        other.execute(static_sql(format!("BEGIN; {}", blocker.replace("{fence}", &fence.to_string())))).await.unwrap();

        let log = ClientLog::begin();
        let began = BootClock.now();
        let unblock = async {
            if case["unblock"] == "after_warning" {
                while log.warnings("is waiting") == 0 {
                    sleep(Duration::from_millis(20)).await;
                }
                other.execute("ROLLBACK").await.unwrap();
            }
        };
        let (result, ()) = tokio::join!(call, unblock);
        let least = Duration::from_millis(case["min_ms"].as_u64().unwrap_or(0));
        let took = BootClock.now().since(began);
        assert!(took >= least, "{} has ended after {took:?}", case["name"]);
        other.execute("ROLLBACK").await.unwrap();
        result
    }

    async fn step(&self, step: &Value, db: &mut PgConnection) -> Result<(), Failure> {
        let (kind, argument) = step.as_object().unwrap().iter().next().unwrap();
        match kind.as_str() {
            "sql" => _ = db.execute(text(argument)).await.map_err(Error::from)?,
            "swallow" => _ = db.execute(text(argument)).await.unwrap_err(),
            "other" => _ = self.other.execute(text(argument)).await.unwrap(),
            "end_lease" => self.end_leases(),
            "throw" => return Err(Failure::Thrown),
            unknown => panic!("{unknown}"),
        }
        Ok(())
    }

    fn end_leases(&self) {
        self.clock.advance(Duration::from_secs(86_400));
    }

    async fn disturb_commit(&self, event: &str) {
        let at_gate = async || self.other.fetch_optional(text(&self.table["at_gate"])).await.unwrap();
        let pid: i32 = loop {
            match at_gate().await {
                Some(row) => break row.get(0),
                None => sleep(Duration::from_millis(5)).await,
            }
        };
        match event {
            "end_lease" => self.end_leases(),
            "cut_connection" => self.network.break_connections(),
            "end_session" => {
                self.other.execute(static_sql(format!("SELECT pg_terminate_backend({pid})"))).await.unwrap();
                while at_gate().await.is_some() {}
            }
            unknown => panic!("{unknown}"),
        }
        sleep(Duration::from_millis(200)).await; // so that the call notices it before the reply comes
        self.other.execute(text(&self.table["open_gate"])).await.unwrap();
    }
}

/// Names the case's rows. `new` gets the lock and the table.
fn rows<'a>(case: &Value, new: impl Fn(&str, &str) -> Row<'a, Postgres>) -> Vec<Row<'a, Postgres>> {
    let row = |named: &Value| {
        let row = new(text(&named["lock"]), text(&named["table"]));
        let row = named["key"].as_object().unwrap().iter().fold(row, |row, (column, key)| match key.as_i64() {
            Some(number) => row.key(column, number),
            None => row.key(column, text(key)),
        });
        if named["missing_ok"] == true { row.missing_ok() } else { row }
    };
    list(&case["rows"]).iter().map(row).collect()
}

fn outcome(result: &Result<u8, Failure>) -> &'static str {
    let error = match result {
        Ok(7) => return "committed",
        Ok(_) => return "another result",
        Err(Failure::Thrown) => return "thrown",
        Err(Failure::TimedOut) => return "busy",
        Err(Failure::Call(error)) => error,
    };
    match error {
        Error::Stale(_) => "stale",
        Error::Lease(error) if matches!(error.kind(), ErrorKind::Lost(_)) => "lost",
        Error::Busy(_) => "busy",
        Error::CommitUnknown(_) => "unknown",
        Error::WrongLock(_) => "wrong_lock",
        Error::Aborted => "aborted",
        Error::Database(_) => "database",
        Error::Invalid(message) if message.contains("or is hidden") => "missing_row",
        Error::Invalid(message) if message.contains("is not a strict table") => "not_strict",
        Error::Invalid(message) if message.contains("the lease is still valid") => "foreign_fence",
        Error::Invalid(message) if message.starts_with("a transaction is open") => "open_transaction",
        Error::Invalid(_) => "invalid",
        _ => "another error",
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn transaction_locks_pass_the_cases_of_all_languages() {
    let table = cases();
    let server = PostgresServer::start();
    let mut other = PgConnection::connect(&server.url("postgres")).await.unwrap();
    let mut db = PgConnection::connect(&server.url("postgres")).await.unwrap();

    for case in list(&table["transaction_locks"]) {
        let name = text(&case["name"]);
        if let Some(key) = case["other_holds"].as_str() {
            other.execute(static_sql(format!("SELECT pg_advisory_lock({key})"))).await.unwrap();
        }
        if case["begin"].is_string() {
            db.execute(text(&case["begin"])).await.unwrap();
        }

        let namespace =
            case["namespace"].as_str().map_or_else(Namespace::default, |name| Namespace::new(name).unwrap());
        let wait = Duration::from_millis(case["wait_ms"].as_u64().unwrap());
        let outcome = match transaction_lock_in(&mut db, &namespace, texts(&case["names"]), wait).await {
            Ok(()) => "taken",
            Err(Error::Busy(busy)) if case["busy"] == busy.lock().unwrap().as_str() => "busy",
            Err(Error::Invalid(message)) if message.contains("no transaction") => "outside",
            Err(Error::Invalid(message)) if message.contains("snapshot") => "snapshot",
            Err(error) => panic!("{name}: {error}"),
        };
        assert_eq!(outcome, text(&case["outcome"]), "{name}");
        let held = db.fetch_all(text(&table["held"])).await.unwrap();
        assert_eq!(held.iter().map(|row| row.get::<&str, _>(0)).collect::<Vec<_>>(), texts(&case["held"]), "{name}");

        db.execute("ROLLBACK").await.unwrap();
        other.execute("SELECT pg_advisory_unlock_all()").await.unwrap();
    }
}
