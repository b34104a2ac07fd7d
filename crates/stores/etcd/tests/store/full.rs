//! A full database takes no new writes, but held locks can be renewed and released.

use std::assert_matches;

use fencepost_core::{
    cells::{Change, Changed, Expected, MAX_CELL_BYTES},
    claim::{Patience, Release, Renewal},
    clock::BootClock,
    error::{Applied, ErrorKind},
};
use fencepost_servers::{Condition, EtcdCluster, Network};
use futures_util::future::join_all;

use super::*;

/// A TTL that is long enough to fill a database in.
const SOME: Duration = Duration::from_secs(15);

const SMALL: [&str; 2] = ["--quota-backend-bytes", "8000000"];

/// To release a claim of unknown outcome, the client must also write the barrier, which a full database refuses.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn held_locks_are_renewed_and_released_on_a_full_server() {
    let cluster = EtcdCluster::start_with(1, &SMALL);
    let network = Network::before(cluster.address(0)).await.unwrap();
    let ours = open(&format!("etcd://{}?timeout=500ms", network.address)).await.unwrap();
    let other = client(&cluster).await;
    let mut losses = losses(&ours);
    let held = take(&ours, "held", SOME).await;
    let unclear = claim("unclear", SOME);
    network.set(Condition::LostReplies);
    assert_eq!(ours.claim(&unclear, Patience::Once).await.unwrap_err().applied(), Applied::Unknown);

    // Otherwise the client would remove the claim by itself, while there is still room.
    network.set(Condition::Cut);
    cluster.fill().unwrap();
    network.set(Condition::Fair);
    let released = answered(SOON, "the client connects again", async || ours.release(&unclear.holding).await).await;
    assert_eq!(released, Release::Released);
    assert!(other.inspect(Some(&name("unclear"))).await.unwrap().is_empty());

    // The loop outlasts the TTL, after which an unconfirmed release would end the session.
    let until = BootClock.now().after(SOME + ms(2000));
    while BootClock.now() < until {
        assert_matches!(renewed(&ours, &held).await, Ok(Renewal::Renewed { .. }));
        sleep(&BootClock, ms(300)).await;
    }

    // A short outage must not count as a release that has failed for a whole TTL.
    network.set(Condition::Cut);
    sleep(&BootClock, ms(2200)).await;
    network.set(Condition::Fair);
    renewed_again(&ours, &held, SOON).await;
    assert!(losses.try_recv().is_err(), "nothing was lost");

    let error = ours.claim(&claim("new", SOME), Patience::Once).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(error.to_string().contains("full") && error.to_string().contains("space exceeded"), "{error}");
    let batch = ["a", "b", "c", "d"].map(|lock| claim(lock, SOME));
    assert!(join_all(batch.iter().map(|claim| ours.claim(claim, Patience::Once))).await.iter().all(Result::is_err));
    assert_eq!(release(&ours, &held).await, Release::Released);
    cluster.clear();
    take(&ours, "unclear", SOME).await;
}

/// etcd applies requests that are under way when it reaches its quota, and yet returns an error.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn c2_a_cell_is_as_the_answer_says_while_the_database_fills_up() {
    let cluster = EtcdCluster::start_with(1, &SMALL);
    // The timeout is long, because etcd may apply a try that timed out later, whatever it replies to the next try.
    let store = open(&format!("{}?timeout=30s", cluster.url())).await.unwrap();
    let cells = store.cells().unwrap();
    let value = vec![b'x'; MAX_CELL_BYTES];
    let changes: Vec<_> = (0..64)
        .map(|number| Change::write(name(&format!("c{number}")), Expected::Absent, value.as_slice()).unwrap())
        .collect();
    let answers = join_all(changes.iter().map(|change| cells.change(change))).await;
    for (change, answer) in changes.iter().zip(answers) {
        let there = cells.read(&change.key).await.unwrap().is_some();
        match answer {
            Ok(answer) => assert!(there && matches!(answer, Changed::Done(_)), "{answer:?}"),
            Err(error) => assert_eq!((there, error.applied()), (false, Applied::No), "{error}"),
        }
    }

    // The database is full by now, and also refuses a cell with a TTL.
    let change = Change::write(name("expires"), Expected::Absent, *b"x").unwrap().expiring(Ttl::new(TTL).unwrap());
    assert_eq!(cells.change(&change).await.unwrap_err().applied(), Applied::No);
}
