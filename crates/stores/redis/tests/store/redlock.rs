//! Redlock on real servers: some are unreachable, silent, empty or named twice, rounds are lost, and servers restart
//! without data. The conformance suite has the rules for every store.

mod missing;
mod waiting;

use std::{sync::Arc, thread, time::Duration};

use fencepost_core::{
    claim::{Claim, Claimed, Patience, Release, Renewal},
    clock::{BootClock, Clock},
    error::{Applied, Error, ErrorKind},
    store::Store,
};
use fencepost_servers::{Condition, Network, RedisServer, Reply};
use tokio::task::JoinSet;

use super::{
    SOON, claim, cluster_node, eventually, eventually_async, is_renewed, ms, queued, release, renewed, renewed_again,
    take, within,
};

/// A TTL that outlasts the test.
const LONG: Duration = Duration::from_secs(60);

fn servers(count: usize) -> Vec<RedisServer> {
    let starting: Vec<_> = (0..count).map(|_| thread::spawn(RedisServer::start)).collect();
    starting.into_iter().map(|server| server.join().unwrap()).collect()
}

fn url(servers: &[RedisServer], options: &str) -> String {
    let hosts: Vec<_> = servers.iter().map(|server| server.address().to_string()).collect();
    format!("redlock://{}?{options}", hosts.join(","))
}

pub(super) async fn open(url: &str) -> Result<Arc<dyn Store>, Error> {
    super::open_store(fencepost_redis::redlock::SCHEME, url, super::clock()).await
}

/// A limit that a healthy server keeps on a machine that is busy with other tests. These servers keep their data.
pub(super) const HEALTHY: &str = "node_timeout=1s&restart_guard=0";

async fn client(servers: &[RedisServer]) -> Arc<dyn Store> {
    open(&url(servers, HEALTHY)).await.unwrap()
}

async fn fenced_client(servers: &[RedisServer]) -> Arc<dyn Store> {
    open(&url(servers, &format!("{HEALTHY}&fence=clock"))).await.unwrap()
}

async fn once(store: &Arc<dyn Store>, claim: &Claim) -> Result<Claimed, Error> {
    store.claim(claim, Patience::Once).await
}

fn is_granted(claimed: &Result<Claimed, Error>) -> bool {
    matches!(claimed, Ok(Claimed::Granted(_)))
}

fn keys(servers: &[RedisServer]) -> Vec<String> {
    servers.iter().map(|server| server.cli(&["KEYS", "*"])).filter(|keys| !keys.is_empty()).collect()
}

/// The client repeats the releases of claims with unanswered requests, 16 a second. Nearly every round ends before its
/// last answers. If that counted, a claim that really came late would wait behind a thousand others.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c1_only_requests_that_could_block_the_lock_count_as_unanswered() {
    let servers = servers(5);
    let stores = [client(&servers).await, fenced_client(&servers).await];
    for (silent, counts) in [(2, false), (3, true)] {
        servers[..silent].iter().for_each(RedisServer::freeze);
        for (number, store) in stores.iter().enumerate() {
            let lock = format!("store {number}, {silent} silent");
            let claim = claim(&lock, LONG);
            let claimed = store.claim(&claim, Patience::Once).await;
            assert_eq!(
                (is_granted(&claimed), claim.holding.trail().take_pending()),
                (!counts, counts),
                "{lock}: {claimed:?}"
            );
        }
    }
}

/// Reports: <https://github.com/redisson/redisson/issues/1636>, <https://github.com/go-redsync/redsync/issues/140>.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c2_a_minority_that_says_nothing_costs_no_time() {
    let servers = servers(5);
    let store = client(&servers).await;
    servers[1].freeze();
    servers[4].freeze();
    let begun = BootClock.now();

    for _ in 0..5 {
        let claim = claim("x", LONG);
        assert!(is_granted(&once(&store, &claim).await));
        assert_eq!(store.release(&claim.holding).await.unwrap(), Release::Released);
    }
    assert!(
        BootClock.now().since(begun) < ms(1_000),
        "the quorum's answer is enough: {:?}",
        BootClock.now().since(begun)
    );

    servers[1].thaw();
    servers[4].thaw();
    eventually(SOON, "the late claims at the frozen servers are released", || keys(&servers).is_empty()).await;
}

