//! The worker for `transaction_once` with `sqlx`. `benchmark/once.py` has its protocol.

use std::{
    io::stdin,
    sync::{
        Arc,
        atomic::{AtomicI32, Ordering},
    },
    time::Duration,
};

use anyhow::{Result, bail};
use fencepost::{
    clock::{BootClock, Clock, Moment},
    sqlx::transaction_once,
};
use sha2::{Digest, Sha256};
use sqlx::{PgConnection, PgPool, PgTransaction};
use tokio::{runtime::Runtime, task::JoinSet};

const PAYLOAD: &str = "cart";
const RESERVE: &str =
    "INSERT INTO fencepost_requests VALUES ($1, $2, '', now() + interval '1 day') ON CONFLICT (key) DO NOTHING";
const KEEP: &str = "UPDATE fencepost_requests SET result = $1 WHERE key = $2";
const LOOK_UP: &str = "SELECT result FROM fencepost_requests WHERE key = $1 AND fingerprint = $2";

/// One request, which its tasks share.
struct Run {
    pool: PgPool,
    method: String,
    table: String,
    first: i32,
    span: i32,
    count: AtomicI32,
}

fn main() -> Result<()> {
    let runtime = Runtime::new()?;
    let mut open_pool = None;
    for line in stdin().lines() {
        let line = line?;
        let [method, tasks, first, span, duration_ms, table, database] = line.split(' ').collect::<Vec<_>>()[..] else {
            bail!("this is a worker; run scripts/measure");
        };
        let pool = match &open_pool {
            Some(pool) => PgPool::clone(pool),
            None => open_pool.insert(runtime.block_on(PgPool::connect(database))?).clone(),
        };
        let run = Arc::new(Run {
            pool,
            method: method.into(),
            table: table.into(),
            first: first.parse()?,
            span: span.parse()?,
            count: AtomicI32::new(0),
        });

        let tasks: usize = tasks.parse()?;
        let began = BootClock.now();
        let end = began.after(Duration::from_millis(duration_ms.parse()?));
        let repeat = |_| Arc::clone(&run).repeat(end);
        let totals = runtime.block_on(async { (0..tasks).map(repeat).collect::<JoinSet<_>>().join_all().await });
        let seconds = BootClock.now().since(began).as_secs_f64();
        println!("{} {seconds} {}", run.count.load(Ordering::Relaxed), totals.into_iter().sum::<Result<i64>>()?);
    }
    Ok(())
}

impl Run {
    /// Returns the sum of the results.
    async fn repeat(self: Arc<Self>, end: Moment) -> Result<i64> {
        let mut total = 0;
        while BootClock.now() < end {
            let id = self.first + self.count.fetch_add(1, Ordering::Relaxed) % self.span;
            let key = format!("order/{id}");
            let mut transaction = self.pool.begin().await?;
            let result = if self.method == "once" {
                let once = transaction_once(&key).fingerprint(PAYLOAD).table(&self.table);
                once.run(&mut transaction, async |db: &mut PgConnection| place_order(db, id).await).await?
            } else {
                by_hand(&mut transaction, &key, id).await?
            };
            transaction.commit().await?;
            total += i64::from(result);
        }
        Ok(total)
    }
}

async fn by_hand(db: &mut PgTransaction<'_>, key: &str, id: i32) -> Result<i32> {
    let fingerprint = Sha256::digest(PAYLOAD).to_vec();
    if sqlx::query(RESERVE).bind(key).bind(&fingerprint).execute(&mut **db).await?.rows_affected() == 0 {
        let stored: Vec<u8> = sqlx::query_scalar(LOOK_UP).bind(key).bind(&fingerprint).fetch_one(&mut **db).await?;
        return Ok(str::from_utf8(&stored)?.parse()?);
    }
    let result = place_order(db, id).await?;
    sqlx::query(KEEP).bind(result.to_string().into_bytes()).bind(key).execute(&mut **db).await?;
    Ok(result)
}

async fn place_order(db: &mut PgConnection, id: i32) -> Result<i32> {
    Ok(sqlx::query_scalar("INSERT INTO orders VALUES ($1) RETURNING id").bind(id).fetch_one(db).await?)
}
