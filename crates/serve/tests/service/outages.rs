//! Releases and waits while the store fails. A layer makes it fail, and a clock that skips makes the outages long.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

use fencepost::{
    Error, ErrorKind, Locks, SkippingClock,
    claim::{Claim, Claimed, Holding, Patience, Release},
    error::Operation,
    lock::RELEASE_TIMEOUT,
    store::{BoxFuture, Store},
};
use fencepost_core::layer::StoreLayer;
use serde_json::{Value, json};

use crate::world::{Kind, World, eventually};

const STUCK: &str = "stuck";

#[derive(Debug, Default)]
struct Outage {
    clock: SkippingClock,
    /// While this is set, the releases of [`STUCK`] fail.
    is_on: AtomicBool,
    failed_releases: AtomicUsize,
    /// While this is set, no claim and no release gets an answer.
    is_silent: AtomicBool,
}

#[derive(Debug)]
struct Failing(Arc<dyn Store>, Arc<Outage>);

impl StoreLayer for Failing {
    fn inner(&self) -> &dyn Store {
        &*self.0
    }

    fn claim<'a>(&'a self, claim: &'a Claim, patience: Patience) -> BoxFuture<'a, Result<Claimed, Error>> {
        if self.1.is_silent.load(SeqCst) { Box::pin(pending()) } else { self.0.claim(claim, patience) }
    }

    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>> {
        if self.1.is_silent.load(SeqCst) {
            return Box::pin(pending());
        }
        if !self.1.is_on.load(SeqCst) || holding.name().as_str() != STUCK {
            return self.0.release(holding);
        }
        self.1.failed_releases.fetch_add(1, SeqCst);
        Box::pin(async { Err(Error::new(ErrorKind::Unavailable, Operation::Release, "down").not_applied()) })
    }
}

impl Outage {
    fn service(self: &Arc<Self>, store: &str, kind: Kind) -> World {
        let outage = self.clone();
        let builder = Locks::builder(store).clock(Arc::new(self.clock.clone()));
        World::of(store, builder.layer(move |store| Failing(store, outage)), kind)
    }

    /// Lets the outage last for ten minutes after a request has failed, and expects the lock to be released then.
    #[track_caller]
    fn expect_release_after_ten_minutes(&self, world: &World) {
        eventually(|| self.failed_releases.load(SeqCst) > 1);
        self.clock.skip(Duration::from_mins(10));
        let before = self.failed_releases.load(SeqCst);
        eventually(|| self.failed_releases.load(SeqCst) > before + 1);
        assert!(is_held(world));

        self.is_on.store(false, SeqCst);
        eventually(|| !is_held(world));
    }
}

fn is_held(world: &World) -> bool {
    world.get("/v1/locks/stuck").json()["holders"] != json!([])
}

