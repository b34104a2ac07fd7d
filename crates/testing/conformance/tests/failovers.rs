//! A failover under processes that hold, wait and fight for locks.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost::{Acquired, Correctness, Locks, registry::open_store};
use fencepost_conformance::{
    Proof,
    crowd::Crowd,
    holder::Holder,
    prove,
    resource::Ledger,
    site::Site,
    sites::{self, RedlockSite, ZooKeeperTrio},
};
use fencepost_core::clock::{BootClock, Clock, sleep};
use fencepost_servers::{SentinelSet, set_up::Node};
use futures_util::future::join_all;
use tokio::{sync::Notify, task::JoinSet};

const TTL: Duration = Duration::from_secs(12);
const NAMES: [&str; 4] = ["a", "b", "c", "d"];

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Four processes hold and four wait. Through the failover and past the time at which what was not renewed would have
/// ended, nobody loses; then each waiter has its turn.
fn nobody_notices<S: Site>(site: impl Future<Output = S>, ttl: Duration, failover: fn(&S)) {
    prove(site, &move |site| {
        Box::pin(async move {
            let mut holders = Vec::new();
            let mut waiters = Vec::new();
            for name in NAMES {
                let mut holder = Holder::start(site).await;
                let mut waiter = Holder::start(site).await;
                holder.acquire(name, ttl).await;
                waiter.start_acquiring(name, ttl).await;
                holders.push(holder);
                waiters.push(waiter);
            }

            let store = open_store(&site.url(), site.namespace(), BootClock::shared()).await.expect("the store opens");
            let waiting = async {
                while store
                    .inspect(None)
                    .await
                    .is_ok_and(|locks| locks.iter().flat_map(|lock| &lock.waiters).count() < 4)
                {
                    sleep(&BootClock, ms(50)).await;
                }
            };

            tokio::time::timeout(Duration::from_secs(10), waiting).await.expect("all wait");
            failover(site);
            sleep(&BootClock, ttl + ttl / 3).await;
            for (holder, name) in holders.iter_mut().zip(NAMES) {
                assert_eq!(holder.look(name).await, None, "the failover alone is no loss");
            }

            for ((holder, waiter), name) in holders.iter_mut().zip(&mut waiters).zip(NAMES) {
                holder.release(name).await;
                waiter.acquired(name).await;
            }
            Ok(())
        })
    });
}

#[test]
#[ignore = "needs Redis"]
fn sentinel_a_planned_failover_is_not_noticed() {
    nobody_notices(sites::sentinel(), TTL, |site| {
        site.set.settle();
        site.set.fail_over();
    });
}

#[test]
#[ignore = "needs Redis"]
fn sentinel_a_crash_of_the_master_is_not_noticed() {
    nobody_notices(sites::sentinel(), TTL, |site| {
        site.set.settle();
        site.set.crash_master().expect("a failover");
    });
}

/// Eight clients add to one number. Again and again, the master dies with a grant that no replica has, and its holder
/// writes late. The resource rejects that write, and no addition is lost. `FENCEPOST_CRASHES=200` looks longer.
#[test]
#[ignore = "needs Redis"]
fn f1_sentinel_no_update_is_lost_through_crashes() {
    let crashes = std::env::var("FENCEPOST_CRASHES").ok().and_then(|text| text.parse().ok()).unwrap_or(1);
    let file = tempfile::NamedTempFile::new().expect("a file");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let (added, refused) = runtime.expect("a runtime").block_on(async {
        let set = SentinelSet::start();
        let url = format!("{}?fence=clock", set.url());
        let trouble = Arc::new(Trouble::default());
        // All open the store before the first crash.
        let mut clients = Vec::new();
        for _ in 0..8 {
            let locks = Locks::open(&url).await.expect("the store opens").fenced().expect("it has fences");
            clients.push(tokio::spawn(add(locks, file.path().to_owned(), trouble.clone())));
        }

        for _ in 0..crashes {
            set.hold_replication().expect("the replicas pause");
            trouble.wanted.store(true, Relaxed);
            soon(trouble.held.notified()).await;
            tokio::task::block_in_place(|| {
                let old = set.master();
                set.crash_master().expect("a failover");
                old.launch();
                set.settle();
            });
            soon(trouble.over.notified()).await;
        }

        trouble.ended.store(true, Relaxed);
        let sums = join_all(clients).await.into_iter().map(|sums| sums.expect("no client panics"));
        sums.fold((0, 0), |(added, refused), sums| (added + sums.0, refused + sums.1))
    });

    println!("{crashes} crashes: {added} additions, and {refused} that were refused and made again");
    assert_eq!(Ledger::at(file.path()).read(), added, "an addition was lost");
    assert!(refused >= crashes && added > 10 * crashes, "{added} and {refused}: nothing was tested");
}

