//! Sessions: many locks share one, all lose it at once, and the client opens a new one.

use std::{assert_matches, time::SystemTime};

use fencepost_core::{
    claim::{Release, Renewal},
    clock::Moment,
    error::{Applied, ErrorKind},
    store::BoxFuture,
};
use fencepost_servers::Condition;

use super::*;

/// A clock that runs at a tenth of the machine's speed. Its client trusts a session long after the servers have ended
/// it.
#[derive(Debug)]
struct SlowClock(Moment);

impl Clock for SlowClock {
    fn now(&self) -> Moment {
        self.0.after(BootClock.now().since(self.0) / 10)
    }

    fn sleep_until(&self, until: Moment) -> BoxFuture<'static, ()> {
        BootClock.sleep_until(self.0.after(until.since(self.0) * 10))
    }

    fn wall(&self) -> SystemTime {
        BootClock.wall()
    }
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn l2_after_a_silent_server_the_client_tries_another_one_first() {
    let place = Place::new();
    let networks = [place.network().await.0, place.network().await.0];
    let url = format!(
        "zookeeper://{},{}{}?timeout=3s&connect_timeout=3s",
        networks[0].address, networks[1].address, place.chroot
    );
    let store = open(&url).await.unwrap();
    take(&store, "x", LONG).await;
    let before = networks.each_ref().map(Network::arrived);
    take(&store, "y", LONG).await;

    let used = usize::from(networks[1].arrived() > before[1]);
    let silent = &networks[used];
    let other = &networks[1 - used];
    silent.set(Condition::Silence);
    let arrived = other.arrived();
    let asking = store.clone();
    tokio::spawn(async move { asking.claim(&claim("z", LONG), Patience::Once).await });
    // The silence shows after 3 s. Another try at the same server would take 3 s more.
    eventually(ms(5_900), "the client goes to the other server", async || other.arrived() > arrived).await;
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn l1_one_session_lost_is_every_lock_on_it_lost() {
    let place = Place::new();
    // The TTL is long because a third of it limits each request, and the test sends many claims at once.
    let ttl = ms(6000);
    let (network, url) = place.network().await;
    let store = open_on(&format!("{url}?timeout=20s"), Arc::new(SlowClock(BootClock.now()))).await.unwrap();
    let mut reports = losses(&store);
    let claims: Vec<_> = (0..1000).map(|number| claim(&format!("{number}"), ttl)).collect();
    let elsewhere = claim("elsewhere", LONG);

    for some in claims.chunks(200) {
        futures_util::future::join_all(some.iter().map(|claim| granted(&store, claim))).await;
    }

    granted(&store, &elsewhere).await;
    network.set(Condition::Cut);
    let other = place.store().await;
    eventually(SOON * 4, "the servers free them", async || {
        other.inspect(None).await.unwrap().iter().all(|state| state.name == name("elsewhere"))
    })
    .await;
    network.set(Condition::Fair);

    let mut lost = std::collections::HashSet::new();
    while lost.len() < claims.len() {
        let (owner, reason) = within(SOON * 2, "every holder is notified", reports.recv()).await.unwrap();
        assert_eq!(reason, LossReason::SessionExpired);
        assert!(lost.insert(owner), "once each");
    }
    assert!(!lost.contains(elsewhere.owner()), "another TTL is another session");

    // The client may still be connecting again.
    let renewed = answered(SOON * 2, "an answer", async || steps::renewed(&store, &claims[0]).await);
    assert_matches!(renewed.await, Renewal::Lost(_));
    // The same client works again.
    let again = claim("0", ttl);
    granted_again(&store, &again, SOON * 2).await;
    assert_eq!(store.release(&claims[0].holding).await.unwrap(), Release::HeldByOther);
}

/// The time from which a renewal counts, and its TTL. `None` if the lease is lost. On a busy machine a renewal can
/// fail, so this repeats it, as the watchdog would.
async fn renewed(store: &Arc<dyn Store>, holder: &Arc<Claim>) -> Option<(Moment, Duration)> {
    match answered(SOON * 2, "a renewal is answered", async || steps::renewed(store, holder).await).await {
        Renewal::Renewed { counted_from, ttl } => Some((counted_from.moment(), ttl)),
        Renewal::Lost(_) => None,
    }
}

/// The client stops trusting its lease before the servers can hand the lock on, even if no message arrives.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn t1_the_deadline_comes_before_the_lock_passes_on() {
    let place = Place::new();
    let (network, url) = place.network().await;
    let store = open(&url).await.unwrap();
    let other = place.store().await;
    let mut rounds = 0;
    while rounds < 5 {
        network.set(Condition::Fair);
        let holder = claim("x", ms(1000));
        let waiter = claim("x", LONG);
        granted_again(&store, &holder, SOON).await;
        queued(&other, &waiter).await;

        let silencing = async {
            // Each round silences the network at another point of a heartbeat.
            tokio::time::sleep(ms(300 + 90 * rounds)).await;
            let renewal = renewed(&store, &holder).await;
            network.set(if rounds % 2 == 0 { Condition::Silence } else { Condition::LostReplies });
            renewal
        };

        // Waits from the start, since the store removes a waiter that nobody awaits for 2 s.
        let waiting = async {
            within(SOON * 4, "the lock passes on", other.turn(&waiter)).await.unwrap();
            BootClock.now()
        };
        let (renewal, passed_on) = tokio::join!(silencing, waiting);
        _ = other.release(&waiter.holding).await.unwrap();

        // The lease is lost if the machine stood still for longer than the session lasts.
        let Some((counted_from, ttl)) = renewal else { continue };
        let ends = counted_from.after(ttl);
        assert!(passed_on >= ends, "{:?} too early", ends.since(passed_on));
        rounds += 1;
    }
}

