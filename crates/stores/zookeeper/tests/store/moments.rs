//! Faults and races between two requests of one claim.

use std::assert_matches;

use fencepost_core::{
    cells::{Change, Changed, Expected},
    claim::{Mode, Release, Renewal, Want},
    store::Store,
};
use futures_util::FutureExt;
use tokio::task::JoinSet;

use super::{
    tap::{CHILDREN, CREATE, EXISTS, GET, Tap},
    *,
};

/// A claim with the default TTL. It uses the store's first session, so all requests go over one connection.
fn wanting(mode: Mode) -> Arc<Claim> {
    let holding = Holding::one(Want { name: name("x"), mode }, Owner::random().unwrap());
    Arc::new(Claim { holding, ttl: Ttl::DEFAULT, claimant: Arc::new(Claimant::here()) })
}

/// A store behind a tap, after a first lock was taken there.
async fn tapped(place: &Place) -> (Tap, Arc<dyn Store>) {
    let tap = Tap::before(place.server.address()).await;
    let store = open(&format!("zookeeper://{}{}", tap.address, place.chroot)).await.unwrap();
    let warm_up = wanting(Mode::Exclusive);
    granted(&store, &warm_up).await;
    assert_eq!(store.release(&warm_up.holding).await.unwrap(), Release::Released);
    (tap, store)
}

/// The container of a semaphore's slots is missing at first, so the claim checks whether its own node still exists.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn c1_a_broken_check_of_the_own_node_loses_no_place() {
    let place = Place::new();
    let (tap, store) = tapped(&place).await;
    tap.cut_at(EXISTS, "-p1of1-");
    granted(&store, &wanting(Mode::Permits { count: 1, of: 1 })).await;
    assert!(tap.is_done(), "the connection broke there");
    let claims: Vec<_> = place.nodes("x").into_iter().filter(|node| node.contains("-p1of1-")).collect();
    assert_eq!(claims.len(), 1, "{claims:?}");
}

/// A caller was dropped, so the client looks for the claim's node in the background to delete it. Just then, the caller
/// repeats the claim.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs ZooKeeper"]
async fn c1_a_repeated_claim_does_not_take_a_node_that_is_about_to_go() {
    let place = Place::new();
    let (tap, store) = tapped(&place).await;
    let claim = wanting(Mode::Exclusive);
    let lock = place.lock("x");
    let claiming = || {
        let store = store.clone();
        let claim = claim.clone();
        tokio::spawn(async move { store.claim(&claim, Patience::Once).await })
    };

    tap.hold_replies();
    let first = claiming();
    eventually(SOON, "its node is made", async || place.nodes("x").len() == 1).await;
    first.abort();
    tap.hold_replies_from(CHILDREN, &lock);
    tap.let_replies_through();
    eventually(SOON * 2, "the client looks for it in the background", async || tap.is_done()).await;

    let made = tap.requests().iter().filter(|request| request.is(CREATE, &lock)).count();
    let again = claiming();
    // If it did not wait for the removal, the second claim would send its request by now.
    let _ = tokio::time::timeout(ms(700), tap.await_requests(made + 1, CREATE, &lock)).await;
    tokio::time::sleep(ms(200)).await;
    tap.let_replies_through();

    let answer = within(SOON, "an answer", again).await.unwrap().unwrap();
    assert!(matches!(answer, Claimed::Granted(_)), "{answer:?}");
    tokio::time::sleep(ms(200)).await;
    assert_eq!(place.nodes("x").len(), 1, "the holder has its node");
    assert_matches!(store.renew(std::slice::from_ref(&claim)).await[0], Ok(Renewal::Renewed { .. }));
}

/// Before the reader's node exists, a writer may come and go without a trace in the container. So the client reads the
/// container afterwards.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn f3_a_reader_reads_the_container_after_its_node_exists_even_if_requests_queue() {
    let place = Place::new();
    let (tap, store) = tapped(&place).await;
    let first = wanting(Mode::Shared);
    granted(&store, &first).await; // marks the lock
    let before = tap.requests().len();

    // More requests than a session accepts at once, all before its task runs.
    let mut crowd = JoinSet::new();
    for _ in 0..600 {
        let store = store.clone();
        crowd.spawn(async move { store.inspect(Some(&name("elsewhere"))).await });
    }

    let claim = {
        let store = store.clone();
        tokio::spawn(async move { store.claim(&wanting(Mode::Shared), Patience::Once).await })
    };
    assert_matches!(claim.await.unwrap(), Ok(Claimed::Granted(_)));

    let requests = tap.requests().split_off(before);
    let lock = place.lock("x");
    let at = |operation, about: &str| {
        requests.iter().position(|request| request.is(operation, about)).expect("it was asked")
    };
    // The `\0` ends the path, so the read of the first reader's node does not match.
    let made = at(CREATE, &lock);
    let noted = at(GET, &format!("{lock}\0"));
    assert!(made > 256, "it stood in line: {made}");
    assert!(made < noted, "{made} and {noted}");
}

