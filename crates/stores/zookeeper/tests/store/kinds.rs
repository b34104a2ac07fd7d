//! Readers and permits: what they leave in the ensemble, and what happens when somebody interferes there.

use std::assert_matches;

use fencepost_core::{
    claim::{Forced, Mode, Release, Renewal},
    error::ErrorKind,
};

use super::*;

fn reader() -> Arc<Claim> {
    claim_as("x", LONG, Mode::Shared)
}

fn writer() -> Arc<Claim> {
    claim_as("x", LONG, Mode::Exclusive)
}

fn permits(count: u32, of: u32) -> Arc<Claim> {
    claim_as("x", LONG, Mode::Permits { count, of })
}

/// The number of requests that an unshared server received during `work`.
async fn requests(server: &ZooKeeperServer, work: impl Future) -> f64 {
    let before = received(server).await;
    work.await;
    received(server).await - before
}

/// Waits until all waiters have set their watches, and the server is quiet.
async fn settled(server: &ZooKeeperServer) {
    let quiet = async || requests(server, tokio::time::sleep(ms(100))).await <= 1.0;
    eventually(SOON * 2, "everybody has a place", quiet).await;
}

/// Checks the counts in docs/stores/zookeeper.md. Support for readers must not add requests to locks that nobody reads.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn each_kind_of_claim_costs_the_documented_requests() {
    let server = ZooKeeperServer::start();
    let store = open(&server.url()).await.unwrap();
    let ten = async |claim: fn() -> Arc<Claim>| {
        passed(&store, &claim()).await;
        let passes = async {
            for _ in 0..10 {
                passed(&store, &claim()).await;
            }
        };
        requests(&server, passes).await
    };

    // The ranges leave room for heartbeats.
    let asked = ten(writer).await;
    assert!((30.0..=38.0).contains(&asked), "a creation, a look, a deletion: {asked}");
    let asked = ten(|| permits(2, 3)).await;
    assert!((50.0..=58.0).contains(&asked), "a look at the slots and the grant besides: {asked}");
    let asked = ten(reader).await;
    assert!((40.0..=48.0).contains(&asked), "and one read of the container: {asked}");
    let asked = ten(writer).await;
    assert!((40.0..=48.0).contains(&asked), "where somebody reads, the fence is noted besides: {asked}");
}

/// The writers before a lock's first reader leave no trace. From then on, every writer stores its fence.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn f3_a_reader_carries_the_last_writers_fence_whatever_became_of_that_one() {
    let place = Place::new();
    let a = place.store().await;
    let b = place.store().await;
    let unread = passed(&a, &writer()).await;
    let first = passed(&b, &reader()).await;
    assert!(unread <= first && first == passed(&a, &reader()).await, "{unread:?} {first:?}");
    let gone = granted(&a, &writer()).await.fence;
    a.force(&name("x"), None).await.unwrap();
    assert!(gone > first);
    assert_eq!(passed(&b, &reader()).await, gone, "of one that was broken");
    let holder = writer();
    let busy = writer();
    let held = granted(&a, &holder).await.fence;
    assert_matches!(b.claim(&busy, Patience::Once).await, Ok(Claimed::Busy(_)));
    _ = a.release(&holder.holding).await.unwrap();
    assert_eq!(passed(&b, &reader()).await, held, "and not of one that never held");
}

/// A writer that came before the first reader does not know of the mark.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn f3_a_reader_that_waited_has_seen_the_writers_fence() {
    let place = Place::new();
    let a = place.store().await;
    let b = place.store().await;
    let holder = writer();
    let next = writer();
    let waiting = [reader(), reader()];
    granted(&a, &holder).await;
    queued(&b, &next).await;
    queued(&a, &waiting[0]).await;
    queued(&b, &waiting[1]).await;

    let turns = async { tokio::join!(a.turn(&waiting[0]), b.turn(&waiting[1])) };
    let second = async {
        _ = a.release(&holder.holding).await.unwrap();
        let fence = b.turn(&next).await.unwrap().fence;
        _ = b.release(&next.holding).await.unwrap();
        fence
    };

    let ((one, two), second) = within(SOON, "all get their turns", async { tokio::join!(turns, second) }).await;
    assert_eq!([one.unwrap().fence, two.unwrap().fence], [second; 2]);
    assert_eq!(passed(&a, &reader()).await, second, "and leaves it for those who come later");
    assert_eq!(b.inspect(None).await.unwrap()[0].holders[0].fence, second, "as listings show");
}

