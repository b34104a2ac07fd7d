//! Sells items with `sqlx`, and prints the sales a second. `benchmark/sales.py` creates the tables.
//!
//! Usage: `sales DATABASE [STORE]`. With a store, a sale uses a lease and `fenced`. Without one, it uses `FOR UPDATE`.

use std::time::Duration;

use anyhow::{Context, Result};
use fencepost::{
    Correctness, Locks,
    sqlx::{Row, fenced},
};
use sqlx::{PgConnection, PgPool};
use tokio::{task::JoinSet, time::Instant};

const TASKS: usize = 8;
const ITEMS: i32 = 64;
const WARM_UP: Duration = Duration::from_millis(700);
const TIMED: Duration = Duration::from_secs(2);
const PLAIN: [&str; 2] =
    ["SELECT sold FROM plain_items WHERE id = $1 FOR UPDATE", "UPDATE plain_items SET sold = $2 WHERE id = $1"];
const FENCED: [&str; 2] =
    ["SELECT sold FROM fenced_items WHERE id = $1", "UPDATE fenced_items SET sold = $2 WHERE id = $1"];

fn main() -> Result<()> {
    let mut urls = std::env::args().skip(1);
    tokio::runtime::Runtime::new()?.block_on(async {
        let pool = PgPool::connect(&urls.next().context("usage: sales DATABASE [STORE]")?).await?;
        let locks = match urls.next() {
            Some(store) => Some(Locks::open(&store).await?.fenced()?),
            None => None,
        };

        rate(&pool, &locks, WARM_UP).await?;
        println!("{}", rate(&pool, &locks, TIMED).await?);
        Ok(())
    })
}

async fn rate(pool: &PgPool, locks: &Option<Locks<Correctness>>, span: Duration) -> Result<f64> {
    let began = Instant::now();
    let tasks: JoinSet<_> = (0..TASKS).map(|_| sell_until(pool.clone(), locks.clone(), began + span)).collect();
    let sales = tasks.join_all().await.into_iter().sum::<Result<u32>>()?;
    Ok(f64::from(sales) / began.elapsed().as_secs_f64())
}

async fn sell_until(pool: PgPool, locks: Option<Locks<Correctness>>, end: Instant) -> Result<u32> {
    let mut sales = 0;
    while Instant::now() < end {
        let item = fastrand::i32(1..=ITEMS);
        if let Some(locks) = &locks {
            let mut lease = locks.lock(format!("items/{item}")).await?;
            let row = Row::new(&lease, "fenced_items").key("id", item);
            fenced(&pool, &[row], async |db| sell(db, FENCED, item).await).await?;
            _ = lease.release().await?;
        } else {
            let mut transaction = pool.begin().await?;
            sell(&mut transaction, PLAIN, item).await?;
            transaction.commit().await?;
        }
        sales += 1;
    }
    Ok(sales)
}

async fn sell(db: &mut PgConnection, [read, write]: [&'static str; 2], item: i32) -> Result<()> {
    let sold: i64 = sqlx::query_scalar(read).bind(item).fetch_one(&mut *db).await?;
    sqlx::query(write).bind(item).bind(sold + 1).execute(&mut *db).await?;
    sqlx::query("INSERT INTO sales VALUES ($1)").bind(item).execute(db).await?;
    Ok(())
}
