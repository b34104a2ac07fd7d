//! An outcome that can hide a failure converts to a `Result`.

use std::{io, time::Duration};

use fencepost::{
    Error, ErrorKind, Wait,
    cell::{Edit, MAX_CELL_BYTES, Update},
    error::{Applied, Retry},
    once::Begun,
    patterns::rate::Decision,
    scheduler::{Schedule, TickOutcome},
};

use crate::{held, open};

fn declined<T>() -> io::Result<T> {
    Err(io::Error::other("declined"))
}

/// Awaits two requests for the lock `name`, each in a task of its own. The first must keep the second out.
async fn assert_excludes<A, B, G, H>(name: &str, first: A, second: B)
where
    A: IntoFuture<Output = Result<G, Error>, IntoFuture: Send + 'static>,
    B: IntoFuture<Output = Result<H, Error>, IntoFuture: Send + 'static>,
    G: Send + 'static,
    H: Send + 'static,
{
    let _guard = tokio::spawn(first.into_future()).await.unwrap().unwrap();
    let error = tokio::spawn(second.into_future()).await.unwrap().map(drop).expect_err(name);
    assert_eq!((error.kind(), error.lock().unwrap().as_str()), (ErrorKind::Busy, name));
}

#[tokio::test]
async fn c2_each_kind_of_awaited_request_holds_the_lock_or_fails() {
    let locks = open("outcome-awaited").await;
    let short = Duration::from_millis(10);
    assert_excludes("a", locks.lock("a"), locks.lock("a").wait(short)).await;
    assert_excludes("b", locks.read_write("b").read(), locks.read_write("b").write().wait(short)).await;
    let pool = locks.semaphore("c", 3);
    assert_excludes("c", pool.permits(2), pool.permits(2).wait(short)).await;
    assert_excludes("e", locks.several(["e", "f"]), locks.several(["d", "e"]).wait(short)).await;
    assert_excludes("g", locks.reentrant().lock("g"), locks.reentrant().lock("g").wait(short)).await;
    let election = locks.election("h").unwrap();
    assert_excludes("h", election.campaign("one"), election.campaign("two").wait(short)).await;
    let plain = fencepost::Locks::open("memory:outcome-ordered").await.unwrap().for_efficiency();
    let ordered = plain.fenced_by(&locks).unwrap();
    assert_excludes("i", ordered.lock("i"), ordered.lock("i").wait(short)).await;
}

#[tokio::test]
async fn a_busy_lock_becomes_an_error_that_names_its_holder() {
    let locks = open("outcome-busy").await;
    let _holder = held(locks.lock("a").label("job", "backup").attempt().await.unwrap());
    let error = locks.lock("a").wait(Wait::Once).attempt().await.unwrap().into_result().unwrap_err();
    assert_eq!((error.kind(), error.applied(), error.retry()), (ErrorKind::Busy, Applied::No, Retry::Later));
    assert_eq!(error.contention().unwrap().holder.as_ref().unwrap().claimant.label("job"), Some("backup"));
    assert!(error.to_string().contains("job=backup"), "{error}");
    let error = io::Error::from(error);
    assert_eq!(error.kind(), io::ErrorKind::ResourceBusy);
    assert_eq!(error.downcast::<Error>().unwrap().kind(), ErrorKind::Busy);
}

#[tokio::test]
async fn once_returns_the_first_result_or_why_there_is_none() {
    let locks = open("outcome-once").await;
    let run = async |key, payload, result: io::Result<String>| {
        locks.once(key).fingerprint(payload).run(async { result }).await.unwrap().into_result()
    };
    let kind = |error: io::Error| error.downcast::<Error>().unwrap().kind();
    assert_eq!(run("a", "1", declined()).await.unwrap_err().to_string(), "declined");
    assert_eq!(run("a", "1", Ok("first".into())).await.unwrap(), "first");
    assert_eq!(run("a", "1", Ok("second".into())).await.unwrap(), "first");
    assert_eq!(kind(run("a", "2", declined()).await.unwrap_err()), ErrorKind::Mismatch);

    assert_eq!(run("long", "1", Ok("x".repeat(MAX_CELL_BYTES))).await.unwrap().len(), MAX_CELL_BYTES);
    assert_eq!(kind(run("long", "1", declined()).await.unwrap_err()), ErrorKind::ResultNotKept);

    let Begun::Ours(_working) = locks.once("slow").begin::<String>().await.unwrap() else { panic!("the key is free") };
    assert_eq!(kind(run("slow", "1", declined()).await.unwrap_err()), ErrorKind::Busy);
}

#[tokio::test]
async fn a_tick_returns_its_result_or_its_failure() {
    let locks = open("outcome-tick").await;
    let run = async |name, result: io::Result<u32>| {
        let job = locks.on_schedule(name, Schedule::new("0 0 1 1 *", "UTC").unwrap()).unwrap();
        job.run(async |_, _| result).await.unwrap().into_result()
    };
    assert_eq!(run("good", Ok(1)).await.unwrap(), Some(1));
    assert_eq!(run("good", Ok(2)).await.unwrap(), None);
    assert_eq!(run("bad", declined()).await.unwrap_err().to_string(), "declined");
    assert_eq!(TickOutcome::<(), Error>::Busy(Box::default()).into_result().unwrap_err().kind(), ErrorKind::Busy);
}

#[tokio::test]
async fn an_update_a_barrier_and_a_rate_limit_report_that_nothing_happened() {
    let locks = open("outcome-others").await;
    let cell = locks.cell::<u32>("c").unwrap();
    assert_eq!(cell.update(|_| Edit::Write(3)).await.unwrap().into_result().unwrap(), Some(3));
    assert_eq!(cell.update(|_| Edit::Leave).await.unwrap().into_result().unwrap(), None);
    assert_eq!(Update::<u32>::Contended { conflicts: 9 }.into_result().unwrap_err().kind(), ErrorKind::Unavailable);

    let pass =
        async |name, parties| locks.barrier(name, parties).unwrap().wait(Wait::Once).await.unwrap().into_result();
    assert!(pass("alone", 1).await.unwrap());
    assert_eq!(pass("pair", 2).await.unwrap_err().kind(), ErrorKind::TimedOut);

    let retry_in = Duration::from_secs(2);
    assert_eq!(Decision::Through { left: 4 }.into_result(), Ok(4));
    assert_eq!(Decision::Denied { retry_in }.into_result().unwrap_err().retry_in, retry_in);
}

/// Released programs leave the error type of such a block to the compiler. A second `From` for `Error` would break
/// them.
#[tokio::test]
async fn the_compiler_infers_the_error_type_of_a_block() -> Result<(), Error> {
    let locks = open("outcome-inferred").await;
    let lease = locks.lock("a").attempt().await?.into_result()?;
    let work = async {
        lease.check()?;
        Ok(())
    };
    lease.run(work).await??;
    Ok(())
}