/// The reader right before the writer leaves first, while an earlier reader still holds the lock.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn w3_a_writer_waits_for_every_reader_before_it() {
    let place = Place::new();
    let a = place.store().await;
    let b = place.store().await;
    let before = writer();
    let first = reader();
    let second = reader();
    let behind = writer();
    granted(&b, &before).await;
    queued(&b, &first).await;
    queued(&a, &second).await;
    queued(&a, &behind).await;
    _ = b.release(&before.holding).await.unwrap();

    for (store, reader) in [(&b, &first), (&a, &second)] {
        within(SOON, "both come in", store.turn(reader)).await.unwrap();
    }

    let turn = a.turn(&behind);
    tokio::pin!(turn);
    let too_early = async {
        _ = a.release(&second.holding).await.unwrap();
        tokio::time::sleep(ms(200)).await;
    };

    tokio::select! {
        biased;
        granted = &mut turn => panic!("the first reader still reads: {granted:?}"),
        () = too_early => {}
    }
    _ = b.release(&first.holding).await.unwrap();
    within(SOON, "all of them are gone", turn).await.unwrap();
}

/// The servers delete the container, with its stored fence, a minute after the last claim.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn f3_fences_rise_after_the_container_is_deleted() {
    let place = Place::new();
    let store = place.store().await;
    passed(&store, &reader()).await;
    let before = passed(&store, &writer()).await;
    place.admin.delete_all(&place.lock("x"));
    let forgotten = passed(&store, &reader()).await;
    assert!(forgotten > before);
    assert!(passed(&store, &writer()).await > forgotten);
}

/// A kind of claim from a later release can mean anything, so the client must not ignore it.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn c4_a_claim_of_a_kind_that_is_not_known_is_refused() {
    let place = Place::new();
    let store = place.store().await;
    passed(&store, &writer()).await;
    place.admin.create_ephemeral(&format!("{}/{}-y7-0000000000", place.lock("x"), "a".repeat(40)), b"{}").unwrap();
    for claim in [writer(), reader(), permits(1, 2)] {
        let refused = store.claim(&claim, Patience::Queue).await.expect_err("what is it?");
        assert_eq!(refused.kind(), ErrorKind::ForeignValue, "{refused}");
        assert!(refused.to_string().contains("-y7-") && refused.advice().is_some(), "it names the node: {refused}");
    }
    assert_eq!(place.nodes("x").len(), 1, "and nothing stays behind: {:?}", place.nodes("x"));
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn the_curator_recipe_refuses_readers_and_permits() {
    let place = Place::new();
    let store = open(&format!("{}?recipe=curator", place.url())).await.unwrap();
    assert!(!store.capabilities().shared && !store.capabilities().permits);
    for claim in [reader(), permits(1, 2)] {
        let refused = store.claim(&claim, Patience::Once).await.expect_err("there is no such node");
        assert_eq!(refused.kind(), ErrorKind::Unsupported, "{refused}");
    }
}

/// Breaking a semaphore frees all its permits for the waiters.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn l4_all_permits_of_a_broken_semaphore_come_back() {
    let place = Place::new();
    let a = place.store().await;
    let b = place.store().await;
    let mut reports = losses(&a);
    let holders = [permits(1, 3), permits(2, 3)];
    let waiter = permits(3, 3);
    for holder in &holders {
        granted(&a, holder).await;
    }
    queued(&b, &waiter).await;
    assert_matches!(b.force(&name("x"), None).await.unwrap(), Forced::Broken(Some(_)));
    for _ in &holders {
        let (owner, _) = within(SOON, "both are notified", reports.recv()).await.unwrap();
        assert!(holders.iter().any(|holder| *holder.owner() == owner));
    }
    assert_eq!(*within(SOON, "three are free", b.turn(&waiter)).await.unwrap().slots, [0, 1, 2]);
    assert_matches!(&a.renew(&holders[..1]).await[0], Ok(Renewal::Lost(_)));
}

