//! Waiters and hand-overs.

use std::assert_matches;

use fencepost_core::clock::{ManualClock, wall_unix_ms};

use super::*;
use crate::{queue, release, take};

/// All come at once, so that the votes are split among many; nobody waits for a TTL, and nobody overlaps.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis; load; alone"]
async fn w1_split_votes_among_many_contenders_come_together() {
    let servers = servers(5);
    let inside = Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let mut contenders = JoinSet::new();
    let mut clients = Vec::new();
    for _ in 0..8 {
        clients.push(client(&servers).await);
    }

    for number in 0..32 {
        let store = clients[number % 8].clone();
        let inside = inside.clone();
        contenders.spawn(async move {
            let claim = claim("x", LONG);
            if let Claimed::Queued(_) = store.claim(&claim, Patience::Queue).await.unwrap() {
                store.turn(&claim).await.unwrap();
            }
            assert_eq!(inside.fetch_add(1, std::sync::atomic::Ordering::SeqCst), 0, "two hold");
            tokio::time::sleep(ms(1)).await;
            inside.fetch_sub(1, std::sync::atomic::Ordering::SeqCst);
            _ = store.release(&claim.holding).await.unwrap();
        });
    }
    within(SOON * 4, "all are served, long before a TTL", contenders.join_all()).await;
    eventually(SOON, "nothing is left", || keys(&servers).is_empty()).await;
}

/// Two servers, and so two votes, are needed; the third is so slow that its vote comes after its limit.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_a_slow_server_is_no_tie_breaker() {
    let servers = servers(3);
    let url = url(&servers, "node_timeout=200ms&restart_guard=0");
    let a = open(&url).await.unwrap();
    let b = open(&url).await.unwrap();
    servers[2].freeze();
    for _ in 0..5 {
        let first = claim("x", LONG);
        let second = claim("x", LONG);
        let both = tokio::join!(once(&a, &first), once(&b, &second));
        let granted = usize::from(is_granted(&both.0)) + usize::from(is_granted(&both.1));
        assert!(granted <= 1, "{both:?}");
        for (store, claim) in [(&a, &first), (&b, &second)] {
            _ = store.release(&claim.holding).await.unwrap();
        }
    }
    servers[2].thaw();
    eventually(SOON, "nothing is left", || keys(&servers).is_empty()).await;
}

/// A thousand waiters arrive at once, with the usual limit, and leave at once. If the client sent all claims at once,
/// the servers would need longer than the limit, and every claim would fail. On a busy machine, some still fail.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis; load; alone"]
async fn w2_a_thousand_waiters_of_one_client_come_and_go_within_the_limit_of_each_server() {
    let servers = servers(5);
    let store = open(&url(&servers, "node_timeout=300ms&restart_guard=0")).await.unwrap();
    let mut held = claim("x", LONG);
    assert!(is_granted(&once(&store, &held).await));

    let mut claiming = JoinSet::new();
    for _ in 0..1_000 {
        let store = store.clone();
        claiming.spawn(async move {
            let claim = claim("x", LONG);
            let claimed = store.claim(&claim, Patience::Queue).await;
            (claim, claimed)
        });
    }

    let mut waiting = Vec::new();
    let mut failed = Vec::new();
    for (claim, claimed) in claiming.join_all().await {
        match claimed {
            Ok(Claimed::Queued(_)) => waiting.push(claim),
            Err(error) if error.kind() == ErrorKind::Unavailable => failed.push(claim),
            other => panic!("{other:?}"),
        }
    }
    assert!(failed.len() <= 100, "{} failed", failed.len());

    let mut turns = JoinSet::new();
    for claim in waiting.clone() {
        let store = store.clone();
        turns.spawn(async move { store.turn(&claim).await.map(|_| claim) });
    }

    for _ in 0..20 {
        assert_eq!(store.release(&held.holding).await.unwrap(), Release::Released);
        held = within(SOON, "the next one has it", turns.join_next()).await.unwrap().unwrap().unwrap();
    }

    turns.abort_all();
    let mut leaving = JoinSet::new();
    for claim in waiting.into_iter().chain(failed) {
        let store = store.clone();
        leaving.spawn(async move {
            let released = store.release(&claim.holding).await;
            (claim, released)
        });
    }

    let left = leaving.join_all().await;
    let unclear: Vec<_> = left.into_iter().filter(|(_, released)| released.is_err()).collect();
    assert!(unclear.len() <= 100, "{unclear:?}");
    for (claim, _) in unclear {
        _ = store.release(&claim.holding).await.unwrap();
    }
    eventually(SOON, "nothing is left", || keys(&servers).is_empty()).await;
}

