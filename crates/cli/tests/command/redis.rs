//! On a Redis server of Debian's package `redis-server`, for what only a store that expires can show.

use std::time::Duration;

use fencepost_servers::RedisServer;
use rustix::process::{Pid, Signal};

use crate::world::{LONG, STUBBORN, World, ends_within, eventually, is_alive, look_for};

/// The process that renews is stopped. The guardian ends the command before another client can hold the lock or lead.
#[test]
#[ignore = "needs Redis"]
fn a_stopped_holders_command_is_dead_before_the_next_one_holds() {
    let (_server, world) = World::on_redis(&[]);
    // Without a subreaper, only the command's own group is sure to end in time.
    let script = if cfg!(fencepost_portable) { STUBBORN.trim_start_matches("setsid") } else { STUBBORN };
    for way in [&["run", "b"][..], &["run", "a", "b"], &["elect", "--once", "b"]] {
        let terms = ["--ttl", "2s", "--grace", "300ms", "--", "sh", "-c", script];
        let mut first = world.start(&[way, &terms].concat());
        let processes = [first.line_pid(), first.line_pid()];
        first.signal(Signal::STOP);
        let next = world.run(&["--wait", "20s"], "b", &look_for(&processes)).ended();
        assert_eq!((next.code, next.stdout.as_str()), (0, "checked\n"), "{way:?}: {}", next.stderr);
        first.signal(Signal::CONT);
        assert_eq!(first.ended().code, 76, "{way:?}");
    }
}

/// An administrator deletes the record, as in <https://github.com/samcook/RedLock.net/issues/93>.
#[test]
#[ignore = "needs Redis"]
fn a_deleted_record_ends_the_command() {
    let (server, world) = World::on_redis(&[]);
    let mut running = world.run(&["--json", "--ttl", "3s", "--grace", "500ms"], "a", STUBBORN);
    let grandchild = running.line_pid();
    let child = running.line_pid();
    server.command(&["FLUSHALL"]);
    assert!(ends_within(child, LONG) && ends_within(grandchild, LONG));
    let finished = running.ended();
    assert_eq!((finished.code, &finished.ending()["outcome"]), (76, &"lost".into()), "{}", finished.stderr);
}

#[test]
#[ignore = "needs Redis"]
fn a_loss_that_only_the_release_finds_is_reported() {
    let (server, world) = World::on_redis(&[]);
    let mut first = world.run(&["--ttl", "10m"], "a", "echo $$; exec sleep 1000");
    let command = first.line_pid();
    server.command(&["FLUSHALL"]);
    let _second = world.hold(&[], "a");
    rustix::process::kill_process(command, Signal::TERM).unwrap();
    let stderr = first.ended().stderr;
    assert!(stderr.contains("both may have worked at the same time"), "{stderr}");
}

#[test]
#[ignore = "needs Redis"]
fn a_late_release_after_a_command_that_ended_in_time_reports_no_overlap() {
    let (_server, world) = World::on_redis(&[]);
    let mut first = world.run(&["--ttl", "4s"], "a", "echo $$; exec sleep 1000");
    let command = first.line_pid();
    first.signal(Signal::STOP);
    rustix::process::kill_process(command, Signal::TERM).unwrap();
    let _second = world.hold(&[], "a");
    first.signal(Signal::CONT);
    let stderr = first.ended().with_code(143).stderr;
    assert!(!stderr.contains("both may have worked"), "{stderr}");
}

/// A pause between the grant and the start of the command lasts longer than the lease.
#[test]
#[ignore = "needs Redis"]
fn a_lease_that_ended_meanwhile_starts_nothing() {
    let (_server, world) = World::on_redis(&[]);
    for on_lost in ["term", "ignore"] {
        let first = world.hold(&["--ttl", "1s"], "a");
        let second = world.run(&["--ttl", "1s", "--on-lost", on_lost], "a", "echo ran");
        world.await_waiters("a", 1);
        let guardian = second.guardian();
        rustix::process::kill_process(guardian, Signal::STOP).unwrap();
        drop(first);
        eventually(|| world.who("a")["holders"][0]["pid"] == second.pid().as_raw_pid());
        second.signal(Signal::STOP);
        eventually(|| world.who("a")["holders"].as_array().unwrap().is_empty());
        rustix::process::kill_process(guardian, Signal::CONT).unwrap();
        second.signal(Signal::CONT);
        let finished = second.ended();
        assert_eq!((finished.code, finished.stdout.as_str()), (76, ""), "{on_lost}: {}", finished.stderr);
        assert!(finished.stderr.contains("before fencepost could start the command"), "{}", finished.stderr);
    }
}

