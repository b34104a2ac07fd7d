//! If nothing goes wrong, a program does under our calls what it would do without them. Each program here runs in a plain
//! transaction and under each call, and must return the same, write the same rows, and send the same notifications.

use std::{panic::AssertUnwindSafe, time::Duration};

use fencepost::{
    Correctness, Locks,
    sqlx::{Error, Row, create_once_table, transaction_lock, transaction_once},
};
use fencepost_servers::ClientLog;
use futures_util::FutureExt;
use serde::{Deserialize, Serialize};
use sqlx::{Connection, Executor, PgConnection, PgPool, postgres::PgListener};
use tracing::Instrument;

use crate::{open, table_faults::shop};

#[derive(Clone, Copy, Debug)]
enum Program {
    ReturnsSkippedField,
    ReturnsWhatCannotBeStored,
    Fails,
    FailsInDatabase,
    FailsAtCommit,
    Panics,
    ReadsTaskLocal,
    ReadsSpan,
    ReadsSettings,
    AwaitsTask,
    NestsTransactions,
    Notifies,
    NotifiesAndFails,
}

const PROGRAMS: [Program; 13] = {
    use Program::*;
    [
        ReturnsSkippedField,
        ReturnsWhatCannotBeStored,
        Fails,
        FailsInDatabase,
        FailsAtCommit,
        Panics,
        ReadsTaskLocal,
        ReadsSpan,
        ReadsSettings,
        AwaitsTask,
        NestsTransactions,
        Notifies,
        NotifiesAndFails,
    ]
};

