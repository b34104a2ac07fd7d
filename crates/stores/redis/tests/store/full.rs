//! A server that has reached `maxmemory` and evicts nothing: what is held stays held, and new claims fail.

use std::{assert_matches, time::Duration};

use fencepost_core::{
    cells::{Change, Changed, Expected},
    claim::{Claimed, Mode, Patience, Release, Renewal},
    error::{Applied, Error, ErrorKind},
};
use fencepost_servers::{Network, RedisServer};

use super::{SOON, TTL, claim, claim_as, client, eventually, name, open, queue, redlock, release, take, within};

pub(super) fn fill(server: &RedisServer) {
    assert_eq!(server.cli(&["CONFIG", "SET", "maxmemory", "1"]), "OK");
}

fn all_renewed(answers: &[Result<Renewal, Error>]) -> bool {
    answers.iter().all(|answer| matches!(answer, Ok(Renewal::Renewed { .. })))
}

fn is_refused_for_memory(error: &Error) -> bool {
    error.kind() == ErrorKind::Unavailable && error.to_string().contains("Redis has reached `maxmemory`")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn r1_a_full_server_renews_whatever_stands_first_in_the_batch() {
    let server = RedisServer::start();
    let a = client(&server).await;
    let b = client(&server).await;
    let alone = take(&a, "alone", TTL).await;
    let waited = take(&a, "waited", TTL).await;
    let _turn = queue(&b, &claim("waited", TTL)).await;
    let reader = claim_as("rw", TTL, Mode::Shared);
    let permit = claim_as("sem", TTL, Mode::Permits { count: 1, of: 2 });
    for claim in [&reader, &permit] {
        assert_matches!(a.claim(claim, Patience::Once).await.unwrap(), Claimed::Granted(_));
    }

    fill(&server);
    let mut batch = [alone, waited, reader, permit];
    for _ in 0..batch.len() {
        batch.rotate_left(1);
        let answers = a.renew(&batch).await;
        assert!(all_renewed(&answers), "{answers:?}");
        let answers = a.renew(&batch[..1]).await;
        assert!(all_renewed(&answers), "{answers:?}");
        // The client repeats a claim whose reply was lost.
        let again = a.claim(&batch[0], Patience::Once).await.unwrap();
        assert!(matches!(again, Claimed::Granted(_)), "{again:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_a_full_server_hands_over_and_keeps_its_waiters() {
    let server = RedisServer::start();
    let a = client(&server).await;
    let b = client(&server).await;
    let mine = take(&a, "x", TTL).await;
    let first = claim("x", TTL);
    let second = claim("x", TTL);
    let turns = [queue(&b, &first).await, queue(&b, &second).await];
    let permits = [2, 1].map(|count| claim_as("sem", TTL, Mode::Permits { count, of: 2 }));
    assert_matches!(a.claim(&permits[0], Patience::Once).await.unwrap(), Claimed::Granted(_));

    let permit = queue(&b, &permits[1]).await;
    fill(&server);
    assert_matches!(b.claim(&second, Patience::Queue).await.unwrap(), Claimed::Queued(_), "a waiter may claim again");

    let heartbeat =
        || server.cli(&["HVALS", "fencepost:{x}:waiters"]).lines().filter_map(|v| v.parse::<u64>().ok()).max();
    let before = heartbeat();
    eventually(SOON, "the next heartbeat", || heartbeat() > before).await;
    assert_eq!(release(&a, &mine).await, Release::Released);

    let [turn, next] = turns;
    within(SOON, "the turn", turn).await.unwrap().unwrap();
    assert_matches!(b.downgrade(&first).await.unwrap(), Renewal::Renewed { .. });
    assert_eq!(release(&b, &first).await, Release::Released);
    within(SOON, "the next turn", next).await.unwrap().unwrap();
    assert_eq!(release(&a, &permits[0]).await, Release::Released);
    within(SOON, "the permit", permit).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn o3_a_full_server_takes_back_a_permit_that_has_outlived_its_first_ttl() {
    let server = RedisServer::start();
    let store = client(&server).await;
    let permit = claim_as("sem", Duration::from_secs(1), Mode::Permits { count: 1, of: 2 });
    assert_matches!(store.claim(&permit, Patience::Once).await.unwrap(), Claimed::Granted(_));
    fill(&server);
    for _ in 0..6 {
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert!(all_renewed(&store.renew(std::slice::from_ref(&permit)).await));
    }
    assert_eq!(release(&store, &permit).await, Release::Released);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn o3_a_full_server_takes_a_lock_back_while_its_waiter_is_out_of_reach() {
    let server = RedisServer::start();
    let network = Network::before(server.address()).await.unwrap();
    let a = client(&server).await;
    let b = open(&format!("redis://{}", network.address)).await.unwrap();
    let mine = take(&a, "x", TTL).await;
    let _turn = queue(&b, &claim("x", TTL)).await;
    fill(&server);
    network.vanish().await;
    let channels = || server.cli(&["PUBSUB", "NUMPAT"]) + &server.cli(&["PUBSUB", "CHANNELS", "fencepost:*"]);
    eventually(SOON, "only the holder listens", || channels().lines().count() == 1).await;
    assert_eq!(release(&a, &mine).await, Release::Released);
    assert!(server.cli(&["GET", "fencepost:{x}"]).starts_with("1q0000"), "free, and kept for the one who waits");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c2_a_full_server_refuses_new_claims_and_names_the_holder() {
    let server = RedisServer::start();
    let a = client(&server).await;
    let b = open(&format!("{}?connect_timeout=60s", server.url())).await.unwrap();
    let held = take(&a, "held", TTL).await;
    fill(&server);
    let busy = b.claim(&claim("held", TTL), Patience::Once).await.unwrap();
    let Claimed::Busy(busy) = busy else { panic!("{busy:?}") };
    assert_eq!(busy.holder.unwrap().owner, Some(*held.owner()));

    let free = [
        claim("free", TTL),
        claim_as("free", TTL, Mode::Shared),
        claim_as("free", TTL, Mode::Permits { count: 1, of: 2 }),
    ];

    for (claim, patience) in
        free.iter().map(|claim| (claim, Patience::Once)).chain([(&claim("held", TTL), Patience::Queue)])
    {
        let error = within(SOON, "the refusal", b.claim(claim, patience)).await.unwrap_err();
        assert!(is_refused_for_memory(&error) && error.applied() == Applied::No, "{error}");
    }
    assert_eq!(server.cli(&["KEYS", "*"]), "fencepost:{held}");
}

/// `once` keeps its result in a cell. It must learn before the work that it cannot write there.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c2_a_cell_that_cannot_be_written_is_reported_as_not_applied() {
    let server = RedisServer::start();
    let store = client(&server).await;
    let cells = store.cells().unwrap();
    let written = Change::write(name("old"), Expected::Absent, *b"old").unwrap();
    let Changed::Done(version) = cells.change(&written).await.unwrap() else { panic!("nothing was there") };
    let new = Change::write(name("new"), Expected::Absent, *b"new").unwrap();
    fill(&server);

    let error = cells.change(&new).await.unwrap_err();
    assert!(is_refused_for_memory(&error) && error.applied() == Applied::No, "{error}");
    let removed = cells.change(&Change { value: None, expected: Expected::Version(version), ..written }).await.unwrap();
    assert!(matches!(removed, Changed::Done(_)), "{removed:?}");

    // The server becomes the replica of a dead master. It keeps its data, and takes no writes.
    let gone = RedisServer::start();
    gone.kill();
    server.cli(&["CONFIG", "SET", "maxmemory", "0"]);
    server.cli(&["REPLICAOF", "127.0.0.1", &gone.address().port().to_string()]);
    let error = cells.change(&new).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::No), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn r1_full_redlock_servers_renew_hand_over_and_refuse_new_claims() {
    let servers: Vec<_> = (0..3).map(|_| RedisServer::start()).collect();
    let hosts: Vec<_> = servers.iter().map(|server| server.address().to_string()).collect();
    let url = format!("redlock://{}?{}", hosts.join(","), redlock::HEALTHY);
    let a = redlock::open(&url).await.unwrap();
    let b = redlock::open(&url).await.unwrap();
    let mine = claim("x", TTL);
    let wanted = claim("x", TTL);
    assert_matches!(a.claim(&mine, Patience::Once).await.unwrap(), Claimed::Granted(_));
    assert_matches!(b.claim(&wanted, Patience::Queue).await.unwrap(), Claimed::Queued(_));

    servers.iter().for_each(fill);
    let answers = a.renew(std::slice::from_ref(&mine)).await;
    assert!(all_renewed(&answers), "{answers:?}");
    assert_matches!(a.claim(&claim("x", TTL), Patience::Once).await.unwrap(), Claimed::Busy(_));

    let error = a.claim(&claim("y", TTL), Patience::Once).await.unwrap_err();
    assert!(is_refused_for_memory(&error), "{error}");
    assert_eq!(a.release(&mine.holding).await.unwrap(), Release::Released);
    within(SOON, "the turn", b.turn(&wanted)).await.unwrap();
    assert_eq!(b.release(&wanted.holding).await.unwrap(), Release::Released);
}

/// One thread, so all requests but the first one meet in a batch.
#[tokio::test]
#[ignore = "needs Redis"]
async fn a_release_in_the_same_batch_lets_no_claim_pass_a_full_server() {
    let server = RedisServer::start();
    let store = client(&server).await;
    let a = take(&store, "a", TTL).await;
    let b = take(&store, "b", TTL).await;
    let new = claim("new", TTL);
    server.cli(&["CONFIG", "SET", "maxmemory", "1"]);
    let (a, b, new) =
        tokio::join!(store.release(&a.holding), store.release(&b.holding), store.claim(&new, Patience::Once));
    assert_eq!([a.unwrap(), b.unwrap()], [Release::Released; 2]);
    assert!(new.unwrap_err().to_string().contains("`maxmemory`"));
}
