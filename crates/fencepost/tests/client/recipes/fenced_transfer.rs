use std::time::Duration;
use fencepost::{Correctness, Locks, sqlx::{Error, Row}};

async fn transfer(
    locks: &Locks<Correctness>,
    pool: &sqlx::PgPool,
    from: i64,
    to: i64,
    amount: i64,
) -> Result<bool, Error> {
    let name = |id| format!("accounts/{id}");
    let rows = [from, to].map(|id| Row::under(&name(id), "accounts").key("id", id));
    let both = locks.several([name(from), name(to)]).wait(Duration::from_secs(5));
    both.run_fenced(pool, rows, async |db| {
        let read = sqlx::query_scalar("SELECT balance FROM accounts WHERE id = $1");
        let balance: i64 = read.bind(from).fetch_one(&mut *db).await?;
        if amount <= 0 || balance < amount {
            return Ok(false);
        }
        for (id, change) in [(from, -amount), (to, amount)] {
            let write = sqlx::query("UPDATE accounts SET balance = balance + $2 WHERE id = $1");
            write.bind(id).bind(change).execute(&mut *db).await?;
        }
        Ok(true)
    })
    .await
}
