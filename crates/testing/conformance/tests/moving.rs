//! Hosts move from one store to another while their jobs run, between each two stores.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    time::Duration,
};

use fencepost::{Acquired, Attempt, ErrorKind, Locks, Namespace, cell::Edit};
use fencepost_conformance::{site::Site, sites};
use fencepost_core::clock::{BootClock, sleep};
use futures_util::future::join_all;
use tokio::sync::watch;

/// Hosts that run the same job.
const HOSTS: usize = 3;
/// Jobs that all hosts together run after each change of a host's URL.
const JOBS: u64 = 4;
/// How long a job waits for its lock. Much more than it needs, unless hosts wait for each other.
const PATIENCE: Duration = Duration::from_secs(40);

/// How much higher the revisions of a cluster are than the fences of the store from which hosts move to it. The move
/// itself raises both.
const MORE: u64 = 500;

/// What the jobs work on. It checks fences, if there are any.
#[derive(Debug, Default)]
struct Resource {
    in_use: AtomicBool,
    newest: AtomicU64,
    jobs: AtomicU64,
}

impl Resource {
    async fn work(&self, lock: &str, fence: Option<u64>) {
        assert!(!self.in_use.swap(true, SeqCst), "{lock}: two jobs at once");
        if let Some(fence) = fence {
            let newest = self.newest.swap(fence, SeqCst);
            assert!(fence > newest, "{lock}: the fence {fence} after {newest}");
        }
        sleep(&BootClock, Duration::from_millis(1)).await;
        self.in_use.store(false, SeqCst);
        self.jobs.fetch_add(1, SeqCst);
    }
}

/// A host that runs its job again and again, with the URL of its present step, until there is no further step.
async fn host(urls: &[String], lock: &str, resource: &Resource, mut step: watch::Receiver<usize>) {
    loop {
        let present = *step.borrow_and_update();
        let Some(url) = urls.get(present) else { return };
        let locks = Locks::builder(url).namespace(Namespace::new(lock).expect("a name"));
        let locks = locks.open().await.expect("the stores open").for_efficiency();

        while !step.has_changed().expect("the test goes on") {
            let attempt = locks.lock(lock).wait(PATIENCE).attempt().await.expect("the stores answer");
            let Acquired(mut lease) = attempt else { panic!("{lock}: nobody else holds it for so long: {attempt:?}") };
            let fence = lease.issued_fence().map(fencepost::Fence::get);
            assert!(
                fence.is_some() || urls[0].starts_with("redis:") && !urls[0].contains("fence="),
                "{lock}: no fence"
            );
            lease.run(resource.work(lock, fence)).await.expect("the lease lasts");
            _ = lease.release().await.expect("the stores answer");
        }
        locks.close().await;
    }
}

/// The four steps of a move.
async fn moves(from: &str, to: &str) {
    let with = |url: &str, option: &str, other: &str| {
        format!("{url}{}{option}={}", if url.contains('?') { '&' } else { '?' }, other.replace('&', "%26"))
    };
    let urls = [from.to_owned(), with(from, "moving_to", to), with(to, "moving_from", from), to.to_owned()];
    let kind = |url: &str| url.split(':').next().expect("a scheme").to_owned();
    go_through(&urls, &format!("{}-to-{}", kind(from), kind(to))).await;
}

/// Changes the URL of one host after the other, from each step to the next, and ends them after the last one.
async fn go_through(urls: &[String], lock: &str) {
    let resource = Resource::default();
    let (steps, receivers): (Vec<_>, Vec<_>) = (0..HOSTS).map(|_| watch::channel(0)).unzip();
    let hosts = join_all(receivers.into_iter().map(|step| host(urls, lock, &resource, step)));
    let administrator = async {
        for step in 1..=urls.len() {
            for host in &steps {
                let enough = resource.jobs.load(SeqCst) + JOBS;
                while resource.jobs.load(SeqCst) < enough {
                    sleep(&BootClock, Duration::from_millis(2)).await;
                }
                host.send_replace(step);
            }
        }
    };
    tokio::join!(hosts, administrator);
}

