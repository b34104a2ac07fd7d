use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost::{
    Correctness, ErrorKind, Locks,
    cell::Edit,
    clock::{BootClock, ManualClock},
    error::Applied,
    members::ShardEvent,
};
use tokio::sync::{mpsc, oneshot};

use crate::{
    faults::{Call, Fate, Faulty, pass, settle},
    held, open, open_on,
};

const TTL: Duration = Duration::from_secs(9);

/// A client whose store reports no change, and makes none while it is unreachable.
async fn deaf(space: &str, clock: &ManualClock) -> (Arc<AtomicBool>, Locks<Correctness>) {
    let clock = Arc::new(clock.clone());
    let unreachable = Arc::new(AtomicBool::new(false));
    let is_unreachable = unreachable.clone();
    let store = Faulty::new(space, clock.clone(), move |call| match call {
        Call::Changed => Fate::Refused(ErrorKind::Unavailable),
        Call::Change(_) if is_unreachable.load(Relaxed) => Fate::Refused(ErrorKind::Unavailable),
        _ => Fate::Answered,
    });
    (unreachable, store.await.locks(clock))
}

#[tokio::test]
async fn a_member_that_hears_of_no_change_sends_heartbeats_all_the_same() {
    let clock = ManualClock::new();
    let (_away, locks) = deaf("members-deaf", &clock).await;
    let _deaf = locks.members("group").unwrap().join("deaf", TTL).await.unwrap();
    let other = open_on("members-deaf", &clock).await.members("group").unwrap().join("other", TTL).await.unwrap();
    for round in 0..3_000 {
        pass(&clock, Duration::from_millis(500)).await;
        assert!(other.present().contains("deaf"), "taken for dead in round {round}");
    }
}

/// Its next heartbeat, for which it would wait otherwise, is far away.
#[tokio::test]
async fn closing_ends_a_member_that_waits_after_a_failure() {
    let clock = ManualClock::new();
    let (_away, locks) = deaf("members-closed", &clock).await;
    let _deaf = locks.members("group").unwrap().join("deaf", TTL).await.unwrap();
    pass(&clock, Duration::from_millis(500)).await;
    tokio::time::timeout(Duration::from_secs(20), locks.close()).await.expect("the closing ends");
    let other = open_on("members-closed", &clock).await.members("group").unwrap().join("other", TTL).await.unwrap();
    assert_eq!(other.present(), ["other".to_owned()].into());
}

#[tokio::test]
async fn closing_ends_a_wait_for_an_id() {
    let clock = ManualClock::new();
    let _alive = open_on("members-joining", &clock).await.members("group").unwrap().join("a", TTL).await.unwrap();
    let locks = open_on("members-joining", &clock).await;
    let members = locks.members("group").unwrap();
    let joining = tokio::spawn(async move { members.join("a", TTL).await });
    pass(&clock, Duration::from_millis(500)).await;
    locks.close().await;
    let joined = tokio::time::timeout(Duration::from_secs(20), joining).await.expect("it is told").unwrap();
    assert_eq!(joined.unwrap_err().kind(), ErrorKind::Closed);
}

/// A change that the store does not answer is made again after a pause.
#[tokio::test]
async fn closing_ends_a_change_that_is_tried_again() {
    let clock = ManualClock::new();
    let (unreachable, locks) = deaf("members-changing", &clock).await;
    unreachable.store(true, Relaxed);
    let cell = locks.cell::<u32>("number").unwrap();
    let changing = tokio::spawn(async move { cell.update(|_| Edit::Write(1)).await });
    pass(&clock, Duration::ZERO).await;
    tokio::task::yield_now().await;
    locks.close().await;
    let changed = tokio::time::timeout(Duration::from_secs(20), changing).await.expect("it is told").unwrap();
    let error = changed.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Closed, Applied::No), "{error}");
}

#[tokio::test]
async fn members_that_share_work_learn_of_closing() {
    let locks = open("members-sharing").await;
    let member = locks.members("group").unwrap().join("a", TTL).await.unwrap();
    let other = open("members-sharing").await;
    let _awaited = other.lock("group/shard/1").attempt().await.unwrap();
    let mut shards = member.shards(2, TTL).unwrap();
    let Ok(ShardEvent::Gained { lease, .. }) = shards.next().await else { panic!("nobody else is there") };
    let (event, ()) = tokio::join!(shards.next(), locks.close());
    assert!(matches!(event, Ok(ShardEvent::Leave { shard: 0 })), "{event:?}");
    assert!(lease.check().is_err());
    let end = tokio::time::timeout(Duration::from_secs(20), shards.next()).await.expect("it is told");
    assert_eq!(end.unwrap_err().kind(), ErrorKind::Closed);
    assert!(member.present().is_empty());
}