/// The release could overtake it, and then the record would stay for a whole TTL.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c1_a_claim_that_waits_for_a_connection_is_not_sent_after_its_round() {
    let servers = servers(3);
    // With a database to select, a connection opens only if the server answers.
    let url = url(&servers, &format!("{HEALTHY}&connect_timeout=30s")).replace('?', "/1?");
    let store = open(&url).await.unwrap();
    let slow = &servers[2];
    let has = |name: &str| {
        let found = slow.try_commands(&[&["SELECT", "1"], &["KEYS", &format!("*{name}*")]]).unwrap().remove(1);
        found != Reply::List(Vec::new())
    };

    // The client notices that the connection is broken, and gets no new one.
    slow.kill();
    store.inspect(None).await.unwrap();
    slow.launch();
    slow.freeze();
    tokio::time::sleep(ms(1_500)).await; // the pause between two tries to connect
    assert!(is_granted(&once(&store, &claim("early", LONG)).await));

    slow.thaw();
    let mut later = (0..).map(|number| claim(&format!("later/{number}"), LONG));
    eventually_async(SOON, "it gets claims again", async || {
        is_granted(&once(&store, &later.next().unwrap()).await) && has("later")
    })
    .await;
    assert!(!has("early"));
}

/// A client of three servers. The last one is behind the network.
async fn client_with_network(servers: &[RedisServer], fence: &str) -> (Arc<dyn Store>, Network) {
    let network = Network::before(servers[2].address()).await.unwrap();
    let url = url(servers, HEALTHY).replace(&servers[2].address().to_string(), &network.address.to_string());
    (open(&format!("{url}&fence={fence}")).await.unwrap(), network)
}

/// A server that does not know the script yet needs a second request.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c1_a_client_that_closes_finishes_its_release_at_a_slow_server() {
    let servers = servers(3);
    let (store, network) = client_with_network(&servers, "none").await;
    network.set(Condition::SlowReplies(ms(200)));
    let claim = claim("x", LONG);
    assert!(is_granted(&once(&store, &claim).await));
    eventually(SOON, "it is everywhere", || keys(&servers).len() == 3).await;
    assert_eq!(store.release(&claim.holding).await.unwrap(), Release::Released);
    store.close().await;
    assert_eq!(keys(&servers), [""; 0]);
}

/// Here, the claim is late because the server has to learn its script first.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c1_a_claim_that_arrives_after_its_release_leaves_nothing() {
    let servers = servers(3);
    let (store, network) = client_with_network(&servers, "clock").await;
    let first = claim("first", LONG);
    let held = claim("x", LONG);
    _ = store.release(&first.holding).await.unwrap();
    eventually(SOON, "it knows the script of a release", || servers[2].calls("eval") == 1).await;
    network.set(Condition::SlowReplies(ms(200)));
    assert!(is_granted(&store.claim(&held, Patience::Once).await));
    assert_eq!(store.release(&held.holding).await.unwrap(), Release::Released);
    let has_lock = |server: &RedisServer| server.cli(&["EXISTS", "fencepost:{x}"]) == "1";
    eventually(SOON, "the scripts of the claim and of its fence arrive", || servers[2].calls("eval") >= 3).await;
    eventually(SOON, "long before the TTL", || !servers.iter().any(has_lock)).await;
}

/// The page on Redlock says so for a change of servers while clients run.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn clients_with_one_server_more_or_less_exclude_each_other() {
    let servers = servers(5);
    let clients = [client(&servers[..3]).await, client(&servers[..4]).await, client(&servers).await];
    for (fewer, pair) in clients.windows(2).enumerate() {
        // Without one server, a majority of those that are left has nothing to spare.
        for down in &servers[..3 + fewer] {
            down.kill();
            for client in pair {
                let free = claim("x", LONG);
                eventually_async(SOON, "it reaches all other servers again", async || {
                    let granted = is_granted(&once(client, &free).await);
                    granted && client.release(&free.holding).await.is_ok()
                })
                .await;
            }

            for (holder, other) in [(&pair[0], &pair[1]), (&pair[1], &pair[0])] {
                let claims = [claim("x", LONG), claim("x", LONG)];
                assert!(is_granted(&once(holder, &claims[0]).await));
                assert!(!is_granted(&once(other, &claims[1]).await), "two hold");
                assert_eq!(holder.release(&claims[0].holding).await.unwrap(), Release::Released);
            }
            down.launch();
        }
    }
}