/// While all is well, more than a third of the timeout is left, and renewals move the deadline forward.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn t1_heartbeats_keep_the_deadline_ahead() {
    let place = Place::new();
    let store = place.store().await;
    let holder = claim("x", ms(6000));
    let first = granted(&store, &holder).await.counted_from.moment();
    let mut last = first;
    for _ in 0..12 {
        let (counted_from, ttl) = renewed(&store, &holder).await.expect("nobody else wants it");
        let left = counted_from.after(ttl).since(BootClock.now());
        assert!(left > ms(2100), "{left:?} left of {ttl:?}");
        assert!(counted_from >= last);
        last = counted_from;
        tokio::time::sleep(ms(300)).await;
    }
    assert!(last > first, "it rises");
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn one_session_for_each_ttl_and_none_after_the_close() {
    let place = Place::new();
    let store = place.store().await;
    let connections = || {
        let answer = place.server.command("cons").unwrap();
        answer.lines().filter(|line| line.contains("to=7777") || line.contains("to=8888")).count()
    };
    let claims: Vec<_> = (0..50).map(|n| claim(&format!("{n}"), ms(if n % 2 == 0 { 7777 } else { 8888 }))).collect();
    futures_util::future::join_all(claims.iter().map(|claim| granted(&store, claim))).await;
    assert_eq!(connections(), 2, "single flight");
    for claim in &claims {
        _ = store.release(&claim.holding).await.unwrap();
    }
    store.close().await;
    eventually(SOON, "closing ends them in the ensemble", async || connections() == 0).await;
}

/// C1: a session still opens after all its callers were dropped, and the next caller uses it.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn a_dropped_claim_does_not_keep_a_session_from_opening() {
    let place = Place::new();
    let store = place.store().await;
    for micros in 0..200 {
        let claim = claim("x", ms(5555));
        let _ = tokio::time::timeout(Duration::from_micros(micros), store.claim(&claim, Patience::Once)).await;
    }
    eventually(SOON * 2, "what they left goes by itself", async || place.nodes("x").is_empty()).await;
    granted(&store, &claim("x", ms(5555))).await;
}

