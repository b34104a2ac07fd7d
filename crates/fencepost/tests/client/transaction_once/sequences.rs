//! Random sequences of calls in one transaction, among the user's own savepoints and failed statements. After the commit,
//! exactly the acknowledged work must be there. `FENCEPOST_SEED` is the seed of the first sequence.

use std::{assert_matches, future::poll_fn, pin::pin, task::Poll};

use fastrand::Rng;
use fencepost::sqlx::{Error, Refusal, transaction_once};
use sqlx::{AssertSqlSafe, Connection, Executor, PgConnection};

use super::shop;

const SEQUENCES: u64 = 150;

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn exactly_the_acknowledged_work_is_committed() {
    let (server, pool) = shop().await;
    let mut db = PgConnection::connect(&server.url("postgres")).await.unwrap();
    let first: u64 = std::env::var("FENCEPOST_SEED").map_or(0, |seed| seed.parse().unwrap());

    for seed in first..first + SEQUENCES {
        pool.execute("DELETE FROM orders; DELETE FROM fencepost_requests").await.unwrap();
        let mut sequence = Sequence { random: Rng::with_seed(seed), ..Sequence::default() };
        let mut transaction = db.begin().await.unwrap();
        sequence.steps(&mut transaction, 12).await;
        transaction.commit().await.unwrap();

        let orders = sqlx::query_scalar("SELECT id FROM orders ORDER BY id").fetch_all(&pool).await.unwrap();
        let keys =
            sqlx::query_scalar("SELECT key::int FROM fencepost_requests ORDER BY 1").fetch_all(&pool).await.unwrap();
        sequence.done.sort_unstable();
        assert_eq!((&orders, &keys), (&sequence.done, &sequence.done), "FENCEPOST_SEED={seed}: {:?}", sequence.history);
    }
}

#[derive(Default)]
struct Sequence {
    random: Rng,
    last_id: i32,
    /// The orders whose calls have returned, and that nobody has rolled back since.
    done: Vec<i32>,
    history: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
enum Ending {
    Returns,
    Fails,
    FailsInDatabase,
    SwallowsError,
}

impl Sequence {
    async fn steps(&mut self, db: &mut PgConnection, count: usize) {
        for _ in 0..count {
            match self.random.u8(..10) {
                0..=1 => self.call(db, Ending::Returns, count / 4).await,
                2 => {
                    let ending =
                        [Ending::Fails, Ending::FailsInDatabase, Ending::SwallowsError][self.random.usize(..3)];
                    self.call(db, ending, count / 4).await;
                }
                3 => self.repeat(db).await,
                4..=6 => self.dropped_call(db).await,
                7 => self.call_after_failed_statement(db).await,
                _ => Box::pin(self.nested_transaction(db, count / 4)).await,
            }
        }
    }

    fn next_id(&mut self, step: &str) -> i32 {
        self.last_id += 1;
        self.history.push(format!("{} {step}", self.last_id));
        self.last_id
    }

    async fn call(&mut self, db: &mut PgConnection, ending: Ending, inner_steps: usize) {
        let (id, before) = (self.next_id(&format!("{ending:?}")), self.done.len());
        let once = transaction_once(&id.to_string()).fingerprint("payload");
        let outcome = once.run(db, async |db| {
            insert(db, id).await?;
            Box::pin(self.steps(db, inner_steps)).await;
            match ending {
                Ending::Returns => {}
                Ending::Fails => return Err(Error::Aborted),
                Ending::FailsInDatabase => _ = db.execute("SELECT 1 / 0").await?,
                Ending::SwallowsError => _ = db.execute("SELECT 1 / 0").await,
            }
            Ok(id)
        });
        let outcome = outcome.await;

        assert_eq!(outcome.is_ok(), matches!(ending, Ending::Returns), "{outcome:?} after {:?}", self.history);
        match outcome {
            Ok(id) => self.done.push(id),
            Err(_) => self.done.truncate(before),
        }
    }

