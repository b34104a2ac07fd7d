//! Shards whose leases end while they still belong to the member.

use std::{assert_matches, collections::BTreeMap, time::Duration};

use fencepost::{
    Correctness, Lease, Locks,
    clock::ManualClock,
    members::{Member, ShardEvent, Shards},
};
use fencepost_servers::{ClientLog, RedisServer};
use futures_util::FutureExt;

use crate::{
    faults::{pass, settle},
    open_on,
};

const TTL: Duration = Duration::from_secs(9);

/// The only member of a group, on a clock that only the test moves.
struct Alone {
    clock: ManualClock,
    locks: Locks<Correctness>,
    member: Member<Correctness>,
}

impl Alone {
    async fn new(space: &str) -> Self {
        let clock = ManualClock::new();
        let locks = open_on(space, &clock).await;
        let member = locks.members("group").unwrap().join("a", TTL).await.unwrap();
        Self { clock, locks, member }
    }

    /// The next event, if there is one within two TTLs.
    async fn event(&self, shards: &mut Shards<'_, Correctness>) -> Option<ShardEvent<Correctness>> {
        tokio::select! {
            biased;
            event = shards.next() => Some(event.unwrap()),
            () = pass(&self.clock, TTL * 2) => None,
        }
    }

    async fn gain(&self, shards: &mut Shards<'_, Correctness>) -> Lease<Correctness> {
        match self.event(shards).await {
            Some(ShardEvent::Gained { shard: 0, lease }) => lease,
            other => panic!("the shard is free, yet the event was {other:?}"),
        }
    }

    async fn lose(&self, lease: &Lease<Correctness>) {
        self.locks.store().force(lease.name(), None).await.unwrap();
        lease.lost().await;
        settle().await;
    }

    async fn leave_and_gain(&self, shards: &mut Shards<'_, Correctness>) -> Lease<Correctness> {
        assert_matches!(self.event(shards).await, Some(ShardEvent::Leave { shard: 0 }));
        self.gain(shards).await
    }
}

#[tokio::test]
async fn a_lost_shard_is_left_and_gained_again() {
    let alone = Alone::new("shards-lost").await;
    let mut shards = alone.member.shards(1, TTL).unwrap();
    let mut lease = alone.gain(&mut shards).await;
    for _ in 0..2 {
        alone.lose(&lease).await;
        let next = alone.leave_and_gain(&mut shards).await;
        assert!(next.fence() > lease.fence());
        lease = next;
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn all_shards_come_back_after_redis_has_lost_its_data() {
    let server = RedisServer::start();
    let locks = Locks::open(&server.url()).await.unwrap().for_efficiency();
    let member = locks.members("group").unwrap().join("a", TTL).await.unwrap();
    let mut shards = member.shards(4, TTL).unwrap();
    let mut leases = BTreeMap::new();
    for _ in 0..2 {
        let mut gained = 0;
        while gained < 4 {
            match tokio::time::timeout(TTL * 3, shards.next()).await.expect("a shard has no owner").unwrap() {
                ShardEvent::Gained { shard, lease } => {
                    assert!(leases.insert(shard, lease).is_none(), "shard {shard} was not left");
                    gained += 1;
                }
                ShardEvent::Leave { shard } => drop(leases.remove(&shard)),
            }
        }
        assert_eq!(locks.store().inspect(None).await.unwrap().len(), 4);
        server.cli(&["FLUSHALL"]);
    }
}

#[tokio::test]
async fn a_shard_whose_task_panics_comes_back_after_a_pause() {
    let alone = Alone::new("shards-panic").await;
    let mut shards = alone.member.shards(1, TTL).unwrap();
    let lease = alone.gain(&mut shards).await;
    let task = tokio::spawn(async move { lease.run::<()>(async { panic!("a bug in the work") }).await });
    assert!(task.await.unwrap_err().is_panic());
    settle().await;
    assert_matches!(shards.next().now_or_never(), None);
    let _lease = alone.leave_and_gain(&mut shards).await;
}

#[tokio::test]
async fn a_shard_that_was_given_up_stays_free_and_only_an_unanswered_drop_warns() {
    let log = ClientLog::begin();
    let warnings = || log.text().matches("group/shard/0 has no owner").count();
    let alone = Alone::new("shards-given-up").await;
    let mut shards = alone.member.shards(1, TTL).unwrap();

    _ = alone.gain(&mut shards).await.release().await.unwrap();
    assert_matches!(alone.event(&mut shards).await, None);
    shards.lost(0);
    drop(alone.gain(&mut shards).await);
    shards.lost(0);
    let lease = alone.gain(&mut shards).await;
    assert_matches!(alone.event(&mut shards).await, None);
    assert_eq!(warnings(), 0);

    drop(lease);
    assert_matches!(alone.event(&mut shards).await, None);
    assert_eq!(warnings(), 1);
}

#[tokio::test]
async fn a_program_that_calls_lost_in_time_gets_no_further_event() {
    let alone = Alone::new("shards-in-time").await;
    let mut shards = alone.member.shards(1, TTL).unwrap();
    let lease = alone.gain(&mut shards).await;
    alone.lose(&lease).await;
    shards.lost(0);

    let mut lease = alone.gain(&mut shards).await;
    shards.lost(0); // before the release
    assert_matches!(alone.event(&mut shards).await, None);
    _ = lease.release().await.unwrap();
    let _lease = alone.gain(&mut shards).await;
    assert_matches!(alone.event(&mut shards).await, None);
}

#[tokio::test]
async fn a_late_call_of_lost_neither_queues_behind_the_new_lease_nor_strands_the_shard() {
    let alone = Alone::new("shards-too-late").await;
    let mut shards = alone.member.shards(1, TTL).unwrap();
    let first = alone.gain(&mut shards).await;
    alone.lose(&first).await;
    let second = alone.leave_and_gain(&mut shards).await;

    shards.lost(0);
    assert_matches!(alone.event(&mut shards).await, None);
    assert!(alone.locks.store().inspect(Some(second.name())).await.unwrap()[0].waiters.is_empty());
    // A program that keeps one lease for each shard drops the new one when it hears of the old one's loss.
    drop(second);
    let _third = alone.gain(&mut shards).await;
}