async fn soon(what: impl Future<Output = ()>) {
    tokio::time::timeout(Duration::from_secs(60), what).await.expect("a client goes on within a minute");
}

/// The signals between the clients and the task that kills the master.
#[derive(Default)]
struct Trouble {
    /// The next holder shall be late.
    wanted: AtomicBool,
    /// It holds the lock and has read.
    held: Notify,
    /// It has tried to write.
    over: Notify,
    ended: AtomicBool,
}

/// Adds one until the end. Returns how many additions the resource accepted and refused.
async fn add(locks: Locks<Correctness>, path: PathBuf, trouble: Arc<Trouble>) -> (u64, u64) {
    let ledger = Ledger::at(&path);
    let mut added = 0;
    let mut refused = 0;

    while !trouble.ended.load(Relaxed) {
        // Asked for before the claim, so that no replica has the grant.
        let late = trouble.wanted.swap(false, Relaxed);
        // During a failover, there are errors.
        let attempt = locks.lock("x").ttl(Duration::from_secs(3)).wait(Duration::from_secs(1)).attempt().await;
        let advanced = match &attempt {
            Ok(Acquired(lease)) => ledger.advance(lease.fence()).ok(),
            _ => None,
        };
        let (Ok(Acquired(lease)), Some(value)) = (attempt, advanced) else {
            trouble.wanted.fetch_or(late, Relaxed);
            continue;
        };

        if late {
            trouble.held.notify_one();
            while ledger.read() == value {
                sleep(&BootClock, Duration::from_millis(5)).await; // until the next holder has written
            }
        }

        match ledger.write(lease.fence(), value + 1) {
            Ok(_) => added += 1,
            Err(_) => refused += 1,
        }
        if late {
            trouble.over.notify_one();
        }
    }

    (added, refused)
}

/// Every master at once hands over to its replica, as in a rolling restart.
#[test]
#[ignore = "needs Redis"]
fn cluster_planned_failovers_are_not_noticed() {
    nobody_notices(sites::cluster_of_its_own(), TTL, |site| site.set().fail_over_everywhere());
}

#[test]
#[ignore = "needs Redis"]
fn cluster_a_crash_of_a_master_is_not_noticed() {
    nobody_notices(sites::cluster_of_its_own(), TTL, |site| {
        site.set().settle();
        site.set().crash_master(site.set().slot_of(NAMES[0])).expect("a failover");
    });
}

#[test]
#[ignore = "needs etcd"]
fn etcd_a_crash_of_the_leader_is_not_noticed() {
    nobody_notices(sites::etcd_trio(), TTL, |site| site.cluster.kill(site.cluster.wait_for_leader()));
}

/// For less than the TTL since the last keep-alive; what a longer one does is in the store's documentation.
#[test]
#[ignore = "needs etcd"]
fn etcd_a_frozen_leader_is_not_noticed() {
    nobody_notices(sites::etcd_trio(), TTL, |site| {
        let leader = site.cluster.wait_for_leader();
        site.cluster.pause(leader);
        std::thread::sleep(Duration::from_secs(3));
        site.cluster.resume(leader);
    });
}

