//! A cluster: slots that move and masters that are replaced, while locks are held and waited for.

mod messages;
mod moving_slots;

use std::{assert_matches, time::Duration};

use fencepost_core::{
    claim::{Claimed, Forced, LossReason, Mode, Patience, Release, Renewal},
    clock::{BootClock, Clock, sleep},
    error::{Applied, ErrorKind},
    store::LossReporter,
};
use fencepost_servers::{ClusterSet, RedisServer, sentinel_naming};

use super::{
    SOON, answered, claim, claim_as, eventually, granted_again, is_renewed, ms, name, open as open_single, queue,
    release, renewed, renewed_again, take, within,
};

const TTL: Duration = Duration::from_secs(60);
const FAILOVER: Duration = Duration::from_secs(20);

pub(super) use super::open;

/// A master that does not have the slot.
fn another(set: &ClusterSet, slot: u16) -> &RedisServer {
    let here = set.master_of(slot).address();
    set.masters().find(|master| master.address() != here).expect("three masters")
}

/// A lock whose slot another master has.
pub(super) fn name_elsewhere(set: &ClusterSet, slot: u16) -> &'static str {
    let here = set.master_of(slot).address();
    let elsewhere = |name: &&str| set.master_of(set.slot_of(name)).address() != here;
    ["a", "b", "c", "d", "e"].into_iter().find(elsewhere).expect("five names spread over three masters")
}

/// With `cluster-preferred-endpoint-type hostname` and no `cluster-announce-hostname`, nodes are called `?`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn nodes_without_a_host_name_are_found_by_their_addresses() {
    let set = ClusterSet::start();
    let nameless = ["CONFIG", "SET", "cluster-preferred-endpoint-type", "hostname"];
    set.nodes().iter().for_each(|node| assert_eq!(node.cli(&nameless), "OK"));
    let store = open(&set.url()).await.unwrap();
    for lock in ["a", "b", "c", "d", "e"] {
        take(&store, lock, TTL).await;
    }
    set.fail_over(set.slot_of("x"));
    // A redirection to `?` names no node, and the node that the client asks may not know the new master yet.
    granted_again(&store, &claim("x", TTL), SOON).await;
}

/// The key is first at the old master, then on its way, and then at the new master, which no client's map has yet.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_slot_moves_while_its_lock_is_held_and_waited_for() {
    let set = ClusterSet::start();
    let holder = open(&set.url()).await.unwrap();
    let other = open(&set.url()).await.unwrap();
    let slot = set.slot_of("x");
    let to = another(&set, slot);
    let mine = take(&holder, "x", TTL).await;
    let wanted = claim("x", TTL);
    let turn = queue(&other, &wanted).await;

    set.begin_moving(slot, to);
    assert!(is_renewed(&renewed(&holder, &mine).await), "the key is still at its old master");
    set.move_keys(slot, to);
    assert!(is_renewed(&renewed(&holder, &mine).await), "ASK: the key is at the node that is about to get the slot");
    assert_eq!(holder.inspect(Some(&name("x"))).await.map(|locks| locks.len()).unwrap_or(1), 1);
    set.finish_moving(slot, to);
    assert!(is_renewed(&renewed(&holder, &mine).await), "MOVED: the client's map is out of date");
    assert!(to.cli(&["GET", "fencepost:{x}"]).contains(&mine.owner().to_string()), "the same owner token");
    assert_eq!(release(&holder, &mine).await, Release::Released);
    within(SOON, "the waiter's turn", turn).await.unwrap().unwrap();
    assert_eq!(release(&other, &wanted).await, Release::Released);
}