/// Raises the revision of etcd, or the last transaction of ZooKeeper, above the fences of another store, as other users
/// of a cluster do in time.
async fn use_much(url: &str, above: &str) {
    let open = async |url| Locks::open(url).await.expect("the store opens").for_efficiency();
    let locks = open(url).await;
    let other = open(above).await;
    let fence = async |locks: &Locks<_>| match locks.lock("any").attempt().await {
        Ok(Attempt::Acquired(lease)) => lease.issued_fence().map_or(0, fencepost::Fence::get),
        attempt => panic!("the lock is free: {attempt:?}"),
    };
    let enough = fence(&other).await + MORE;
    while fence(&locks).await < enough {
        join_all((0..64).map(|n| {
            let cell = locks.cell::<u32>(format!("any-{n}")).expect("a cell");
            async move { cell.update(|_| Edit::Write(n)).await.map(drop).expect("the store answers") }
        }))
        .await;
    }
    locks.close().await;
    other.close().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis, PostgreSQL, etcd, ZooKeeper"]
async fn never_two_jobs_at_once_and_never_a_fence_that_goes_back() {
    let (file, redis, etcd, zookeeper) = tokio::join!(sites::file(), sites::redis(), sites::etcd(), sites::zookeeper());
    // A database of its own for each move, since all fences of a database are raised at once.
    let databases = join_all((0..8).map(|_| sites::postgres())).await;
    let mut databases = databases.iter().map(Site::url);
    let mut postgres = || databases.next().expect("enough of them");
    let file = file.url();
    let redis = redis.url();
    let etcd = etcd.url();
    let zookeeper = zookeeper.url();
    let clocked = format!("{redis}?fence=clock");
    tokio::join!(use_much(&zookeeper, &file), use_much(&etcd, &file));

    let pairs = [
        (file.clone(), postgres()),
        (postgres(), file.clone()),
        (file.clone(), clocked.clone()),
        (clocked.clone(), file.clone()),
        (file.clone(), etcd.clone()),
        (etcd.clone(), file.clone()),
        (file.clone(), zookeeper.clone()),
        (zookeeper.clone(), file.clone()),
        (postgres(), clocked.clone()),
        (clocked.clone(), postgres()),
        (postgres(), etcd.clone()),
        (etcd.clone(), postgres()),
        (postgres(), zookeeper.clone()),
        (zookeeper.clone(), postgres()),
        (etcd.clone(), clocked.clone()),
        (zookeeper.clone(), clocked),
        // Without fences until the last step.
        (redis.clone(), etcd.clone()),
        (redis, zookeeper.clone()),
    ];
    join_all(pairs.iter().map(|(from, to)| moves(from, to))).await;
    // Each of these two needs the higher numbers.
    use_much(&etcd, &zookeeper).await;
    moves(&zookeeper, &etcd).await;
    use_much(&zookeeper, &etcd).await;
    moves(&etcd, &zookeeper).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn redlock_goes_from_three_servers_to_five_while_jobs_run() {
    let site = sites::redlock().await;
    let hosts: Vec<_> = site.servers.iter().map(|server| server.address().to_string()).collect();
    let url = |count| format!("redlock://{}?fence=clock&node_timeout=2s&restart_guard=0", hosts[..count].join(","));
    go_through(&[3, 4, 5].map(url), "three-to-five").await;
}

/// Jobs that need no fences can go from step 2 to step 4.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis, etcd"]
async fn a_store_whose_fences_are_too_low_is_refused_in_step_3_and_disturbs_no_other_step() {
    let (redis, etcd) = tokio::join!(sites::redis(), sites::etcd());
    let old = format!("{}?fence=clock", redis.url());
    let new = etcd.url();
    let two = format!("{old}&moving_to={new}");
    let three = format!("{new}?moving_from={old}");
    let open = async |url| Locks::open(url).await.expect("the stores open").fenced().expect("both issue fences");
    let two = open(&two).await;
    let three = open(&three).await;
    let mut last = None;

    for _ in 0..2 {
        let Ok(Acquired(mut lease)) = two.lock("x").attempt().await else { panic!("the lock is free") };
        assert!(Some(lease.fence()) > last, "{:?} after {last:?}", lease.fence());
        last = Some(lease.fence());
        _ = lease.release().await.expect("the stores answer");
        let error = three.lock("x").attempt().await.expect_err("no revision of etcd is as high as the time");
        assert_eq!(error.kind(), ErrorKind::Misconfigured, "{error}");
        assert!(error.to_string().contains("docs/operations/move-to-another-store.md"), "{error}");

        for lock in ["x", "never-written"] {
            let Ok(Acquired(mut reader)) = three.read_write(lock).read().attempt().await else {
                panic!("the lock is free")
            };
            _ = reader.release().await.expect("the stores answer");
        }
    }

    tokio::join!(two.close(), three.close());
    assert_eq!((redis.leftovers().await.len(), etcd.leftovers().await.len()), (1, 0), "but for the last fence");
}
