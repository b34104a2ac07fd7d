//! Locks shared with the real `etcdctl lock`.

use std::{
    assert_matches,
    io::{BufRead, BufReader},
    process::Stdio,
};

use fencepost_core::claim::{Claimed, Patience};
use fencepost_servers::{ClientLog, EtcdCluster, KilledOnDrop};
use rustix::process::{Pid, Signal, kill_process};

use super::*;

/// `etcdctl lock NAME`, which prints its key once it holds the lock, and releases it on SIGTERM.
struct Theirs {
    process: KilledOnDrop,
    held: tokio::sync::oneshot::Receiver<String>,
}

impl Theirs {
    fn lock(cluster: &EtcdCluster, lock: &str) -> Self {
        let mut command = cluster.etcdctl_command(&["lock", "--ttl", "5", lock]);
        let mut process = command.stdout(Stdio::piped()).spawn().expect("the package etcd-client must be installed");
        let output = process.stdout.take().unwrap();
        let (hold, held) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || {
            let mut lines = BufReader::new(output).lines().map_while(Result::ok);
            if let Some(key) = lines.next() {
                let _ = hold.send(key);
            }
            lines.for_each(drop); // a pipe that nobody reads would end it by a signal
        });
        Self { process: KilledOnDrop(process), held }
    }

    async fn holds(&mut self) -> String {
        within(SOON, "etcdctl holds", &mut self.held).await.unwrap()
    }

    fn is_waiting(&mut self) -> bool {
        self.held.try_recv().is_err()
    }

    fn give_back(mut self) {
        kill_process(Pid::from_child(&self.process.0), Signal::TERM).unwrap();
        self.process.0.wait().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn etcdctl_lock_and_fencepost_exclude_each_other_and_share_one_queue() {
    let cluster = EtcdCluster::start(1);
    let store = open(&format!("{}?recipe=etcd", cluster.url())).await.unwrap();
    let lock = "fencepost/nightly/report";

    // They hold, we wait; they wait behind us; we wait behind them.
    let mut theirs = Theirs::lock(&cluster, lock);
    let key = theirs.holds().await;
    assert!(key.starts_with("fencepost/nightly/report/"), "{key}");
    let once = claim("nightly/report", TTL);
    let busy = store.claim(&once, Patience::Once).await.unwrap();
    assert!(matches!(busy, Claimed::Busy(_)), "{busy:?}");
    let ours = claim("nightly/report", TTL);
    let turn = queue(&store, &ours).await;
    let mut next = Theirs::lock(&cluster, lock);
    eventually(SOON, "they wait", async || keys(&cluster, lock).len() == 3).await;
    assert!(!turn.is_finished() && next.is_waiting());
    let listed = store.inspect(None).await.unwrap();
    assert_eq!((listed[0].name.as_str(), listed[0].waiters.len()), ("nightly/report", 2));
    assert_eq!(listed[0].holders[0].owner, None, "who stands behind theirs is not known");

    theirs.give_back();
    let grant = within(SOON, "our turn", turn).await.unwrap().unwrap();
    assert!(grant.fence.is_some());
    assert!(next.is_waiting(), "we hold it");
    let last = claim("nightly/report", TTL);
    let turn = queue(&store, &last).await;
    _ = release(&store, &ours).await;
    next.holds().await;
    assert!(!turn.is_finished(), "they hold it");
    next.give_back();
    within(SOON, "our turn", turn).await.unwrap().unwrap();
    _ = release(&store, &last).await;
    assert_eq!(keys(&cluster, "").len(), 0);
}

/// First etcdctl dies while it holds the lock, then our client does.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_dead_holder_of_either_kind_is_passed_over() {
    let cluster = EtcdCluster::start(1);
    let store = open(&format!("{}?recipe=etcd", cluster.url())).await.unwrap();
    let mut theirs = Theirs::lock(&cluster, "fencepost/x");
    theirs.holds().await;
    let ours = claim("x", ms(2000));
    let turn = queue(&store, &ours).await;
    drop(theirs);
    within(SOON * 2, "their lease ends", turn).await.unwrap().unwrap();
    let mut theirs = Theirs::lock(&cluster, "fencepost/x");
    eventually(SOON, "they wait", async || keys(&cluster, "fencepost/x/").len() == 2).await;
    drop(store); // like a process that ends, so nobody keeps its session alive
    theirs.holds().await;
}

/// Covers a key that only looks like a lock of etcdctl, and a name that is a prefix of another.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn nested_names_and_foreign_keys_do_not_block_a_lock() {
    let cluster = EtcdCluster::start(1);
    let store = open(&format!("{}?recipe=etcd", cluster.url())).await.unwrap();
    cluster.etcdctl(&["put", "fencepost/a/readme", "somebody's"]);
    take(&store, "a/b", TTL).await;
    take(&store, "a", TTL).await;
    let listed: Vec<_> = store.inspect(None).await.unwrap().into_iter().map(|lock| lock.name.to_string()).collect();
    assert_eq!(listed, ["a", "a/b"]);
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_client_with_another_recipe_is_warned() {
    let cluster = EtcdCluster::start(1);
    let fenceposts = cluster.url();
    let etcds = format!("{}?recipe=etcd", cluster.url());
    for (first, second) in [(&fenceposts, &etcds), (&etcds, &fenceposts)] {
        let log = ClientLog::begin();
        let store = open(first).await.unwrap();
        let held = take(&store, "nightly/report", TTL).await;
        // A client with the same recipe causes no warning.
        assert_matches!(
            open(first).await.unwrap().claim(&claim("x", TTL), Patience::Once).await,
            Ok(Claimed::Granted(_))
        );
        assert_eq!(log.text(), "");

        let _other = open(second).await.unwrap();
        eventually(SOON, "a warning", async || log.text().contains("nightly/report")).await;
        assert!(log.text().contains("recipe"));
        cluster.etcdctl(&["del", "--prefix", "fencepost/"]);
        _ = release(&store, &held).await;
    }
}
