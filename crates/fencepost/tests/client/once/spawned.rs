//! Work that outlives its caller.

use std::{assert_matches, env, future::pending, process::Command, time::Duration};

use fencepost::{
    Correctness, Error, ErrorKind, Locks, Wait,
    clock::ManualClock,
    once::{Begun, Kept, Ran, Refusal},
};
use tokio::sync::oneshot;

use crate::{
    faults::{pass, settle},
    open, open_on,
};

/// Drops the call when it can get no further.
async fn hang_up(call: impl Future) {
    tokio::select! {
        _ = call => panic!("the call has ended"),
        () = settle() => {}
    }
}

/// Spawns work whose caller hangs up. It returns the number that the test sends, or fails if the sender is dropped.
async fn abandoned(locks: &Locks<Correctness>, key: &str) -> oneshot::Sender<u32> {
    let (provider, reply) = oneshot::channel();
    hang_up(locks.once(key).wait(Wait::Forever).spawn(reply)).await;
    provider
}

#[tokio::test]
async fn a_retry_gets_the_result_of_a_caller_that_hung_up() {
    let locks = open("spawned-retry").await;
    let provider = abandoned(&locks, "a").await;
    let retry = |wait| locks.once("a").wait(wait).spawn(async { Ok::<_, Error>(2) });
    assert_matches!(retry(Wait::Once).await, Ok(Ran::Refused(Refusal::InProgress(_))));
    assert!(abandoned(&locks, "a").await.is_closed(), "a caller that only waits leaves no work behind");

    provider.send(1).unwrap();
    assert_matches!(retry(Wait::Forever).await, Ok(Ran::Repeated(Kept { value: 1, .. })));
}

#[tokio::test]
async fn closing_waits_for_begun_work_with_its_steps_and_begins_no_other() {
    let clock = ManualClock::new();
    let locks = open_on("spawned-closing", &clock).await;
    let observer = open_on("spawned-closing", &clock).await;
    let (provider, reply) = oneshot::channel::<u32>();
    let step = locks.once("step");
    hang_up(locks.once("a").ttl(Duration::from_secs(5)).spawn(async move {
        let receipt = reply.await.unwrap();
        step.spawn(async move { Ok::<_, Error>(receipt) }).await?.into_result()
    }))
    .await;

    tokio::join!(locks.close(), async {
        pass(&clock, Duration::from_secs(19)).await;
        let late = locks.once("late").spawn::<(), Error>(async { panic!("it has begun") });
        assert_eq!(late.await.unwrap_err().kind(), ErrorKind::Closed);
        provider.send(1).unwrap();
    });

    assert_matches!(observer.once("a").begin::<u32>().await, Ok(Begun::Repeated(Kept { value: 1, .. })));
    assert_eq!(observer.store().inspect(None).await.unwrap(), []);
}

#[tokio::test]
async fn closing_drops_the_work_after_20_seconds() {
    let clock = ManualClock::new();
    let locks = open_on("spawned-limit", &clock).await;
    let provider = abandoned(&locks, "a").await;

    let closing = tokio::spawn(async move { locks.close().await });
    pass(&clock, Duration::from_secs(21)).await;
    assert!(closing.is_finished() && provider.is_closed());
}

/// It runs in a process of its own, since `tracing` caches for all threads whether anybody listens.
#[tokio::test]
async fn the_log_names_each_key_that_a_retry_would_repeat() {
    if env::var_os("LOGGING_CHILD").is_some() {
        tracing_subscriber::fmt().with_writer(std::io::stderr).with_max_level(tracing::Level::WARN).init();
        let locks = open("spawned-log").await;
        hang_up(locks.once("dropped").run(pending::<Result<(), Error>>())).await;
        abandoned(&locks, "done").await.send(1).unwrap();
        drop(abandoned(&locks, "failed").await);
        std::mem::forget(abandoned(&locks, "unfinished").await);
        return hang_up(locks.once("unfinished").wait(Wait::Forever).run(pending::<Result<(), Error>>())).await;
    }

    let mut child = Command::new(env::current_exe().unwrap());
    child.arg("the_log_names_each_key_that_a_retry_would_repeat").env("LOGGING_CHILD", "1");
    let log = String::from_utf8(child.output().unwrap().stderr).unwrap();

    let expected =
        [("once/dropped", "Once::spawn"), ("once/failed", "has failed"), ("once/unfinished", "Locks::close")];
    assert_eq!(log.lines().count(), expected.len(), "{log}");
    assert!(log.lines().zip(expected).all(|(line, (key, words))| line.contains(key) && line.contains(words)), "{log}");
}
