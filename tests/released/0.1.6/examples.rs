//! Small programs on the API of 0.1.6.

use std::time::Duration;

use fencepost::{
    Correctness, Error, LockName, Locks,
    once::Ran,
    scheduler::{Schedule, Scheduled},
};
use fencepost_patterns::atomic::redis::Watching;

fn job_that_finishes_at_a_shutdown(locks: &Locks<Correctness>) -> Result<Scheduled<Correctness>, Error> {
    Ok(locks.on_schedule("report", Schedule::new("0 3 * * *", "UTC")?)?.stop_timeout(Duration::from_secs(60)))
}

async fn watch(client: &redis::Client) -> redis::RedisResult<()> {
    let _ = Watching::open(client).await?;
    let _ = Watching::over_unshared_connection(client.get_multiplexed_async_connection().await?);
    Ok(())
}

#[tokio::test]
async fn spawned_work_is_done_once() -> Result<(), Error> {
    let locks = Locks::open("memory:released-spawn").await?.fenced()?;
    let charge = |receipt: u32| locks.once("payment/8e03").spawn(async move { Ok::<_, Error>(receipt) });

    assert!(matches!(charge(1).await?, Ran::Now(1)));
    assert_eq!(charge(2).await?.into_result()?, 1);
    locks.close_with_timeout(Duration::from_secs(1)).await;
    Ok(())
}

#[test]
fn a_name_prints_exactly() -> Result<(), Error> {
    let url = "postgres://app:tulip77@db/shop";
    assert_eq!(LockName::new(url)?.to_string(), url);
    Ok(())
}
