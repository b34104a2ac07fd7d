use fencepost::sqlx::{Error, transaction_once};
use std::time::Duration;

/// Returns the HTTP status. Take `account` from the login, and `key` from `Idempotency-Key`.
async fn charge(pool: &sqlx::PgPool, account: i64, key: &str, amount: i64) -> Result<u16, Error> {
    if key.is_empty() || key.len() > 200 || !key.bytes().all(|byte| byte.is_ascii_graphic()) || amount <= 0 {
        return Ok(400);
    }
    let key = format!("charges/{account}/{key}"); // two customers can choose the same key
    let once = transaction_once(&key).fingerprint_json(&amount)?.wait(Duration::from_secs(10));

    let mut transaction = pool.begin().await?;
    let charged = once.run(&mut transaction, async |db| {
        let take = sqlx::query("UPDATE accounts SET balance = balance - $2 WHERE id = $1 AND balance >= $2");
        let taken = take.bind(account).bind(amount).execute(db).await?;
        Ok(if taken.rows_affected() == 1 { 200 } else { 402 })
    });
    let status = match charged.await {
        Err(Error::Refused(why)) => why.status(), // 409 during a long charge, 422 for another amount
        other => other?,
    };
    transaction.commit().await?;
    Ok(status)
}