/// The crate `distributed-lock-rs` left such keys behind.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c1_a_lost_round_leaves_nothing_on_servers_that_were_slow() {
    let servers = servers(5);
    let store = open(&url(&servers, "node_timeout=200ms&restart_guard=0")).await.unwrap();
    servers[..3].iter().for_each(RedisServer::freeze);
    let claim = claim("x", LONG);
    let error = within(SOON, "each server's limit", once(&store, &claim)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    eventually(SOON, "nothing stays on those that answered", || keys(&servers[3..]).is_empty()).await;
    // The servers now run the requests that they got while frozen.
    servers[..3].iter().for_each(RedisServer::thaw);
    eventually(SOON, "nor on those that were slow, long before the TTL", || keys(&servers).is_empty()).await;
    std::thread::sleep(ms(300));
    assert_eq!(keys(&servers), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c2_a_majority_that_is_unreachable_is_named() {
    let servers = servers(5);
    servers[..2].iter().for_each(RedisServer::kill);
    let store = client(&servers).await;
    let held = claim("held", LONG);
    assert!(is_granted(&once(&store, &held).await), "a minority may be unreachable from the start");
    servers[2].kill();
    let refused = claim("x", LONG);
    let error = within(SOON, "no endless wait", once(&store, &refused)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);

    for server in &servers[..3] {
        assert!(error.to_string().contains(&server.address().to_string()), "{error}");
    }

    let error = within(SOON, "no endless wait", open(&url(&servers, HEALTHY))).await.unwrap_err();
    assert!(error.kind() == ErrorKind::Unavailable && error.to_string().contains("3 of 5"), "{error}");
    servers[..3].iter().for_each(RedisServer::launch);
    eventually_async(SOON, "they are found again", async || is_granted(&once(&store, &refused).await)).await;
    // One of the three may be in the pause after a failed try to connect.
    renewed_again(&store, &held, SOON).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_waiter_that_has_not_confirmed_is_not_named_as_the_holder() {
    let servers = servers(3);
    let a = client(&servers).await;
    let b = client(&servers).await;
    let holder = take(&a, "x", LONG).await;
    let waiter = claim("x", LONG);
    queued(&b, &waiter).await;
    _ = release(&a, &holder).await;
    // On a slow machine, the offer to the waiter may be over.
    if let Claimed::Busy(busy) = once(&a, &claim("x", LONG)).await.unwrap() {
        assert!(busy.holder.as_ref().is_none_or(|named| named.owner != Some(*waiter.owner())), "{busy:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_release_ends_with_the_last_answer_although_the_servers_disagree() {
    let servers = servers(3);
    let store = open(&url(&servers, "node_timeout=5s&restart_guard=0")).await.unwrap();
    let held = take(&store, "x", LONG).await;
    eventually(SOON, "all have it", || keys(&servers).len() == 3).await;
    servers[1].cli(&["FLUSHALL"]);
    servers[2].kill();
    assert_eq!(within(SOON * 2, "the release ends", release(&store, &held)).await, Release::Released);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn one_stall_does_not_keep_the_store_from_opening() {
    let servers = servers(3);
    servers.iter().for_each(|server| drop(server.command(&["CLIENT", "PAUSE", "3000", "ALL"])));
    open(&url(&servers, "node_timeout=2s&connect_timeout=5s&restart_guard=0")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c4_a_server_twice_a_replica_a_node_of_a_cluster_and_a_wrong_password_are_refused() {
    let servers = servers(3);
    let addresses: Vec<_> = servers.iter().map(|server| server.address().to_string()).collect();
    let port = servers[0].address().port();
    let refused = |url: String| async move { within(SOON, "at once", open(&url)).await.unwrap_err() };
    let twice = refused(format!("redlock://{},{},localhost:{port}", addresses[0], addresses[1])).await;
    assert!(twice.kind() == ErrorKind::Misconfigured && twice.to_string().contains("are the same server"), "{twice}");
    let login = refused(format!("redlock://@{},@{},me:wrong@{}", addresses[0], addresses[1], addresses[2])).await;
    assert_eq!(login.kind(), ErrorKind::PermissionDenied, "{login}");
    assert!(login.to_string().contains(&addresses[2]) && !login.to_string().contains("wrong@"), "{login}");

    let host = servers[0].address().ip().to_string();
    let port = port.to_string();
    servers[1].cli(&["REPLICAOF", &host, &port]);
    let replica = refused(url(&servers, "")).await;
    assert!(replica.kind() == ErrorKind::Misconfigured && replica.to_string().contains("replica"), "{replica}");
    let node = cluster_node();
    let node_of_a_cluster = refused(format!("redlock://{},{},{}", addresses[0], addresses[2], node.address())).await;
    assert_eq!(node_of_a_cluster.kind(), ErrorKind::Misconfigured);
    let message = node_of_a_cluster.to_string();
    assert!(message.contains(&node.address().to_string()) && message.contains("node of a Redis Cluster"), "{message}");
}

/// Repeating a release is safe. So the client does not report an unknown outcome as soon as a majority exceeds the
/// limit for one reply.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn o3_a_release_outlasts_a_moment_of_silence() {
    let servers = servers(5);
    let store = open(&url(&servers, "node_timeout=1s&restart_guard=0")).await.unwrap();
    let held = claim("x", LONG);
    assert!(is_granted(&once(&store, &held).await));
    eventually(SOON, "it is everywhere", || keys(&servers).len() == 5).await;
    servers[..3].iter().for_each(RedisServer::freeze);
    let releasing = {
        let store = store.clone();
        let held = held.clone();
        tokio::spawn(async move { store.release(&held.holding).await })
    };
    tokio::time::sleep(ms(1_500)).await;
    servers[..3].iter().for_each(RedisServer::thaw);
    let released = within(SOON, "a release has a limit of its own", releasing).await.unwrap();
    assert_eq!(released.unwrap(), Release::Released);
    eventually(SOON, "nothing is left", || keys(&servers).is_empty()).await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn o3_a_release_outlasts_a_pause_of_its_client() {
    let servers = servers(3);
    let store = open(&url(&servers, "node_timeout=400ms&restart_guard=0")).await.unwrap();
    let held = claim("x", LONG);
    assert!(is_granted(&once(&store, &held).await));
    eventually(SOON, "it is everywhere", || keys(&servers).len() == 3).await;
    let pause = async { std::thread::sleep(ms(2_000)) };
    let (released, ()) = tokio::join!(biased; store.release(&held.holding), pause);
    assert!(matches!(released, Ok(Release::Released | Release::AlreadyExpired)), "{released:?}");
    eventually(SOON, "nothing is left", || keys(&servers).is_empty()).await;
}

/// A late request must not undo a newer one.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn o2_a_late_retraction_of_a_lost_round_changes_nothing_of_a_later_one() {
    let server = RedisServer::start();
    let owner = "ab".repeat(20);
    let record = format!("1-{owner}{:014}{:011}{:014}{{}}", 0, 60_000, 1_700_000_000_100_u64);
    server.cli(&["SET", "fencepost:{x}", &record, "PX", "60000"]);
    assert_eq!(retract(&server, &owner, 1_700_000_000_099), Reply::Number(0), "of an earlier round");
    assert_eq!(server.cli(&["EXISTS", "fencepost:{x}"]), "1");
    assert_eq!(retract(&server, &owner, 1_700_000_000_100), Reply::Number(1), "of its own");
    assert_eq!(server.cli(&["EXISTS", "fencepost:{x}"]), "0");
}

/// A frozen server applies a claim of a lost round after that round was retracted. Other servers have granted the lock
/// meanwhile. The late record then belongs to the lease, and the next renewal counts it. A second retraction, which
/// comes later still, must leave it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn o2_a_late_retraction_leaves_a_record_that_a_renewal_has_counted() {
    let servers = servers(3);
    let store = client(&servers).await;
    let held = claim("x", LONG);
    let key = "fencepost:{x}";
    let lost = 1_700_000_000_000_u64;
    assert!(is_granted(&once(&store, &held).await));
    let late = format!("1-{}{:014}{:011}{lost:014}{{}}", held.owner(), 0, 60_000);
    servers[0].cli(&["SET", key, &late, "PX", "60000"]);
    assert!(is_renewed(&renewed(&store, &held).await));
    eventually(SOON, "the renewal is there", || !servers[0].cli(&["GET", key]).contains(&lost.to_string())).await;
    assert_eq!(retract(&servers[0], &held.owner().to_string(), lost), Reply::Number(0));
    assert_eq!(servers[0].cli(&["EXISTS", key]), "1", "it counts, and nobody else may be promised the lock here");
    let states = store.inspect(None).await.unwrap();
    let since = states[0].holders[0].since_unix_ms.unwrap();
    assert!(since > lost, "held since the round that was won");
    assert_eq!(store.release(&held.holding).await.unwrap(), Release::Released);
}

/// Retracts a lost round, as a client does.
fn retract(server: &RedisServer, owner: &str, round: u64) -> Reply {
    let script = concat!(
        "local moving_slot = nil\n", // as outside a cluster
        include_str!("../../src/scripts/record.lua"),
        include_str!("../../src/scripts/leases.lua"),
        include_str!("../../src/scripts/queue.lua"),
        include_str!("../../src/scripts/holders.lua"),
        include_str!("../../src/scripts/quorum_retract.lua"),
        include_str!("../../src/scripts/release.lua")
    );
    let [lock, queue, waiters] = ["fencepost:{x}", "fencepost:{x}:queue", "fencepost:{x}:waiters"];
    let owner = format!("1-{owner}");
    let round = round.to_string();
    server.command(&["EVAL", script, "3", lock, queue, waiters, &owner, &round])
}

/// The limit is too short for most replies, servers freeze for moments, and futures are dropped at any await point. So
/// rounds are lost in every way. No two holders overlap, and no key stays.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis; alone"]
async fn o2_nobody_overlaps_when_answers_come_too_late() {
    let servers = Arc::new(servers(5));
    let inside = Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let mut stores = Vec::new();

    // On a busy machine, only the last two get the lock at all.
    for limit in [2, 2, 2, 7, 7, 7, 12, 12, 12, 17, 17, 17, 100, 100] {
        let url = url(&servers, &format!("node_timeout={limit}ms&restart_guard=0&connect_timeout=5s"));
        // Opening has the same limit, and can take many tries.
        let opened = async {
            loop {
                if let Ok(store) = open(&url).await {
                    break store;
                }
            }
        };
        stores.push(within(SOON * 4, "it opens", opened).await);
    }

    let until = BootClock.now().after(ms(8_000));
    let mut tasks = JoinSet::new();
    for store in stores {
        let inside = inside.clone();
        tasks.spawn(async move {
            let mut grants = 0;
            while BootClock.now() < until {
                let claim = claim("x", LONG);
                let work = async {
                    match store.claim(&claim, Patience::Queue).await? {
                        Claimed::Queued(_) => store.turn(&claim).await.map(drop),
                        _ => Ok(()),
                    }
                };

                let patience = ms(fastrand::u64(1..400));
                if matches!(tokio::time::timeout(patience, work).await, Ok(Ok(()))) {
                    assert_eq!(inside.fetch_add(1, std::sync::atomic::Ordering::SeqCst), 0, "two hold");
                    tokio::task::yield_now().await;
                    inside.fetch_sub(1, std::sync::atomic::Ordering::SeqCst);
                    grants += 1;
                }

                // As the client's cleaner does: until it is answered, and once more a moment later.
                while store.release(&claim.holding).await.is_err() && BootClock.now() < until {}
                tokio::time::sleep(ms(fastrand::u64(0..20))).await;
                let _ = store.release(&claim.holding).await;
            }

            grants
        });
    }

    while BootClock.now() < until {
        let server = &servers[fastrand::usize(..5)];
        server.freeze();
        tokio::time::sleep(ms(fastrand::u64(1..40))).await;
        server.thaw();
        tokio::time::sleep(ms(fastrand::u64(1..40))).await;
    }

    let grants: u64 = within(SOON * 4, "all end", tasks.join_all()).await.into_iter().sum();
    println!("{grants} grants");
    assert!(grants > 0, "nothing was tested");
    eventually(SOON * 4, "nothing is left", || keys(&servers).is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c2_a_refusal_of_one_server_does_not_say_what_the_others_did() {
    let servers = servers(3);
    let store = client(&servers).await;
    let held = super::take(&store, "x", LONG).await;
    servers[1].cli(&["ACL", "SETUSER", "default", "-@scripting"]);
    servers[2].freeze();
    let error = store.release(&held.holding).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::PermissionDenied, Applied::Unknown), "{error}");
}