/// Otherwise its requests would pile up, until the channel drops the newest deadlines.
#[test]
#[ignore = "needs Redis"]
fn a_stopped_guardian_is_continued_at_the_next_renewal() {
    let (_server, world) = World::on_redis(&[]);
    let mut running = world.run(&["--ttl", "6s", "--grace", "100ms"], "a", "echo $$; sleep 1");
    let child = running.line_pid();
    std::thread::sleep(Duration::from_millis(300)); // until the guardian has reported the start
    rustix::process::kill_process(running.guardian(), Signal::STOP).unwrap();
    eventually(|| rustix::process::test_kill_process(child).is_err());
    running.ended().with_code(0);
}

#[test]
#[ignore = "needs Redis"]
fn a_lease_is_renewed_for_as_long_as_the_command_runs() {
    let (_server, world) = World::on_redis(&[]);
    world.run(&["--ttl", "600ms", "--grace", "100ms"], "a", "sleep 2; exit 4").ended().with_code(4);
}

#[test]
#[ignore = "needs Redis"]
fn a_server_that_dies_ends_the_command_before_the_lease_ends() {
    let (server, world) = World::on_redis(&[]);
    let mut running = world.run(&["--ttl", "3s", "--grace", "500ms"], "a", "echo $$; exec sleep 1000");
    let child = running.line_pid();
    server.kill();
    assert!(ends_within(child, Duration::from_secs(5)));
    assert_eq!(running.ended().code, 76);
}

#[test]
#[ignore = "needs Redis"]
fn kill_9_of_fencepost_and_its_guardian_leaves_the_rest_to_the_lease() {
    let (_server, world) = World::on_redis(&[]);
    let mut running = world.run(&["--ttl", "20s", "--grace", "300ms"], "a", "echo $$; exec sleep 1000");
    let child = running.line_pid();
    let guardian = running.guardian();
    rustix::process::kill_process(guardian, Signal::STOP).unwrap();
    running.signal(Signal::KILL);
    rustix::process::kill_process(guardian, Signal::KILL).unwrap();
    assert!(ends_within(child, Duration::from_secs(5)));
    running.ended();
    assert_eq!(world.finish(&["run", "--wait", "0s", "a", "--", "true"]).code, 75, "nobody released it");
}

#[test]
#[ignore = "needs Redis"]
fn fenced_is_refused_with_the_reason_and_the_stores_that_can() {
    let (_server, world) = World::on_redis(&[]);
    let refused = world.finish(&["run", "--fenced", "a", "--", "true"]);
    assert_eq!((refused.code, refused.stderr.lines().count()), (78, 1), "{}", refused.stderr);
    let advice = "add `?fence=clock` to the URL; alternatively, these stores issue fences by default: ";
    assert!(refused.stderr.contains(advice) && refused.stderr.contains("file:"), "{}", refused.stderr);
    assert!(!refused.stderr.contains("memory:"), "that store excludes no other process: {}", refused.stderr);
    assert!(!refused.stderr.contains("postgres://"), "it lists no whole URLs: {}", refused.stderr);
    let plain = world.run(&[], "a", "echo ${FENCEPOST_FENCE-none}").ended();
    assert_eq!((plain.code, plain.stdout.as_str()), (0, "none\n"));
}

#[test]
#[ignore = "needs Redis"]
fn a_wrong_password_is_permission_refused_and_never_shown() {
    let (server, unnamed) = World::on_redis(&["--requirepass", "right"]);
    let with = |password| World::on(format!("redis://:{password}@{}", server.address()));
    for world in [with("hunter2"), unnamed] {
        let refused = world.finish(&["run", "--wait", "2s", "a", "--", "true"]);
        assert_eq!((refused.code, refused.stderr.lines().count()), (77, 1), "{}", refused.stderr);
        assert!(!refused.stderr.contains("hunter2"), "{}", refused.stderr);
    }
    assert_eq!(with("right").finish(&["run", "a", "--", "true"]).code, 0);
}

