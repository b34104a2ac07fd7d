//! Work that is done once: nothing is begun whose result cannot be kept.

mod results;
mod spawned;

use std::{
    assert_matches,
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost::{
    Error, ErrorKind, Locks,
    clock::{BootClock, Clock, ManualClock},
    once::{Begun, NotKept, Ran, Refusal},
    url::StoreUrl,
};
use fencepost_servers::{PostgresServer, RedisServer};

use crate::{
    faults::{Call, Fate, Faulty, pass, settle},
    open,
};

/// The outcome of work under a key, and whether the work has begun.
async fn ran(url: &str) -> (Result<Ran<String, Infallible>, Error>, bool) {
    let begun = AtomicBool::new(false);
    let locks = Locks::open(url).await.unwrap().for_efficiency();
    let outcome = locks.once("payment").run(async {
        begun.store(true, Relaxed);
        Ok("receipt".to_owned())
    });
    let outcome = outcome.await;
    locks.close().await;
    (outcome, begun.load(Relaxed))
}

async fn slow_to_change(space: &str) -> Locks<fencepost::Correctness> {
    let faulty = Faulty::new(space, BootClock::shared(), |call| match call {
        Call::Change(_) => Fate::AnsweredAfter(Box::pin(settle())),
        _ => Fate::Answered,
    });
    faulty.await.locks(BootClock::shared())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn nothing_is_begun_by_a_role_that_may_lock_and_not_remember() {
    let server = PostgresServer::start();
    fencepost_postgres::migrate_url(StoreUrl::parse(&server.url("postgres")).unwrap()).await.unwrap();
    assert_matches!(ran(&server.url("postgres")).await, (Ok(Ran::Now(_)), true), "its owner may do both");
    server.sql(
        "postgres",
        "DELETE FROM fencepost.cells; CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA fencepost TO app; \
         GRANT SELECT, UPDATE ON fencepost.state TO app; GRANT SELECT ON fencepost.cells TO app; \
         GRANT SELECT, INSERT, UPDATE, DELETE ON fencepost.locks, fencepost.claims TO app",
    );
    let app = format!("postgres://app@{}/postgres", server.address());
    for missing in ["UPDATE", "INSERT"] {
        let (outcome, begun) = ran(&app).await;
        assert_eq!((outcome.unwrap_err().kind(), begun), (ErrorKind::PermissionDenied, false), "without {missing}");
        server.sql("postgres", &format!("GRANT {missing} ON fencepost.cells TO app"));
    }
    assert_matches!(ran(&app).await, (Ok(Ran::Now(_)), true), "a role with every permission may do both");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn nothing_is_begun_on_a_full_server() {
    let server = RedisServer::start_with(&["--maxmemory", "1", "--maxmemory-policy", "noeviction"]);
    let (outcome, begun) = ran(&server.url()).await;
    assert!(outcome.is_err() && !begun, "{outcome:?}");
}

#[tokio::test]
async fn a_key_that_is_refused_is_called_a_key() {
    let locks = open("once-keys").await;
    let long = "x".repeat(508);
    for (key, message) in
        [(&*long, "the key has 508 bytes; the limit is 507"), ("a\r", "the key ends with a carriage return")]
    {
        let error = locks.once(key).run(async { Ok::<_, Infallible>(()) }).await.unwrap_err();
        assert!(error.to_string().starts_with(message), "{error}");
    }
}

#[tokio::test]
async fn a_kept_number_comes_back_exactly() {
    let locks = open("once-exact").await;
    let numbers: Vec<_> = (1..2000).map(|number| f64::from(number).sqrt() / 7e20).collect();
    assert!(locks.once("sum").kept::<Vec<f64>>().await.unwrap().is_none());
    locks.once("sum").run(async { Ok::<_, Error>(numbers.clone()) }).await.unwrap().into_result().unwrap();
    let kept = locks.once("sum").kept::<Vec<f64>>().await.unwrap().unwrap().unwrap();
    assert!(kept.value == numbers);
}

/// A caller that gets no answer repeats the call.
#[tokio::test]
async fn a_repeated_keep_finds_its_own_result() {
    let locks = slow_to_change("once-repeated").await.without_takeover();
    let Begun::<_, u32>::Ours(guard) = locks.once("sum").begin().await.unwrap() else { panic!("the key is new") };
    let lease = guard.into_lease();
    let owner = *lease.owner();
    lease.detach().await.unwrap();
    let keep = async || locks.once("sum").keep(&owner, &7).await.unwrap();
    tokio::join!(keep(), keep());
    keep().await;
    assert_matches!(locks.once("sum").keep(&owner, &8).await, Err(NotKept::AnotherWas));
}

#[tokio::test]
async fn a_repeated_keep_of_a_long_result_blames_no_other_client() {
    let locks = open("once-repeated-long").await.without_takeover();
    let Begun::<_, String>::Ours(guard) = locks.once("text").begin().await.unwrap() else { panic!("the key is new") };
    let lease = guard.into_lease();
    let owner = *lease.owner();
    let long = "x".repeat(fencepost::cell::MAX_CELL_BYTES);
    lease.detach().await.unwrap();
    for _ in 0..2 {
        let kept = locks.once("text").keep(&owner, &long).await;
        assert!(matches!(kept, Err(NotKept::Unfit(_))), "{kept:?}");
    }
    assert_matches!(locks.once("text").keep(&owner, &"short").await, Err(NotKept::AnotherWas));
}

#[tokio::test]
async fn a_request_whose_labels_the_store_left_out_is_still_the_same_request() {
    let directory = tempfile::tempdir().unwrap();
    let locks = Locks::open(&format!("file:{}", directory.path().display())).await.unwrap().fenced().unwrap();
    let request = || (0..500).fold(locks.once("a").fingerprint("same"), |once, at| once.label(at.to_string(), "x"));
    let Begun::<_, u32>::Ours(_guard) = request().begin().await.unwrap() else { panic!("the key is new") };
    let again = request().begin::<u32>().await.unwrap();
    assert!(matches!(again, Begun::Refused(Refusal::InProgress(_))), "{again:?}");
}

/// In JSON, all of these are `null`.
#[tokio::test]
async fn a_result_that_would_come_back_as_another_value_is_not_kept() {
    let locks = open("once-unreadable").await;
    let results =
        [(f64::NAN, None, None), (0.0, Some(f32::NAN), None), (0.0, Some(f32::INFINITY), None), (0.0, None, Some(()))];
    for (key, result) in results.into_iter().enumerate() {
        let run = async || locks.once(key.to_string()).run(async { Ok::<_, Infallible>(result) }).await.unwrap();
        assert_matches!(run().await, Ran::NotKept { why: NotKept::Unfit(_), .. });
        assert_matches!(run().await, Ran::Refused(Refusal::ResultNotKept { .. }));
    }

    let Begun::<_, f64>::Ours(guard) = locks.once("guarded").begin().await.unwrap() else { panic!("the key is new") };
    assert_matches!(guard.keep(&f64::NAN).await, Err(NotKept::Unfit(_)));
}

/// The digests are part of the stored format. The first is also that of the bytes `12 EUR`.
#[tokio::test]
async fn the_digest_of_a_payload_never_changes() {
    let locks = open("once-digests").await;
    let payloads = [serde_json::json!("12 EUR"), serde_json::json!({"é\n": [12.5, null, -100], "a": true})];
    for (payload, digest) in
        payloads.iter().zip(["798460de811d8f8b3c65d56325603bb3", "5835701ad720aa25fb6a167b77deaa11"])
    {
        let begun = locks.once("a").fingerprint_json(payload).unwrap().begin::<()>().await.unwrap();
        let Begun::Ours(guard) = begun else { panic!("the key is free") };
        assert_eq!(locks.store().inspect(None).await.unwrap()[0].holders[0].claimant.label("payload"), Some(digest));
        guard.leave().await;
    }
}

#[tokio::test]
async fn a_client_that_closes_still_keeps_the_result_of_finished_work() {
    let locks = slow_to_change("once-closing").await;
    let Begun::<_, u32>::Ours(guard) = locks.once("sum").begin().await.unwrap() else { panic!("the key is new") };
    let other = open("once-closing").await;
    let waiting = tokio::spawn(async move { other.once("sum").wait(Duration::from_secs(60)).begin::<u32>().await });
    settle().await;
    let keeping = tokio::spawn(guard.keep(&7));
    tokio::task::yield_now().await;
    locks.close().await;
    assert_matches!(waiting.await.unwrap(), Ok(Begun::Repeated(_)));
    keeping.await.unwrap().unwrap();
}

#[tokio::test]
async fn no_work_begins_with_a_lease_that_was_lost_while_the_client_looked_for_a_result() {
    let clock = Arc::new(ManualClock::new());
    let claimed = AtomicBool::new(false);
    let time = clock.clone();
    let faulty = Faulty::new("once-slow-store", clock.clone(), move |call| {
        match call {
            Call::Claim(_) => claimed.store(true, Relaxed),
            Call::Change(_) if claimed.load(Relaxed) => time.advance(Duration::from_secs(60)),
            _ => {}
        }
        Fate::Answered
    });
    let begun = faulty.await.locks(clock).once("sum").begin::<u32>().await;
    assert!(begun.is_err_and(|error| matches!(error.kind(), ErrorKind::Lost(_))));
}

#[tokio::test]
async fn a_result_is_kept_after_an_outage_that_its_lease_has_survived() {
    let clock = ManualClock::new();
    let unreachable = Arc::new(AtomicBool::new(false));
    let is_unreachable = unreachable.clone();
    let store = Faulty::new("once-outage", Arc::new(clock.clone()), move |call| match call {
        Call::Change(_) if is_unreachable.load(Relaxed) => Fate::Refused(ErrorKind::Unavailable),
        _ => Fate::Answered,
    });
    let locks = store.await.locks(Arc::new(clock.clone()));
    let Begun::Ours(guard) = locks.once("payment").begin::<u32>().await.unwrap() else { panic!("it is new") };
    unreachable.store(true, Relaxed);
    let keeping = tokio::spawn(guard.keep(&7));
    pass(&clock, Duration::from_secs(20)).await;
    unreachable.store(false, Relaxed);
    pass(&clock, Duration::from_secs(5)).await;
    keeping.await.unwrap().unwrap();
}

#[tokio::test]
async fn t3_the_first_read_counts_for_the_wait_timeout() {
    let clock = ManualClock::new();
    let _first = crate::open_on("once-slow", &clock).await.once("payment").begin::<u32>().await.unwrap();
    let timer = clock.clone();
    let store = Faulty::new("once-slow", Arc::new(clock.clone()), move |call| match call {
        Call::Read => Fate::AnsweredAfter(timer.sleep_until(timer.now().after(Duration::from_secs(2)))),
        _ => Fate::Answered,
    });
    let locks = store.await.locks(Arc::new(clock.clone()));
    let waiting = tokio::spawn(locks.once("payment").wait(Duration::from_secs(3)).begin::<u32>());
    pass(&clock, Duration::from_secs(4)).await;
    assert!(waiting.is_finished());
    assert_matches!(waiting.await.unwrap(), Ok(Begun::Refused(_)));
}

#[tokio::test]
async fn t3_the_wait_timeout_ends_a_first_read_that_fails() {
    let clock = ManualClock::new();
    let store = Faulty::new("once-unreachable", Arc::new(clock.clone()), |_| Fate::Refused(ErrorKind::Unavailable));
    let locks = store.await.locks(Arc::new(clock.clone()));
    let waiting = tokio::spawn(locks.once("payment").wait(Duration::from_secs(1)).begin::<u32>());
    pass(&clock, Duration::from_secs(2)).await;
    assert!(waiting.is_finished());
    let error = waiting.await.unwrap().unwrap_err();
    assert!(error.to_string().contains("the store refuses it"), "{error}");
}

#[tokio::test]
async fn t3_the_wait_timeout_ends_a_repeated_read_that_hangs() {
    let clock = ManualClock::new();
    let has_failed = AtomicBool::new(false);
    let store = Faulty::new("once-hanging", Arc::new(clock.clone()), move |_| match has_failed.swap(true, Relaxed) {
        false => Fate::Refused(ErrorKind::Unavailable),
        true => Fate::AnsweredAfter(Box::pin(std::future::pending())),
    });
    let locks = store.await.locks(Arc::new(clock.clone()));
    let waiting = tokio::spawn(locks.once("payment").wait(Duration::from_secs(1)).begin::<u32>());
    pass(&clock, Duration::from_secs(2)).await;
    assert!(waiting.is_finished());
    assert!(waiting.await.unwrap().unwrap_err().to_string().contains("the store refuses it"));
}

#[tokio::test]
async fn a_detached_key_is_freed_after_an_outage_that_began_behind_its_result() {
    let clock = ManualClock::new();
    let timer = clock.clone();
    let back = clock.now().after(Duration::from_secs(10));
    let store = Faulty::new("once-unreleased", Arc::new(clock.clone()), move |call| match call {
        Call::Release if timer.now() < back => Fate::Refused(ErrorKind::Unavailable),
        _ => Fate::Answered,
    });
    let locks = store.await.locks(Arc::new(clock.clone())).without_takeover();
    let Begun::Ours(guard) = locks.once("payment").begin::<u32>().await.unwrap() else { panic!("the key is new") };
    let owner = *guard.lease().owner();
    guard.into_lease().detach().await.unwrap();

    let once = locks.once("payment");
    let keeping = tokio::spawn(async move { once.keep(&owner, &7).await });
    pass(&clock, Duration::from_secs(15)).await;
    keeping.await.unwrap().unwrap();
    assert_matches!(locks.lock("once/payment").wait(Duration::ZERO).attempt().await, Ok(fencepost::Acquired(_)));
}

#[tokio::test]
async fn a_kept_result_is_read_however_short_the_wait_timeout_is() {
    let clock = ManualClock::new();
    crate::open_on("once-far", &clock)
        .await
        .once("payment")
        .run(async { Ok::<_, Error>(7) })
        .await
        .unwrap()
        .into_result()
        .unwrap();
    let timer = clock.clone();
    let store = Faulty::new("once-far", Arc::new(clock.clone()), move |_| {
        Fate::AnsweredAfter(timer.sleep_until(timer.now().after(Duration::from_secs(1))))
    });
    let locks = store.await.locks(Arc::new(clock.clone()));
    let waiting = tokio::spawn(locks.once("payment").wait(Duration::from_millis(5)).begin::<u32>());
    pass(&clock, Duration::from_secs(2)).await;
    assert_matches!(waiting.await.unwrap(), Ok(Begun::Repeated(_)));
}

/// So far back in the queue, a waiter does not ask who holds the lock when its time is over.
#[tokio::test]
async fn the_payload_of_a_holder_that_has_failed_refuses_no_waiter() {
    let locks = open("once-payloads").await;
    let request = |payload, seconds| locks.once("a").fingerprint(payload).wait(Duration::from_secs(seconds));
    let Begun::<_, u32>::Ours(first) = request("first", 0).begin().await.unwrap() else { panic!("the key is new") };
    let _ahead: Vec<_> = (0..40).map(|_| tokio::spawn(request("second", 60).begin::<u32>())).collect();
    settle().await;
    let last = tokio::spawn(request("second", 1).begin::<u32>());
    settle().await;
    drop(first);
    let last = last.await.unwrap().unwrap();
    assert!(matches!(last, Begun::Refused(Refusal::InProgress(_))), "{last:?}");
}

#[tokio::test]
async fn a_worker_whose_result_comes_second_gets_the_first() {
    let (resume, paused) = tokio::sync::watch::channel(false);
    let faulty = Faulty::new("once-second", BootClock::shared(), move |call| {
        let mut paused = paused.clone();
        match call {
            Call::Change(change) if change.value.is_some() => {
                Fate::AnsweredAfter(Box::pin(async move { paused.changed().await.unwrap() }))
            }
            _ => Fate::Answered,
        }
    });

    let slow = faulty.await.locks(BootClock::shared());
    let slow = tokio::spawn(slow.once("key").run(async { Ok::<u8, Infallible>(1) }));
    settle().await;
    let other = open("once-second").await;
    other.store().force(&fencepost::LockName::new("once/key").unwrap(), None).await.unwrap();
    assert_matches!(other.once("key").run(async { Ok::<u8, Infallible>(2) }).await, Ok(Ran::Now(2)));
    resume.send(true).unwrap();
    let ran = slow.await.unwrap().unwrap();
    assert!(matches!(&ran, Ran::Repeated(kept) if kept.value == 2), "{ran:?}");
}
