//! A client whose statements take long. It has one connection, which carries one statement at a time.

use std::{assert_matches, sync::Arc};

use fencepost_core::{
    claim::{Mode, Release, Renewal},
    error::Applied,
    store::Store,
};
use fencepost_servers::{Condition, MysqlServer, Network};
use futures_util::future::join_all;

use super::*;

const ALONE: Mode = Mode::Exclusive;

async fn far_client(server: &MysqlServer, options: &str) -> (Arc<dyn Store>, Network) {
    let network = Network::before(server.address()).await.unwrap();
    (open(&format!("mysql://root@{}/test?{options}", network.address)).await.unwrap(), network)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn r1_a_lost_lease_does_not_hold_up_the_others_of_its_batch() {
    let server = MysqlServer::start();
    let (store, network) = far_client(&server, "").await;
    let mut claims = Vec::new();
    for number in 0..200 {
        claims.push(take(&store, &number.to_string(), TTL).await);
    }
    store.force(claims[77].name(), None).await.unwrap();
    // Two statements for each lease would take 20 s.
    network.set(Condition::SlowReplies(ms(50)));
    let answers = within(SOON, "all are answered", store.renew(&claims)).await;
    let others = answers.iter().enumerate().filter(|(_, answer)| !matches!(answer, Ok(Renewal::Renewed { .. })));
    assert_matches!(others.collect::<Vec<_>>()[..], [(77, Ok(Renewal::Lost(_)))]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn r1_waiters_that_come_and_go_do_not_hold_up_a_renewal() {
    let server = MysqlServer::start();
    let ((far, network), near) = (far_client(&server, "").await, client(&server).await);
    let permit = Mode::Permits { count: 1, of: 1 };
    for (lock, held, wanted) in [("alone", ALONE, ALONE), ("read", Mode::Shared, ALONE), ("permit", permit, permit)] {
        let held = claim_as(lock, TTL, held);
        granted(&far, &held).await;
        network.set(Condition::SlowReplies(ms(300)));
        let come_and_go = async {
            loop {
                let waiter = claim_as(lock, TTL, wanted);
                queued(&near, &waiter).await;
                _ = release(&near, &waiter).await;
            }
        };

        tokio::select! {
            renewal = within(SOON, lock, renewed(&far, &held)) => assert!(is_renewed(&renewal), "{renewal:?}"),
            never = come_and_go => never,
        }
        network.set(Condition::Fair);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn o2_the_statement_for_a_reader_renews_only_its_own_live_lease() {
    let server = MysqlServer::start();
    let store = client(&server).await;
    let lasting = claim_as("x", TTL, Mode::Shared);
    let ending = claim_as("x", ms(200), Mode::Shared);
    granted(&store, &lasting).await;
    granted(&store, &ending).await;
    tokio::time::sleep(ms(300)).await;
    let answers = store.renew(&[ending, lasting]).await;
    assert!(matches!(answers[..], [Ok(Renewal::Lost(_)), Ok(Renewal::Renewed { .. })]), "{answers:?}");
}

/// If each replaced the row, only one of them would succeed in a round trip, and an offer lasts for a second.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn w3_readers_that_get_the_lock_together_keep_their_place_before_the_next_writer() {
    let server = MysqlServer::start();
    let near = client(&server).await;
    let writer = take(&near, "x", TTL).await;
    let mut readers = Vec::new();
    for _ in 0..10 {
        let (far, network) = far_client(&server, "").await;
        readers.push((queue(&far, &claim_as("x", TTL, Mode::Shared)).await, network));
    }
    let _next_writer = queue(&near, &claim("x", TTL)).await;
    readers.iter().for_each(|(_, network)| network.set(Condition::SlowReplies(ms(100))));
    let fence = near.inspect(None).await.unwrap()[0].holders[0].fence;
    _ = release(&near, &writer).await;
    for (turn, _network) in readers {
        assert_eq!(within(SOON, "each reader is in", turn).await.unwrap().unwrap().fence, fence);
    }
}

/// The client has sent no write, so it must not doubt whether the store has released the lock.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn c2_a_release_whose_read_fails_has_had_no_effect() {
    let server = MysqlServer::start();
    let (store, network) = far_client(&server, "timeout=500ms&connect_timeout=500ms").await;
    let reader = claim_as("x", TTL, Mode::Shared);
    granted(&store, &reader).await;
    network.set(Condition::SlowReplies(TTL));
    assert_eq!(store.release(&reader.holding).await.unwrap_err().applied(), Applied::No);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn r1_a_renewal_passes_the_claims_of_its_client() {
    let server = MysqlServer::start();
    let (store, network) = far_client(&server, "").await;
    let held = [claim_as("read", TTL, Mode::Shared), claim("written", TTL)];
    join_all(held.iter().map(|claim| granted(&store, claim))).await;
    // The claims take 20 s or more, and the first statement of each is in the queue before the renewal.
    network.set(Condition::SlowReplies(ms(100)));
    let claims: Vec<_> = (0..200).map(|number| claim(&number.to_string(), TTL)).collect();
    let renew = async {
        tokio::time::sleep(ms(200)).await;
        within(SOON, "an answer", store.renew(&held)).await
    };
    tokio::select! {
        _ = join_all(claims.iter().map(|claim| granted(&store, claim))) => panic!("the renewal came last"),
        renewals = renew => assert!(renewals.iter().all(is_renewed), "{renewals:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn c2_the_wait_behind_other_statements_is_no_timeout() {
    let server = MysqlServer::start();
    let (store, network) = far_client(&server, "timeout=1s").await;
    take(&store, "first", TTL).await;
    network.set(Condition::SlowReplies(ms(20)));
    let claims: Vec<_> = (0..100).map(|number| claim(&number.to_string(), TTL)).collect();
    join_all(claims.iter().map(|claim| granted(&store, claim))).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn r1_a_claim_passes_the_releases_of_many_other_locks() {
    let server = MysqlServer::start();
    let (store, network) = far_client(&server, "").await;
    for mode in [ALONE, Mode::Shared] {
        let held: Vec<_> = (0..200).map(|number| claim_as(&format!("{mode:?}/{number}"), TTL, mode)).collect();
        join_all(held.iter().map(|claim| granted(&store, claim))).await;
        network.set(Condition::SlowReplies(ms(20)));

        let releases = held.iter().map(async |claim| assert_eq!(release(&store, claim).await, Release::Released));
        let take_free_lock = async {
            network.next_reply().await;
            let before = network.arrived();
            take(&store, &format!("free/{mode:?}"), TTL).await;
            network.set(Condition::Fair);
            network.arrived() - before
        };
        let before = network.arrived();
        let (_, sent_ahead) = tokio::join!(join_all(releases), take_free_lock);
        let sent = network.arrived() - before;
        assert!(sent_ahead < sent / 5, "{mode:?}: the claim waited for {sent_ahead} of {sent} bytes");
    }
}
