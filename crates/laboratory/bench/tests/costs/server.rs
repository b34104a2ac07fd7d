//! What free locks cost a durable store: flushes, and the statements that its server runs.
//!
//! Only the flushes that a client waits for count. Those of checkpoints come by the clock, so a slow machine has more.

use std::{env, process, process::Command, thread};

use fencepost::Locks;
use fencepost_servers::{EtcdCluster, MysqlServer, PostgresServer, RedisServer, ZooKeeperServer, eventually, set_up};
use futures_util::future::join_all;

use crate::{
    ONE_AT_A_TIME, counters::SystemCalls, is_within, least, migrate, patient, per_operation, runtime, take_and_release,
};

/// Flushes and statements. Only Redis and the SQL servers have statements; those in scripts and functions count too.
type Cost = [u64; 2];

/// The limits for one store.
struct Limits {
    take_and_release: Cost,
    /// The total for eight free locks that are taken at the same time. If the client sends no batches, the load decides
    /// which requests share a flush, so the limit allows one for each.
    eight_tasks: Cost,
}

#[test]
#[ignore = "needs Redis, strace"]
fn redis_works_no_more() {
    let server: RedisServer = set_up::REDIS.start_as(&["--appendfsync", "always"]);
    let flushes = SystemCalls::flushes_of(server.pid().unwrap());
    let commands = || {
        let stats = server.cli(&["INFO", "stats"]);
        stats.lines().find_map(|line| line.strip_prefix("total_commands_processed:")).unwrap().parse().unwrap()
    };
    let limits = Limits { take_and_release: [2, 5], eight_tasks: [2, 26] };
    check(&patient(&server.url()), limits, || [flushes.count(), commands()]);
}

#[test]
#[ignore = "needs PostgreSQL, strace"]
fn postgres_works_no_more() {
    let settings = ["fsync=on", "shared_preload_libraries=pg_stat_statements", "pg_stat_statements.track=all"];
    let server: PostgresServer = set_up::POSTGRES.start_as(&settings);
    let url = server.url("postgres");
    migrate(&url);
    server.sql("postgres", "CREATE EXTENSION pg_stat_statements");
    // The background writers already run, so only new connections are traced.
    let flushes = SystemCalls::flushes_of(server.pid().unwrap());
    let statements = || server.value("postgres", "SELECT sum(calls) FROM pg_stat_statements(false)").parse().unwrap();
    let limits = Limits { take_and_release: [2, 4], eight_tasks: [2, 10] };
    check(&patient(&url), limits, || [flushes.count(), statements()]);
}

/// InnoDB does not flush a log in `/dev/shm`, so this test counts the flushes of the binary log: one for each group of
/// commits.
#[test]
#[ignore = "needs MariaDB"]
fn mariadb_works_no_more() {
    let server: MysqlServer = set_up::MARIADB.start_as(&["log_bin=binlog", "binlog_format=ROW", "sync_binlog=1"]);
    let limits = Limits { take_and_release: [2, 2], eight_tasks: [16, 16] };
    check(&patient(&server.url()), limits, || {
        let rows = server.sql("SHOW GLOBAL STATUS WHERE Variable_name IN ('Binlog_group_commits', 'Questions')");
        [0, 1].map(|row| rows[row].split_once('\t').unwrap().1.parse().unwrap())
    });
}

#[test]
#[ignore = "needs etcd"]
fn etcd_works_no_more() {
    let server: EtcdCluster = set_up::ETCD.start_as(&[]);
    let flushes = || read_metric(|| server.metric(0, "etcd_disk_wal_fsync_duration_seconds_count"));
    let limits = Limits { take_and_release: [2, 0], eight_tasks: [2, 0] };
    check(&patient(&server.url()), limits, || [flushes(), 0]);
}

#[test]
#[ignore = "needs ZooKeeper"]
fn zookeeper_works_no_more() {
    let server: ZooKeeperServer = set_up::ZOOKEEPER.start_as(&["forceSync=yes"]);
    let flushes = || read_metric(|| server.figure("zk_cnt_fsynctime"));
    let limits = Limits { take_and_release: [2, 0], eight_tasks: [16, 0] };
    check(&patient(&server.url()), limits, || [flushes(), 0]);
}

/// Any thread of the client can flush. So this test traces a whole process, in which no other test runs.
#[test]
#[ignore = "needs strace"]
fn a_directory_works_no_more() {
    const ALONE: &str = "FENCEPOST_TEST_ALONE";
    if env::var_os(ALONE).is_none() {
        let mut this_test = Command::new(env::current_exe().unwrap());
        this_test.args(["--ignored", "--exact", thread::current().name().unwrap()]).env(ALONE, "yes");
        let report = String::from_utf8(this_test.output().unwrap().stdout).unwrap();
        return assert!(report.contains("ok. 1 passed"), "{report}");
    }
    let directory = tempfile::tempdir().unwrap();
    let flushes = SystemCalls::flushes_of(process::id());
    let limits = Limits { take_and_release: [0, 0], eight_tasks: [0, 0] };
    check(&format!("file:{}", directory.path().display()), limits, || [flushes.count(), 0]);
}

fn check(url: &str, limits: Limits, totals: impl Fn() -> Cost) {
    let _turn = ONE_AT_A_TIME.lock();
    let [flushes_at_first, _] = totals();
    let runtime = runtime();
    let locks = runtime.block_on(Locks::open(url)).unwrap().for_efficiency();
    let mut excesses = Vec::new();
    for (tasks, limit) in [(1, limits.take_and_release), (8, limits.eight_tasks)] {
        let names: Vec<_> = (0..tasks).map(|number| format!("costs/{number}")).collect();
        let cost = least(2..=50, limit, || {
            let before = totals();
            runtime.block_on(join_all(names.iter().map(|name| take_and_release(&locks, name))));
            per_operation(before, totals())
        });
        if !is_within(cost, limit) {
            excesses.push(format!("{tasks} at once: {cost:?} is more than {limit:?}"));
        }
    }

    runtime.block_on(locks.close());
    assert!(excesses.is_empty(), "{excesses:#?}");
    // A directory flushes too, when it reserves its first fences.
    assert!(totals()[0] > flushes_at_first, "the counter of flushes does not work");
}

/// Repeats the request, since a busy server may answer too late.
fn read_metric(read: impl Fn() -> Option<f64>) -> u64 {
    let mut value = None;
    eventually(|| {
        value = read();
        value.is_some()
    });
    value.unwrap() as u64
}
