//! Queues that are too long to list for each new waiter.

use std::{fs, ops::RangeInclusive, path::PathBuf, sync::Arc};

use fencepost_core::{
    claim::{Claim, Claimed, Holding, Mode, Patience, Want},
    store::Store,
};
use tokio::runtime::{Builder, Runtime};

use super::{Scene, claim};

struct LongQueue {
    clients: Vec<Arc<dyn Store>>,
    mode: Mode,
    runtime: Runtime,
    scene: Scene,
}

impl LongQueue {
    fn new(mode: Mode, length: u64) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let mut queue = Self { clients: Vec::new(), mode, runtime, scene: Scene::new() };
        assert_eq!([queue.join(), queue.join()], [None, Some(0)]);
        queue.add_tickets(2..=length);
        assert_eq!(queue.join(), Some(length));
        queue
    }

    /// Claims the lock with a new client, and returns how many wait before it.
    fn join(&mut self) -> Option<u64> {
        let plain = claim("x");
        let holding = Holding::one(Want { name: plain.name().clone(), mode: self.mode }, *plain.owner());
        self.runtime.block_on(async {
            let store = self.scene.store();
            self.clients.push(store.clone());
            match store.claim(&Claim { holding, ..plain }, Patience::Queue).await.unwrap() {
                Claimed::Queued(busy) => busy.ahead,
                Claimed::Granted(_) | Claimed::Busy(_) => None,
            }
        })
    }

    /// Adds tickets and nothing else, as older clients do. A link to a live ticket is alive too.
    fn add_tickets(&self, numbers: RangeInclusive<u64>) {
        numbers.for_each(|number| fs::hard_link(self.ticket(1), self.ticket(number)).unwrap());
    }

    fn ticket(&self, number: u64) -> PathBuf {
        self.scene.file("x.queue").join(format!("{number:020}"))
    }
}

/// Each listed entry costs an allocation.
#[test]
fn joining_a_longer_queue_costs_no_more() {
    for mode in [Mode::Exclusive, Mode::Permits { count: 1, of: 1 }] {
        let [short, long] = [1500, 6000].map(|length| {
            let mut queue = LongQueue::new(mode, length);
            let join = || (1..=5).for_each(|joined| assert_eq!(queue.join(), Some(length + joined)));
            allocation_counter::measure(join).count_total
        });
        assert!(long < short * 3 / 2, "{mode:?}: {short} allocations, then {long}");
    }
}

#[test]
fn w3_a_new_waiter_takes_no_gap_in_a_long_queue() {
    let mut queue = LongQueue::new(Mode::Exclusive, 1500);
    queue.add_tickets(1520..=1521);
    queue.join();
    assert!(queue.ticket(1522).exists());
    fs::remove_file(queue.ticket(1522)).unwrap();
    queue.add_tickets(1900..=1900);
    queue.join();
    assert!(queue.ticket(1901).exists());
}