fn take_for_an_hour(world: &World, name: &str) -> Value {
    world.post(&format!("/v1/locks/{name}/take"), r#"{"ttl": "1h"}"#).json()["owner"].clone()
}

#[test]
fn a_release_beside_a_lost_lease_is_repeated_while_its_lease_lasts() {
    for (store, is_granted_elsewhere) in [("memory:outage-batch", false), ("memory:outage-elsewhere", true)] {
        let outage = Arc::<Outage>::default();
        let [world, other] = [(); 2].map(|()| outage.service(store, Kind::Shared));
        let owner = take_for_an_hour(if is_granted_elsewhere { &other } else { &world }, STUCK);
        let leases = json!([{ "owner": owner, "locks": [STUCK] }, { "owner": "0".repeat(40), "locks": ["lost"] }]);
        outage.is_on.store(true, SeqCst);

        assert_eq!(world.post("/v1/leases/release", &json!({ "leases": leases }).to_string()).status, 410);
        outage.expect_release_after_ten_minutes(&world);
    }
}

#[test]
fn a_private_service_repeats_the_release_of_its_predecessors_lease_while_that_lasts() {
    let outage = Arc::<Outage>::default();
    let [predecessor, world] = [(); 2].map(|()| outage.service("memory:outage-private", Kind::Private));
    let owner = take_for_an_hour(&predecessor, STUCK);
    outage.is_on.store(true, SeqCst);

    assert_eq!(world.post("/v1/locks/stuck/release", &json!({ "owner": owner }).to_string()).status, 503);
    outage.expect_release_after_ten_minutes(&world);
}

#[test]
fn the_release_of_a_finished_run_is_repeated_while_its_lease_lasts() {
    let outage = Arc::<Outage>::default();
    let world = outage.service("memory:outage-run", Kind::Shared);
    let begun = world.post("/v1/jobs/stuck/begin", &crate::ticks::daily(json!({ "ttl": "1h" }))).json();
    outage.is_on.store(true, SeqCst);

    let finish = json!({ "owner": begun["owner"], "outcome": "succeeded" });
    assert_eq!(world.post("/v1/jobs/stuck/finish", &finish.to_string()).status, 204);
    outage.expect_release_after_ten_minutes(&world);
}

#[test]
fn the_service_stops_repeating_a_release_after_the_ttl_that_it_knows() {
    let outage = Arc::<Outage>::default();
    let world = outage.service("memory:outage-expired", Kind::Private);
    let owner = take_for_an_hour(&world, STUCK);
    outage.is_on.store(true, SeqCst);
    assert_eq!(world.post("/v1/locks/stuck/release", &json!({ "owner": owner }).to_string()).status, 503);
    eventually(|| outage.failed_releases.load(SeqCst) > 1);

    outage.clock.skip(Duration::from_hours(2));
    let before = outage.failed_releases.load(SeqCst);
    for _ in 0..10 {
        outage.clock.skip(Duration::from_mins(1));
        thread::sleep(Duration::from_millis(10));
    }
    assert!(outage.failed_releases.load(SeqCst) <= before + 2);
}

#[test]
fn t3_a_request_for_several_locks_that_does_not_queue_keeps_its_wait_timeout() {
    let directory = tempfile::tempdir().unwrap();
    // The first grants several locks in one step, and the second one by one.
    for store in ["memory:outage-unqueued".to_owned(), format!("file:{}", directory.path().display())] {
        let outage = Arc::<Outage>::default();
        let world = outage.service(&store, Kind::Shared);
        let take = |names: [&str; 2], wait: &str| {
            world.post("/v1/leases/take", &json!({ "names": names, "wait": wait, "queue": false }).to_string())
        };
        assert_eq!(take(["b", "c"], "1h").status, 201);
        let busy = take(["a", "b"], "1h").problem();
        assert_eq!((&busy["type"], &busy["lock"]), (&json!("/problems/busy"), &json!("b")));
        assert_eq!(take(["a", "d"], "1h").status, 201);

        outage.is_silent.store(true, SeqCst);
        assert_eq!(take(["e", "f"], "200ms").problem()["type"], "/problems/unavailable");
    }
}

#[test]
#[ignore = "timed"]
fn t3_a_silent_store_does_not_delay_the_end_of_a_wait_that_has_some_of_its_locks() {
    let directory = tempfile::tempdir().unwrap();
    let outage = Arc::<Outage>::default();
    let world = outage.service(&format!("file:{}", directory.path().display()), Kind::Shared);
    take_for_an_hour(&world, "b");

    let began = Instant::now();
    let answer = thread::scope(|scope| {
        let waiter = scope.spawn(|| world.post("/v1/leases/take", r#"{"names": ["a", "b"], "wait": "2s"}"#));
        eventually(|| world.get("/v1/locks/b").json()["waiters"] != json!([]));
        outage.is_silent.store(true, SeqCst);
        waiter.join().unwrap()
    });
    assert_eq!(answer.problem()["type"], "/problems/busy");
    assert!(began.elapsed() < RELEASE_TIMEOUT, "{:?}", began.elapsed());
}
