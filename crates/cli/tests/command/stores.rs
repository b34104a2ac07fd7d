//! What `fencepost` does alike on each store: every subcommand that people and scripts use, and the order of the queue.

use std::time::{Duration, Instant};

use fencepost_servers::{EtcdCluster, MysqlServer, PostgresServer, STORES, ZooKeeperServer};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::world::{STUBBORN, World, ends_within, look_for};

#[test]
#[ignore = "timed"]
fn on_a_directory() {
    every_subcommand_works(&World::new(), 3);
}

#[test]
#[ignore = "needs Redis"]
fn on_redis() {
    let (server, world) = World::on_redis(&[]);
    several_locks_are_all_held_or_none(&world, 1);
    every_subcommand_works(&World::on(format!("{}?fence=clock", server.url())), 3);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn on_postgres() {
    let server = PostgresServer::start();
    let world = World::on(server.url("postgres"));
    assert_eq!(world.finish(&["migrate"]).code, 0);
    every_subcommand_works(&world, 1);
    let granted = world.finish(&["acquire", "--no-keep", "lease"]).stdout;
    let with_sessions = World::on(format!("{}?mode=session", world.store));
    with_sessions.finish(&["renew", "lease", "--owner", granted.split(' ').next().unwrap()]).with_code(78);
}

#[test]
#[ignore = "needs etcd"]
fn on_etcd() {
    let cluster = EtcdCluster::start(1);
    every_subcommand_works(&World::on(cluster.url()), 1);
}

#[test]
#[ignore = "needs ZooKeeper"]
fn on_zookeeper() {
    let server = ZooKeeperServer::start();
    let world = World::on(server.url());
    every_subcommand_works(&world, 3);
    // The listing shows the session's timeout, not how much of it is left.
    let granted = world.finish(&["acquire", "--no-keep", "--ttl", "40s", "long"]).stdout;
    world.finish(&["renew", "long", "--owner", granted.split(' ').next().unwrap()]).with_code(78);
}

/// The server grants 12 s, and a healthy lease falls to half of that. Neither requested grace fits.
#[test]
#[ignore = "needs ZooKeeper"]
fn the_grace_fits_the_ttl_that_the_store_has_granted() {
    let server = ZooKeeperServer::start_with(&["maxSessionTimeout=12000".to_owned()]);
    let world = World::on(server.url());
    let run = |(ttl, grace)| world.run(&["--ttl", ttl, "--grace", grace], ttl, "sleep 7");
    for running in [("5m", "1m"), ("12s", "6s")].map(run) {
        running.ended().with_code(0);
    }
}

#[test]
#[ignore = "needs MariaDB"]
fn on_mysql() {
    let server = MysqlServer::start();
    every_subcommand_works(&World::on(server.url()), 3);
}

#[test]
#[ignore = "needs Deno KV"]
fn on_each_described_store() {
    // Two at a time, since this test starts late and would keep the run waiting.
    std::thread::scope(|scope| {
        for half in STORES.chunks(STORES.len().div_ceil(2)) {
            scope.spawn(move || {
                for store in half {
                    println!("on {}", store.title);
                    let server = (store.start)();
                    let secrets = tempfile::tempdir().unwrap();
                    every_subcommand_works(&World::on(with_secrets_in_files(&server.url(), secrets.path())), 3);
                }
            });
        }
    });
}

/// A command under a lock gets no URL that contains a secret.
fn with_secrets_in_files(url: &str, folder: &std::path::Path) -> String {
    let Some((base, options)) = url.split_once('?') else { return url.to_owned() };
    let options = options.split('&').map(|option| match option.split_once('=') {
        Some((name, secret)) if (name.contains("token") || name.contains("secret")) && !name.ends_with("_file") => {
            std::fs::write(folder.join(name), secret).unwrap();
            format!("{name}_file={}", folder.join(name).display())
        }
        _ => option.to_owned(),
    });
    format!("{base}?{}", options.collect::<Vec<_>>().join("&"))
}

#[test]
#[ignore = "needs Redis"]
fn the_guardian_keeps_the_lock_of_a_directory_in_each_step_of_a_move() {
    let (_server, redis) = World::on_redis(&[]);
    for option in ["moving_to", "moving_from"] {
        let directory = World::new();
        let moving = World::on(format!("{}?{option}={}", redis.store, directory.store));
        let mut first = moving.run(&["--grace", "1s"], option, STUBBORN);
        let next_command = look_for(&[first.line_pid(), first.line_pid()]);
        let next = directory.run(&[], option, &next_command);
        directory.await_waiters(option, 1);
        first.signal(Signal::KILL);
        assert_eq!(next.ended().stdout, "checked\n", "{option}");
    }
}

#[test]
#[ignore = "needs Redis"]
fn renew_does_not_pretend_to_extend_a_lease_during_a_move_to_a_directory() {
    let (_server, redis) = World::on_redis(&[]);
    let directory = World::new();
    let owner = redis.finish(&["acquire", "--no-keep", "a"]).stdout;
    let moving = World::on(format!("{}?moving_to={}", redis.store, directory.store));
    moving.finish(&["renew", "a", "--owner", owner.trim(), "--ttl", "1h"]).with_code(78);
}

#[test]
#[ignore = "needs MariaDB"]
fn a_command_gets_no_grace_when_its_lock_ended_with_the_session() {
    let server = MysqlServer::start();
    let world = World::on(format!("{}?mode=session", server.url()));
    let mut running = world.run(&["--grace", "5s"], "a", STUBBORN);
    let process = running.line_pid();
    running.signal(Signal::KILL);
    assert!(ends_within(process, Duration::from_millis(1500)), "on other stores, it has 2 s");
}

/// `grants` is the number of grants for three locks. It is 1 on a store that takes several locks in one step.
fn every_subcommand_works(world: &World, grants: u32) {
    assert_eq!(world.finish(&["ls", "--json"]).stdout, "[]\n");
    crate::jobs::runs_and_breaks_are_recorded(world);
    f4_the_queue_is_shown_and_served_in_its_order_under_rising_fences(world);
    f4_watch_reports_each_change_and_break_obeys_if_fence(world);
    readers_run_beside_each_other_and_never_beside_a_writer(world);
    permits_are_slots_that_nobody_else_has(world);
    several_locks_are_all_held_or_none(world, grants);
    observers_see_each_leader(world);
    o2_a_script_acquires_and_releases_by_the_owner_token(world);
    kill_9_ends_the_command_before_the_next_one_gets_the_lock(world);
    world.assert_logs_its_own_steps();
}

fn f4_the_queue_is_shown_and_served_in_its_order_under_rising_fences(world: &World) {
    let script = "echo $FENCEPOST_OWNER $FENCEPOST_FENCE; exec sleep 1000";
    let mut holder = world.run(&["--label", "job=nightly"], "a/b", script);
    let line = holder.line();
    let (owner, fence) = line.split_once(' ').unwrap();
    let mut last: u64 = fence.parse().unwrap();
    let mut waiters = Vec::new();
    for count in 1..=4 {
        waiters.push(world.run(&[], "a/b", "echo $FENCEPOST_FENCE"));
        world.await_waiters("a/b", count);
    }

    let pids: Vec<_> = waiters.iter().map(|waiter| waiter.pid().as_raw_pid()).collect();
    let list = world.finish(&["ls", "--json"]);
    let table = world.finish(&["who", "a/b"]);
    assert_eq!(table.stdout.lines().count(), 6, "a heading, the holder and four");
    for text in [&list.stdout, &list.stderr, &table.stdout, &table.stderr] {
        assert!(!text.contains(owner), "{text}");
    }

    let list: Value = serde_json::from_str(&list.stdout).unwrap();
    assert_eq!((list.as_array().unwrap().len(), &list[0]["name"]), (1, &"a/b".into()));
    for lock in [&list[0], &world.who("a/b")] {
        let shown: Vec<_> = lock["waiters"].as_array().unwrap().iter().map(|waiter| waiter["pid"].clone()).collect();
        assert_eq!(shown, pids);
        let shown = &lock["holders"][0];
        assert_eq!((&shown["pid"], &shown["fence"]), (&holder.pid().as_raw_pid().into(), &last.into()));
        assert!(shown["labels"]["job"] == "nightly" && shown["since_unix_ms"].is_u64(), "{shown}");
    }
    holder.signal(Signal::TERM);
    assert_eq!(holder.ended().code, 143);

    for waiter in waiters {
        let finished = waiter.ended();
        let next = finished.stdout.trim().parse().unwrap_or_else(|_| panic!("{}", finished.stderr));
        assert!(next > last, "first come, first served: {next} after {last}");
        last = next;
    }
    assert_eq!(world.finish(&["who", "a/b"]).stderr, "fencepost: a/b is free\n");
}

/// F4: breaking a lock does not lower its fence.
fn f4_watch_reports_each_change_and_break_obeys_if_fence(world: &World) {
    assert_eq!(world.finish(&["--json", "break", "w"]).ending()["outcome"], "not_held");
    let mut watching = world.start(&["watch", "--json", "w"]);
    let mut next = || -> (String, Value) {
        let change: Value = serde_json::from_str(&watching.line()).unwrap();
        (change["event"].as_str().unwrap().to_owned(), change["pid"].clone())
    };

    let script = "echo $FENCEPOST_FENCE; exec sleep 1000";
    let mut holder = world.run(&["--grace", "100ms"], "w", script);
    let fence = holder.line().parse::<u64>().unwrap();
    let pid = holder.pid().as_raw_pid();
    assert_eq!(next(), ("held".into(), pid.into()));

    let mut waiter = world.run(&[], "w", script);
    let waiters = waiter.pid().as_raw_pid();
    assert_eq!(next(), ("waiting".into(), waiters.into()));
    assert_eq!(world.finish(&["break", "w", "--if-fence", &(fence + 1).to_string()]).code, 75);
    assert_eq!(world.who("w")["holders"][0]["fence"], fence, "nothing was changed");
    let broken = world.finish(&["--json", "break", "w", "--if-fence", &fence.to_string()]);
    assert_eq!((broken.code, &broken.ending()["fence"]), (0, &fence.into()), "{}", broken.stderr);
    assert_eq!(holder.ended().code, 76, "its command was ended");

    let after: u64 = waiter.line().parse().unwrap();
    assert!(after > fence, "{after} after {fence}");
    assert_eq!(next(), ("freed".into(), pid.into()));
    assert_eq!(next(), ("left".into(), waiters.into()));
    assert_eq!(next(), ("held".into(), waiters.into()));
}

fn readers_run_beside_each_other_and_never_beside_a_writer(world: &World) {
    let readers = [world.hold(&["--shared"], "r"), world.hold(&["--shared"], "r")];
    let writer = world.run(&["--wait", "0s"], "r", "true").ended();
    assert!(writer.code == 75 && writer.stderr.contains("busy: r is held by"), "{}", writer.stderr);
    assert_eq!(world.who("r")["holders"][1]["mode"], "shared");
    assert!(world.finish(&["ls"]).stdout.contains("shared"), "the table says how it is held");
    let refused = world.run(&["--permits", "1", "--of", "3"], "r", "true").ended();
    assert!(refused.code == 78 && refused.stderr.contains("in use as a lock"), "{}", refused.stderr);
    drop(readers);
    assert_eq!(world.run(&["--wait", "20s"], "r", "true").ended().code, 0);
}

fn permits_are_slots_that_nobody_else_has(world: &World) {
    let mut two = world.run(&["--permits", "2", "--of", "3"], "s", "echo $FENCEPOST_SLOTS; exec sleep 1000");
    assert_eq!(two.line(), "0,1");
    let one = world.run(&["--permits", "1", "--of", "3"], "s", "echo $FENCEPOST_SLOTS").ended();
    assert_eq!(one.stdout, "2\n", "{}", one.stderr);
    let busy = world.run(&["--permits", "2", "--of", "3", "--wait", "0s"], "s", "true").ended();
    assert!(busy.code == 75 && busy.stderr.contains("too few of the 3 permits of s are free"), "{}", busy.stderr);
    for flags in [&["--permits", "1", "--of", "4", "--wait", "0s"][..], &["--wait", "0s"]] {
        let refused = world.run(flags, "s", "true").ended();
        let expected = "in use as a semaphore with 3 permits";
        assert!(refused.code == 78 && refused.stderr.contains(expected), "{}", refused.stderr);
    }
    let holder = &world.who("s")["holders"][0];
    let seen = (&holder["mode"], &holder["of"], &holder["slots"]);
    assert_eq!(seen, (&"permits".into(), &3.into(), &json!([0, 1])));
    assert!(world.finish(&["ls"]).stdout.contains("2 of 3: 0,1"));
    drop(two);
    assert_eq!(world.run(&["--wait", "20s"], "s", "true").ended().code, 0, "a lock again, once nobody uses it");
}

fn several_locks_are_all_held_or_none(world: &World, grants: u32) {
    let holder = world.hold(&["--grace", "100ms"], "b");
    for wait in ["0s", "1500ms"] {
        let refused = world.finish(&["run", "--wait", wait, "c", "b", "a", "--", "echo", "ran"]);
        assert_eq!((refused.code, refused.stdout.as_str()), (75, ""), "{}", refused.stderr);
        assert!(refused.stderr.contains("busy: b, one of a, b, c, is held by"), "{}", refused.stderr);
        // The free locks were released before `fencepost` ended.
        for name in ["a", "b", "c"] {
            let lock = world.who(name);
            let held = lock["holders"].as_array().unwrap().len();
            assert_eq!((held, &lock["waiters"]), (usize::from(name == "b"), &json!([])), "{wait}: {name}");
        }
    }
    drop(holder);
    let nested = r#"for lock in a b c; do $FENCEPOST run --wait 0s $lock -- true; echo $?; done
        echo "$FENCEPOST_OWNER" | sort -u | wc -l"#;
    let finished = world.finish(&["run", "--wait", "20s", "a", "b", "c", "--", "sh", "-c", nested]);
    assert_eq!(finished.stdout, format!("75\n75\n75\n{grants}\n"), "{}", finished.stderr);
}

fn observers_see_each_leader(world: &World) {
    let mut watching = world.start(&["observe", "--json", "scheduler"]);
    let mut next = || serde_json::from_str::<Value>(&watching.line()).unwrap()["leader"].take();
    assert_eq!(next(), Value::Null);

    let script = "echo $FENCEPOST_TERM; exec sleep 1000";
    let elect =
        |word| world.start(&["elect", "--word", word, "scheduler", "--label", "rack=7", "--", "sh", "-c", script]);
    let mut first = elect("10.0.0.5:8080");
    let term: u64 = first.line().parse().unwrap();
    let leader = next();
    assert_eq!((&leader["term"], &leader["pid"]), (&term.into(), &first.pid().as_raw_pid().into()), "{leader}");
    assert!(leader["word"] == "10.0.0.5:8080" && leader["labels"]["rack"] == "7", "{leader}");

    let mut second = elect("10.0.0.6:8080");
    world.await_waiters("scheduler", 1);
    first.signal(Signal::TERM);
    assert_eq!(first.ended().code, 143);
    let higher: u64 = second.line().parse().unwrap();
    assert!(higher > term, "{higher} after {term}");

    let mut leader = next();
    while leader == Value::Null {
        leader = next(); // nobody led between the two
    }
    assert_eq!((&leader["term"], &leader["word"]), (&higher.into(), &"10.0.0.6:8080".into()));
    drop(second);
    assert_eq!(next(), Value::Null);
}

/// O2: one line of a script takes the lock, and only a line with the owner token can release it.
fn o2_a_script_acquires_and_releases_by_the_owner_token(world: &World) {
    let caller = &format!("--for-pid={}", std::process::id());
    let acquire = |flags: &[&str]| -> Vec<Vec<String>> {
        let finished = world.finish(&[&["acquire", caller], flags].concat());
        assert_eq!(finished.code, 0, "{flags:?}: {}", finished.stderr);
        finished.stdout.lines().map(|line| line.split(' ').map(str::to_owned).collect()).collect()
    };
    let with = |subcommand: &str, name: &str, owner: &str| world.finish(&[subcommand, name, "--owner", owner]);
    // In ZooKeeper, only the process that took the lock can renew it, and the error says so.
    let renew = |name: &str, owner: &str| {
        with("renew", name, owner).with_code(if world.store.starts_with("zookeeper:") { 78 } else { 0 });
    };

    let stale = &acquire(&["x"])[0][0];
    assert_eq!(with("release", "x", stale).code, 0);
    for subcommand in ["check", "renew", "release"] {
        assert_eq!(with(subcommand, "x", stale).code, 76, "{subcommand}");
    }
    let alone = &acquire(&["x"])[0];
    assert_eq!(world.finish(&["run", "--wait", "0s", "x", "--", "true"]).code, 75);
    renew("x", &alone[0]);
    let checked = world.finish(&["--json", "check", "x", "--owner", &alone[0]]);
    assert_eq!((checked.code, checked.ending()["fence"].to_string()), (0, alone[1].clone()), "{}", checked.stderr);
    assert_eq!(with("release", "x", stale).code, 76);
    assert_eq!(with("check", "x", &alone[0]).code, 0, "nothing was changed");
    assert_eq!(with("release", "x", &alone[0]).code, 0);

    let readers = [&["--shared", "x"][..], &["--shared", "--wait", "5s", "x"]].map(acquire);
    assert_eq!(world.who("x")["holders"].as_array().map(Vec::len), Some(2));
    assert_eq!(world.finish(&["acquire", caller, "--wait", "0s", "x"]).code, 75);
    for reader in readers.iter().rev() {
        renew("x", &reader[0][0]);
        assert_eq!(with("check", "x", &reader[0][0]).code, 0);
        assert_eq!(with("release", "x", &reader[0][0]).code, 0);
    }
    assert_eq!(world.run(&["--wait", "20s"], "x", "true").ended().code, 0);

    let permits = acquire(&["--permits", "2", "--of", "3", "x"]);
    assert_eq!((permits.len(), permits[0].len(), &*permits[0][2]), (1, 3, "0,1"), "{permits:?}");
    let json = world.finish(&["--json", "acquire", caller, "--permits", "1", "--of", "3", "x"]);
    let other: Value = serde_json::from_str(&json.stdout).unwrap();
    assert_eq!(other["slots"], json!([2]));
    for owner in [&*permits[0][0], other["owner"].as_str().unwrap()] {
        assert_eq!(with("release", "x", owner).code, 0);
    }

    let several = acquire(&["z", "y"]);
    assert_eq!(several.len(), 2, "{several:?}");
    let busy = world.finish(&["acquire", caller, "--wait", "0s", "x", "y"]);
    assert!(busy.code == 75 && busy.stderr.contains("busy: y, one of x, y, is held by"), "{}", busy.stderr);
    assert_eq!(with("release", "y", &several[0][0]).code, 0);
    // Releasing the first lock releases all of them.
    assert_eq!(world.run(&["--wait", "40s"], "z", "true").ended().code, 0);
}

/// After `kill -9`, nobody gets a lock while the command runs, and every waiter gets it long before the lease would
/// end. flock and etcdctl leave the command running.
fn kill_9_ends_the_command_before_the_next_one_gets_the_lock(world: &World) {
    let permits = &["--permits", "2", "--of", "3"][..];
    for (flags, names, nexts_flags) in [
        (&[][..], &["k"][..], &[][..]),
        (permits, &["l"], permits),
        (&["--shared"], &["m"], &[]),
        (&[], &["n", "o"], &[]),
    ] {
        let terms = ["--ttl", "30s", "--grace", "200ms", "--"];
        let mut first = world.start(&[&["run"], flags, names, &terms, &["sh", "-c", STUBBORN]].concat());
        let check = look_for(&[first.line_pid(), first.line_pid()]);
        let start = |name| {
            let next = world.run(nexts_flags, name, &check);
            world.await_waiters(name, 1);
            next
        };
        let nexts: Vec<_> = names.iter().copied().map(start).collect();
        first.signal(Signal::KILL);

        let killed = Instant::now();
        for next in nexts {
            let finished = next.ended();
            assert_eq!((finished.code, finished.stdout.as_str()), (0, "checked\n"), "{names:?}: {}", finished.stderr);
        }
        assert!(killed.elapsed() < Duration::from_secs(15), "{names:?} were free after {:?}", killed.elapsed());
        first.ended();
    }
}
