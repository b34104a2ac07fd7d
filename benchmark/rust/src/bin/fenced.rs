//! The worker for fenced transactions with `sqlx`. `benchmark/fenced.py` has its protocol.

use std::{collections::HashMap, io::stdin, time::Duration};

use anyhow::{Result, bail};
use fencepost::{
    Correctness, Locks,
    clock::{BootClock, Clock, Moment},
    sqlx::Row,
};
use sqlx::{PgConnection, PgPool};
use tokio::{runtime::Runtime, task::JoinSet};

const TASKS: usize = 8;
const ROWS: i32 = 64;
const PLAIN: [&str; 2] =
    ["SELECT n FROM plain_rows WHERE id = $1 FOR UPDATE", "UPDATE plain_rows SET n = $1 WHERE id = $2"];
const FENCED: [&str; 2] = ["SELECT n FROM fenced_rows WHERE id = $1", "UPDATE fenced_rows SET n = $1 WHERE id = $2"];

#[derive(Clone)]
struct Client {
    pool: PgPool,
    locks: Locks<Correctness>,
}

fn main() -> Result<()> {
    let runtime = Runtime::new()?;
    let mut clients = HashMap::new();
    for line in stdin().lines() {
        let line = line?;
        let [method, rows, duration_ms, database, store] = line.split(' ').collect::<Vec<_>>()[..] else {
            bail!("this is a worker; run scripts/measure");
        };
        let urls = format!("{database} {store}");
        if !clients.contains_key(&urls) {
            clients.insert(urls.clone(), runtime.block_on(Client::open(database, store))?);
        }

        let rows = rows.parse()?;
        let began = BootClock.now();
        let end = began.after(Duration::from_millis(duration_ms.parse()?));
        let repeat = |_| clients[&urls].clone().repeat(method.to_owned(), rows, end);
        let counts = runtime.block_on(async { (0..TASKS).map(repeat).collect::<JoinSet<_>>().join_all().await });
        println!("{} {}", counts.into_iter().sum::<Result<u32>>()?, BootClock.now().since(began).as_secs_f64());
    }
    Ok(())
}

impl Client {
    async fn open(database: &str, store: &str) -> Result<Self> {
        Ok(Self { pool: PgPool::connect(database).await?, locks: Locks::open(store).await?.fenced()? })
    }

    /// Returns the number of transactions.
    async fn repeat(self, method: String, rows: usize, end: Moment) -> Result<u32> {
        let mut count = 0;
        while BootClock.now() < end {
            let mut ids = fastrand::choose_multiple(0..ROWS, rows);
            ids.sort_unstable();
            if method == "fenced" {
                self.fenced(&ids).await?;
            } else {
                let mut transaction = self.pool.begin().await?;
                increment(&mut transaction, PLAIN, &ids).await?;
                transaction.commit().await?;
            }
            count += 1;
        }
        Ok(count)
    }

    async fn fenced(&self, ids: &[i32]) -> Result<()> {
        let names: Vec<_> = ids.iter().map(|id| format!("rows/{id}")).collect();
        let row = |(name, id): (&String, &i32)| Row::under(name, "fenced_rows").key("id", *id);
        let rows: Vec<_> = names.iter().zip(ids).map(row).collect();
        let work = async |db: &mut PgConnection| increment(db, FENCED, ids).await;
        match &names[..] {
            [name] => self.locks.lock(name.as_str()).run_fenced(&self.pool, rows, work).await,
            names => self.locks.several(names).run_fenced(&self.pool, rows, work).await,
        }
    }
}

async fn increment(db: &mut PgConnection, [read, write]: [&'static str; 2], ids: &[i32]) -> Result<()> {
    for id in ids {
        let n: i32 = sqlx::query_scalar(read).bind(id).fetch_one(&mut *db).await?;
        sqlx::query(write).bind(n + 1).bind(id).execute(&mut *db).await?;
    }
    Ok(())
}
