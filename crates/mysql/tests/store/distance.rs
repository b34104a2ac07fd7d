//! A client whose statements take long. It has one connection, which carries one statement at a time.

use std::sync::Arc;

use fencepost_core::{
    claim::{Mode, Renewal},
    store::Store,
};
use fencepost_mysql::MysqlStore;
use fencepost_servers::{Condition, MysqlServer, Network};
use futures_util::future::join_all;

use super::*;

async fn far_client(server: &MysqlServer, options: &str) -> (Arc<MysqlStore>, Network) {
    let network = Network::before(server.address()).await.unwrap();
    (open(&format!("mysql://root@{}/test?{options}", network.address)).await.unwrap(), network)
}

#[tokio::test(flavor = "multi_thread")]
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
    assert!(matches!(others.collect::<Vec<_>>()[..], [(77, Ok(Renewal::Lost(_)))]));
}

#[tokio::test(flavor = "multi_thread")]
async fn r1_waiters_that_come_and_go_do_not_hold_up_a_renewal() {
    let server = MysqlServer::start();
    let ((far, network), near) = (far_client(&server, "").await, client(&server).await);
    let held = take(&far, "x", TTL).await;
    network.set(Condition::SlowReplies(ms(300)));
    let come_and_go = async {
        loop {
            let waiter = claim("x", TTL);
            queued(&near, &waiter).await;
            release(&near, &waiter).await;
        }
    };
    tokio::select! {
        renewal = within(SOON, "an answer", renewed(&far, &held)) => assert!(matches!(renewal, Ok(Renewal::Renewed { .. }))),
        never = come_and_go => never,
    }
}

#[tokio::test(flavor = "multi_thread")]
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
async fn c2_the_wait_behind_other_statements_is_no_timeout() {
    let server = MysqlServer::start();
    let (store, network) = far_client(&server, "timeout=1s").await;
    take(&store, "the tables", TTL).await;
    network.set(Condition::SlowReplies(ms(20)));
    let claims: Vec<_> = (0..100).map(|number| claim(&number.to_string(), TTL)).collect();
    join_all(claims.iter().map(|claim| granted(&store, claim))).await;
}