/// The TTL of the present owner of the id counts, not that of the process that wants it.
#[tokio::test]
async fn the_id_of_a_dead_member_is_free_again_after_its_ttl() {
    let clock = ManualClock::new();
    let (unreachable, locks) = deaf("members-dead", &clock).await;
    let _dead = locks.members("group").unwrap().join("a", TTL * 5).await.unwrap();
    unreachable.store(true, Relaxed);
    let members = open_on("members-dead", &clock).await.members("group").unwrap();
    let joining = tokio::spawn(async move { members.join("a", TTL).await });
    pass(&clock, TTL * 4).await;
    assert!(!joining.is_finished(), "{:?}", joining.await);
    pass(&clock, TTL * 2).await;
    assert_eq!(joining.await.unwrap().unwrap().id(), "a");
}

#[tokio::test]
async fn the_id_of_a_live_member_is_refused_at_its_next_heartbeat() {
    let clock = ManualClock::new();
    let locks = open_on("members-alive", &clock).await;
    let members = locks.members("group").unwrap();
    let _alive = members.join("a", TTL).await.unwrap();
    let joining = tokio::spawn(async move { members.join("a", TTL * 5).await });
    pass(&clock, TTL).await;
    assert!(joining.is_finished());
    assert_eq!(joining.await.unwrap().unwrap_err().kind(), ErrorKind::Mismatch);
}

/// The last member removes the group from the list, while another process joins the group.
#[tokio::test]
async fn a_group_that_is_joined_while_its_last_member_leaves_is_listed() {
    let (removes, mut removal) = mpsc::unbounded_channel();
    let store = Faulty::new("members-roll", BootClock::shared(), move |call| match call {
        Call::Change(change) if change.key.as_str().starts_with("groups/") && change.value.is_none() => {
            let (joined, joins) = oneshot::channel::<()>();
            removes.send(joined).unwrap();
            Fate::AnsweredAfter(Box::pin(async { joins.await.unwrap() }))
        }
        _ => Fate::Answered,
    });

    let leaving = store.await.locks(BootClock::shared());
    let joining = open("members-roll").await;
    let first = leaving.members("group").unwrap().join("first", TTL).await.unwrap();
    let listed = async || joining.groups().await.unwrap().into_iter().map(|group| group.name).collect::<Vec<_>>();
    while listed().await.is_empty() {
        tokio::task::yield_now().await;
    }

    drop(first);
    let joined = removal.recv().await.unwrap();
    let _second = joining.members("group").unwrap().join("second", TTL).await.unwrap();
    joined.send(()).unwrap();
    leaving.close().await; // by then it has made its last write
    assert_eq!(listed().await, ["group"]);
}

#[tokio::test]
async fn a_group_is_listed_again_when_a_member_returns_after_all_others_have_left() {
    let clock = ManualClock::new();
    let (unreachable, paused) = deaf("members-back", &clock).await;
    let other = open_on("members-back", &clock).await;
    let _paused = paused.members("group").unwrap().join("paused", TTL).await.unwrap();
    let last = other.members("group").unwrap().join("last", TTL).await.unwrap();
    pass(&clock, Duration::from_millis(500)).await; // until both have listed the group
    unreachable.store(true, Relaxed);
    while last.present().contains("paused") {
        pass(&clock, Duration::from_millis(500)).await;
    }
    other.close().await;
    assert_eq!(paused.groups().await.unwrap(), []);
    unreachable.store(false, Relaxed);
    for _ in 0..20 {
        pass(&clock, Duration::from_millis(500)).await;
    }
    assert_eq!(paused.groups().await.unwrap().len(), 1);
}

/// A request that stood still could keep a connection from the renewals.
#[tokio::test]
async fn requests_for_shards_go_on_between_two_events() {
    let locks = open("shards-meanwhile").await;
    let mut before = held(locks.lock("group/shard/0").attempt().await.unwrap());
    let member = locks.members("group").unwrap().join("me", TTL).await.unwrap();
    let mut shards = member.shards(2, Duration::from_secs(30)).unwrap();
    let _second = shards.next().await.unwrap();
    _ = before.release().await.unwrap();
    crate::faults::settle().await;
    let first = locks.store().inspect(Some(before.name())).await.unwrap();
    assert!(first[0].holders[0].expires_in > Some(Duration::from_secs(20)), "it has confirmed the offer: {first:?}");
}