/// A manual deletion of a claim's node leaves its permits behind. They must not stay taken for ever.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn a_permit_whose_node_in_the_queue_is_gone_comes_back() {
    let place = Place::new();
    let a = place.store().await;
    let b = place.store().await;
    let mut reports = losses(&a);

    // The holder releases the permits before it learns of the deletion, or after that.
    for hears in [false, true] {
        let holder = permits(2, 2);
        granted(&a, &holder).await;
        if hears {
            tokio::time::sleep(ms(100)).await; // by now it watches its node, and learns of the deletion at once
        }

        let node = place.nodes("x").into_iter().find(|node| node.contains("-p2of2-")).expect("its node");
        place.admin.delete(&format!("{}/{node}", place.lock("x"))).unwrap();
        if hears {
            within(SOON, "it is notified", reports.recv()).await.unwrap();
        }
        assert_matches!(b.claim(&permits(1, 2), Patience::Once).await, Ok(Claimed::Busy(_)), "the slots are taken");

        let waiter = permits(2, 2);
        queued(&b, &waiter).await;
        _ = a.release(&holder.holding).await.unwrap();
        within(SOON, "they come back", b.turn(&waiter)).await.unwrap();
        _ = b.release(&waiter.holding).await.unwrap();
    }
}

/// A manual deletion of one slot does not keep the claim's other slots taken.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn permits_come_back_beside_one_that_was_deleted() {
    let place = Place::new();
    let a = place.store().await;
    let b = place.store().await;
    let holder = permits(2, 2);
    let waiter = permits(2, 2);
    granted(&a, &holder).await;
    place.admin.delete(&format!("{}/slots/0", place.lock("x"))).unwrap();
    queued(&b, &waiter).await;
    assert_eq!(a.release(&holder.holding).await.unwrap(), Release::Released);
    within(SOON, "both are free", b.turn(&waiter)).await.unwrap();
}

/// The release of one permit wakes the first waiter, and nobody else.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn w2_a_permit_that_comes_back_wakes_one() {
    let server = ZooKeeperServer::start();
    let store = open(&server.url()).await.unwrap();
    let holders: Vec<_> = (0..5).map(|_| permits(1, 5)).collect();
    for holder in &holders {
        granted(&store, holder).await;
    }

    let mut turns = tokio::task::JoinSet::new();
    for _ in 0..30 {
        let waiter = permits(1, 5);
        queued(&store, &waiter).await;
        let store = store.clone();
        turns.spawn(async move { store.turn(&waiter).await });
    }

    settled(&server).await;
    let handed = async {
        _ = store.release(&holders[0].holding).await.unwrap();
        within(SOON, "one comes in", turns.join_next()).await.unwrap().unwrap().unwrap();
        tokio::time::sleep(ms(100)).await;
    };
    let asked = requests(&server, handed).await;
    assert!(asked <= 12.0, "a release, a look, a grant, and the next one takes its place: {asked}");
    assert!(turns.try_join_next().is_none());
}

/// A limit that former users set applies to nobody, even if the first current user leaves while a client reads its
/// node.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn the_limit_of_former_users_never_comes_back() {
    let place = Place::new();
    let stores = [place.store().await, place.store().await, place.store().await];
    let former = permits(1, 5);
    granted(&stores[0], &former).await;
    assert_eq!(stores[0].resize(&name("x"), 2).await.unwrap(), Some(5));
    _ = stores[0].release(&former.holding).await.unwrap();
    let use_it = async |store: &Arc<dyn Store>| {
        for _ in 0..150 {
            passed(store, &permits(1, 5)).await;
        }
    };
    tokio::join!(use_it(&stores[0]), use_it(&stores[1]), use_it(&stores[2]));
}

