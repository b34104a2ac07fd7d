//! A crowd of one distant client at one lock. One round trip for each request would take longer than these tests allow.

use std::collections::HashSet;

use fencepost_core::claim::{Claim, Claimed, Mode, Patience, Release};
use fencepost_servers::{Condition, Network};
use futures_util::future::join_all;

use super::*;

const CROWD: usize = 100;

struct Scene {
    _server: MysqlServer,
    _network: Network,
    near: Arc<dyn Store>,
    far: Arc<dyn Store>,
}

async fn scene(options: &str) -> Scene {
    let server = MysqlServer::start();
    let network = Network::before(server.address()).await.unwrap();
    let near = client(&server).await;
    let far = open(&format!("mysql://root@{}/test?{options}", network.address)).await.unwrap();
    passed(&far, &claim("the first change", TTL)).await;
    network.set(Condition::SlowReplies(ms(60)));
    Scene { _server: server, _network: network, near, far }
}

fn crowd(size: usize, mode: Mode) -> Vec<Arc<Claim>> {
    (0..size).map(|_| claim_as("x", TTL, mode)).collect()
}

async fn release_all(store: &Arc<dyn Store>, claims: &[Arc<Claim>]) -> Vec<Release> {
    join_all(claims.iter().map(|claim| release(store, claim))).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn o1_a_crowd_gets_only_the_permits_that_are_free() {
    for options in ["", "mode=session"] {
        let Scene { near, far, .. } = &scene(options).await;
        let claims = crowd(CROWD, Mode::Permits { count: 1, of: 30 });
        let asking = join_all(claims.iter().map(|claim| far.claim(claim, Patience::Once)));
        let grants = within(SOON, "all are answered", asking).await.into_iter().map(|answer| match answer.unwrap() {
            Claimed::Granted(grant) => Some(grant),
            Claimed::Busy(_) => None,
            queued @ Claimed::Queued(_) => panic!("{queued:?}"),
        });
        let grants: Vec<_> = grants.collect();
        let mut slots: Vec<_> = grants.iter().flatten().map(|grant| grant.slots[0]).collect();
        slots.sort_unstable();
        assert_eq!(slots, (0..30).collect::<Vec<_>>());
        assert_eq!(grants.iter().flatten().filter_map(|grant| grant.fence).collect::<HashSet<_>>().len(), 30);
        assert_eq!(near.inspect(None).await.unwrap()[0].holders.len(), 30);

        let released = within(SOON, "all are released", release_all(far, &claims)).await;
        for (grant, release) in grants.iter().zip(released) {
            assert_eq!(grant.is_some(), release == Release::Released);
        }
        assert!(near.inspect(None).await.unwrap().is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn w1_the_lock_passes_through_a_crowd_of_which_most_have_left() {
    let Scene { near, far, .. } = &scene("").await;
    let holder = take(near, "x", TTL).await;
    let claims = crowd(CROWD, Mode::Exclusive);
    within(SOON, "all are queued", join_all(claims.iter().map(|claim| queued(far, claim)))).await;
    let last = queue(near, &claim("x", TTL)).await;

    let (leaving, staying) = claims.split_at(CROWD - 3);
    let left = within(SOON, "most have left", release_all(far, leaving)).await;
    assert!(left.iter().all(|release| *release == Release::Released), "{left:?}");
    _ = release(near, &holder).await;
    for claim in staying {
        within(SOON, "the next one's turn", far.turn(claim)).await.unwrap();
        assert_eq!(release(far, claim).await, Release::Released);
    }
    within(SOON, "the turn of another client", last).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn w2_a_crowd_of_readers_confirms_its_offers_together() {
    let Scene { near, far, .. } = &scene("").await;
    let writer = take(near, "x", TTL).await;
    let readers = crowd(CROWD, Mode::Shared);
    let turns = within(SOON, "all are queued", join_all(readers.iter().map(|reader| queue(far, reader)))).await;
    _ = release(near, &writer).await;
    for grant in within(SOON, "all readers hold the lock", join_all(turns)).await {
        grant.unwrap().unwrap();
    }
    let holders = near.inspect(None).await.unwrap().remove(0).holders;
    assert_eq!(holders.iter().filter(|holder| holder.expires_in > Some(TTL / 2)).count(), CROWD);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn w3_a_crowd_joins_and_leaves_a_queue_that_changes_too_fast_for_a_batch() {
    let Scene { near, far, .. } = &scene("").await;
    take(near, "x", TTL).await;
    let come_and_go = async {
        loop {
            let waiter = claim("x", TTL);
            queued(near, &waiter).await;
            _ = release(near, &waiter).await;
        }
    };
    let join_and_leave = async {
        let claims = crowd(12, Mode::Exclusive);
        join_all(claims.iter().map(|claim| queued(far, claim))).await;
        assert_eq!(release_all(far, &claims).await, [Release::Released; 12]);
        assert_eq!(release_all(far, &claims).await, [Release::HeldByOther; 12]);
    };
    tokio::select! {
        () = within(SOON * 4, "all are served", join_and_leave) => {}
        never = come_and_go => never,
    }
}