/// The time limit of a request begins when it is sent. So silent servers fail no claim that still waits for admission.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w2_a_claim_that_waits_for_admission_does_not_time_out() {
    let servers = servers(5);
    let store = open(&url(&servers, "node_timeout=1s&restart_guard=0")).await.unwrap();
    assert!(is_granted(&once(&store, &claim("warm-up", LONG)).await));
    servers.iter().for_each(RedisServer::freeze);
    let mut claiming = JoinSet::new();
    for number in 0..1_000 {
        let store = store.clone();
        claiming.spawn(async move { store.claim(&claim(&format!("{number}"), LONG), Patience::Once).await });
    }
    let first = within(SOON * 2, "the limit", claiming.join_next()).await.unwrap().unwrap();
    servers.iter().for_each(RedisServer::thaw);
    assert_eq!(first.unwrap_err().kind(), ErrorKind::Unavailable);
    let rest = within(SOON * 4, "all are answered", claiming.join_all()).await;
    let failed = rest.iter().filter(|claimed| !is_granted(claimed)).count();
    assert!(failed < 300, "{failed} claims failed, although only the first ones met the silence");
}

/// The cost of a hand-over does not depend on the number of waiters.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w2_a_hand_over_costs_the_same_for_any_number_of_waiters() {
    let mut costs = Vec::new();
    for waiters in [3, 60] {
        let servers = servers(5);
        let holder = client(&servers).await;
        let others = client(&servers).await;
        let mut held = claim("x", LONG);
        assert!(is_granted(&once(&holder, &held).await));

        let mut turns = JoinSet::new();
        for _ in 0..waiters {
            let claim = claim("x", LONG);
            assert_matches!(others.claim(&claim, Patience::Queue).await, Ok(Claimed::Queued(_)));
            let others = others.clone();
            turns.spawn(async move { others.turn(&claim).await.map(|_| claim) });
        }

        let mut store = &holder;
        let before = scripts_run(&servers);
        for _ in 0..3 {
            _ = store.release(&held.holding).await.unwrap();
            held = within(SOON, "the next one has it", turns.join_next()).await.unwrap().unwrap().unwrap();
            store = &others;
        }

        // Votes beyond the quorum are confirmed after the grant.
        let mut after = scripts_run(&servers);
        eventually(SOON, "it is quiet", || {
            std::mem::replace(&mut after, scripts_run(&servers)) == scripts_run(&servers)
        })
        .await;
        costs.push((after - before) / 3);
        turns.abort_all();
    }

    println!("scripts for each hand-over: {costs:?}");
    assert!(costs[1] <= costs[0] + 5 && costs[0] <= 25, "a release and a confirmation on five servers: {costs:?}");
}

fn scripts_run(servers: &[RedisServer]) -> u64 {
    servers.iter().map(|server| u64::from(server.calls("eval") + server.calls("evalsha"))).sum()
}

/// The clock stands still, so the busy client makes all its claims in one millisecond.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w3_a_client_that_takes_many_locks_does_not_queue_behind_later_waiters() {
    let servers = servers(3);
    let clock = Arc::new(ManualClock::new());
    let url = url(&servers, HEALTHY);
    let open = async || crate::open_store(fencepost_redis::redlock::SCHEME, &url, clock.clone()).await.unwrap();
    let busy = open().await;
    let idle = open().await;
    for number in 0..100 {
        take(&busy, &number.to_string(), LONG).await;
    }

    let held = take(&busy, "x", LONG).await;
    let first = claim("x", LONG);
    let second = claim("x", LONG);
    let turn = queue(&busy, &first).await;
    clock.advance(ms(50));
    let _later = queue(&idle, &second).await;
    let since = idle.inspect(Some(held.name())).await.unwrap()[0].holders[0].since_unix_ms.unwrap();
    assert!(since <= wall_unix_ms(&*clock), "the lock is held since the future");
    _ = release(&busy, &held).await;
    within(SOON, "the first waiter gets the lock", turn).await.unwrap().unwrap();
}

