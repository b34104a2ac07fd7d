//! Records that a server has lost, and how the client restores them.

use std::assert_matches;

use fencepost_core::{claim::Forced, error::Retry};
use fencepost_servers::WallClock;

use super::*;
use crate::steps;

/// The counter-example of a server that forgets, and the guard against it. A client holds three of five servers, and
/// the other two are down. One of the three restarts empty.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn t1_a_server_that_restarted_is_not_counted_for_one_ttl() {
    let servers = servers(5);
    let options = "node_timeout=1s";
    // The servers must have been up for a TTL themselves.
    let ttl = ms(3_000);
    let guarded = open(&url(&servers, options)).await.unwrap();
    let unguarded = client(&servers).await;
    let young = claim("young", ttl);
    assert!(once(&guarded, &young).await.is_err(), "all of them have just started");
    tokio::time::sleep(ttl + ms(2_100)).await;

    let held = claim("x", LONG);
    servers[3..].iter().for_each(RedisServer::kill);
    assert!(is_granted(&once(&unguarded, &held).await));
    servers[2].kill();
    servers[2].forget();
    servers[2..].iter().for_each(RedisServer::launch);

    let second = claim("x", ttl);
    for _ in 0..3 {
        let outcome = within(SOON, "an answer", once(&guarded, &second)).await;
        assert!(!is_granted(&outcome), "a server that forgot has voted");
    }

    let outcome = within(SOON, "an answer", guarded.claim(&second, Patience::Queue)).await;
    assert!(!is_granted(&outcome), "nor does it by handing over");
    _ = guarded.release(&second.holding).await.unwrap();
    // Without the guard this is what happens: two hold.
    let counter_example = async || is_granted(&once(&unguarded, &claim("x", ttl)).await);
    eventually_async(SOON, "the counter-example is one", counter_example).await;
    let renewed = unguarded.renew(&[held]).await.remove(0);
    assert!(matches!(renewed, Ok(Renewal::Lost(_))), "the first one finds out at its next renewal: {renewed:?}");
}

/// A server measures its uptime by its wall clock. Setting that clock must neither raise the uptime nor make it
/// unknown.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn t1_a_server_whose_clock_was_set_is_not_counted_sooner() {
    let ttl = ms(6_000);
    for seconds in [-3_600, 3_600] {
        let clock = Arc::new(WallClock::new().unwrap());
        let servers = [RedisServer::start_on(&clock)];
        let url = url(&servers, "node_timeout=1s");
        let mut stores = vec![open(&url).await.unwrap()];
        clock.stand_apart(seconds).unwrap();
        if seconds < 0 {
            stores.push(open(&url).await.unwrap());
        }

        servers[0].cli(&["CLIENT", "KILL", "TYPE", "normal"]);
        for store in &stores {
            let error = once(store, &claim("x", ttl)).await.expect_err("it has just started");
            assert_eq!((error.kind(), error.retry()), (ErrorKind::Unavailable, Retry::Later), "{error}");
            assert!(error.to_string().contains("restarted less than 6s ago and counts again in"), "{error}");
        }

        for store in &stores {
            let claim = claim("x", ttl);
            eventually_async(SOON * 3, "it counts", async || is_granted(&once(store, &claim).await)).await;
            assert_eq!(store.release(&claim.holding).await.unwrap(), Release::Released);
        }
    }
}

/// The client restores a record that a minority has lost. If a majority has lost it, the lease is lost.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn l1_a_record_that_is_gone_from_a_minority_is_no_loss() {
    let servers = servers(5);
    let store = client(&servers).await;
    let held = claim("x", LONG);
    assert!(is_granted(&once(&store, &held).await));
    for server in &servers[..2] {
        server.cli(&["DEL", "fencepost:{x}"]);
    }
    assert!(is_renewed(&renewed(&store, &held).await));
    eventually(SOON, "it is put back", || keys(&servers).len() == 5).await;
    for server in &servers[..3] {
        server.cli(&["DEL", "fencepost:{x}"]);
    }
    let outcome = renewed(&store, &held).await;
    assert!(matches!(outcome, Ok(Renewal::Lost(_))), "{outcome:?}");
    tokio::time::sleep(ms(300)).await;
    assert_eq!(keys(&servers).len(), 2, "a renewal never creates what no quorum has");
    assert_eq!(store.release(&held.holding).await.unwrap(), Release::AlreadyExpired);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn l1_a_loss_is_reported_although_the_round_has_failed_before_its_last_answer() {
    let servers = servers(5);
    let (store, network) = client_with_network(&servers, "none").await;
    let held = claim("x", LONG);
    assert!(is_granted(&once(&store, &held).await));
    eventually(SOON, "all have it", || keys(&servers).len() == 5).await;
    servers[..3].iter().for_each(|server| drop(server.cli(&["DEL", "fencepost:{x}"])));
    servers[3].kill();
    network.set(Condition::SlowReplies(ms(100)));
    let outcome = renewed(&store, &held).await;
    assert!(matches!(outcome, Ok(Renewal::Lost(_))), "{outcome:?}");
}