#[tokio::test]
async fn a_member_that_is_cut_off_owns_nothing_once_the_others_take_it_for_dead() {
    let clock = ManualClock::new();
    let unreachable = Arc::new(AtomicBool::new(false));
    let is_unreachable = unreachable.clone();
    let store = Faulty::new("members-cut", Arc::new(clock.clone()), move |call| match call {
        Call::Read | Call::Change(_) if is_unreachable.load(Relaxed) => Fate::Refused(ErrorKind::Unavailable),
        _ => Fate::Answered,
    });
    let locks = store.await.locks(Arc::new(clock.clone()));
    let cut_off = locks.members("group").unwrap().join("cut off", TTL).await.unwrap();
    let other = open_on("members-cut", &clock).await.members("group").unwrap().join("other", TTL).await.unwrap();
    pass(&clock, TTL * 2).await;
    let key = (0..).map(|key: u32| key.to_string()).find(|key| !other.owns(key)).unwrap();
    assert!(cut_off.owns(&key));

    unreachable.store(true, Relaxed);
    for _ in 0..80 {
        pass(&clock, Duration::from_millis(250)).await;
        assert!(!(other.owns(&key) && cut_off.present().contains("cut off")));
    }
    assert!(other.owns(&key) && !cut_off.owns(&key));

    unreachable.store(false, Relaxed);
    pass(&clock, TTL).await;
    assert!(cut_off.owns(&key) && !other.owns(&key));
    clock.advance(TTL); // a pause, after which no task has run yet
    assert!(!cut_off.owns(&key));
}

#[tokio::test]
async fn a_member_is_back_when_the_process_that_took_its_id_is_gone() {
    let clock = ManualClock::new();
    let (unreachable, locks) = deaf("members-replaced", &clock).await;
    let first = locks.members("group").unwrap().join("a", TTL).await.unwrap();
    unreachable.store(true, Relaxed);
    let members = open_on("members-replaced", &clock).await.members("group").unwrap();
    let joining = tokio::spawn(async move { members.join("a", TTL).await });
    pass(&clock, TTL * 2).await;
    let second = joining.await.unwrap().unwrap();
    unreachable.store(false, Relaxed);
    pass(&clock, TTL * 2).await;
    assert!(second.owns("key") && !first.owns("key"));
    drop(second);
    pass(&clock, TTL).await;
    assert!(first.owns("key"));
}

#[tokio::test]
async fn after_an_outage_the_first_member_that_is_back_does_not_drop_the_others() {
    let clock = ManualClock::new();
    let mut members = Vec::new();
    for id in ["first", "second"] {
        let unreachable = Arc::new(AtomicBool::new(false));
        let is_unreachable = unreachable.clone();
        let store = Faulty::new("members-outage", Arc::new(clock.clone()), move |call| match call {
            Call::Read | Call::Change(_) if is_unreachable.load(Relaxed) => Fate::Refused(ErrorKind::Unavailable),
            _ => Fate::Answered,
        });
        let group = store.await.locks(Arc::new(clock.clone())).members("group").unwrap();
        members.push((unreachable, group.join(id, TTL).await.unwrap()));
    }

    pass(&clock, TTL).await;
    members.iter().for_each(|(unreachable, _)| unreachable.store(true, Relaxed));
    pass(&clock, TTL).await;
    let (unreachable, first) = &members[0];
    unreachable.store(false, Relaxed);
    pass(&clock, TTL / 4).await;
    assert_eq!(first.present().len(), 2);
    pass(&clock, TTL * 2).await;
    assert_eq!(first.present().len(), 1, "one that does not come back is dropped");
}

/// The job of an earlier lease ends late.
#[tokio::test]
async fn a_shard_is_left_although_it_was_called_lost() {
    let members = open("shards-late").await.members("group").unwrap();
    let member = members.join("a", TTL).await.unwrap();
    let mut shards = member.shards(1, TTL).unwrap();
    let _gained = shards.next().await.unwrap();
    shards.lost(0);
    let _owner = members.join("b", TTL).await.unwrap();
    let event = tokio::time::timeout(Duration::from_secs(20), shards.next()).await.expect("it is told");
    assert!(matches!(event, Ok(ShardEvent::Leave { shard: 0 })), "{event:?}");
}

/// If all read after each heartbeat of any, they would read 50 times for each write.
#[tokio::test]
async fn a_large_group_does_not_read_each_heartbeat() {
    let clock = ManualClock::new();
    let reads = Arc::new(AtomicU32::new(0));
    let counted = reads.clone();
    let store = Faulty::new("members-large", Arc::new(clock.clone()), move |call| {
        counted.fetch_add(matches!(call, Call::Read).into(), Relaxed);
        Fate::Answered
    });
    let group = store.await.locks(Arc::new(clock.clone())).members("group").unwrap();
    let others = open_on("members-large", &clock).await.members("group").unwrap();
    let mut members = Vec::new();
    let first = group.join("first", TTL).await.unwrap();

    for number in 0..50 {
        members.push(others.join(&number.to_string(), TTL).await.unwrap());
        settle().await;
        assert!(number > 8 || first.present().len() == number + 2, "a small group needs no time");
    }
    assert!(reads.load(Relaxed) < 30, "{reads:?} reads");
    pass(&clock, Duration::from_millis(250)).await;
    assert_eq!(first.present().len(), 51);
}
