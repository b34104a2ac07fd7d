//! Servers that stop answering for a while: what the wait timeout bounds, and what happens to a lock meanwhile.

use std::{
    thread,
    time::{Duration, Instant},
};

use fencepost_servers::{ClusterSet, EtcdCluster, PostgresServer, RedisServer, SentinelSet, ZooKeeperServer};
use rustix::process::Signal;

use crate::world::{Finished, World, ends_within, eventually};

/// The margin after the wait timeout. It is far less than the seconds that a release may take without a limit.
const SLACK: Duration = Duration::from_millis(1500);

#[test]
#[ignore = "needs Redis"]
fn redis_is_waited_for_no_longer_than_asked_and_gets_its_locks_back_late() {
    let server = RedisServer::start();
    waits_as_long_as_asked(&World::on(server.url()), &|| server.freeze(), &|| server.thaw());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn postgres_is_waited_for_no_longer_than_asked_and_gets_its_locks_back_late() {
    let server = PostgresServer::start();
    let world = World::on(server.url("postgres"));
    assert_eq!(world.finish(&["migrate"]).code, 0);
    waits_as_long_as_asked(&world, &|| server.freeze(), &|| server.thaw());
}

#[test]
#[ignore = "needs etcd"]
fn etcd_is_waited_for_no_longer_than_asked_and_gets_its_locks_back_late() {
    let cluster = EtcdCluster::start(1);
    waits_as_long_as_asked(&World::on(cluster.url()), &|| cluster.pause(0), &|| cluster.resume(0));
}

#[test]
#[ignore = "needs ZooKeeper"]
fn zookeeper_is_waited_for_no_longer_than_asked_and_gets_its_locks_back_late() {
    let server = ZooKeeperServer::start();
    waits_as_long_as_asked(&World::on(server.url()), &|| server.freeze(), &|| server.thaw());
}

#[test]
#[ignore = "needs Redis"]
fn redlock_is_waited_for_no_longer_than_asked() {
    let servers = [0; 3].map(|_| RedisServer::start());
    let hosts = servers.each_ref().map(|server| server.address().to_string()).join(",");
    waits_for_several(&World::on(format!("redlock://{hosts}?restart_guard=0")), &servers.iter().collect::<Vec<_>>());
}

#[test]
#[ignore = "needs Redis"]
fn sentinel_is_waited_for_no_longer_than_asked() {
    let set = SentinelSet::start();
    let servers: Vec<_> = set.servers().iter().chain(set.sentinels()).collect();
    waits_for_several(&World::on(set.url()), &servers);
}

#[test]
#[ignore = "needs Redis"]
fn a_cluster_is_waited_for_no_longer_than_asked() {
    let set = ClusterSet::start();
    waits_for_several(&World::on(set.url()), &set.nodes().iter().collect::<Vec<_>>());
}

/// The move lasts for longer than one try of a release, and scripts are refused meanwhile.
#[test]
#[ignore = "needs Redis"]
fn a_lock_is_released_although_its_slot_was_being_moved() {
    let set = ClusterSet::start();
    let world = World::on(format!("{}?timeout=300ms", set.url()));
    let holder = world.hold(&["--ttl", "1m"], "a");
    let slot = set.slot_of("a");
    let from = set.master_of(slot).address();
    let to = set.masters().find(|master| master.address() != from).unwrap();
    set.begin_moving(slot, to);
    holder.signal(Signal::TERM);
    assert!(!ends_within(holder.pid(), Duration::from_secs(1)), "{}", holder.ended().stderr);
    set.move_keys(slot, to);
    set.finish_moving(slot, to);
    assert_eq!(holder.ended().stderr, "");
    let next = world.run(&["--wait", "2s"], "a", "echo ran").ended();
    assert_eq!((next.code, next.stdout.as_str()), (0, "ran\n"), "{}", next.stderr);
}

/// All servers freeze at once: while one client waits, and before another starts.
fn waits_for_several(world: &World, servers: &[&RedisServer]) {
    let _holder = world.hold(&[], "a");
    let began = Instant::now();
    let waiter = world.run(&["--wait", "3s"], "a", "echo ran");
    world.await_waiters("a", 1);
    let thaw = || servers.iter().for_each(|server| server.thaw());
    let outage = Outage::begin(&|| servers.iter().for_each(|server| server.freeze()), &thaw);
    assert_ended(&waiter.ended(), began, Duration::from_secs(3));
    let began = Instant::now();
    assert_ended(&world.finish(&["run", "b", "--wait", "1s", "--", "true"]), began, Duration::from_secs(1));
    drop(outage);
}

/// A pause that always ends with the test, because a stopped server cannot be shut down.
struct Outage<'a>(&'a (dyn Fn() + Sync));