/// Otherwise each restart would cost one record, until no quorum is left.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn l2_servers_that_come_back_empty_one_after_another_get_the_record_back() {
    let servers = servers(5);
    let store = client(&servers).await;
    let other = client(&servers).await;
    let held = claim("x", LONG);
    let wanted = claim("x", LONG);
    assert!(is_granted(&once(&store, &held).await));
    assert_matches!(other.claim(&wanted, Patience::Queue).await, Ok(Claimed::Queued(_)));

    let turn = tokio::spawn(async move { other.turn(&wanted).await });
    for server in &servers {
        server.kill();
        server.forget();
        server.launch();
        // By then the waiter may have come again, and have this server's vote.
        eventually_async(SOON, "the record is there again", async || {
            assert!(!matches!(renewed(&store, &held).await, Ok(Renewal::Lost(_))), "a quorum has it all the while");
            server.cli(&["GET", "fencepost:{x}"]).contains(&held.owner().to_string())
        })
        .await;
        assert!(!turn.is_finished(), "nobody else holds it");
    }
    assert!(is_renewed(&renewed(&store, &held).await));
    assert_eq!(store.release(&held.holding).await.unwrap(), Release::Released);
    within(SOON, "the waiter kept its place", turn).await.unwrap().unwrap();
}

/// A server that restarted may have promised the lock to another. Its record makes no quorum before that is over.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn t1_a_record_that_was_put_back_counts_only_when_the_server_may_be_counted() {
    let servers = servers(5);
    let ttl = ms(4_000);
    tokio::time::sleep(ttl + ms(2_100)).await; // they have just started themselves
    let store = open(&url(&servers, "node_timeout=1s")).await.unwrap();
    let held = claim("x", ttl);
    assert!(is_granted(&once(&store, &held).await));
    servers[0].kill();
    servers[0].forget();
    servers[0].launch();

    let restarted = BootClock.now();
    eventually_async(SOON, "the record is there again", async || {
        let _ = renewed(&store, &held).await;
        servers[0].cli(&["EXISTS", "fencepost:{x}"]) == "1"
    })
    .await;
    servers[1..3].iter().for_each(RedisServer::kill);
    eventually_async(SOON * 2, "it counts in the end", async || {
        let outcome = renewed(&store, &held).await;
        let early = BootClock.now().since(restarted) < ttl;
        assert!(!(early && is_renewed(&outcome)), "two of five and a server that may have forgotten are no quorum");
        is_renewed(&outcome)
    })
    .await;
}

/// The renewal finds records missing, and the lock is released meanwhile.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn o2_a_release_in_the_moment_of_a_renewal_leaves_nothing_that_is_put_back() {
    let servers = servers(5);
    let store = client(&servers).await;
    for number in 0..100 {
        let held = claim(&format!("{number}"), LONG);
        assert!(is_granted(&once(&store, &held).await));
        let key = format!("fencepost:{{{number}}}");
        eventually(SOON, "it is everywhere", || servers.iter().all(|s| s.cli(&["EXISTS", &key]) == "1")).await;
        for server in &servers[..2] {
            server.cli(&["DEL", &key]);
        }
        let (_, released) = tokio::join!(renewed(&store, &held), store.release(&held.holding));
        assert_eq!(released.unwrap(), Release::Released);
    }
    eventually(SOON, "long before the TTL", || keys(&servers).is_empty()).await;
}