    async fn repeat(&mut self, db: &mut PgConnection) {
        let Some(&id) = self.random.choice(&self.done) else { return };
        self.history.push(format!("{id} repeated"));
        assert_eq!(order(db, id).await.unwrap(), id);
        let refused = transaction_once(&id.to_string()).fingerprint("another").run(db, async |db| insert(db, id).await);
        assert_matches!(refused.await, Err(Error::Refused(Refusal::OtherPayload)), "{:?}", self.history);
    }

    /// Drops the call at one of its waits, as a timeout does.
    async fn dropped_call(&mut self, db: &mut PgConnection) {
        let mut waits = self.random.u8(..8);
        let id = self.next_id(&format!("dropped after {waits} waits"));
        let mut call = pin!(order(db, id));
        let returned = poll_fn(|context| match call.as_mut().poll(context) {
            Poll::Pending if waits == 0 => Poll::Ready(None),
            poll => {
                waits = waits.saturating_sub(1);
                poll.map(Some)
            }
        });
        self.done.extend(returned.await.transpose().unwrap());
    }

    /// The call must leave the transaction aborted, and the user's savepoint in place.
    async fn call_after_failed_statement(&mut self, db: &mut PgConnection) {
        let id = self.next_id("after a failed statement");
        db.execute("SAVEPOINT mine; SELECT 1 / 0").await.unwrap_err();
        assert_matches!(order(db, id).await, Err(Error::Database(_)));
        for _ in 0..2 {
            assert!(db.execute("SELECT 1").await.is_err(), "the transaction was revived: {:?}", self.history);
        }
        db.execute("ROLLBACK TO mine; RELEASE mine").await.unwrap();
    }

    /// A rollback leaves a savepoint with the name that the next call uses.
    async fn nested_transaction(&mut self, db: &mut PgConnection, steps: usize) {
        let (before, commits) = (self.done.len(), self.random.bool());
        self.history.push(format!("nested with {steps} steps, commits: {commits}"));
        let mut nested = db.begin().await.unwrap();
        self.steps(&mut nested, steps).await;
        if commits {
            nested.commit().await.unwrap();
        } else {
            nested.rollback().await.unwrap();
            self.done.truncate(before);
        }
    }
}

async fn order(db: &mut PgConnection, id: i32) -> Result<i32, Error> {
    transaction_once(&id.to_string()).fingerprint("payload").run(db, async |db| insert(db, id).await).await
}

async fn insert(db: &mut PgConnection, id: i32) -> Result<i32, Error> {
    db.execute(AssertSqlSafe(format!("INSERT INTO orders VALUES ({id})"))).await?;
    Ok(id)
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn work_that_removes_the_savepoint_fails_the_transaction_rather_than_undo_an_earlier_call() {
    let (_server, pool) = shop().await;
    let mut transaction = pool.begin().await.unwrap();
    for _ in 0..2 {
        transaction.begin().await.unwrap().rollback().await.unwrap();
    }
    order(&mut transaction, 1).await.unwrap();

    transaction.execute("SAVEPOINT mine").await.unwrap();
    let rolling_back = transaction_once("k").run(&mut transaction, async |db| {
        db.execute("ROLLBACK TO mine").await?;
        Err::<(), _>(Error::Aborted)
    });
    rolling_back.await.unwrap_err();
    transaction.execute("SELECT 1").await.expect_err("the first order is gone, so nothing may commit");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn finished_calls_leave_no_savepoint_open() {
    let (_server, pool) = shop().await;
    let mut transaction = pool.begin().await.unwrap();
    for id in 0..20 {
        order(&mut transaction, id / 2).await.unwrap();
        transaction_once("k").run(&mut transaction, async |_| Err::<(), _>(Error::Aborted)).await.unwrap_err();
    }
    let locks = "SELECT count(*) FROM pg_locks WHERE locktype = 'transactionid' AND pid = pg_backend_pid()";
    assert_eq!(sqlx::query_scalar::<_, i64>(locks).fetch_one(&mut *transaction).await.unwrap(), 1);
}
