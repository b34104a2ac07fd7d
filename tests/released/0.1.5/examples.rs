//! Small programs on the API of 0.1.5.

use std::{io, time::Duration};

use fencepost::{
    Busy, Correctness, Error, ErrorKind, Locks, Wait, blocking,
    scheduler::{Schedule, Scheduled},
};

fn start_job(locks: &Locks<Correctness>, stop: impl Future<Output = ()> + Send + 'static) -> Result<(), Error> {
    let job: Scheduled<Correctness> = locks.on_schedule("report", Schedule::new("0 3 * * *", "UTC")?)?;
    tokio::spawn(async move { job.run_until(stop, async move |_, turn| io::Result::Ok(turn.attempt())).await });
    Ok(())
}

async fn pause_and_resume(locks: &Locks<Correctness>) -> Result<bool, Error> {
    locks.jobs().pause("report", Duration::from_secs(3600), Some("a migration")).await?;
    locks.jobs().resume("report").await
}

fn await_each_request(locks: Locks<Correctness>) {
    tokio::spawn(async move {
        locks.lock("a").await?.check()?;
        locks.several(["b", "c"]).await?.check()?;
        locks.reentrant().lock("d").await?.lease().check()?;
        locks.election("e")?.campaign("here").await?.lease().check()
    });
}

#[test]
fn a_busy_lock_is_an_error_except_for_attempt() -> Result<(), Error> {
    let locks = blocking::Locks::open("memory:released-awaited")?.fenced()?;
    let request = || locks.lock("a").wait(Wait::Once);
    let _lease = locks.take(request())?;

    assert_eq!(locks.take(request()).unwrap_err().kind(), ErrorKind::Busy);
    assert_eq!(locks.wait(request()).unwrap_err().kind(), ErrorKind::Busy);
    assert!(matches!(locks.attempt(request())?, Busy(_)));
    assert!(matches!(locks.wait(request().attempt())?, Busy(_)));
    Ok(())
}