#[test]
#[ignore = "needs ZooKeeper"]
fn zookeeper_a_crash_of_the_leader_is_not_noticed() {
    nobody_notices(sites::zookeeper_trio(), TTL, |site| {
        let servers = site.ensemble.servers();
        let leader = servers.iter().find(|server| server.mode().as_deref() == Some("leader"));
        leader.expect("a new ensemble has a leader").kill();
    });
}

/// One server restarts empty and one is gone: three servers of five have each lock. The guard counts no server that has
/// been up for less than a TTL, so the test begins when they have been.
#[test]
#[ignore = "needs Redis"]
fn redlock_the_loss_of_a_minority_is_not_noticed() {
    let ttl = Duration::from_secs(6);
    let guarded = async {
        let site = sites::redlock().await.with_options("node_timeout=1s");
        sleep(&BootClock, ttl + ms(2_100)).await;
        site
    };
    nobody_notices(guarded, ttl, |site| {
        Node::Redis(&site.servers[0]).restart_empty().expect("a restart");
        site.servers[1].kill();
    });
}

/// Eight processes acquire, hold and release without a pause during `faults`. No lock has two holders, and nobody
/// starves.
async fn a_crowd_is_served(site: &dyn Site, names: u64, millis: u64, faults: impl Future<Output = ()>) {
    let arena = tempfile::tempdir().expect("a directory");
    let crowd = Crowd { tasks: 4, names, millis, turns: u64::MAX, arena: arena.path().to_owned() };
    let mut processes = JoinSet::new();
    for _ in 0..8 {
        let mut process = Holder::start(site).await;
        let crowd = crowd.clone();
        processes.spawn(async move { process.crowd(crowd).await });
    }
    faults.await;
    for errors in processes.join_all().await {
        assert!(errors.is_empty(), "{errors:?}");
    }
}

async fn nothing_is_left(site: &dyn Site) {
    let left = site.leftovers().await;
    assert!(left.is_empty(), "{left:?}");
}

async fn pause() {
    sleep(&BootClock, Duration::from_secs(2)).await;
}

/// A leader is killed, another freezes, a follower is cut off from the others, and members come back.
#[test]
#[ignore = "needs ZooKeeper; load"]
fn zookeeper_a_crowd_is_served_through_faults() {
    prove(sites::zookeeper_trio(), &|site: &ZooKeeperTrio| -> Proof<'_> {
        Box::pin(async {
            let ensemble = &site.ensemble;
            let servers = site.ensemble.servers();

            let faults = async {
                pause().await;
                let leader = ensemble.leader().await;
                servers[leader].kill();
                pause().await;
                tokio::task::block_in_place(|| servers[leader].launch());
                pause().await;

                let leader = ensemble.leader().await;
                servers[leader].freeze();
                pause().await;
                servers[leader].thaw();
                pause().await;
                let follower = ensemble.follower().await;
                ensemble.cut_off(follower);
                pause().await;
                ensemble.reunite(follower);
            };

            a_crowd_is_served(site, 4, 14_000, faults).await;
            // The reunion breaks connections, which can start another election.
            assert!(ensemble.serves_within(Duration::from_secs(60)).await);
            nothing_is_left(site).await;
            Ok(())
        })
    });
}

/// One server is killed and comes back empty, again and again; another stands still for moments.
#[test]
#[ignore = "needs Redis"]
fn redlock_a_crowd_is_served_while_a_minority_comes_and_goes() {
    prove(sites::redlock(), &|site: &RedlockSite| -> Proof<'_> {
        Box::pin(async {
            let faults = async {
                let until = BootClock.now().after(ms(8_000));
                while BootClock.now() < until {
                    site.servers[3].kill();
                    site.servers[3].forget();
                    site.servers[4].freeze();
                    sleep(&BootClock, ms(300)).await;
                    site.servers[3].launch();
                    site.servers[4].thaw();
                    sleep(&BootClock, ms(300)).await;
                }
            };
            a_crowd_is_served(site, 3, 8_000, faults).await;
            Ok(())
        })
    });
}