impl<'a> Outage<'a> {
    fn begin(pause: &dyn Fn(), resume: &'a (dyn Fn() + Sync)) -> Self {
        pause();
        Self(resume)
    }
}

impl Drop for Outage<'_> {
    fn drop(&mut self) {
        (self.0)();
    }
}

fn waits_as_long_as_asked(world: &World, pause: &dyn Fn(), resume: &(dyn Fn() + Sync)) {
    names_who_holds_it_now(world);
    let go = world.directory.path().join("go");
    let script = format!("echo held; until [ -e {} ]; do sleep 0.02; done; exit 7", go.display());
    let mut holder = world.run(&[], "a", "echo held; exec sleep 1000");
    let mut late = world.run(&[], "late", &script);
    assert_eq!((holder.line(), late.line()), ("held".to_owned(), "held".to_owned()));

    let began = Instant::now();
    let waiter = world.run(&["--wait", "3s"], "a", "echo ran");
    world.await_waiters("a", 1);
    let outage = Outage::begin(pause, resume);
    assert_ended(&waiter.ended(), began, Duration::from_secs(3));

    for subcommand in [
        "run --once-per 1h b --wait 1s -- true",
        "once c --wait 1s -- true",
        "elect d --wait 1s -- true",
        "acquire e --no-keep --wait 1s",
    ] {
        let began = Instant::now();
        let finished = world.finish(&subcommand.split(' ').collect::<Vec<_>>());
        assert_ended(&finished, began, Duration::from_secs(1));
    }
    drop(outage);
    eventually(|| world.finish(&["who", "a"]).code == 0);

    // The command ends while the store is unreachable. Its lock is released as soon as the store is back.
    let outage = Outage::begin(pause, resume);
    std::fs::write(go, "").unwrap();

    let finished = thread::scope(|scope| {
        scope.spawn(move || {
            thread::sleep(Duration::from_millis(2500)); // the length of the outage
            drop(outage);
        });
        late.ended()
    });
    assert_eq!((finished.code, finished.stderr.as_str()), (7, ""));
    let next = world.run(&["--wait", "2s"], "late", "echo ran").ended();
    assert_eq!((next.code, next.stdout.as_str()), (0, "ran\n"), "{}", next.stderr);
}

/// The message must name the current holder, because an operator looks for that process.
fn names_who_holds_it_now(world: &World) {
    let hold = |who: &str| world.run(&["--label", who], "told", "echo held; exec sleep 1000");
    let mut first = hold("who=first");
    assert_eq!(first.line(), "held");
    let mut second = hold("who=second");
    world.await_waiters("told", 1);
    let waiter = world.run(&["--wait", "4s"], "told", "echo ran");
    world.await_waiters("told", 2);
    drop(first);
    assert_eq!(second.line(), "held");
    let busy = waiter.ended();
    assert!(busy.code == 75 && busy.stderr.contains("who=second since"), "{}", busy.stderr);
}

fn assert_ended(finished: &Finished, began: Instant, limit: Duration) {
    let took = began.elapsed();
    assert!([69, 75].contains(&finished.code) && finished.stdout.is_empty(), "{}", finished.stderr);
    assert!(took < limit + SLACK, "{took:?} in place of {limit:?}: {}", finished.stderr);
}

#[test]
#[ignore = "needs Redis"]
fn a_server_that_restarts_is_waited_for_and_takes_a_scripts_lock_back() {
    let server = RedisServer::start();
    let world = World::on(server.url());
    let owner = world.finish(&["acquire", "a", "--no-keep", "--ttl", "1m"]).stdout;
    for subcommand in
        [&["release", "a", "--owner", owner.trim()][..], &["run", "--wait", "20s", "a", "--", "echo", "ran"]]
    {
        server.kill();
        let running = world.start(subcommand);
        assert!(!ends_within(running.pid(), Duration::from_millis(500)), "{}", running.ended().stderr);
        server.launch();
        let finished = running.ended();
        assert_eq!(finished.code, 0, "{subcommand:?}: {}", finished.stderr);
    }
}