/// While a slot moves, the keys of a script can be at two masters. The servers refuse the script until the slot has
/// moved.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn what_cannot_be_done_while_a_slot_moves_is_done_right_after() {
    let set = ClusterSet::start();
    let store = open(&set.url()).await.unwrap();
    let slot = set.slot_of("x");
    let to = another(&set, slot);
    let mine = claim_as("x", TTL, Mode::Shared); // newer servers release a plain lock without a script
    assert_matches!(store.claim(&mine, Patience::Once).await.unwrap(), Claimed::Granted(_));
    set.begin_moving(slot, to);

    let a = store.clone();
    let b = mine.clone();
    let releasing = tokio::spawn(async move { a.release(&b.holding).await });
    sleep(&BootClock, ms(300)).await;
    assert!(!releasing.is_finished(), "the test needs a script that the servers refuse now");
    set.move_keys(slot, to);
    set.finish_moving(slot, to);
    let released = within(SOON, "the release", releasing).await.unwrap().unwrap();
    assert_eq!(released, Release::Released);

    // Free locks can be taken all the while.
    set.begin_moving(slot, another(&set, slot));
    let again = take(&store, "x", TTL).await;
    assert!(is_renewed(&renewed(&store, &again).await));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_crash_disturbs_no_other_lock_and_a_missing_record_is_a_loss() {
    let set = ClusterSet::start();
    let store = open(&set.url()).await.unwrap();
    let slot = set.slot_of("x");
    let apart = take(&store, name_elsewhere(&set, slot), TTL).await;
    let kept = take(&store, "x", TTL).await;
    set.settle();

    // A cluster cannot be made to lose a write for certain, so the test deletes the record at the promoted replica.
    let replica = set.replica_of(slot);
    let old = set.master_of(slot);
    let address = old.address();
    old.kill();
    assert!(is_renewed(&renewed(&store, &apart).await), "another master's lock");
    let error = renewed(&store, &kept).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    set.await_other_master(slot, address);

    let outcome = async {
        loop {
            match renewed(&store, &kept).await {
                Ok(renewal) => return renewal,
                Err(error) => assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}"),
            }
            sleep(&BootClock, ms(50)).await;
        }
    };
    assert_matches!(within(FAILOVER, "the new master", outcome).await, Renewal::Renewed { .. });
    assert_eq!(replica.cli(&["DEL", "fencepost:{x}"]), "1");
    assert_eq!(renewed(&store, &kept).await.unwrap(), Renewal::Lost(LossReason::Deleted), "a renewal never creates");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_frozen_master_is_left_once_it_is_replaced() {
    let set = ClusterSet::start();
    let store = open(&format!("{}?timeout=500ms", set.url())).await.unwrap();
    let slot = set.slot_of("x");
    let old = set.master_of(slot);
    let mine = take(&store, "x", TTL).await;
    old.freeze();
    let lost = claim("x", TTL);
    let error = within(SOON, "the limit", store.claim(&lost, Patience::Once)).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::Unknown), "{error}");
    renewed_again(&store, &mine, FAILOVER).await;
    old.thaw();
    assert!(is_renewed(&renewed(&store, &mine).await));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn locks_of_all_masters_are_listed_broken_and_renewed_in_pipelines() {
    let set = ClusterSet::start();
    let store = open(&set.url()).await.unwrap();
    let mut held = Vec::new();
    for number in 0..300 {
        held.push(take(&store, &format!("{number}"), TTL).await);
    }
    assert_eq!(store.inspect(None).await.unwrap().len(), 300);
    assert_matches!(store.force(&name("7"), None).await.unwrap(), Forced::Broken(_));
    set.masters().for_each(|master| drop(master.cli(&["CONFIG", "RESETSTAT"])));
    set.masters().for_each(|master| drop(master.cli(&["SCRIPT", "FLUSH"])));

    for _ in 0..2 {
        let answers = store.renew(&held).await;
        assert_eq!(answers.len(), 300);
        for (number, answer) in answers.into_iter().enumerate() {
            match answer.unwrap() {
                Renewal::Lost(LossReason::Deleted) => assert_eq!(number, 7),
                Renewal::Renewed { .. } => assert_ne!(number, 7),
                other => panic!("{number}: {other:?}"),
            }
        }
    }

    // The number of reads at the servers distinguishes pipelines from single commands. Each pipeline has up to a
    // hundred.
    let reads: u64 = set
        .masters()
        .map(|master| {
            let stats = master.cli(&["INFO", "stats"]);
            let line = stats.lines().find_map(|line| line.strip_prefix("total_reads_processed:")).unwrap();
            line.trim().parse::<u64>().unwrap()
        })
        .sum();
    assert!(reads < 60, "six hundred commands in pipelines, in {reads} reads");

    for claim in &held {
        _ = release(&store, claim).await;
    }
    assert_eq!(store.inspect(None).await.unwrap(), []);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c4_the_wrong_scheme_is_reported_when_opening() {
    let set = ClusterSet::start();
    for node in [&set.nodes()[0], &set.nodes()[5]] {
        let error = open_single(&node.url()).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Misconfigured);
        assert!(error.to_string().contains("node of a Redis Cluster; write redis+cluster:"), "{error}");
    }
    let single = RedisServer::start();
    let (sentinel, _) = sentinel_naming(single.address());
    let error = open(&format!("redis+cluster://{}", sentinel.address())).await.unwrap_err();
    assert!(error.to_string().contains("is not a node of a Redis Cluster"), "{error}");
    let error = open(&format!("redis+cluster://{}", single.address())).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Misconfigured, "{error}");
    assert!(
        error.to_string().contains("is not a node of a Redis Cluster; write redis: for a single server"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c2_nodes_out_of_reach() {
    let set = ClusterSet::start();
    // One reachable node is enough, wherever the URL names it, and even if it is a replica.
    let some = format!("redis+cluster://127.0.0.1:1,{},127.0.0.1:2", set.nodes()[4].address());
    let store = open(&some).await.unwrap();
    let mine = take(&store, "x", TTL).await;
    set.nodes().iter().for_each(RedisServer::kill);
    let error = within(SOON, "the refusal", store.claim(&claim("x", TTL), Patience::Once)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    let error = within(SOON, "the refusal", open(&set.url())).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains("nothing listens at 127.0.0.1:"), "{error}");
    set.nodes().iter().for_each(RedisServer::launch);
    renewed_again(&store, &mine, FAILOVER).await;
}

/// Without `cluster-require-full-coverage no` a cluster that lacks slots serves none.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c2_a_cluster_that_lacks_slots_is_unavailable() {
    let set = ClusterSet::start();
    let store = open(&format!("{}?timeout=500ms", set.url())).await.unwrap();
    let slot = set.slot_of("x");
    let master = set.master_of(slot);
    let replica = set.replica_of(slot);
    let other = name_elsewhere(&set, slot);
    replica.kill();
    master.kill();
    eventually(FAILOVER, "the cluster is down", || {
        set.masters().all(|master| master.cli(&["CLUSTER", "INFO"]).contains("cluster_state:fail"))
    })
    .await;

    let error = store.claim(&claim(other, TTL), Patience::Once).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::No), "{error}");
    assert!(error.to_string().contains("Redis Cluster is down"), "{error}");

    let began = BootClock.now();
    let busy = store.claim(&claim("x", TTL), Patience::Once).await;
    assert!(busy.is_err() && BootClock.now().since(began) < SOON, "{busy:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn l4_a_replaced_master_puts_every_grant_in_doubt() {
    let set = ClusterSet::start();
    let store = open(&set.url()).await.unwrap();
    let (reporter, _losses) = LossReporter::channel();
    store.report_losses(reporter.clone());
    let mine = take(&store, "x", TTL).await;
    eventually(SOON, "it listens", || {
        set.nodes().iter().any(|node| !node.cli(&["PUBSUB", "CHANNELS", "fencepost:*"]).is_empty())
    })
    .await;
    set.fail_over(set.slot_of("x"));
    renewed_again(&store, &mine, SOON).await; // which finds the new master
    within(SOON, "every grant is in doubt", reporter.doubted()).await;
}