/// The requests of a lost round can arrive after a later round has won. They must not turn its grant into a vote of one
/// second.
#[test]
#[ignore = "needs Redis"]
fn o2_late_claims_of_an_earlier_round_leave_a_grant_as_it_is() {
    let script = concat!(
        "local moving_slot = nil\n", // as outside a cluster
        include_str!("../../../src/scripts/record.lua"),
        include_str!("../../../src/scripts/fence.lua"),
        include_str!("../../../src/scripts/leases.lua"),
        include_str!("../../../src/scripts/queue.lua"),
        include_str!("../../../src/scripts/holders.lua"),
        include_str!("../../../src/scripts/quorum_vote.lua"),
        include_str!("../../../src/scripts/quorum_claim.lua"),
    );
    let server = RedisServer::start();
    let owner = "a".repeat(40);
    for (patience, round) in [("once", "20"), ("once", "10"), ("queue", "10")] {
        let keys = ["EVAL", script, "3", "lock", "queue", "waiters"];
        server.cli(&[&keys[..], &[&owner, "30000", patience, "P", "channel", "{}", round, "1"]].concat());
    }
    let left: u64 = server.cli(&["PTTL", "lock"]).parse().unwrap();
    assert!(left > 20_000, "{left} ms");
}

/// One server has missed the confirmation, so its record is still a vote, which says "held since 0".
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn o2_a_vote_that_another_client_has_renewed_is_a_vote_no_more() {
    let servers = servers(3);
    let holder = client(&servers).await;
    let other = client(&servers).await;
    let held = take(&holder, "x", LONG).await;
    eventually(SOON, "all have it", || keys(&servers).len() == 3).await;
    let key = servers[2].cli(&["KEYS", "*"]);
    let vote = "0".repeat(14);
    servers[2].cli(&["SETRANGE", &key, "67", &vote]);
    assert_matches!(other.renew(&[held]).await[0], Ok(Renewal::Renewed { .. }));
    eventually(SOON, "it counts as held", || servers[2].cli(&["GETRANGE", &key, "67", "80"]) != vote).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c2_the_vote_of_a_restarted_server_makes_no_free_lock_busy() {
    let servers = servers(3);
    let ttl = ms(1_000);
    let store = open(&url(&servers, "node_timeout=1s")).await.unwrap();
    let other = client(&servers).await;
    eventually_async(SOON, "the servers count", async || is_granted(&once(&store, &claim("y", ttl)).await)).await;
    servers[0].kill();
    servers[0].launch();
    // The client connects to it again, by a request that needs no vote.
    let connected = async || store.inspect(None).await.is_ok() && servers[0].calls("scan") > 0;
    eventually_async(SOON, "the client reaches the restarted server", connected).await;

    // The other claim has the restarted server and one more, and withdraws in a moment.
    let ours = claim("x", ttl);
    let theirs = claim("x", LONG);
    assert!(is_granted(&once(&other, &theirs).await));

    let has = |server: &RedisServer| server.cli(&["EXISTS", "fencepost:{x}"]) == "1";
    eventually_async(SOON, "all have it", async || servers.iter().all(has)).await;
    servers[2].cli(&["DEL", "fencepost:{x}"]);
    let withdraw = async {
        tokio::time::sleep(ms(50)).await;
        servers[1].cli(&["DEL", "fencepost:{x}"])
    };
    let (claimed, _) = tokio::join!(once(&store, &ours), withdraw);
    assert!(is_granted(&claimed), "{claimed:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c2_split_votes_do_not_make_a_free_lock_busy() {
    let servers = servers(3);
    let store = client(&servers).await;
    let other = client(&servers).await;
    // The other claim has one of the two servers that are left, and withdraws in a moment.
    let ours = claim("x", LONG);
    let theirs = claim("x", LONG);
    servers[2].kill();
    assert!(is_granted(&once(&other, &theirs).await));
    assert_eq!(servers[0].cli(&["DEL", "fencepost:{x}"]), "1");
    let withdraw = async {
        tokio::time::sleep(ms(50)).await;
        servers[1].cli(&["DEL", "fencepost:{x}"])
    };
    let (claimed, _) = tokio::join!(once(&store, &ours), withdraw);
    assert!(is_granted(&claimed), "{claimed:?}");
}