/// Beside another release, a release waits for a batch. A renewal does not.
#[tokio::test]
#[ignore = "needs Redis"]
async fn o2_a_renewal_that_overtakes_the_release_puts_nothing_back() {
    let servers = servers(3);
    let (store, network) = client_with_network(&servers, "none").await;
    let held = claim("x", LONG);
    let other = claim("other", LONG);
    assert!(is_granted(&once(&store, &held).await) && is_granted(&once(&store, &other).await));
    assert!(is_renewed(&renewed(&store, &other).await));
    eventually(SOON, "all know the script of a renewal", || servers.iter().all(|s| s.calls("eval") == 1)).await;
    servers[0].cli(&["DEL", "fencepost:{x}"]);
    network.set(Condition::SlowReplies(ms(200))); // so the renewal wins after the release has ended at that server
    let (_, released, renewal) =
        tokio::join!(store.release(&other.holding), store.release(&held.holding), renewed(&store, &held));
    assert!(released.is_ok() && is_renewed(&renewal), "{released:?} {renewal:?}");
    tokio::time::sleep(ms(300)).await; // nothing announces that no record comes
    assert_eq!(keys(&servers), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn l2_a_server_that_was_busy_counts_again() {
    let servers = [RedisServer::start_with(&["--lua-time-limit", "10"])];
    let store = client(&servers).await;
    let mine = claim("x", LONG);
    assert!(is_granted(&once(&store, &mine).await));
    // On a new connection, the client asks who the server is.
    servers[0].cli(&["CLIENT", "KILL", "TYPE", "normal"]);
    let _script = crate::make_busy(&servers[0]).await;
    renewed(&store, &mine).await.unwrap_err();
    servers[0].cli(&["SCRIPT", "KILL"]);
    eventually_async(SOON, "its vote counts", async || is_renewed(&renewed(&store, &mine).await)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn f1_a_record_that_is_put_back_has_its_fence() {
    let servers = servers(3);
    let store = super::fenced_client(&servers).await;
    let held = claim("x", LONG);
    let grant = steps::granted(&store, &held).await;
    let record = |server: &RedisServer| server.cli(&["GET", "fencepost:{x}"]);
    for server in &servers[..2] {
        eventually_async(SOON, "it has the fence", async || record(server).contains("\"fence\":")).await;
        server.cli(&["FLUSHALL"]);
        eventually_async(SOON, "the record is there again", async || {
            is_renewed(&steps::renewed(&store, &held).await) && record(server).contains("\"fence\":")
        })
        .await;
    }
    let broken = store.force(held.name(), grant.fence).await.unwrap();
    assert!(matches!(broken, Forced::Broken(_)), "{broken:?}");
}

/// Another process does not know the fence, so the records that it puts back have none.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_break_by_fence_also_takes_the_records_that_lack_it() {
    let servers = servers(3);
    let fenced = async || super::fenced_client(&servers).await;
    let store = fenced().await;
    let other = fenced().await;
    let held = claim("x", LONG);
    let grant = steps::granted(&store, &held).await;
    let record = |server: &RedisServer| server.cli(&["GET", "fencepost:{x}"]);
    eventually(SOON, "all have the fence", || servers.iter().all(|server| record(server).contains("\"fence\":"))).await;

    for server in &servers[..2] {
        server.cli(&["FLUSHALL"]);
        eventually_async(SOON, "the record is there again", async || {
            is_renewed(&steps::renewed(&other, &held).await) && record(server).contains(&held.owner().to_string())
        })
        .await;
        assert!(!record(server).contains("\"fence\":"));
    }

    let broken = other.force(held.name(), grant.fence).await.unwrap();
    assert!(matches!(broken, Forced::Broken(_)), "{broken:?}");
    assert_matches!(steps::renewed(&store, &held).await, Ok(Renewal::Lost(_)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn l2_a_server_that_was_a_replica_counts_again() {
    let servers = servers(1);
    let other = RedisServer::start();
    let store = client(&servers).await;
    let mine = claim("x", LONG);
    assert!(is_granted(&once(&store, &mine).await));
    other.freeze(); // so that it replaces no data
    servers[0].cli(&["REPLICAOF", "127.0.0.1", &other.address().port().to_string()]);
    servers[0].cli(&["CLIENT", "KILL", "TYPE", "normal"]);
    for _ in 0..3 {
        renewed(&store, &mine).await.unwrap_err();
    }
    servers[0].cli(&["REPLICAOF", "NO", "ONE"]);
    eventually_async(SOON, "its vote counts", async || is_renewed(&renewed(&store, &mine).await)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_lease_that_a_silent_server_may_have_is_broken_and_not_called_free() {
    let servers = servers(3);
    let store = client(&servers).await;
    let held = steps::take(&store, "x", LONG).await;
    eventually(SOON, "all have it", || servers.iter().all(|server| server.cli(&["EXISTS", "fencepost:{x}"]) == "1"))
        .await;
    servers[1].cli(&["FLUSHALL"]);
    servers[2].freeze();
    let forced = store.force(held.name(), None).await.unwrap();
    assert!(matches!(forced, Forced::Broken(Some(_))), "{forced:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn l2_a_lease_that_a_silent_server_may_have_is_not_called_lost() {
    let servers = servers(3);
    let store = client(&servers).await;
    let held = claim("x", LONG);
    servers[0].kill();
    assert!(is_granted(&once(&store, &held).await));
    servers[0].launch();
    servers[1].kill();
    let other = client(&servers).await;
    assert_eq!(other.inspect(Some(held.name())).await.unwrap_err().kind(), ErrorKind::Unavailable);
    assert!(other.inspect(Some(claim("free", LONG).name())).await.unwrap().is_empty());
}