/// A waiter confirms a hand-over by such a renewal.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_single_renewal_does_not_send_the_text_of_its_script_again() {
    let set = ClusterSet::start();
    let store = open(&set.url()).await.unwrap();
    let mine = take(&store, "x", TTL).await;
    for _ in 0..3 {
        assert!(is_renewed(&renewed(&store, &mine).await));
    }
    assert!(set.master_of(set.slot_of("x")).calls("eval") <= 1);
}

/// Each renewal gives up long before the time limit of a request.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn r1_renewals_alone_find_the_successor_of_a_frozen_master() {
    let set = ClusterSet::start();
    let store = open(&format!("{}?timeout=60s", set.url())).await.unwrap();
    let mine = take(&store, "x", ms(2000)).await;
    set.master_of(set.slot_of("x")).freeze();
    answered(FAILOVER, "the new master answers", async || renewed(&store, &mine).await).await;
}

/// If every node is silent, all callers get their error together, not one after another.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c2_a_crowd_at_a_silent_cluster_waits_for_one_limit() {
    let set = ClusterSet::start();
    let url = format!("{}?timeout=300ms&connect_timeout=500ms", set.url());
    let store = open(&url).await.unwrap();
    take(&store, "x", TTL).await;
    set.nodes().iter().for_each(RedisServer::freeze);
    let crowd: Vec<_> = (0..100)
        .map(|number| {
            let store = store.clone();
            tokio::spawn(async move { store.claim(&claim(&format!("{number}"), TTL), Patience::Once).await })
        })
        .collect();
    for refused in crowd {
        let error = within(SOON, "every call ends", refused).await.unwrap().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    }
}