/// A job that used another store than its own would find every lock free.
#[test]
#[ignore = "needs Redis"]
fn a_url_with_a_password_reaches_no_command_and_a_fencepost_in_it_refuses_instead_of_looking_elsewhere() {
    let (server, _) = World::on_redis(&["--requirepass", "hunter2"]);
    let script = "env; $FENCEPOST run --wait 0s b -- echo in; echo code $?; $FENCEPOST check a; echo code $?";
    let secret = World::on(format!("redis://:hunter2@{}", server.address()));
    let finished = secret.run(&[], "a", script).ended();
    assert!(!finished.stdout.contains("hunter2") && !finished.stderr.contains("hunter2"), "{}", finished.stdout);
    assert!(
        finished.stdout.ends_with("\ncode 78\ncode 78\n") && !finished.stdout.contains("in\ncode"),
        "{} {}",
        finished.stdout,
        finished.stderr
    );
    assert!(finished.stderr.contains("password_file"), "{}", finished.stderr);

    let file = secret.directory.path().join("password");
    std::fs::write(&file, "hunter2\n").unwrap();
    let named = World::on(format!("{}?password_file={}", server.url(), file.display()));
    let finished = named.run(&[], "a", script).ended();
    assert!(finished.stdout.ends_with("in\ncode 0\ncode 0\n"), "{} {}", finished.stdout, finished.stderr);
}

#[test]
#[ignore = "needs Redis"]
fn t1_renew_does_not_shorten_a_lease_behind_the_back_of_its_holder() {
    let (_server, world) = World::on_redis(&[]);
    let left = |name| world.who(name)["holders"][0]["expires_in_ms"].as_u64().unwrap();
    let inside =
        "$FENCEPOST run inner -- $FENCEPOST once innermost -- $FENCEPOST renew a --ttl 1m --owner $FENCEPOST_OWNER";
    let script = format!("$FENCEPOST renew a --ttl 1m && {inside}; echo $?; exec sleep 1000");
    let mut running = world.run(&["--ttl", "10m"], "a", &script);
    assert_eq!(running.line(), "0");
    assert!(left("a") > 60_000);

    let pid = std::process::id().to_string();
    let owner = world.finish(&["acquire", "--for-pid", &pid, "--ttl", "10m", "renewed"]).stdout;
    for (ttl, note) in [("1m", "the lease still ends in"), ("1h", "can reset it to its own TTL")] {
        let stderr = world.finish(&["renew", "renewed", "--owner", owner.trim_end(), "--ttl", ttl]).with_code(0).stderr;
        assert!(stderr.contains(note), "{stderr}");
        assert!(left("renewed") > 60_000);
    }
    world.finish(&["release", "renewed", "--owner", owner.trim_end()]).with_code(0);

    let owner = world.finish(&["acquire", "--no-keep", "--ttl", "10m", "b"]).stdout;
    let shown = format!("{} {}", world.who("b"), world.finish(&["who", "b"]).stdout);
    assert!(!shown.contains("fencepost.renewal"), "{shown}");
    for (flags, is_shorter) in [(&[][..], false), (&["--ttl", "1h"], false), (&["--ttl", "1m"], true)] {
        let renewed = world.finish(&[&["renew", "b", "--owner", owner.trim_end()], flags].concat()).with_code(0);
        assert!(!renewed.stderr.contains("the lease"), "{}", renewed.stderr);
        assert_eq!(left("b") <= 60_000, is_shorter, "{flags:?}");
    }
}

#[test]
#[ignore = "needs Redis"]
fn c1_without_a_renewer_a_signal_leaves_none_of_several_locks_held() {
    let (_server, world) = World::on_redis(&[]);
    let _holder = world.hold(&[], "b");
    let waiter = world.start(&["acquire", "--no-keep", "--ttl", "1h", "a", "b"]);
    world.await_waiters("b", 1);
    waiter.signal(Signal::TERM);
    waiter.ended().with_code(143);
    assert_eq!(world.finish(&["who", "a"]).stderr, "fencepost: a is free\n");
}

