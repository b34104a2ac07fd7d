//! What locks cost the client in figures that other load on the machine does not change: round trips, bytes sent,
//! allocations, system calls and memory. [`server`] counts flushes and statements, and [`instructions`] the server's
//! instructions. [`growth`] compares two sizes. A test fails when a count rises. If it falls, lower the limit.
//!
//! Load makes an operation last longer, so more heartbeats and timers fall into it. So a test takes the least of
//! several rounds, and goes on with more rounds while a count is above its limit. Load can also lower a count: requests
//! of several tasks share a round trip if the server answers late. So set the limits on an idle machine.

#![allow(clippy::unwrap_used)] // a test that cannot set itself up has failed

mod callgrind;
mod counters;
mod growth;
mod instructions;
mod server;
mod valgrind;

use std::{
    assert_matches,
    net::SocketAddr,
    ops::RangeInclusive,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use allocation_counter::measure;
use fencepost::{
    Acquired, Efficiency, LockName, Locks, Ttl,
    claim::{Claim, Claimant, Claimed, Holding, Patience},
    lock::Owner,
    url::StoreUrl,
};
use fencepost_servers::{EtcdCluster, MysqlServer, PostgresServer, RedisServer, ZooKeeperServer, set_up};
use futures_util::future::join_all;
use tokio::runtime::{Builder, Runtime};

use crate::counters::{Counter, SystemCalls};

/// Operations in one round.
const TIMES: u64 = 9;
/// A TTL that needs no renewal during a test.
const LONG: Duration = Duration::from_secs(600);
/// Hash maps of so many entries are as full as those of 100,000.
const LEASES: usize = 781;

/// The clients of a process share one list of claims. Beside another test, a test would pay for that one's entries.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// Round trips, bytes sent, allocations and system calls.
type Cost = [u64; 4];

/// The limits for one store. Some bytes are to spare, since the names of hosts and users differ in length.
struct Limits {
    take_and_release: Cost,
    /// The total for eight free locks that are taken at the same time.
    eight_tasks: Cost,
    /// One turn among three contenders: joining the queue, the hand-over and the release.
    hand_over: Cost,
    /// `None` if leases do not expire.
    hundred_renewals: Option<Cost>,
    /// The bytes of memory for one lease, with about 5 % to spare: load decides how far buffers grow.
    lease: u64,
}

#[test]
#[ignore = "needs Redis, strace"]
fn redis_costs_no_more() {
    let server: RedisServer = set_up::REDIS.start_as(&[]);
    let limits = Limits {
        take_and_release: [2, 720, 35, 3],
        eight_tasks: [2, 4200, 160, 13],
        hand_over: [3, 1150, 98, 8],
        hundred_renewals: Some([1, 9500, 536, 1]),
        lease: 344,
    };
    check_server(&server.url(), server.address(), limits);
}

#[test]
#[ignore = "needs PostgreSQL, strace"]
fn postgres_costs_no_more() {
    let server: PostgresServer = set_up::POSTGRES.start_as(&[]);
    let url = server.url("postgres");
    migrate(&url);
    let limits = Limits {
        take_and_release: [2, 480, 33, 3],
        eight_tasks: [2, 3200, 153, 13],
        hand_over: [4, 850, 92, 10],
        hundred_renewals: Some([1, 5800, 136, 1]),
        lease: 469,
    };
    check_server(&url, server.address(), limits);
}

/// Only one free lock counts: the load decides how many connections several tasks open, and when a waiter polls.
#[test]
#[ignore = "needs MariaDB, strace"]
fn mariadb_costs_no_more() {
    let server: MysqlServer = set_up::MARIADB.start_as(&[]);
    let limit = [2, 2500, 68, 3]; // each character of the host's name adds 8 bytes
    let _turn = ONE_AT_A_TIME.lock();
    let counter = Counter::default();
    // From version 11.4 on, MariaDB offers TLS by default, which has its own costs.
    let url = patient(&counter.url(&server.url(), server.address())) + "&sslmode=disable";
    let runtime = runtime();
    let locks = runtime.block_on(Locks::open(&url)).unwrap().for_efficiency();
    let calls = SystemCalls::of_this_thread();
    let round = || runtime.block_on(take_and_release(&locks, "costs/free"));
    let cost = least(3..=200, limit, || cost(&counter, &calls, &round));
    runtime.block_on(locks.close());
    assert!(is_within(cost, limit), "take and release: {cost:?} is more than {limit:?}");
}

#[test]
#[ignore = "needs etcd, strace"]
fn etcd_costs_no_more() {
    let server: EtcdCluster = set_up::ETCD.start_as(&[]);
    let limits = Limits {
        take_and_release: [2, 820, 106, 9],
        eight_tasks: [4, 6200, 560, 20],
        hand_over: [6, 1700, 254, 16],
        hundred_renewals: Some([1, 8700, 795, 5]),
        lease: 654,
    };
    check_server(&server.url(), server.address(0), limits);
}

#[test]
#[ignore = "needs ZooKeeper, strace"]
fn zookeeper_costs_no_more() {
    let server: ZooKeeperServer = set_up::ZOOKEEPER.start_as(&[]);
    let limits = Limits {
        take_and_release: [2, 520, 36, 4],
        eight_tasks: [8, 4200, 290, 20],
        hand_over: [3, 800, 94, 8],
        hundred_renewals: Some([1, 40, 20, 1]),
        lease: 654,
    };
    check_server(&server.url(), server.address(), limits);
}

#[test]
#[ignore = "needs strace"]
fn a_directory_costs_no_more() {
    // A lease keeps its path, so the path must not depend on `TMPDIR`.
    let directory = tempfile::tempdir_in("/tmp").unwrap();
    let limits = Limits {
        take_and_release: [0, 0, 11, 6],
        eight_tasks: [0, 0, 88, 48],
        hand_over: [0, 0, 114, 82],
        hundred_renewals: None,
        lease: 574,
    };
    check(&format!("file:{}", directory.path().display()), &Counter::default(), limits);
}

fn check_server(url: &str, server: SocketAddr, limits: Limits) {
    let counter = Counter::default();
    check(&patient(&counter.url(url, server)), &counter, limits);
}

/// Adds timeouts that a busy machine does not reach.
fn patient(url: &str) -> String {
    let separator = if url.contains('?') { '&' } else { '?' };
    format!("{url}{separator}timeout=60s&connect_timeout=60s")
}

fn migrate(url: &str) {
    runtime().block_on(fencepost_postgres::migrate_url(StoreUrl::parse(url).unwrap())).unwrap();
}

fn check(url: &str, counter: &Counter, limits: Limits) {
    let _turn = ONE_AT_A_TIME.lock();
    let runtime = runtime();
    let locks = runtime.block_on(Locks::open(url)).unwrap().for_efficiency();
    let store = locks.store().capabilities().store;
    let calls = SystemCalls::of_this_thread();
    let mut excesses = Vec::new();
    let mut check = |what: &str, limit: Cost, work: &dyn Fn()| {
        let cost = least(3..=200, limit, || cost(counter, &calls, work));
        println!("{store}, {what}: {cost:?}");
        if !is_within(cost, limit) {
            excesses.push(format!("{what}: {cost:?} is more than {limit:?}"));
        }
    };

    check("take and release", limits.take_and_release, &|| runtime.block_on(take_and_release(&locks, "costs/free")));
    let eight: Vec<_> = (0..8).map(|number| format!("costs/{number}")).collect();
    check("eight tasks", limits.eight_tasks, &|| {
        runtime.block_on(join_all(eight.iter().map(|name| take_and_release(&locks, name))));
    });

    check("hand-over", limits.hand_over, &|| runtime.block_on(hand_over(&locks)));
    if let Some(limit) = limits.hundred_renewals {
        let claims = runtime.block_on(claims(&locks));
        check("100 renewals", limit, &|| {
            for _ in 0..TIMES {
                assert!(runtime.block_on(locks.store().renew(&claims)).iter().all(Result::is_ok));
            }
        });
    }

    drop(calls);
    runtime.block_on(locks.close());
    let [lease] = least(1..=10, [limits.lease], || [memory_of_a_lease(&runtime, url)]);
    println!("{store}, a lease: {lease} bytes");
    assert!(excesses.is_empty(), "{excesses:#?}");
    assert!(lease <= limits.lease, "a lease needs more memory: {lease} bytes");
}

/// The cost of one operation of a round.
fn cost(counter: &Counter, calls: &SystemCalls, round: &dyn Fn()) -> Cost {
    let now =
        |allocations| [counter.round_trips.load(Relaxed), counter.bytes.load(Relaxed), allocations, calls.count()];
    let before = now(0);
    per_operation(before, now(measure(round).count_total))
}

/// Divides what a round has added to each count by the number of its operations, and rounds the result.
fn per_operation<const N: usize>(before: [u64; N], after: [u64; N]) -> [u64; N] {
    std::array::from_fn(|place| (after[place] - before[place] + TIMES / 2) / TIMES)
}

/// The least of each count in several rounds.
fn least<const N: usize>(
    rounds: RangeInclusive<usize>,
    limit: [u64; N],
    mut round: impl FnMut() -> [u64; N],
) -> [u64; N] {
    let mut least = [u64::MAX; N];
    for done in 1..=*rounds.end() {
        let counts = round();
        println!("    round {done}: {counts:?}");
        least.iter_mut().zip(counts).for_each(|(least, count)| *least = count.min(*least));
        if rounds.contains(&done) && is_within(least, limit) {
            break;
        }
    }
    least
}

fn is_within<const N: usize>(counts: [u64; N], limit: [u64; N]) -> bool {
    counts.into_iter().zip(limit).all(|(count, limit)| count <= limit)
}

/// What a new client needs for twice as many leases, divided by the added ones. It takes the first half all at once and
/// the second half slowly, so its buffers do not grow any more.
fn memory_of_a_lease(runtime: &Runtime, url: &str) -> u64 {
    let locks = runtime.block_on(Locks::open(url)).unwrap().for_efficiency();
    let take = async |number| locks.lock(format!("costs/held/{number}")).ttl(LONG).attempt().await.unwrap();
    // The client goes on in the background after it has taken a lock: it watches what it holds.
    let pause = |ms| runtime.block_on(async { tokio::time::sleep(Duration::from_millis(ms)).await });
    // In a directory each lease needs an open file, and the usual limit is 1,024.
    let half = if url.starts_with("file:") { LEASES / 4 } else { LEASES };
    let mut leases = runtime.block_on(join_all((0..half).map(take)));
    leases.reserve(half);
    pause(600);

    let added = measure(|| {
        for number in half..2 * half {
            leases.push(runtime.block_on(take(number)));
            pause(1);
        }
        pause(400);
    });
    runtime.block_on(join_all(leases.into_iter().map(async |lease| lease.acquired().unwrap().release().await)));
    runtime.block_on(locks.close());
    u64::try_from(added.bytes_current).map_or(u64::MAX, |bytes| bytes / half as u64)
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

async fn take_and_release(locks: &Locks<Efficiency>, name: &str) {
    for _ in 0..TIMES {
        let Acquired(mut lease) = locks.lock(name).attempt().await.unwrap() else { panic!("it is free") };
        _ = lease.release().await.unwrap();
    }
}

/// Three tasks take turns at one lock.
async fn hand_over(locks: &Locks<Efficiency>) {
    let turns = AtomicU64::new(0);
    let take_turns = |_| async {
        while turns.fetch_add(1, Relaxed) < TIMES {
            let Acquired(mut lease) = locks.lock("costs/wanted").attempt().await.unwrap() else { panic!("no limit") };
            tokio::task::yield_now().await; // in a directory, nothing else lets the others come
            _ = lease.release().await.unwrap();
        }
    };
    join_all((0..3).map(take_turns)).await;
}

async fn claims(locks: &Locks<Efficiency>) -> Vec<Arc<Claim>> {
    let claimant = Arc::new(Claimant::here());
    let mut claims = Vec::new();
    for number in 0..100 {
        let holding =
            Holding::exclusive(LockName::new(format!("costs/renewed/{number}")).unwrap(), Owner::random().unwrap());
        let claim = Claim { holding, ttl: Ttl::new(LONG).unwrap(), claimant: claimant.clone() };
        let claimed = locks.store().claim(&claim, Patience::Once).await.unwrap();
        assert_matches!(claimed, Claimed::Granted(_));
        claims.push(Arc::new(claim));
    }
    claims
}
