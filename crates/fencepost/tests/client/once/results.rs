//! Work that has returned is never repeated because of its result.

use std::{assert_matches, sync::Arc, time::Duration};

use fencepost::{
    Correctness, Error, ErrorKind, Locks, blocking,
    clock::{Clock, ManualClock},
    once::{Begun, Kept, NotKept, Ran, Refusal},
};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::DeserializeOwned};
use tokio::sync::Notify;

use super::slow_to_change;
use crate::{
    faults::{Call, Fate, Faulty, pass},
    open,
};

enum Awkward {
    PanicsWhenWritten,
    PanicsWhenRead,
    ContainsItself,
}

impl Serialize for Awkward {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::PanicsWhenWritten => panic!("a bug in `Serialize`"),
            Self::PanicsWhenRead => serializer.serialize_unit(),
            Self::ContainsItself => serializer.collect_seq([self]),
        }
    }
}

impl<'de> Deserialize<'de> for Awkward {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        panic!("a bug in `Deserialize`")
    }
}

async fn assert_only_the_worker_gets<T: Serialize + DeserializeOwned>(locks: Locks<Correctness>, result: T) {
    let first = locks.once("a").run(async { Ok::<_, Error>(result) }).await.unwrap();
    assert!(matches!(first, Ran::NotKept { why: NotKept::Unfit(_), .. }));
    assert_matches!(locks.once("a").begin::<()>().await, Ok(Begun::Refused(Refusal::ResultNotKept { .. })));
}

#[tokio::test]
async fn a_conversion_that_panics_leaves_the_work_done() {
    assert_only_the_worker_gets(open("once-write-panics").await, Awkward::PanicsWhenWritten).await;
    assert_only_the_worker_gets(open("once-read-panics").await, Awkward::PanicsWhenRead).await;
}

#[test]
fn a_conversion_that_panics_leaves_blocking_work_done() {
    let locks = blocking::Locks::open("memory:once-blocking-panics").unwrap().for_efficiency();
    let begin = || locks.wait(locks.once("a").begin::<()>()).unwrap();
    let Begun::Ours(guard) = begin() else { panic!("the key is new") };

    assert_matches!(locks.wait(guard.keep(&Awkward::PanicsWhenWritten)), Err(NotKept::Unfit(_)));
    assert_matches!(begin(), Begun::Refused(Refusal::ResultNotKept { .. }));
}

#[tokio::test]
async fn deep_nesting_leaves_the_work_done() {
    let nested = |levels| (0..levels).fold(serde_json::Value::Null, |inner, _| vec![inner].into());
    assert_only_the_worker_gets(open("once-deep").await, nested(127)).await;
    assert_only_the_worker_gets(open("once-cycle").await, Awkward::ContainsItself).await;

    let wide = open("once-wide").await.once("a").run(async { Ok::<_, Error>(vec![nested(120); 3]) });
    assert_matches!(wide.await, Ok(Ran::Now(_)));
}

#[tokio::test]
async fn a_store_that_refuses_the_size_leaves_the_work_done() {
    for (space, kind) in [("once-rejects", ErrorKind::Misconfigured), ("once-hangs-up", ErrorKind::Unavailable)] {
        let clock = Arc::new(ManualClock::new());
        let store = Faulty::new(space, clock.clone(), move |call| match call {
            Call::Change(change) if change.value.as_ref().is_some_and(|value| value.len() > 1000) => {
                Fate::Refused(kind)
            }
            _ => Fate::Answered,
        });
        let locks = store.await.locks(clock.clone());
        tokio::join!(assert_only_the_worker_gets(locks, "x".repeat(1000)), pass(&clock, Duration::from_secs(40)));
    }
}

#[tokio::test]
async fn an_outage_of_any_length_destroys_no_result() {
    for half_seconds in 18..=28 {
        let clock = Arc::new(ManualClock::new());
        let back_at = clock.now().after(Duration::from_millis(500) * half_seconds);
        let store_clock = clock.clone();
        let space = format!("once-outage-{half_seconds}");
        let store = Faulty::new(&space, clock.clone(), move |call| match call {
            Call::Change(change) if change.value.is_some() && store_clock.now() < back_at => {
                Fate::Refused(ErrorKind::Unavailable)
            }
            _ => Fate::Answered,
        });
        let locks = store.await.locks(clock.clone());
        let receipt = "x".repeat(1000);

        // The service does this for a client that repeats `keep` after each 503.
        let Ok(Begun::Ours(guard)) = locks.once("a").begin::<String>().await else { panic!("the key is new") };
        let owner = *guard.lease().owner();
        let keeping = async {
            match locks.once("a").keep(&owner, &receipt).await {
                Err(NotKept::Unknown(_)) => locks.once("a").keep(&owner, &receipt).await,
                first => first,
            }
        };
        let (kept, ()) = tokio::join!(keeping, pass(&clock, Duration::from_secs(25)));

        assert_matches!(kept, Ok(()), "after {half_seconds} half seconds");
        assert_matches!(locks.once("a").begin::<String>().await, Ok(Begun::Repeated(kept)) if kept.value == receipt);
    }
}

#[tokio::test]
async fn the_result_is_kept_if_the_caller_is_dropped_after_the_work() {
    let locks = slow_to_change("once-dropped-late").await;
    let returned = Notify::new();
    let work = async {
        returned.notify_one();
        Ok::<_, Error>(7)
    };
    tokio::select! {
        ran = locks.once("a").run(work) => panic!("{ran:?}"),
        () = returned.notified() => {}
    }

    let retry = locks.once("a").wait(Duration::from_secs(60)).begin::<u32>();
    assert_matches!(retry.await, Ok(Begun::Repeated(Kept { value: 7, .. })));
}
