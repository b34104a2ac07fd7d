//! Every work gives plausible figures on every store. These tests set no limits for speed.

#![allow(clippy::unwrap_used)] // a test that cannot set itself up has failed

use std::time::Duration;

use fencepost::{Locks, url::StoreUrl};
use fencepost_bench::{Outcome, Plan, Report, Way, Work};
use fencepost_servers::{EtcdCluster, PostgresServer, RedisServer, ZooKeeperServer, set_up};

fn small(url: impl Into<String>) -> Plan {
    let total = Duration::from_millis(600);
    Plan { total, tasks: vec![1, 4], waiters: vec![1, 5], leases: 50, ..Plan::new(url) }
}

async fn measured(plan: &Plan) -> Report {
    let mut heard = Vec::new();
    let report = fencepost_bench::run(plan, &mut |what, over| heard.push((what.to_owned(), over))).await.unwrap();
    assert!(heard.is_sorted_by_key(|report| report.1), "{heard:?}");
    assert_eq!(heard.last().map(|last| last.1), Some(1.0));
    let works: Vec<_> = report.outcomes.iter().map(|outcome| (outcome.work, outcome.size)).collect();
    let tasks = Work::Tasks;
    let over = Work::HandOver;
    assert_eq!(works, [(Work::Leases, 50), (Work::Alone, 1), (tasks, 1), (tasks, 4), (over, 1), (over, 5)]);
    report.outcomes.iter().for_each(plausible);
    report
}

fn plausible(outcome: &Outcome) {
    let latencies = outcome.latency.into_iter().chain(outcome.against.iter().map(|against| against.latency));
    for latency in latencies {
        assert!(latency.samples > 0 && latency.p50_us > 0.0 && latency.p50_us <= latency.p99_us, "{outcome:?}");
    }
    assert_eq!(outcome.latency.is_some(), outcome.work != Work::Leases, "{outcome:?}");
    assert!(outcome.against.iter().all(|against| against.ratio > 0.0 && against.ratio.is_finite()), "{outcome:?}");
    assert!(outcome.figures.iter().all(|figure| figure.value >= 0.0 && figure.value.is_finite()), "{outcome:?}");
}

fn figure(report: &Report, name: &str) -> f64 {
    let mut all = report.outcomes.iter().flat_map(|outcome| &outcome.figures);
    all.find(|figure| figure.name == name).unwrap_or_else(|| panic!("{name}: {report:?}")).value
}

#[tokio::test]
async fn a_store_without_a_baseline_says_so() {
    let report = measured(&small("memory:bench")).await;
    assert!(report.outcomes.iter().all(|outcome| outcome.against.is_empty()));
    assert!(report.to_string().contains("no baseline"));
    assert!(!report.to_string().contains("The ratio is"), "{report}");
    assert_eq!(figure(&report, "leases lost"), 0.0);
}

