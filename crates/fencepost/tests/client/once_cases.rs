//! The cases for `transaction_once` and for nested calls that all four languages pass. `tests/database-cases/README.md`
//! explains their format.

use std::{cell::Cell, time::Duration};

use fencepost::{
    Correctness, ErrorKind, Locks,
    clock::ManualClock,
    sqlx::{Error, Row, create_once_table, transaction_once},
};
use serde_json::Value;
use sqlx::{Connection, Executor, PgConnection, PgPool};
use tokio::time::timeout;

use crate::{
    open_on,
    table_cases::{Failure, assert_few_rows_read, cases, list, server_with_schema, text, texts},
    table_faults::{PATIENCE, one_connection},
    tables::static_sql,
};

impl From<fencepost::Error> for Failure {
    fn from(error: fencepost::Error) -> Self {
        Self::Call(error.into())
    }
}

async fn reset(table: &Value, other: &PgPool) {
    other.execute(static_sql(texts(&table["reset"]).join(";"))).await.unwrap();
    other.execute(text(&table["reset_keys"])).await.unwrap();
}

async fn value_of(query: &Value, other: &PgPool) -> String {
    sqlx::query_scalar(text(query)).fetch_one(other).await.unwrap()
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn transaction_once_passes_the_cases_of_all_languages() {
    let table = cases();
    let server = server_with_schema(&table);
    let other: PgPool = one_connection(&server.url("postgres")).await;
    let mut db = PgConnection::connect(&server.url("postgres")).await.unwrap();
    create_once_table(&other).await.unwrap();

    for preparation in ["empty_keys", "fill_keys"] {
        other.execute(text(&table[preparation])).await.unwrap();
        for case in list(&table["transaction_once"]) {
            println!("{}", case["name"]);
            reset(&table, &other).await;
            if case["before"].is_string() {
                other.execute(text(&case["before"])).await.unwrap();
            }
            for transaction in list(&case["transactions"]) {
                timeout(PATIENCE, play(transaction, &mut db)).await.unwrap();
            }
            assert_eq!(value_of(&table["entries"], &other).await, text(&case["entries"]));
        }
    }

    for case in list(&table["payloads"]) {
        reset(&table, &other).await;
        let mut transaction = db.begin().await.unwrap();
        let once = transaction_once("k").fingerprint_json(&case["payload"]).unwrap();
        once.run(&mut transaction, async |_| Ok::<_, Error>(())).await.unwrap();
        transaction.commit().await.unwrap();
        assert_eq!(value_of(&table["fingerprint"], &other).await, text(&case["fingerprint"]), "{case}");
    }
    assert_few_rows_read(&table, &server);
}

async fn play(transaction: &Value, db: &mut PgConnection) {
    let calls = async |db: &mut PgConnection| {
        for each in list(&transaction["calls"]) {
            check_call(each, db).await;
        }
    };
    if transaction["autocommit"] == true {
        return calls(db).await;
    }
    let level = transaction["isolation"].as_str().unwrap_or("read committed");
    let mut open = db.begin_with(static_sql(format!("BEGIN ISOLATION LEVEL {level}"))).await.unwrap();
    calls(&mut open).await;
    if transaction["rollback"] == true { open.rollback().await } else { open.commit().await }.unwrap();
}

async fn check_call(call: &Value, db: &mut PgConnection) {
    let letters = call["returns_letters"].as_u64().map(|count| Value::from("x".repeat(count as usize)));
    let once = transaction_once(text(&call["key"])).fingerprint_json(&call["payload"]).unwrap();
    let once = once.wait(Duration::from_millis(call["wait_ms"].as_u64().unwrap_or(0)));
    let once = call["table"].as_str().into_iter().fold(once, |once, table| once.table(table));
    let result = once.run(db, async |db| {
        for step in list(&call["work"]) {
            let (kind, argument) = step.as_object().unwrap().iter().next().unwrap();
            match kind.as_str() {
                "sql" => _ = db.execute(text(argument)).await.map_err(Error::from)?,
                "swallow" => _ = db.execute(text(argument)).await.unwrap_err(),
                "call" => Box::pin(check_call(argument, db)).await,
                "throw" => return Err(Failure::Thrown),
                unknown => panic!("{unknown}"),
            }
        }
        Ok(letters.clone().unwrap_or_else(|| call["returns"].clone()))
    });

    let outcome = match result.await {
        Ok(result) => {
            assert_eq!(&result, letters.as_ref().unwrap_or(&call["result"]), "{call}");
            "returned"
        }
        Err(Failure::Thrown) => "thrown",
        Err(Failure::Call(Error::Refused(refusal))) => match refusal.status() {
            409 => "busy",
            422 => "other_payload",
            410 => "not_kept",
            unknown => panic!("{unknown}"),
        },
        Err(Failure::Call(Error::Invalid(message))) => {
            let causes = [
                ("its own key", "nested"),
                ("create_once_table", "no_table"),
                ("no transaction", "outside"),
                ("caught a database error", "aborted"),
            ];
            causes.into_iter().find(|(cause, _)| message.contains(cause)).map_or("invalid", |(_, outcome)| outcome)
        }
        Err(Failure::Call(Error::InvalidKey(_))) => "invalid",
        Err(Failure::Call(Error::Database(_))) => "database",
        Err(unknown) => panic!("{unknown:?}"),
    };
    assert_eq!(outcome, text(&call["outcome"]), "{call}");
}

struct Shop {
    pool: PgPool,
    locks: Locks<Correctness>,
}

impl Shop {
    /// Makes the call of this `kind`. `around` is the nearest transaction outside it, and the work gets the one inside.
    async fn call(
        &self,
        kind: &Value,
        name: &str,
        account: i32,
        around: Option<&mut PgConnection>,
        work: impl AsyncFnOnce(Option<&mut PgConnection>) -> Result<i32, Failure>,
    ) -> Result<i32, Failure> {
        match (text(kind), around) {
            ("lock", around) => self.locks.lock(name).run(async |_| work(around).await).await,
            ("once", around) => self.locks.once(name).run(work(around)).await?.into_result(),
            ("leader", around) => {
                let leadership = self.locks.election(name)?.campaign("me").await?;
                let done = leadership.run(work(around)).await;
                _ = leadership.resign().await;
                done?
            }
            ("fenced", _) => {
                let rows = [Row::of("accounts").key("id", account)];
                self.locks.lock(name).run_fenced(&self.pool, rows, async |db| work(Some(db)).await).await
            }
            ("transaction_once", Some(db)) => transaction_once(name).run(db, async |db| work(Some(db)).await).await,
            ("transaction_once", None) => {
                let mut transaction = self.pool.begin().await.unwrap();
                let done = transaction_once(name).run(&mut transaction, async |db| work(Some(db)).await).await;
                if done.is_ok() { transaction.commit().await } else { transaction.rollback().await }.unwrap();
                done
            }
            (unknown, _) => panic!("{unknown}"),
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn nested_calls_pass_the_cases_of_all_languages() {
    let table = cases();
    let server = server_with_schema(&table);
    let other: PgPool = one_connection(&server.url("postgres")).await;
    create_once_table(&other).await.unwrap();
    let clock = ManualClock::new();
    let pool = PgPool::connect(&server.url("postgres")).await.unwrap();
    let shop = Shop { pool, locks: open_on("nesting-cases", &clock).await };

    for (number, case) in list(&table["nesting"]).iter().enumerate() {
        reset(&table, &other).await;
        let runs = Cell::new(0);
        let inner_work = async |db: Option<&mut PgConnection>| {
            runs.update(|runs| runs + 1);
            let insert = sqlx::query("INSERT INTO ledger VALUES ($1)").bind(runs.get());
            match db {
                Some(db) => insert.execute(db).await.unwrap(),
                None => insert.execute(&other).await.unwrap(),
            };
            Ok(runs.get())
        };
        let attempt = async |event: &str| {
            let outer_work = async |db: Option<&mut PgConnection>| {
                let done = Box::pin(shop.call(&case["inner"], &format!("inner/{number}"), 2, db, &inner_work)).await?;
                match event {
                    "rollback" => return Err(Failure::Thrown),
                    "stall" => clock.advance(Duration::from_secs(60)),
                    _ => {}
                }
                Ok(done)
            };
            let name = format!("outer/{number}");
            timeout(PATIENCE, Box::pin(shop.call(&case["outer"], &name, 1, None, outer_work))).await.unwrap()
        };

        let first = attempt(text(&case["event"])).await;
        assert!(texts(&case["first"]).contains(&outcome(&first)), "{case}: {first:?}");
        let retry = attempt("none").await;
        let expected = retry.as_ref().map_or_else(|_| Value::from(outcome(&retry)), |&number| number.into());
        assert_eq!(expected, case["retry"], "{case}: {retry:?}");
        assert_eq!(value_of(&table["entries"], &other).await, text(&case["entries"]), "{case}");
    }
}

fn outcome(result: &Result<i32, Failure>) -> &'static str {
    match result {
        Ok(1) => "returned",
        Err(Failure::Thrown) => "thrown",
        Err(Failure::Call(Error::Lease(error))) if matches!(error.kind(), ErrorKind::Lost(_)) => "lost",
        Err(Failure::Call(error)) if error.to_string().contains("transaction_once") => "refused",
        _ => "another outcome",
    }
}