#[test]
#[ignore = "needs Redis"]
fn without_a_renewer_a_lock_lasts_for_its_ttl_unless_renewed() {
    let (_server, world) = World::on_redis(&[]);
    let finished = world.finish(&["acquire", "--no-keep", "--ttl", "1500ms", "a"]).with_code(0);
    let owner = finished.stdout.trim_end();
    assert_eq!(owner.len(), 40, "an owner token and no fence");
    assert_eq!(world.finish(&["renew", "a", "--owner", owner, "--ttl", "3s"]).code, 0);
    assert_eq!(world.finish(&["check", "a", "--owner", owner]).code, 0);
    assert!(world.who("a")["holders"][0]["expires_in_ms"].as_u64().unwrap() > 1500);
    assert_eq!(world.finish(&["run", "--wait", "20s", "a", "--", "true"]).code, 0);
    assert_eq!(world.finish(&["renew", "a", "--owner", owner]).code, 76);
}

#[test]
#[ignore = "needs Redis"]
fn the_guardian_learns_of_every_renewal_and_of_a_broken_lock() {
    let (_server, world) = World::on_redis(&[]);
    let mut running = world.run(&["--ttl", "1s", "--grace", "200ms"], "a", "echo $$; exec sleep 1000");
    let child = running.line_pid();
    assert!(!ends_within(child, Duration::from_secs(3)) && is_alive(child));
    assert_eq!(world.finish(&["break", "a"]).code, 0);
    assert_eq!(running.ended().code, 76);
}

/// The store is unreachable for longer than a lease lasts. `elect` ends the command, and leads again when the store is
/// back.
#[test]
#[ignore = "needs Redis"]
fn a_candidate_outlasts_an_unreachable_store() {
    let (server, world) = World::on_redis(&[]);
    let lead = ["elect", "--ttl", "1s", "--grace", "200ms", "scheduler", "--", "sh", "-c"];
    let mut candidate = world.start(&[&lead[..], &["echo $$ $FENCEPOST_TERM; exec sleep 1000"]].concat());
    let mut next = || {
        let line = candidate.line();
        let (pid, term) = line.split_once(' ').unwrap();
        (Pid::from_raw(pid.parse().unwrap()).unwrap(), term.parse::<u64>().unwrap())
    };
    let (command, term) = next();
    server.freeze();
    assert!(ends_within(command, LONG));
    server.thaw();
    let (command, higher) = next();
    assert!(is_alive(command) && higher > term, "{term} {higher}");
}

/// Users who run jobs from cron never pass `-v`, so they must get warnings without it.
#[test]
#[ignore = "needs Redis"]
fn warnings_are_logged_by_default_and_steps_on_request() {
    let (_server, world) = World::on_redis(&[]);
    let run = ["--namespace", "'quoted'", "run", "a", "--", "true"];
    let warned = world.finish(&run);
    assert_eq!((warned.code, warned.stderr.lines().count()), (0, 1), "{}", warned.stderr);
    assert!(warned.stderr.contains("has quotes"), "{}", warned.stderr);
    assert_eq!(world.finish(&[&["-q"], &run[..]].concat()).stderr, "");
    assert_eq!(world.finish(&["--namespace", "'quoted'", "--json", "ls"]).stderr, "");
    world.assert_logs_its_own_steps();
}

#[test]
#[ignore = "needs Redis"]
fn the_guardian_releases_for_a_fencepost_that_is_killed_after_its_command() {
    let (_server, world) = World::on_redis(&[]);
    let mut running = world.run(&["--ttl", "60s"], "a", "echo $$; exec sleep 1000");
    let child = running.line_pid();
    running.signal(Signal::STOP);
    rustix::process::kill_process(child, Signal::KILL).unwrap();
    eventually(|| rustix::process::test_kill_process(child).is_err());
    running.signal(Signal::KILL);
    assert_eq!(world.finish(&["run", "--wait", "10s", "a", "--", "true"]).code, 0);
}

