//! An ensemble of three servers, and what happens to locks when one of them fails.

use fencepost_core::{claim::Renewal, clock::Moment, error::ErrorKind};
use fencepost_servers::ZooKeeperEnsemble;

use super::*;

/// The reason for the heartbeats. A follower that lost its leader goes on answering pings while the leader ends the
/// session behind it and the lock passes on. The holder must not trust its lease longer than the leader keeps it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ZooKeeper"]
async fn t1_a_follower_that_lost_its_leader_extends_no_lease() {
    let ensemble = ZooKeeperEnsemble::start(3).await;
    let follower = ensemble.follower().await;
    let leader = ensemble.leader().await;
    let cut_off = &ensemble.servers()[follower];
    let store = open(&cut_off.url()).await.unwrap();
    let other = open(&ensemble.servers()[leader].url()).await.unwrap();
    let holder = claim("x", ms(1000));
    let waiter = claim("x", LONG);
    let pinging = cut_off.admin();
    let mut believed = BootClock.now();

    // A session this short ends if the machine is busy for a moment. The set-up then starts again.
    loop {
        eventually(SOON * 2, "one holds it, and the other waits", async || {
            let held = matches!(store.claim(&holder, Patience::Once).await, Ok(Claimed::Granted(_)));
            let waits = held && matches!(other.claim(&waiter, Patience::Queue).await, Ok(Claimed::Queued(_)));
            if held && !waits {
                let _ = other.release(&waiter.holding).await;
            }
            waits
        })
        .await;

        // The cut comes well after the first heartbeats, since the test is about the later ones.
        let cut_at = BootClock.now().after(ms(1500));
        let renewed_until_the_cut = async {
            while BootClock.now() < cut_at {
                believed = renewed_until(&store, &holder).await?;
                tokio::time::sleep(ms(50)).await;
            }
            Some(())
        };

        let renewed = tokio::select! {
            biased;
            _ = other.turn(&waiter) => None,
            renewed = renewed_until_the_cut => renewed,
        };
        if renewed.is_some() {
            break;
        }
        let _ = other.release(&waiter.holding).await;
    }

    ensemble.cut_off(follower);
    let renewals = async {
        loop {
            if let Some(until) = renewed_until(&store, &holder).await {
                believed = until;
            }
            tokio::time::sleep(ms(50)).await;
        }
    };

    tokio::select! {
        biased;
        grant = other.turn(&waiter) => drop(grant.unwrap()),
        () = renewals => {}
    }

    let passed_on = BootClock.now();
    assert!(pinging.ping(), "the follower still tells its clients that all is well");
    assert!(believed <= passed_on, "believed {:?} too long", believed.since(passed_on));
    ensemble.reunite(follower);
    assert!(ensemble.serves_within(SOON * 4).await);
    eventually(SOON * 2, "the client goes on", async || {
        matches!(store.claim(&claim("y", ms(600)), Patience::Once).await, Ok(Claimed::Granted(_)))
    })
    .await;
}

/// The other servers can elect a new leader and pass the lock on before the old leader notices.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ZooKeeper"]
async fn a_leader_without_a_majority_confirms_no_holder() {
    let ensemble = ZooKeeperEnsemble::start(3).await;
    let leader = ensemble.leader().await;
    let url = ensemble.servers()[leader].url();
    let store = open(&url).await.unwrap();
    let mine = claim("x", LONG);
    granted(&store, &mine).await;
    let checking: Arc<dyn Store> = open(&url).await.unwrap();
    assert!(checking.holder(mine.name(), mine.owner()).await.unwrap().is_some());
    ensemble.cut_off(leader);
    let checked = checking.holder(mine.name(), mine.owner()).await;
    assert!(checked.is_err(), "{checked:?}");
}

/// Until when the holder may trust its grant after a renewal. `None` if the renewal failed.
async fn renewed_until(store: &Arc<dyn Store>, holder: &Arc<Claim>) -> Option<Moment> {
    match store.renew(std::slice::from_ref(holder)).await[0] {
        Ok(Renewal::Renewed { counted_from, ttl }) => Some(counted_from.moment().after(ttl)),
        _ => None,
    }
}

/// Without a quorum, no lock is granted or handed over. Once the quorum is back, the same clients work again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ZooKeeper"]
async fn without_a_quorum_nothing_moves() {
    let ensemble = ZooKeeperEnsemble::start(3).await;
    let store = open(&format!("{}?timeout=1s", ensemble.url())).await.unwrap();
    let other = open(&format!("{}?timeout=1s", ensemble.url())).await.unwrap();
    let holder = claim("x", LONG);
    let waiter = claim("x", LONG);
    let fence = granted(&store, &holder).await.fence;
    let turn = queue(&other, &waiter).await;
    let patient = open(&ensemble.url()).await.unwrap();
    take(&patient, "w", LONG).await;

    let alone = ensemble.follower().await;
    let dead: Vec<_> = (0..3).filter(|number| *number != alone).collect();
    dead.iter().for_each(|number| ensemble.servers()[*number].kill());

    let error = store.claim(&claim("y", LONG), Patience::Queue).await.expect_err("nobody can agree");
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    tokio::time::sleep(ms(500)).await;
    assert!(!turn.is_finished(), "it waits on: {:?}", turn.await);
    turn.abort();
    eventually(SOON * 2, "the last one notices", async || ensemble.servers()[alone].mode().is_none()).await;
    let error = opening::refused(&ensemble.servers()[alone].url()).await;
    assert!(error.kind() == ErrorKind::Unavailable && error.to_string().contains("no quorum"), "{error}");
    let error = opening::refused(&ensemble.url()).await;
    assert!(error.to_string().contains("no quorum") && error.to_string().contains("refuses"), "{error}");

    let refused =
        within(SOON * 2, "the store's own limit ends it", patient.claim(&claim("z", LONG), Patience::Queue)).await;
    assert_eq!(refused.expect_err("nobody can agree").kind(), ErrorKind::Unavailable);
    for number in &dead {
        let server = &ensemble.servers()[*number];
        std::thread::scope(|scope| drop(scope.spawn(|| server.launch())));
    }
    assert!(ensemble.serves_within(SOON * 4).await);
    renewed_again(&store, &holder, SOON * 2).await;
    _ = store.release(&holder.holding).await.unwrap();

    let next = within(SOON * 2, "the turn comes", async {
        loop {
            // The store has removed the waiter, because nobody awaited it for two seconds.
            match other.claim(&waiter, Patience::Queue).await {
                Ok(Claimed::Granted(grant)) => return grant,
                _ => tokio::time::sleep(ms(20)).await,
            }
        }
    })
    .await;
    assert!(next.fence > fence);
}
