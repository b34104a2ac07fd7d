use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::*;
use crate::{clock::ManualClock, diagnosis::Severity, error::Operation};

const NOTHING_OLD: Examined = Examined { records: STEP as u64, removed: 0, has_more: true };

/// Counts the steps for locks.
struct Counter {
    steps: AtomicUsize,
    outcome: Result<Option<Examined>, ErrorKind>,
}

impl Steps for Counter {
    fn step(self: Arc<Self>, kind: Kind) -> BoxFuture<'static, Result<Option<Examined>, Error>> {
        self.steps.fetch_add((kind == Kind::Lock).into(), Relaxed);
        Box::pin(async move { self.outcome.map_err(|kind| Error::new(kind, Operation::Prune, "no")) })
    }
}

struct Scene {
    cleanup: Cleanup,
    counter: Arc<Counter>,
    clock: ManualClock,
}

impl Scene {
    fn new(outcome: Result<Option<Examined>, ErrorKind>) -> Self {
        let counter = Arc::new(Counter { steps: 0.into(), outcome });
        let clock = ManualClock::new();
        Self { cleanup: Cleanup::new(counter.clone(), Arc::new(clock.clone())), counter, clock }
    }

    /// Claims these names after a pause, and returns the number of steps since the last call.
    async fn steps(&self, pause: Duration, names: impl IntoIterator<Item = usize>) -> usize {
        self.clock.advance(pause);
        for name in names {
            self.cleanup.note(Kind::Lock, &LockName::new(name.to_string()).unwrap());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        self.counter.steps.swap(0, Relaxed)
    }
}

#[tokio::test(start_paused = true)]
async fn steps_follow_new_names_and_neither_repeated_names_nor_idle_time() {
    let scene = Scene::new(Ok(Some(NOTHING_OLD)));
    assert_eq!(scene.steps(Duration::ZERO, (0..5000).map(|number| number % 3)).await, 0);
    assert_eq!(scene.steps(Duration::ZERO, 10..10 + 40 * NAMES_PER_STEP).await, 40);
    assert_eq!(scene.steps(1000 * INTERVAL, []).await, 0);
    assert_eq!(scene.steps(Duration::ZERO, [0]).await, 1);
    assert_eq!(scene.steps(BACKLOG_INTERVAL, [0]).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_backlog_makes_the_next_step_due_sooner() {
    let scene = Scene::new(Ok(Some(Examined { removed: 1, ..NOTHING_OLD })));
    assert_eq!(scene.steps(INTERVAL, [0]).await, 1);
    assert_eq!(scene.steps(Duration::ZERO, [0]).await, 0);
    assert_eq!(scene.steps(BACKLOG_INTERVAL, [0]).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_step_that_found_the_store_busy_is_repeated_after_a_pause() {
    let scene = Scene::new(Ok(None));
    assert_eq!(scene.steps(Duration::ZERO, 0..1000).await, 1);
    assert_eq!(scene.steps(PAUSE_IF_BUSY, [0]).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_client_without_the_permission_tries_once_an_hour() {
    let scene = Scene::new(Err(ErrorKind::PermissionDenied));
    assert_eq!(scene.steps(Duration::ZERO, 0..1000).await, 1);
    assert_eq!(scene.steps(PAUSE_IF_REFUSED / 2, 1000..2000).await, 0);
    assert_eq!(scene.steps(PAUSE_IF_REFUSED / 2, [0]).await, 1);
}

#[tokio::test(start_paused = true)]
async fn one_short_client_in_sixteen_makes_a_step_unless_it_only_reads_or_has_turned_that_off() {
    for (names, is_enabled, expected) in [(0..1, true, 1), (0..0, true, 0), (0..200, false, 0)] {
        let mut steps = 0;
        for number in 0..16 {
            let scene = Scene::new(Ok(Some(NOTHING_OLD)));
            if !is_enabled {
                scene.cleanup.disable();
            }
            steps += scene.steps(Duration::ZERO, names.clone()).await;
            scene.cleanup.close_with(f64::from(number) / 16.0).await;
            steps += scene.steps(INTERVAL, [0]).await;
        }
        assert_eq!(steps, expected, "{names:?}");
    }
}

#[test]
fn leftovers_are_a_risk_only_if_nobody_removes_many() {
    let severity = |locks, removal| Leftovers { locks, cells: Examined::default() }.finding(removal).severity;
    let many = Examined { removed: 200, ..NOTHING_OLD };
    assert_eq!(severity(many, Removal::Manual), Severity::Risk);
    assert_eq!(severity(many, Removal::Automatic), Severity::Ok);
    assert_eq!(severity(NOTHING_OLD, Removal::Disabled), Severity::Ok);
    assert_eq!(severity(Examined { has_more: false, ..many }, Removal::Manual), Severity::Ok);
}
