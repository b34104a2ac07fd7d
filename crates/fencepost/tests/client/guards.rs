use std::time::Duration;

use fencepost::{
    ErrorKind,
    claim::{LossReason, Release},
    clock::ManualClock,
};
use fencepost_servers::ClientLog;

use crate::{held, open, open_on};

const TTL: Duration = Duration::from_secs(10);

#[tokio::test]
async fn l1_check_finds_out_before_the_watchdog_has_run() {
    let clock = ManualClock::new();
    let locks = open_on("l1-check", &clock).await;
    let lease = held(locks.lock("a").ttl(TTL).manual_renewal().attempt().await.unwrap());
    lease.check().unwrap();
    assert!(lease.remaining().unwrap() < TTL, "the drift allowance is taken off (T1)");

    // No await between the jump and the check: no task can have run, as after a SIGSTOP.
    clock.advance(TTL);
    assert_eq!(lease.check().unwrap_err().kind(), ErrorKind::Lost(LossReason::Expired));
    assert_eq!(lease.remaining(), Some(Duration::ZERO));
    assert_eq!(lease.lost().await, LossReason::Expired);
}

#[tokio::test]
async fn o3_a_second_release_changes_nothing_and_says_so() {
    let locks = open("o3-twice").await;
    let mut lease = held(locks.lock("a").attempt().await.unwrap());
    assert_eq!(lease.release().await.unwrap(), Release::Released);
    let other = held(locks.lock("a").attempt().await.unwrap());
    assert_eq!(lease.release().await.unwrap(), Release::HeldByOther);
    assert_eq!(lease.check().unwrap_err().kind(), ErrorKind::Closed);
    other.check().unwrap();
}

#[tokio::test]
async fn l1_nothing_is_believed_once_a_release_was_begun() {
    let locks = open("l1-begun").await;
    let mut lease = held(locks.lock("a").attempt().await.unwrap());
    let mut release = Box::pin(lease.release());
    std::future::poll_fn(|context| {
        let _ = release.as_mut().poll(context); // its answer, if there was one, is never seen
        std::task::Poll::Ready(())
    })
    .await;
    drop(release);
    assert_eq!(lease.check().unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(lease.lost().await, LossReason::Closed);
    assert!(lease.run(std::future::pending::<()>()).await.is_err());
}

/// No task is left to renew the lease or to report its loss, but the holder may run in another runtime.
#[test]
#[ignore = "timed"]
fn l1_a_loss_is_reported_although_the_runtime_of_the_locks_has_ended() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let first = runtime();
    let acquire =
        async { held(open("l1-ended").await.lock("a").ttl(Duration::from_millis(300)).attempt().await.unwrap()) };
    let lease = first.block_on(acquire);
    drop(first);
    let log = ClientLog::begin();
    let loss = async { tokio::time::timeout(Duration::from_secs(20), lease.lost()).await };
    assert_eq!(runtime().block_on(loss).expect("told in time"), LossReason::Expired);
    assert_eq!(log.warnings("runtime"), 1);
}

#[test]
fn a_client_warns_once_that_its_runtime_has_ended() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let log = ClientLog::begin();
    let first = runtime();
    let locks = first.block_on(open("ended-runtime"));
    let take = |name| runtime().block_on(async { held(locks.lock(name).attempt().await.unwrap()) });

    drop(take("a"));
    assert_eq!(log.text(), "");
    drop(first);
    drop(take("b"));
    drop(take("c"));
    assert_eq!(log.warnings("runtime that opened this client has ended"), 1);
}
