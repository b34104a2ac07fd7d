//! Cases that few seeds reach. They are written out, because a seed plays another run whenever the workload changes.

use std::{sync::Arc, time::Duration};

use fencepost::{Correctness, LockName, Locks};
use fencepost_core::{
    claim::{Holding, Release},
    engine::Limits,
    fence::clock::{from_parts, tick_at},
};
use fencepost_workload::Mix;
use tokio::time::sleep;

use super::{
    actors,
    process::{Process, ProcessClock},
    scenario::{Scenario, Traits, Watches},
    time::EPOCH,
    world::World,
};

/// Clients of step 4 ask only the new store, so the reader must leave its fence there.
#[tokio::test(start_paused = true)]
async fn f3_a_writer_after_a_move_gets_a_fence_above_that_of_a_reader_during_it() {
    let world = world_without_faults();
    let step_one = client(&world, "sim://0").await;
    let step_three = client(&world, "sim://1?moving_from=sim://0").await;
    let step_four = client(&world, "sim://1").await;

    // This stands for a writer of the old store, whose clock is five seconds ahead of the new store's.
    let last_fence = from_parts(tick_at((EPOCH + Duration::from_secs(5)).as_micros() as u64), 0).unwrap();
    step_one.store().raise_last_fence(&LockName::new("x").unwrap(), last_fence).await.unwrap();

    let mut reader = step_three.read_write("x").read().await.unwrap();
    assert_eq!(reader.fence(), Some(last_fence));
    _ = reader.release().await.unwrap();

    let fence = step_four.lock("x").await.unwrap().fence();
    assert!(fence > last_fence, "the writer got {fence} after a reader with {last_fence}");
}

/// This tests the simulator itself, which must not take the release for that of the lock that the client holds (O2).
#[tokio::test(start_paused = true)]
async fn a_holder_that_releases_the_wrong_lock_is_not_reported_for_keeping_its_own() {
    let world = world_without_faults();
    let locks = client(&world, "sim://0").await;
    let ttl = Duration::from_secs(30);
    let lease = locks.lock("x").ttl(ttl).await.unwrap();

    let wrong = Holding::exclusive(LockName::new("y").unwrap(), *lease.owner());
    assert_eq!(locks.store().release(&wrong).await.unwrap(), Release::AlreadyExpired);
    sleep(ttl).await;

    let violations = world.outcome().violations;
    assert!(violations.is_empty(), "{violations:?}");
}

/// Two stores that know the exact time. The world has no workload, so only the test's own clients act in it.
fn world_without_faults() -> Arc<World> {
    let store = Traits {
        limits: Limits::new(64 << 10),
        watch: Watches::Values,
        has_revisions: false,
        has_exact_time: true,
        skew: Duration::ZERO,
    };
    let scenario = Scenario {
        stores: vec![store; 2],
        urls: Vec::new(),
        tasks: 0,
        operations: 0,
        mix: Mix::FULL,
        latency: Duration::from_millis(1),
        faults: Vec::new(),
        fault_odds: u32::MAX,
        breaks: false,
        prunes_at: None,
    };
    World::new(scenario, fastrand::Rng::with_seed(0), None)
}

async fn client(world: &Arc<World>, url: &str) -> Locks<Correctness> {
    let process = Process::start(world, url.to_owned());
    actors::open(&process, ProcessClock::exact(&process), url).await.fenced().unwrap()
}