/// A refused reader writes nothing, because its mark would overwrite the changed limit.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn a_refused_reader_leaves_the_limit_as_it_was_changed() {
    let place = Place::new();
    let a = place.store().await;
    let b = place.store().await;
    let holder = permits(1, 5);
    granted(&a, &holder).await;
    assert_eq!(a.resize(&name("x"), 2).await.unwrap(), Some(5));
    for claim in [reader(), writer()] {
        let refused = b.claim(&claim, Patience::Once).await.expect_err("a semaphore");
        assert_eq!(refused.kind(), ErrorKind::Mismatch, "{refused}");
        assert!(refused.to_string().contains('2'), "as it is now: {refused}");
    }
    let nodes = place.nodes("x");
    assert_eq!(nodes.iter().filter(|node| node.contains('-')).count(), 1, "and nothing stays behind: {nodes:?}");
    granted(&b, &permits(1, 2)).await;
    assert_matches!(b.claim(&permits(1, 2), Patience::Once).await, Ok(Claimed::Busy(_)), "two of two");
}

/// The writer that a reader waits for has already become a reader when the reader checks it. The client did not know
/// that this writer was the first in the queue.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn w2_a_reader_does_not_sleep_behind_a_writer_that_reads() {
    let place = Place::new();
    let a = place.store().await;
    let b = place.store().await;
    let first = writer();
    let second = writer();
    let behind = reader();
    granted(&a, &first).await;
    queued(&b, &second).await;
    queued(&a, &behind).await;
    _ = a.release(&first.holding).await.unwrap();
    let fence = within(SOON, "its turn", b.turn(&second)).await.unwrap().fence;
    assert_matches!(b.downgrade(&second).await, Ok(Renewal::Renewed { .. }));
    let reading = within(SOON, "both read", a.turn(&behind)).await.unwrap();
    assert_eq!(reading.fence, fence);
}

/// The change succeeds however fast the users come and go.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn c2_the_limit_of_a_busy_semaphore_can_be_changed() {
    let place = Place::new();
    let a = place.store().await;
    let b = place.store().await;
    let changer = place.store().await;
    passed(&changer, &permits(1, 5)).await;

    let come_and_go = async |store: &Arc<dyn Store>| {
        loop {
            let claim = permits(1, 5);
            if store.claim(&claim, Patience::Once).await.is_ok() {
                _ = store.release(&claim.holding).await.unwrap();
            }
        }
    };

    let resize = async {
        // `resize` returns `None` at a moment in which nobody uses the semaphore.
        while changer.resize(&name("x"), 2).await.unwrap() != Some(5) {}
    };
    tokio::select! {
        () = within(SOON * 2, "changed", resize) => {}
        () = async { tokio::join!(come_and_go(&a), come_and_go(&b), come_and_go(&a), come_and_go(&b)); } => {}
    }
}

/// The first waiter does not take its permit, as if it were dead.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn a_holder_of_permits_behind_a_waiter_is_listed_and_broken() {
    let place = Place::new();
    let store = place.store().await;
    let all = permits(2, 2);
    let slow = permits(1, 2);
    let late = permits(1, 2);
    granted(&store, &all).await;
    queued(&store, &slow).await;
    _ = release(&store, &all).await;
    granted(&store, &late).await;
    let shown = store.inspect(None).await.unwrap().remove(0);
    assert_eq!((shown.holders.len(), shown.waiters.len()), (1, 1));
    assert_matches!(store.force(late.name(), None).await.unwrap(), Forced::Broken(_));
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn f3_a_writer_that_never_held_gives_no_reader_its_fence() {
    let place = Place::new();
    let store = place.store().await;
    let other = place.store().await;
    let first = granted(&store, &reader()).await;
    let impatient = writer();
    queued(&other, &impatient).await;
    let turn = queue(&store, &reader()).await;
    tokio::time::sleep(ms(300)).await; // until it watches the writer
    _ = release(&other, &impatient).await;
    assert_eq!(within(SOON, "its turn", turn).await.unwrap().unwrap().fence, first.fence);
}