/// After `redis-cli --cluster del-node`, the node runs on and knows no slots.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_node_of_the_url_that_has_left_the_cluster_is_not_believed() {
    let set = ClusterSet::start();
    let slot = set.slot_of("x");
    let master = set.master_of(slot);
    let gone = set.replica_of(slot);
    let store = open(&format!("redis+cluster://{}", gone.address())).await.unwrap();
    let id = gone.cli(&["CLUSTER", "MYID"]);
    set.nodes().iter().for_each(|node| drop(node.cli(&["CLUSTER", "FORGET", &id])));
    assert_eq!(gone.cli(&["CLUSTER", "RESET", "HARD"]), "OK");
    for _ in 0..30 {
        // The client asks any node for the slots after a broken connection, unless it has just done so.
        sleep(&BootClock, ms(60)).await;
        master.cli(&["CLIENT", "KILL", "TYPE", "normal"]);
        assert_eq!(release(&store, &*take(&store, "x", TTL).await).await, Release::Released);
    }
}

/// Neither client gets a redirection.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_master_that_has_left_the_cluster_is_asked_no_more() {
    let set = ClusterSet::start();
    let slot = set.slot_of("x");
    let gone = set.master_of(slot);
    let successor = set.replica_of(slot);
    let holder = open(&set.url()).await.unwrap();
    let lister = open(&set.url()).await.unwrap();
    let mine = take(&holder, "x", TTL).await;
    set.settle();
    set.fail_over(slot);

    let id = gone.cli(&["CLUSTER", "MYID"]);
    // A node that forgot it earlier would have no master for the slot.
    let replicas_at = |node: &RedisServer| node.cli(&["CLUSTER", "REPLICAS", &successor.cli(&["CLUSTER", "MYID"])]);
    eventually(SOON, "all know it as a replica", || set.nodes().iter().all(|node| replicas_at(node).contains(&id)))
        .await;
    set.nodes().iter().for_each(|node| drop(node.cli(&["CLUSTER", "FORGET", &id])));
    assert_eq!(gone.cli(&["CLUSTER", "RESET", "HARD"]), "OK");

    let is_listed = async || lister.inspect(None).await.is_ok_and(|locks| locks.len() == 1);
    super::eventually_async(SOON, "it lists the successor's lock", is_listed).await;
    assert_eq!(release(&holder, &mine).await, Release::Released);
}
