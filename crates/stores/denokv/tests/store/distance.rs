//! A client whose requests take long.

use std::{assert_matches, pin::pin, sync::Arc};

use fencepost_core::{
    claim::{Mode, Patience},
    clock::ManualClock,
    store::Store,
};
use fencepost_servers::{Condition, DenoKvServer, Network};
use futures_util::FutureExt;

use super::*;

async fn far_client(server: &DenoKvServer) -> (Arc<dyn Store>, Network) {
    let network = Network::before(server.address()).await.unwrap();
    (open(&format!("denokv://{}?token={}", network.address, server.token())).await.unwrap(), network)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn r1_the_permits_of_one_client_are_not_in_each_others_way() {
    let server = DenoKvServer::start();
    let (store, network) = far_client(&server).await;
    let permit = |number: u32| claim_as(["a", "b"][number as usize % 2], TTL, Mode::Permits { count: 1, of: 50 });
    let claims: Vec<_> = (0..100).map(permit).collect();
    for claim in &claims {
        granted(&store, claim).await;
    }
    _ = release(&store, &claims[7]).await;
    // At 100 ms each, 100 renewals in a row would take 10 s, which is twice as long as `SOON`.
    network.set(Condition::SlowReplies(ms(100)));
    let answers = within(SOON, "all are answered", store.renew(&claims)).await;
    assert_eq!((0..100).filter(|place| !is_renewed(&answers[*place])).collect::<Vec<_>>(), [7]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn r1_a_lock_that_others_change_all_the_time_costs_no_other_lease() {
    let server = DenoKvServer::start();
    let ((far, network), near) = (far_client(&server).await, open(&server.url()).await.unwrap());
    let ttl = Duration::from_secs(6);
    let held = [take(&far, "contended", ttl).await, take(&far, "quiet", ttl).await];
    // In 300 ms the near client changes the lock many times, so each write of the far one ends in a conflict. The quiet
    // lock needs only a read and a write, which fit well into the 2 s (a third of the TTL) that the watchdog waits.
    network.set(Condition::SlowReplies(ms(300)));
    let come_and_go = async {
        loop {
            let waiter = claim("contended", TTL);
            queued(&near, &waiter).await;
            _ = release(&near, &waiter).await;
        }
    };
    tokio::select! {
        answers = within(ttl / 3, "the watchdog still waits", far.renew(&held)) => assert!(is_renewed(&answers[1])),
        never = come_and_go => never,
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn w1_a_waiter_whose_turn_comes_before_it_has_read_its_answer_wakes() {
    let server = DenoKvServer::start();
    let (store, network) = far_client(&server).await;
    let other = open(&server.url()).await.unwrap();
    // The client's watch is open already, so it does not look at all locks when the waiter comes.
    take(&other, "y", TTL).await;
    let _turn = queue(&store, &claim("y", TTL)).await;
    tokio::time::sleep(ms(500)).await; // the watch opens in the background, so it needs a moment

    let holder = take(&store, "x", TTL).await;
    let waiter = claim("x", TTL);
    let mut claiming = pin!(store.claim(&waiter, Patience::Queue));
    // The loop polls the claim only until its write has reached the server. The reply takes 400 ms and the other client
    // looks every 50 ms, so it sees the waiter before a poll can read that reply.
    network.set(Condition::SlowReplies(ms(400)));
    while other.inspect(Some(waiter.name())).await.unwrap()[0].waiters.is_empty() {
        assert!(claiming.as_mut().now_or_never().is_none());
        tokio::time::sleep(ms(50)).await;
    }
    network.set(Condition::Fair);
    _ = release(&store, &holder).await;
    assert_matches!(claiming.await, Ok(Claimed::Queued(_)));
    within(SOON, "the turn comes", store.turn(&waiter)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn t2_a_client_that_reads_its_answer_late_still_sees_the_holder() {
    let server = DenoKvServer::start();
    let ((far, network), near) = (far_client(&server).await, open(&server.url()).await.unwrap());
    let held = [take(&near, "x", ms(1500)).await];
    // The delay keeps the reply from arriving within the first poll, so it stays unread until the end of the test.
    network.set(Condition::SlowReplies(ms(100)));
    let mut listing = pin!(far.inspect(Some(held[0].name())));
    assert!(listing.as_mut().now_or_never().is_none());
    // The holder renews for 5 s (25 times 200 ms). That exceeds the TTL of 1.5 s plus the 3 s by which a client can
    // misjudge the server's time, so the lease in the unread reply would seem over if judged by the present time.
    for _ in 0..25 {
        assert!(is_renewed(&near.renew(&held).await[0]));
        tokio::time::sleep(ms(200)).await;
    }
    assert_eq!(listing.await.unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn r1_a_wait_for_a_cell_that_nobody_polls_holds_up_no_request() {
    let server = DenoKvServer::start();
    let clock = Arc::new(ManualClock::new());
    let store = crate::open_on(&server.url(), clock.clone()).await.unwrap();
    // A client uses a route for ten minutes at most, so after an hour it must ask again where the database is.
    clock.advance(Duration::from_secs(3600));
    let cells = store.cells().unwrap();
    let key = name("x");
    let mut waiting = pin!(cells.changed(&key, None));
    assert!(waiting.as_mut().now_or_never().is_none());
    cells.read(&key).await.unwrap();
}