#[test]
#[ignore = "needs Redis"]
fn a_kill_does_not_shorten_min_hold() {
    let (_server, world) = World::on_redis(&[]);
    for (lock, script) in [("ended", "echo $$"), ("running", "echo $$; exec sleep 1000")] {
        let mut running = world.run(&["--ttl", "60s", "--min-hold", "60s"], lock, script);
        running.line();
        let guardian = running.guardian();
        std::thread::sleep(Duration::from_secs(1)); // until fencepost has noticed the end of the first command
        running.signal(Signal::KILL);
        assert!(ends_within(guardian, Duration::from_secs(10)));
        assert_eq!(world.finish(&["run", "--wait", "0s", lock, "--", "true"]).code, 75, "{lock}");
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_guardian_that_somebody_has_stopped_ends_the_command_all_the_same() {
    let (_server, world) = World::on_redis(&[]);
    for (flags, then) in [(&["--max-hold", "2s"][..], "who"), (&[], "break")] {
        let mut running = world.run(flags, "a", "echo $$; exec sleep 1000");
        let child = running.line_pid();
        std::thread::sleep(Duration::from_millis(200)); // until the guardian has reported the start
        rustix::process::kill_process(running.guardian(), Signal::STOP).unwrap();
        assert_eq!(world.finish(&[then, "a"]).code, 0);
        assert!(ends_within(child, Duration::from_secs(15)), "{then}");
        assert_eq!(running.ended().code, 76);
    }
}

#[test]
#[ignore = "needs openssl, Redis"]
fn c4_unreadable_ca_certificates_are_no_outage() {
    let files = fencepost_servers::Certificates::make(&[], "client");
    let port = crate::world::nobodys_address().0.port();
    let cert = files.at("server.pem");
    let key = files.at("server.key");
    let tls = format!("--tls-port {port} --tls-cert-file {cert} --tls-key-file {key} --tls-auth-clients no");
    let _server = World::on_redis(&tls.split(' ').collect::<Vec<_>>());
    let world = World::on(format!("rediss://127.0.0.1:{port}?ca={}", files.at("ca.pem")));
    let list = |world: World| {
        crate::world::finish(world.command(&["ls"]).env("SSL_CERT_FILE", "/nowhere.pem").env_remove("SSL_CERT_DIR"))
    };
    list(world).with_code(0);
    let finished = list(World::on(format!("rediss://127.0.0.1:{port}"))).with_code(78);
    assert!(
        finished.stderr.contains("/nowhere.pem") && finished.stderr.contains("SSL_CERT_FILE"),
        "{}",
        finished.stderr
    );
}

/// The replica has lost its master, which may have given the lock to another client.
#[test]
#[ignore = "needs Redis"]
fn check_trusts_no_replica() {
    let (server, world) = World::on_redis(&[]);
    let acquired = world.finish(&["acquire", "--no-keep", "--ttl", "5m", "a"]).with_code(0).stdout;
    let owner = acquired.split_whitespace().next().unwrap();
    world.finish(&["check", "a", "--owner", owner]).with_code(0);
    let (master, _reserved) = crate::world::nobodys_address();
    server.cli(&["REPLICAOF", "127.0.0.1", &master.port().to_string()]);
    for subcommand in ["check", "renew"] {
        let refused = world.finish(&[subcommand, "a", "--owner", owner]).with_code(78);
        assert!(refused.stderr.contains("read-only replica"), "{}", refused.stderr);
    }
    assert_eq!(world.who("a")["holders"].as_array().unwrap().len(), 1, "people may still look");
}

#[test]
#[ignore = "needs Redis"]
fn renew_restores_a_lock_at_a_server_of_redlock_that_has_lost_it() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let hosts = servers.each_ref().map(|server| server.address().to_string()).join(",");
    let world = World::on(format!("redlock://{hosts}?node_timeout=1s&restart_guard=0"));
    let acquired = world.finish(&["acquire", "--no-keep", "--ttl", "20s", "a"]).with_code(0).stdout;
    let owner = acquired.split_whitespace().next().unwrap();
    servers[2].cli(&["FLUSHALL"]);
    world.finish(&["renew", "a", "--owner", owner, "--ttl", "20s"]).with_code(0);
    servers[0].kill();
    world.finish(&["check", "a", "--owner", owner]).with_code(0);
}