/// Nobody else would end that session before its TTL.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn closing_ends_a_session_that_is_still_being_opened() {
    let server = ZooKeeperServer::start();
    let network = Network::before(server.address()).await.unwrap();
    let store = open(&format!("zookeeper://{}?connect_timeout=20s", network.address)).await.unwrap();
    let sessions = || server.figure("zk_global_sessions");
    network.set(Condition::SlowReplies(ms(1000)));
    let claiming = store.clone();
    let claiming = tokio::spawn(async move { claiming.claim(&claim("x", LONG), Patience::Once).await });
    eventually(SOON, "the server opens it", async || sessions() == Some(2.0)).await;
    store.close().await;
    let error = within(SOON, "the claim fails", claiming).await.unwrap().expect_err("the store is closed");
    assert_eq!(error.kind(), ErrorKind::Closed, "{error}");
    eventually(SOON, "no session is left", async || sessions() == Some(0.0)).await;
}

/// The store removes claims that nobody awaits or renews by itself, without the releases that the facade would send.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn c1_claims_that_nobody_awaits_or_renews_are_removed() {
    let place = Place::new();
    let store = place.store().await;
    let holder = claim("x", ms(3000));
    let waiter = claim("x", LONG);
    granted(&store, &holder).await;
    queued(&store, &waiter).await;
    let _ = tokio::time::timeout(ms(50), store.turn(&waiter)).await;
    eventually(SOON + SOON, "both are gone", async || place.nodes("x").is_empty()).await;
    let answer = store.renew(std::slice::from_ref(&holder)).await.remove(0).unwrap();
    assert!(matches!(answer, Renewal::Lost(_)), "{answer:?}");
}

/// The first try made the node, its connection broke, and no server was reachable after that.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn c2_the_outcome_of_a_request_on_a_broken_connection_stays_unknown() {
    let place = Place::new();
    let (network, url) = place.network().await;
    let store = open(&url).await.unwrap();
    let ttl = ms(3_000); // on a busy machine, a shorter session ends before the test sees its node
    // The session and the container exist before the network fails.
    let before = claim("x", ttl);
    granted(&store, &before).await;
    _ = store.release(&before.holding).await.unwrap();
    network.set(Condition::LostReplies);
    let lost = claim("x", ttl);
    let (answer, ()) = tokio::join!(store.claim(&lost, Patience::Once), async {
        eventually(SOON, "the servers have it", async || !place.nodes("x").is_empty()).await;
        network.set(Condition::Cut);
    });
    let error = answer.expect_err("no answer");
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::Unknown), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ZooKeeper"]
async fn l1_a_holder_learns_that_the_server_has_shortened_its_session() {
    let server = ZooKeeperServer::start();
    let store = open(&server.url()).await.unwrap();
    let mut reports = losses(&store);
    let held = take(&store, "x", LONG).await;
    server.kill();
    let settings = server.directory().join("zoo.cfg");
    std::fs::write(&settings, std::fs::read_to_string(&settings).unwrap() + "maxSessionTimeout=10000\n").unwrap();
    server.launch();
    let lost = within(SOON, "the holder is notified", reports.recv()).await;
    assert_eq!(lost, Some((*held.owner(), LossReason::SessionExpired)));
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn r1_an_old_lease_does_not_wait_for_the_heartbeat_that_a_young_one_needs() {
    let place = Place::new();
    let ttl = ms(4_000);
    let store = place.store().await;
    let old = claim("old", ttl);
    let old_proof = granted(&store, &old).await.counted_from;
    let (young, young_proof) = loop {
        let young = claim("young", ttl);
        let proof = granted(&store, &young).await.counted_from;
        if proof > old_proof {
            break (young, proof);
        }
        _ = release(&store, &young).await;
        tokio::time::sleep(ms(20)).await;
    };
    BootClock.sleep_until(young_proof.moment().after(ttl / 3)).await; // the watchdog renews it then
    let renewal = store.renew(&[old, young]).await.remove(0).unwrap();
    assert_eq!(renewal, Renewal::Renewed { counted_from: young_proof, ttl });
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn t1_a_repeated_claim_is_held_for_as_long_as_its_answer_says() {
    let place = Place::new();
    let store = place.store().await;
    let held = claim("x", ms(3_000));
    granted(&store, &held).await;
    tokio::time::sleep(ms(2_000)).await;
    let again = granted(&store, &held).await;
    let end = again.counted_from.moment().after(again.ttl.unwrap());
    eventually(SOON * 2, "nobody renews it", async || place.nodes("x").is_empty()).await;
    assert!(now() >= end, "it was removed {:?} before its end", end.since(now()));
}