/// A refused exclusive claim is about to leave a semaphore's queue when the permit before it is released. A valid claim
/// for permits then finds it first in the queue.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn a_claim_that_was_refused_refuses_nobody_on_its_way_out() {
    let place = Place::new();
    let (tap, mistaken) = tapped(&place).await;
    let a = place.store().await;
    let b = place.store().await;
    let holder = wanting(Mode::Permits { count: 1, of: 1 });
    let next = wanting(Mode::Permits { count: 1, of: 1 });
    granted(&a, &holder).await;
    tap.hold_replies();

    let wrong = wanting(Mode::Exclusive);
    let refused = {
        let mistaken = mistaken.clone();
        let wrong = wrong.clone();
        tokio::spawn(async move { mistaken.claim(&wrong, Patience::Once).await })
    };
    eventually(SOON, "it stands there", async || place.nodes("x").iter().any(|node| node.contains("-x-"))).await;
    assert_eq!(a.release(&holder.holding).await.unwrap(), Release::Released);

    let (claimed, ()) = tokio::join!(b.claim(&next, Patience::Once), async {
        tokio::time::sleep(ms(60)).await;
        refused.abort(); // the next claim has the name for itself now
        tap.let_replies_through();
        assert_eq!(mistaken.release(&wrong.holding).await.unwrap(), Release::Released);
    });
    assert_matches!(claimed.unwrap(), Claimed::Granted(_));
}

/// The reader's node is older than the lock's mark for readers, and so is the node of the writer behind it.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn f3_a_reader_that_repeats_its_claim_keeps_no_node_from_before_the_mark() {
    let place = Place::new();
    let (tap, store) = tapped(&place).await;
    let other = place.store().await;
    let reader = wanting(Mode::Shared);
    let writer = wanting(Mode::Exclusive);
    tap.hold_replies();

    let (read, ()) = tokio::join!(store.claim(&reader, Patience::Once), async {
        eventually(SOON, "its node is made", async || place.nodes("x").len() == 1).await;
        queued(&other, &writer).await;
        other.claim(&wanting(Mode::Shared), Patience::Once).await.unwrap();
        tap.cut_at(CREATE, "elsewhere");
        let elsewhere = claim("elsewhere", Ttl::DEFAULT.get());
        let _ = tokio::join!(store.claim(&elsewhere, Patience::Once), async {
            eventually(SOON, "the connection breaks", async || tap.is_done()).await;
            tap.let_replies_through();
        });
    });
    assert!(matches!(read, Ok(Claimed::Busy(_))), "its fence would be above the writer's: {read:?}");
    within(SOON, "the writer's turn", other.turn(&writer)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ZooKeeper"]
async fn f3_a_writer_that_repeats_its_claim_leaves_readers_no_old_fence() {
    let place = Place::new();
    let (tap, store) = tapped(&place).await;
    let other = place.store().await;
    let first = wanting(Mode::Exclusive);
    let second = wanting(Mode::Exclusive);
    let reader = wanting(Mode::Shared);
    tap.hold_replies();

    tokio::join!(granted(&store, &first), async {
        eventually(SOON, "its node is made", async || place.nodes("x").len() == 1).await;
        queued(&other, &second).await;
        queued(&other, &reader).await;
        tap.cut_at(CREATE, "elsewhere");
        let elsewhere = claim("elsewhere", Ttl::DEFAULT.get());
        let _ = tokio::join!(store.claim(&elsewhere, Patience::Once), async {
            eventually(SOON, "the connection breaks", async || tap.is_done()).await;
            tap.let_replies_through();
        });
    });

    _ = release(&store, &first).await;
    let written = within(SOON, "the second writer's turn", other.turn(&second)).await.unwrap().fence;
    let read = tokio::join!(other.turn(&reader), async {
        tokio::time::sleep(ms(200)).await; // the reader finds the writer before it
        release(&other, &second).await
    });
    assert!(read.0.unwrap().fence >= written);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ZooKeeper"]
async fn c2_a_change_whose_read_breaks_meets_a_plain_conflict() {
    let place = Place::new();
    let (tap, store) = tapped(&place).await;
    let other = place.store().await;
    let change = || Change::write(name("counter"), Expected::Absent, *b"1").unwrap();
    other.cells().unwrap().change(&change()).await.unwrap();
    tap.cut_at(GET, "counter");
    let changed = store.cells().unwrap().change(&change()).await;
    assert!(tap.is_done() && matches!(changed, Ok(Changed::Conflict(Some(_)))), "{changed:?}");
}

/// The caller stops polling after the claim has learnt that the lock has no container yet. The client removes the claim
/// meanwhile.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn c1_a_claim_that_goes_on_after_its_removal_leaves_no_node() {
    let place = Place::new();
    let store = place.store().await;
    let stalled = wanting(Mode::Exclusive);
    let mut claiming = store.claim(&stalled, Patience::Once);
    assert!((&mut claiming).now_or_never().is_none());
    store.inspect(None).await.unwrap(); // its reply comes after that of the claim
    tokio::time::sleep(ms(4000)).await;
    assert!(claiming.await.is_err());
    granted(&store, &wanting(Mode::Exclusive)).await;
}

/// The write uses up the holder's watch, so the server sends no event for the deletion.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ZooKeeper"]
async fn l1_a_renewal_finds_a_deletion_that_no_watch_has_seen() {
    let place = Place::new();
    let (tap, store) = tapped(&place).await;
    let holder = wanting(Mode::Exclusive);
    granted(&store, &holder).await;
    renewed(&store, &holder).await.unwrap(); // sets the watch
    let node = format!("{}/{}", place.lock("x"), place.nodes("x")[0]);
    tap.hold_replies();
    place.admin.write(&node, b"{}").unwrap();
    place.admin.delete(&node).unwrap();
    let (answer, ()) = tokio::join!(biased; renewed(&store, &holder), async { tap.let_replies_through() });
    assert!(matches!(answer, Ok(Renewal::Lost(_))), "{answer:?}");
}
