//! Small programs on the API of 0.1.4.

use std::{io, time::Duration};

use fencepost::{
    Busy, Correctness, Error, ErrorKind, Locks, Namespace, Wait, blocking,
    once::Schedule,
    purpose::Decided,
    sqlx::{transaction_lock, transaction_lock_in},
};

async fn transfer(pool: &sqlx::PgPool, bank: &Namespace) -> Result<(), fencepost::sqlx::Error> {
    let mut transaction = pool.begin().await?;
    transaction_lock(&mut transaction, ["accounts/7", "accounts/9"], Duration::from_secs(5)).await?;
    transaction_lock_in(&mut transaction, bank, ["ledger"], Wait::Forever).await?;
    Ok(transaction.commit().await?)
}

fn start_job(locks: &Locks<Correctness>) -> Result<(), Error> {
    let job = locks.on_schedule("report", Schedule::new("0 3 * * *", "UTC")?)?;
    tokio::spawn(async move { job.run_forever(async move |_, turn| io::Result::Ok(turn.attempt())).await });
    Ok(())
}

async fn under_each_lock<P: Decided>(locks: &Locks<P>) -> Result<(), Error> {
    locks.lock("a").run(async |lease| lease.check()).await?;
    locks.several(["a", "b"]).run(async |both| both.check()).await?;
    locks.reentrant().lock("a").run(async |entry| entry.lease().check()).await?;
    locks.election("a")?.campaign("here").run(async |leadership| leadership.lease().check()).await
}

#[test]
fn acquire_returns_a_busy_lock_inside_ok() -> Result<(), Error> {
    let locks = blocking::Locks::open("memory:released-busy")?.fenced()?;
    locks.wait(under_each_lock(&*locks))?;
    locks.run(locks.lock("a"), |_lease| {
        let attempt = locks.acquire(locks.lock("a").wait(Wait::Once))?;
        assert_eq!(attempt.into_result().unwrap_err().kind(), ErrorKind::Busy);
        assert!(matches!(locks.wait(locks.lock("a").wait(Wait::Once).acquire())?, Busy(_)));
        assert!(matches!(locks.wait(locks.several(["a"]).wait(Wait::Once).acquire())?, Busy(_)));
        assert!(matches!(locks.wait(locks.reentrant().lock("a").wait(Wait::Once).acquire())?, Busy(_)));
        assert!(matches!(locks.wait(locks.election("a")?.campaign("").wait(Wait::Once).acquire())?, Busy(_)));
        Ok(())
    })
}