#[derive(Clone, Copy, Debug)]
enum Call {
    None,
    Lock,
    Once,
    TransactionLock,
    TransactionOnce,
    Fenced,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Receipt {
    text: String,
    #[serde(skip)]
    _cents: u32,
    /// Without `default`, an empty list cannot be read back.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    coupons: Vec<String>,
}

/// An application's own error. The database's errors must reach it unchanged.
#[derive(Debug)]
enum Failure {
    Declined,
    Other(String),
}

impl From<sqlx::Error> for Failure {
    fn from(error: sqlx::Error) -> Self {
        Self::Other(error.to_string())
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Other(error.to_string())
    }
}

impl From<fencepost::Error> for Failure {
    fn from(error: fencepost::Error) -> Self {
        Self::Other(error.to_string())
    }
}

tokio::task_local! {
    static USER: &'static str;
}

impl Program {
    async fn run(self, db: &mut PgConnection) -> Result<Receipt, Failure> {
        db.execute("INSERT INTO notes VALUES (1)").await?;
        let mut receipt = Receipt { coupons: vec!["first".to_owned()], ..Receipt::default() };
        match self {
            Self::ReturnsSkippedField => receipt._cents = 1250,
            Self::ReturnsWhatCannotBeStored => receipt.coupons.clear(),
            Self::Fails => return Err(Failure::Declined),
            Self::FailsInDatabase => _ = db.execute("SELECT 1 / 0").await?,
            Self::FailsAtCommit => _ = db.execute("INSERT INTO notes VALUES (1)").await?,
            Self::Panics => panic!("a bug in the work"),
            Self::ReadsTaskLocal => receipt.text = USER.get().to_owned(),
            Self::ReadsSpan => receipt.text = tracing::Span::current().metadata().unwrap().name().to_owned(),
            Self::ReadsSettings => {
                // A fenced transaction has the server look for a closed connection, as the manual says.
                let settings = "SELECT string_agg(name || setting, ',' ORDER BY name) FROM pg_settings \
                                WHERE name !~ 'plpgsql|client_connection_check_interval'";
                receipt.text = sqlx::query_scalar(settings).fetch_one(db).await?;
            }
            Self::AwaitsTask => receipt.text = tokio::spawn(async { "from a task".to_owned() }).await.unwrap(),
            Self::NestsTransactions => {
                let mut undone = db.begin().await?;
                undone.execute("INSERT INTO notes VALUES (2)").await?;
                undone.rollback().await?;
                let mut kept = db.begin().await?;
                kept.execute("INSERT INTO notes VALUES (3)").await?;
                kept.commit().await?;
            }
            Self::Notifies => _ = db.execute("NOTIFY shop, 'sold'").await?,
            Self::NotifiesAndFails => {
                db.execute("NOTIFY shop, 'sold'").await?;
                return Err(Failure::Declined);
            }
        }
        Ok(receipt)
    }
}

impl Call {
    async fn run(self, program: Program, locks: &Locks<Correctness>, pool: &PgPool) -> Result<Receipt, Failure> {
        let name = format!("{self:?}/{program:?}");
        let in_transaction = async || {
            let mut transaction = pool.begin().await?;
            if let Self::TransactionLock = self {
                transaction_lock(&mut transaction, [&name], Duration::from_secs(60)).await?;
            }
            let receipt = match self {
                Self::TransactionOnce => {
                    transaction_once(&name).run(&mut transaction, async |db| program.run(db).await).await?
                }
                _ => program.run(&mut transaction).await?,
            };
            transaction.commit().await?;
            Ok(receipt)
        };
        match self {
            Self::None | Self::TransactionLock | Self::TransactionOnce => in_transaction().await,
            Self::Lock => locks.lock(&name).run(async |_| in_transaction().await).await,
            Self::Once => locks.once(&name).run(in_transaction()).await?.into_result(),
            Self::Fenced => {
                let rows = [Row::of("items").key("id", 1)];
                locks.lock("items/1").run_fenced(pool, rows, async |db| program.run(db).await).await
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_program_does_under_each_call_what_it_does_without() {
    let server = shop().await;
    server.sql("postgres", "CREATE TABLE notes (id int UNIQUE DEFERRABLE INITIALLY DEFERRED)");
    let (locks, pool) = (open("ordinary").await, PgPool::connect(&server.url("postgres")).await.unwrap());
    create_once_table(&pool).await.unwrap();
    let mut listener = PgListener::connect(&server.url("postgres")).await.unwrap();
    listener.listen("shop").await.unwrap();
    let _log = ClientLog::begin(); // or no span would be enabled

    let mut outcome = async |call: Call, program| {
        let request =
            USER.scope("ann", Box::pin(call.run(program, &locks, &pool))).instrument(tracing::info_span!("request"));
        let ending = match AssertUnwindSafe(request).catch_unwind().await {
            Ok(Err(Failure::Other(message))) => message,
            Ok(result) => format!("{result:?}"),
            Err(panic) => format!("panic: {:?}", panic.downcast_ref::<&str>()),
        };
        let notes: Vec<i32> = sqlx::query_scalar("DELETE FROM notes RETURNING id").fetch_all(&pool).await.unwrap();

        pool.execute("NOTIFY shop, 'end'").await.unwrap();
        let mut notifications = 0;
        while listener.recv().await.unwrap().payload() != "end" {
            notifications += 1;
        }
        (ending, notes.iter().sum::<i32>(), notifications)
    };
    for program in PROGRAMS {
        let plain = outcome(Call::None, program).await;
        for call in [Call::Lock, Call::Once, Call::TransactionLock, Call::TransactionOnce, Call::Fenced] {
            assert_eq!(outcome(call, program).await, plain, "{program:?} under {call:?}");
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_first_call_warns_of_a_result_that_a_retry_cannot_have() {
    let server = shop().await;
    server.sql("postgres", "CREATE TABLE notes (id int)");
    let (locks, pool) = (open("ordinary-warnings").await, PgPool::connect(&server.url("postgres")).await.unwrap());
    create_once_table(&pool).await.unwrap();
    let log = ClientLog::begin();

    _ = locks.once("a").run(async { Ok::<_, Failure>(Receipt::default()) }).await.unwrap();
    assert_eq!(log.warnings("#[serde(default)]"), 1, "{}", log.text());
    Call::TransactionOnce.run(Program::ReturnsWhatCannotBeStored, &locks, &pool).await.unwrap();
    assert_eq!((log.warnings("#[serde(default)]"), log.warnings("`coupons`")), (2, 2), "{}", log.text());

    let retry = Call::TransactionOnce.run(Program::ReturnsWhatCannotBeStored, &locks, &pool).await;
    assert!(matches!(retry, Err(Failure::Other(message)) if message.contains("its result was not stored")));
    assert_eq!(server.value("postgres", "SELECT count(*) FROM notes"), "1");
}