#[tokio::test]
async fn a_directory_is_measured_next_to_its_system_calls_and_left_clean() {
    let directory = tempfile::tempdir().unwrap();
    let report = measured(&small(format!("file:{}", directory.path().display()))).await;
    let with_baseline = report.outcomes.iter().filter(|outcome| outcome.work != Work::Leases);
    let baselines = |work| if work == Work::HandOver { 2 } else { 1 };
    assert!(with_baseline.into_iter().all(|outcome| outcome.against.len() == baselines(outcome.work)), "{report:?}");
    assert!(report.to_string().contains("the store has no server"));
    for meaning in
        ["alone      Fencepost's p50 divided", "tasks      the row's rate divided", "handover   Fencepost's p50"]
    {
        assert_eq!(report.to_string().matches(meaning).count(), 1, "{report}");
    }
    assert!(!report.to_string().contains("goal") && !report.to_string().contains(['≤', '≥']), "{report}");
    assert!(report.outcomes.iter().flat_map(|outcome| &outcome.against).any(|against| against.goal.is_some()));
    let left: Vec<_> = directory.path().read_dir().unwrap().collect();
    assert!(left.is_empty(), "{left:?}");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn redis_is_measured_next_to_its_commands_and_left_clean() {
    let server: RedisServer = set_up::REDIS.start_as(&[]);
    let report = measured(&small(server.url())).await;
    assert_eq!(report.outcomes[1].against.len(), 2, "the connection, and the blocking socket below it");
    assert!(figure(&report, "script calls per hand-over") >= 2.0, "the release and the confirmation");
    assert!(figure(&report, "renewals") >= 50.0);
    assert!(figure(&report, "commands sent per 100 renewals") < 100.0, "many leases share a command");
    let locks = Locks::open(&server.url()).await.unwrap();
    assert!(locks.store().inspect(None).await.unwrap().is_empty(), "no lock of ours stays");
}

/// A hand-over takes two round trips, from sending the release to the reply that confirms the next holder.
#[tokio::test]
#[ignore = "needs Redis"]
async fn a_distance_delays_fencepost_and_the_baseline_alike() {
    let server: RedisServer = set_up::REDIS.start_as(&[]);
    let distance = Duration::from_millis(10);
    let plan = Plan { only: vec![Work::HandOver], distance: Some(distance), ..small(server.url()) };
    let report = fencepost_bench::run(&plan, &mut |_, _| {}).await.unwrap();
    assert_eq!(report.store, StoreUrl::parse(&server.url()).unwrap().to_string(), "told as it was given");
    for outcome in &report.outcomes {
        assert!(outcome.against[0].latency.p50_us >= 10_000.0, "{outcome:?}");
        assert!(outcome.latency.unwrap().p50_us >= 20_000.0, "{outcome:?}");
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn followed_masters_are_measured_next_to_their_commands_and_left_clean() {
    for set_up in [&set_up::SENTINEL, &set_up::CLUSTER] {
        let servers = set_up.start(&[]);
        let url = servers.store_url();
        let report = measured(&small(&url)).await;
        assert_eq!(report.outcomes[1].against.len(), 1, "{url}");
        assert!(figure(&report, "script calls per hand-over") >= 2.0, "{url}: the release and the confirmation");
        assert_eq!(figure(&report, "leases lost"), 0.0, "{url}");
        let locks = Locks::open(&url).await.unwrap();
        assert!(locks.store().inspect(None).await.unwrap().is_empty(), "no lock of ours stays");
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_redlock_is_measured_next_to_the_same_commands_to_all_and_left_clean() {
    let servers = set_up::REDLOCK.start(&[]);
    let url = servers.store_url();
    let report = measured(&small(&url)).await;
    assert_eq!(report.outcomes[1].against.len(), 1);
    assert!(figure(&report, "script calls per hand-over") >= 10.0, "a release and a confirmation at each server");
    assert_eq!(figure(&report, "leases lost"), 0.0);
    let locks = Locks::open(&url).await.unwrap();
    assert!(locks.store().inspect(None).await.unwrap().is_empty(), "no lock of ours stays");
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn etcd_is_measured_next_to_its_requests_and_left_clean() {
    let cluster: EtcdCluster = set_up::ETCD.start_as(&[]);
    let report = measured(&small(cluster.url())).await;
    assert_eq!(report.outcomes[1].against.len(), 2, "bare, and with the conditions of a lock");
    assert_eq!(report.outcomes[4].against.len(), 2, "a round trip, and a confirmed hand-over");
    let commits = figure(&report, "commits per hand-over");
    assert!((1.0..2.0).contains(&commits), "the release, and now and then a session: {commits}");
    assert!(figure(&report, "renewals") >= 50.0);
    assert!(figure(&report, "commands sent per 100 renewals") < 100.0, "many leases share a request");
    assert_eq!(cluster.etcdctl(&["get", "--prefix", "", "--keys-only"]), "", "no key of ours stays");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgres_is_measured_next_to_its_statements_and_left_clean() {
    let server: PostgresServer = set_up::POSTGRES.start_as(&["shared_preload_libraries=pg_stat_statements"]);
    let url = server.url("postgres");
    fencepost_postgres::migrate_url(fencepost::url::StoreUrl::parse(&url).unwrap()).await.unwrap();
    let report = measured(&small(&url)).await;
    assert_eq!(report.outcomes[1].against.len(), 2, "bare, and with the conditions of a lock");
    assert_eq!(report.outcomes[4].against.len(), 2, "a round trip, and a confirmed hand-over");
    assert!(figure(&report, "renewals") >= 50.0);
    assert_eq!(figure(&report, "leases lost"), 0.0);
    assert!(report.to_string().contains("no extension pg_stat_statements"), "{report}");
    server.sql("postgres", "CREATE EXTENSION pg_stat_statements");
    let counted = measured(&small(&url)).await;
    assert!(figure(&counted, "statements per hand-over") >= 2.0, "a release and a confirmation: {counted}");
    assert!(!counted.to_string().contains("counted: "), "{counted}");
    let held = "SELECT count(*) FROM fencepost.locks WHERE owner IS NOT NULL";
    assert_eq!(server.value("postgres", held), "0", "no lock of ours stays");
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn zookeeper_is_measured_next_to_its_requests_and_left_clean() {
    let server: ZooKeeperServer = set_up::ZOOKEEPER.start_as(&[]);
    // Two heartbeats must fit into a TTL, and a Java server that was just started answers slowly. So it gets some work
    // first, and the leases live longer in a longer run.
    let locks = Locks::open(&server.url()).await.unwrap().for_efficiency();
    for number in 0..200 {
        let attempt = locks.lock(format!("warm-up-{number}")).attempt().await.unwrap();
        _ = attempt.acquired().unwrap().release().await.unwrap();
    }
    locks.close().await; // its heartbeats would be counted
    let report = measured(&Plan { total: Duration::from_secs(5), ..small(server.url()) }).await;
    assert_eq!(report.outcomes[1].against.len(), 2, "the bare requests, and kazoo's lock");
    let transactions = figure(&report, "transactions per hand-over");
    assert!((1.0..4.0).contains(&transactions), "the release, and now and then a heartbeat: {transactions}");
    assert!(figure(&report, "renewals") >= 50.0);
    let locks = Locks::open(&server.url()).await.unwrap();
    assert!(locks.store().inspect(None).await.unwrap().is_empty(), "no lock of ours stays");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn primitives_and_crowds_are_measured_where_the_store_has_them() {
    let server: RedisServer = set_up::REDIS.start_as(&[]);
    let directory = tempfile::tempdir().unwrap();
    for url in [server.url(), format!("file:{}", directory.path().display())] {
        let only = vec![Work::Primitives, Work::Crowds];
        let plan = Plan { only, crowd: 120, ..small(url) };
        let report = fencepost_bench::run(&plan, &mut |_, _| {}).await.unwrap();
        for name in ["a reader", "one of 100 permits", "a writer that becomes a reader", "three locks at once"] {
            assert!(figure(&report, &format!("{name}, times a plain lock")) > 0.0);
        }
        assert!(figure(&report, "a reader comes in beside the others, each") > 0.0);
        assert!(figure(&report, "a permit of 100 goes to the next who waits, each") > 0.0);
    }
}

#[tokio::test]
async fn the_form_for_programs_is_stable() {
    let plan = Plan { only: vec![Work::Alone], ..small("memory:form") };
    let report = fencepost_bench::run(&plan, &mut |_, _| {}).await.unwrap();
    let json = serde_json::to_value(&report).unwrap();
    assert_eq!((&json["schema"], &json["store"]), (&1.into(), &"memory:form".into()));
    let keys = |value: &serde_json::Value| value.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    assert_eq!(keys(&json), ["cores", "outcomes", "schema", "store"]);
    let outcome = &json["outcomes"][0];
    assert_eq!(keys(outcome), ["against", "figures", "latency", "notes", "per_second", "size", "work"]);
    assert_eq!(keys(&outcome["latency"]), ["p50_us", "p99_us", "samples"]);
    assert_eq!(outcome["work"], "alone");
}

/// The runtime has one thread, so it polls each woken waiter soon.
#[tokio::test]
#[ignore = "needs Redis"]
async fn no_later_task_overtakes_a_waiter() {
    let server: RedisServer = set_up::REDIS.start_as(&[]);
    let directory = tempfile::tempdir().unwrap();
    for url in [server.url(), format!("file:{}", directory.path().display())] {
        let plan = Plan { only: vec![Work::Fairness], ..small(url) };
        let report = fencepost_bench::run(&plan, &mut |_, _| {}).await.unwrap();
        assert!(figure(&report, "of them had waited") > 0.0, "{report}");
        assert!(figure(&report, "the most for one who waited") <= 2.0, "{report}");
    }
}

/// The check of the balances must find the losses of the bare commands, and no others.
#[tokio::test]
#[ignore = "needs Redis, PostgreSQL"]
async fn transfers_are_measured_with_a_lock_and_without_and_lose_nothing() {
    // Three connections for each worker, and a few more.
    let redis: RedisServer = set_up::REDIS.start_as(&[]);
    let postgres: PostgresServer =
        set_up::POSTGRES.start_as(&["max_connections=40", "shared_preload_libraries=pg_stat_statements"]);
    postgres.sql("postgres", "CREATE EXTENSION pg_stat_statements");
    let beside = postgres.url("postgres");
    fencepost_postgres::migrate_url(StoreUrl::parse(&beside).unwrap()).await.unwrap();
    let only = vec![Work::Transfers];
    let plan = Plan {
        only,
        total: Duration::from_millis(200),
        beside: vec![beside],
        workers: vec![1, 8],
        accounts: vec![2],
        ..Plan::new(redis.url())
    };
    let report = fencepost_bench::run(&plan, &mut |_, _| {}).await.unwrap();
    for outcome in &report.outcomes {
        assert_eq!(outcome.transfers.len(), 10, "{report}");
        for transfer in &outcome.transfers {
            assert!(transfer.per_second > 0.0 && transfer.by_lock > 0.0, "{report}");
            assert!(transfer.lost == 0 || transfer.way == Way::Bare, "{report}");
        }
        let is_short = outcome.transfers.iter().any(|transfer| transfer.latency.samples < 1_000);
        assert_eq!(outcome.notes.iter().any(|note| note.contains("measure longer")), is_short, "{report}");
    }
    // The lock and `FOR UPDATE` protect the same work: one read of both rows, and the same write.
    let calls = |statement: &str| -> u64 {
        let count = format!("SELECT sum(calls) FROM pg_stat_statements WHERE query LIKE '{statement}'");
        postgres.value("postgres", &count).parse().unwrap()
    };
    let reads_under_lock = calls("SELECT name = % IN ($1, $2)") - calls("UPDATE % CASE % FOR UPDATE)");
    let reads_for_update = calls("SELECT name = % FOR UPDATE");
    assert!(reads_under_lock > 0 && reads_for_update > 0);
    assert_eq!(calls("UPDATE % CASE % IN ($1, $2)"), reads_under_lock + reads_for_update);
    assert!(report.to_string().contains("transfers  the row's rate divided by that of the Fencepost lock"), "{report}");
    for bare in report.outcomes[1].transfers.iter().filter(|transfer| transfer.way == Way::Bare) {
        assert_ne!(bare.lost, 0, "eight who keep nobody away from two accounts lose transfers: {report}");
    }
    assert_eq!(postgres.value("postgres", "SELECT count(*) FROM pg_tables WHERE tablename LIKE 'bench%'"), "0");
    let left = redis.command(&["KEYS", "bench/*"]);
    assert!(matches!(&left, fencepost_servers::Reply::List(keys) if keys.is_empty()), "{left:?}");

    let page = fencepost_bench::page(&serde_json::to_string(&report).unwrap()).unwrap();
    assert!(
        page.table.contains("| PostgreSQL | one statement |") && page.table.contains("**wrong**"),
        "{}",
        page.table
    );
    assert!(page.picture.starts_with("<svg") && page.picture.contains("prefers-color-scheme:dark"), "{}", page.picture);

    let elsewhere = Plan { only: vec![Work::Transfers], ..small("memory:transfers") };
    let refused = fencepost_bench::run(&elsewhere, &mut |_, _| {}).await.unwrap_err().to_string();
    assert!(refused.contains("measured on redis: and postgres:"), "{refused}");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn work_that_counts_no_commands_needs_no_permission_to_count_them() {
    let server: RedisServer = set_up::REDIS.start_as(&[]);
    server.command(&["ACL", "SETUSER", "default", "-info"]);
    let plan = Plan { only: vec![Work::Alone], total: Duration::from_secs(1), ..Plan::new(server.url()) };
    let report = fencepost_bench::run(&plan, &mut |_, _| {}).await.unwrap();
    assert_eq!(report.outcomes.len(), 1, "{report}");
}
