use std::{
    assert_matches,
    collections::HashMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost::{
    Attempt, Correctness, LockName, Locks, Ttl,
    claim::{Claim, Claimed, Holding, Patience, Release},
    clock::{BootClock, ManualClock},
    lock::Owner,
    memory::MemoryStore,
    observe::Observed,
    store::Store,
};
use metrics_0_24::{Counter, Gauge, Histogram, Key, KeyName, Metadata, SharedString, Unit};
use metrics_util::debugging::{DebugValue, DebuggingRecorder};

use crate::{
    faults::{Call, Fate, Faulty, settle},
    held,
};

#[test]
fn metrics_count_what_happened() {
    let by_url = async { Locks::builder("memory:observed").observed().open().await.unwrap().fenced().unwrap() };
    shows_one_of_each(&counted(async { one_of_each(by_url.await).await }));
}

#[test]
fn metrics_count_what_happened_on_a_store_that_was_opened_by_its_type() {
    let by_type = async { Locks::with_observed_store(Arc::new(MemoryStore::new()), BootClock::shared()).unwrap() };
    shows_one_of_each(&counted(async { one_of_each(by_type.await).await }));
}

fn shows_one_of_each(seen: &HashMap<String, u64>) {
    let expected = [
        ("fencepost_acquired_total", 2),
        ("fencepost_busy_total", 2),
        ("fencepost_waited_seconds", 1),
        ("fencepost_held_seconds", 2),
        ("fencepost_lost_total", 1),
        ("Deleted", 1),
    ];
    for (name, count) in expected {
        assert_eq!(seen.get(name), Some(&count), "{name} in {seen:?}");
    }
}

/// A repeat of a release that was carried out finds nothing, as it should.
#[test]
fn a_released_lease_is_not_counted_as_lost() {
    let seen = counted(async {
        let clock = BootClock::shared();
        let answers = AtomicBool::new(false);
        let store = Faulty::new("unheard", clock.clone(), move |call| match call {
            Call::Release if !answers.swap(true, Relaxed) => Fate::Unanswered,
            _ => Fate::Answered,
        });
        let observed = Observed::new(Arc::new(store.await), clock);
        let holding = Holding::exclusive(LockName::new("a").unwrap(), Owner::random().unwrap());
        let claim = Claim { holding, ttl: Ttl::DEFAULT, claimant: Arc::default() };
        assert_matches!(Store::claim(&observed, &claim, Patience::Once).await.unwrap(), Claimed::Granted(_));
        Store::release(&observed, &claim.holding).await.unwrap_err();
        assert_eq!(Store::release(&observed, &claim.holding).await.unwrap(), Release::AlreadyExpired);
    });
    assert_eq!((seen.get("fencepost_held_seconds"), seen.get("fencepost_lost_total")), (Some(&1), None), "{seen:?}");
}

#[test]
fn a_lease_that_ends_while_the_store_is_silent_is_counted_as_lost() {
    let seen = counted(async {
        let clock = ManualClock::new();
        let store = Faulty::new("silent", Arc::new(clock.clone()), |call| match call {
            Call::Release => Fate::Unanswered,
            _ => Fate::Answered,
        });
        let observed = Observed::new(Arc::new(store.await), Arc::new(clock.clone()));
        let holding = Holding::exclusive(LockName::new("a").unwrap(), Owner::random().unwrap());
        let claim = Claim { holding, ttl: Ttl::DEFAULT, claimant: Arc::default() };
        assert_matches!(Store::claim(&observed, &claim, Patience::Once).await.unwrap(), Claimed::Granted(_));
        clock.advance(Ttl::DEFAULT.get());
        Store::release(&observed, &claim.holding).await.unwrap_err();
    });
    assert_eq!(seen.get("fencepost_lost_total"), Some(&1), "{seen:?}");
}

/// The release in the other store succeeds.
#[test]
fn a_loss_in_one_store_of_a_move_is_counted() {
    let seen = counted(async {
        let moving = Locks::builder("memory:counted-old?moving_to=memory:counted-new").observed().open().await.unwrap();
        let lease = held(moving.clone().fenced().unwrap().lock("a").attempt().await.unwrap());
        let new = Locks::open("memory:counted-new").await.unwrap();
        new.store().force(&LockName::new("a").unwrap(), None).await.unwrap();
        lease.lost().await;
        moving.close().await;
    });
    assert_eq!(seen.get("fencepost_lost_total"), Some(&1), "{seen:?}");
}

#[test]
fn a_failed_call_for_a_cell_is_counted() {
    let seen = counted(async {
        let store =
            Faulty::new("denied", BootClock::shared(), |_| Fate::Refused(fencepost::ErrorKind::PermissionDenied));
        let locks = Locks::with_observed_store(Arc::new(store.await), BootClock::shared()).unwrap();
        locks.cell::<u32>("number").unwrap().read().await.unwrap_err();
    });
    assert_eq!(seen.get("fencepost_errors_total"), Some(&1), "{seen:?}");
}

fn counted(work: impl Future<Output = ()>) -> HashMap<String, u64> {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    metrics::with_local_recorder(&recorder, || runtime.block_on(work));
    let mut seen = HashMap::new();
    for (key, _, _, value) in snapshotter.snapshot().into_vec() {
        let count = match value {
            DebugValue::Counter(count) => count,
            DebugValue::Histogram(values) => values.len() as u64,
            DebugValue::Gauge(_) => continue,
        };
        let reasons = key.key().labels().filter(|label| label.key() == "reason").map(|label| label.value());
        for name in reasons.chain([key.key().name()]) {
            *seen.entry(name.to_owned()).or_insert(0) += count;
        }
    }
    seen
}

async fn one_of_each(locks: Locks<Correctness>) {
    let mut first = held(locks.lock("a").attempt().await.unwrap());
    assert_matches!(locks.lock("a").wait(Duration::ZERO).attempt().await.unwrap(), Attempt::Busy(_));
    let (second, released) = tokio::join!(locks.lock("a").attempt(), async {
        tokio::task::yield_now().await;
        first.release().await
    });
    _ = released.unwrap();
    let mut second = held(second.unwrap());
    locks.store().force(&LockName::new("a").unwrap(), None).await.unwrap();
    second.lost().await;
    _ = second.release().await.unwrap();
    locks.close().await;
}

#[test]
fn waits_behind_a_hung_holder_show_in_their_group_and_candidates_do_not() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    // A snapshot has the changes since the one before.
    let mut totals = HashMap::<String, f64>::new();
    let mut expect = |expected: &[(&str, f64)]| {
        for (key, _, _, value) in snapshotter.snapshot().into_vec() {
            let labels = key.key().labels().skip(1).map(|label| label.value());
            let name = [key.key().name()].into_iter().chain(labels).collect::<Vec<_>>().join(" ");
            *totals.entry(name.replace("fencepost_", "")).or_default() += match value {
                DebugValue::Counter(count) => count as f64,
                DebugValue::Gauge(level) => level.0,
                DebugValue::Histogram(_) => 0.0,
            };
        }
        for (name, value) in expected {
            assert_eq!(totals.get(*name).unwrap_or(&0.0), value, "{name} in {totals:?}");
        }
    };
    let work = async {
        let clock = ManualClock::new();
        let builder = Locks::builder("memory:hung").clock(Arc::new(clock.clone()));
        let locks = builder.metric_groups(["orders", "orders/eu/"]).open().await.unwrap().fenced().unwrap();
        let take = |name: &str| locks.lock(name).ttl(Duration::from_secs(3600));
        let mut hung = held(take("orders/eu/1").attempt().await.unwrap());
        let _leader = held(take("scheduler").attempt().await.unwrap());
        let patient = tokio::spawn(take("orders/eu/1").attempt());
        let hasty = tokio::spawn(take("orders/eu/1").wait(Duration::from_secs(5)).attempt());
        let _candidate = tokio::spawn(locks.election("scheduler").unwrap().campaign("b").attempt());
        let settle = || tokio::time::sleep(Duration::from_secs(1)); // the paused time passes when all tasks wait
        settle().await;
        expect(&[("holders orders/eu/", 1.0), ("holders other", 1.0), ("busy_total other", 1.0)]);
        expect(&[("waiters orders/eu/", 2.0), ("waiters other", 0.0), ("slow_waiters orders/eu/", 0.0)]);

        clock.advance(Duration::from_secs(11));
        assert_matches!(hasty.await.unwrap().unwrap(), Attempt::Busy(_));
        settle().await;
        expect(&[("waits_total orders/eu/ gave_up", 1.0), ("waiters orders/eu/", 1.0)]);
        expect(&[("slow_waiters orders/eu/", 1.0), ("slow_waiters other", 0.0)]);

        _ = hung.release().await.unwrap();
        _ = held(patient.await.unwrap().unwrap()).release().await.unwrap();
        expect(&[("waits_total orders/eu/ acquired", 1.0), ("holders orders/eu/", 0.0)]);
        expect(&[("waiters orders/eu/", 0.0), ("slow_waiters orders/eu/", 0.0)]);
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    metrics::with_local_recorder(&recorder, || runtime.block_on(work));
}

#[test]
fn a_recorder_of_metrics_0_24_gets_the_series_too() {
    let recorder = OlderRecorder::default();
    let work = async {
        let locks = Locks::builder("memory:older").metric_groups(["a"]).open().await.unwrap();
        one_of_each(locks.fenced().unwrap()).await;
    };
    shows_one_of_each(&metrics_0_24::with_local_recorder(&recorder, || counted(work)));

    let series = recorder.0.lock().unwrap();
    let value = |name: &str| series.get(name).map(|value| value.load(Relaxed));
    assert_eq!(value("fencepost_acquired_total a"), Some(2), "{series:?}");
    assert_eq!(value("fencepost_waits_total a acquired"), Some(1), "{series:?}");
    assert_eq!(value("fencepost_holders a").map(f64::from_bits), Some(0.0), "{series:?}");
    assert!(series.contains_key("fencepost_held_seconds a"), "{series:?}");
}

#[test]
fn gauges_say_whether_this_process_leads_and_when_it_has_won() {
    let recorder = OlderRecorder::default();
    let gauge = |name: &str| {
        let value = recorder.0.lock().unwrap().get(&format!("fencepost_election_{name}")).cloned();
        value.map(|value| f64::from_bits(value.load(Relaxed)))
    };
    let work = async {
        let clock = ManualClock::new();
        let open = || Locks::builder("memory:gauges").clock(Arc::new(clock.clone()));
        let rival =
            open().open().await.unwrap().for_efficiency().election("boss").unwrap().campaign("a").await.unwrap();
        assert_eq!(gauge("leading"), None, "a client without metrics");
        let locks = open().observed().open().await.unwrap().for_efficiency();
        let election = locks.election("boss").unwrap();
        assert_matches!(election.campaign("b").wait(Duration::ZERO).attempt().await.unwrap(), Attempt::Busy(_));
        assert_eq!((gauge("leading"), gauge("won_timestamp_seconds")), (Some(0.0), None));

        _ = rival.resign().await.unwrap();
        let deposed = election.campaign("b").await.unwrap();
        let won = gauge("won_timestamp_seconds").unwrap();
        assert_eq!(gauge("leading"), Some(1.0));
        locks.store().force(deposed.lease().name(), None).await.unwrap();
        settle().await;
        assert_eq!(gauge("leading"), Some(0.0), "although the program still has the guard");

        clock.advance(Duration::from_secs(2));
        let leadership = election.campaign("b").await.unwrap();
        assert_eq!(gauge("leading"), Some(1.0));
        assert!(gauge("won_timestamp_seconds") > Some(won));
        _ = leadership.resign().await.unwrap();
        settle().await;
        assert_eq!(gauge("leading"), Some(0.0));
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    metrics_0_24::with_local_recorder(&recorder, || runtime.block_on(work));
}

/// Keeps each series under its name and its labels, without the first label: the store or the election.
#[derive(Default)]
struct OlderRecorder(Mutex<HashMap<String, Arc<AtomicU64>>>);

impl OlderRecorder {
    fn register(&self, key: &Key) -> Arc<AtomicU64> {
        let name = key.labels().skip(1).fold(key.name().to_owned(), |name, label| name + " " + label.value());
        self.0.lock().unwrap().entry(name).or_default().clone()
    }
}

impl metrics_0_24::Recorder for OlderRecorder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.register(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.register(key))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        self.register(key);
        Histogram::noop()
    }
}
