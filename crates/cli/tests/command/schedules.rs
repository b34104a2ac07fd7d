//! Once for each tick of a schedule, for cron on many hosts.

use fencepost::clock::{BootClock, instant, wall_unix_ms};
use rustix::process::Signal;

use crate::world::{Running, World, eventually, finish, is_alive};

/// A daily schedule whose ticks are half a day away, and its latest tick.
pub(crate) fn daily() -> (String, String) {
    let earlier = instant(wall_unix_ms(&BootClock) - 12 * 3_600_000);
    (format!("0 {} * * *", &earlier[11..13]), format!("{}:00:00Z", &earlier[..13]))
}

#[test]
fn of_many_hosts_one_runs_the_tick_and_the_others_leave_silently_meanwhile() {
    let world = World::new();
    let (schedule, tick) = daily();
    let flags = ["--schedule", &schedule, "--time-zone", "UTC", "--allowed-delay", "1d"];
    let mut first = world.run(&flags, "a", "echo $FENCEPOST_TICK $FENCEPOST_ATTEMPT; exec sleep 1000");
    assert_eq!(first.line(), format!("{tick} 1"));
    let others: Vec<_> = (0..3).map(|_| world.run(&flags, "a", "echo ran")).collect();
    for other in others.into_iter().map(Running::ended) {
        assert_eq!((other.code, other.stdout.as_str(), other.stderr.as_str()), (75, "", ""));
    }
    first.signal(Signal::TERM);
    first.ended();
    let asked = world.run(&[&flags[..], &["--json"]].concat(), "a", "echo ran").ended().with_code(75);
    assert_eq!(asked.ending()["outcome"], "not_due");
    assert!(asked.stderr.contains(&format!("the tick {tick} has failed on ")), "{}", asked.stderr);
}

#[test]
#[ignore = "needs Redis"]
fn waiting_hosts_take_over_after_a_crash_and_a_failure_until_one_succeeds() {
    let (_server, redis) = World::on_redis(&[]);
    let (schedule, _) = daily();
    let flags = ["--schedule", &schedule, "--time-zone=UTC", "--attempts=5", "--retry-pause=50ms", "--grace=100ms"];
    for world in [World::new(), redis] {
        let mut first = world.run(&flags, "a", "echo ready; exec sleep 1000");
        assert_eq!(first.line(), "ready");
        let hosts = [1, 2, 3].map(|place| {
            let host = world.run(&flags, "a", "echo $FENCEPOST_ATTEMPT; test $FENCEPOST_ATTEMPT = 3");
            world.await_waiters("a", place);
            host
        });
        first.signal(Signal::KILL);
        let ends = hosts.map(Running::ended).map(|host| (host.code, host.stdout));
        assert_eq!(ends, [(1, "2\n".into()), (0, "3\n".into()), (75, String::new())], "on {}", world.store);
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_host_that_is_paused_beyond_its_ttl_in_the_retry_pause_queues_again() {
    let (_server, world) = World::on_redis(&[]);
    let (schedule, _) = daily();
    let flags = ["--schedule", &schedule, "--time-zone=UTC", "--attempts=2", "--retry-pause=5s", "--ttl=3s"];
    world.run(&flags, "a", "false").ended().with_code(1);
    let host = world.run(&flags, "a", "echo $FENCEPOST_ATTEMPT");
    // On a very slow machine, the host may be done before the test sees it hold the lock.
    eventually(|| world.who("a")["holders"][0].is_object() || !is_alive(host.pid()));
    host.signal(Signal::STOP);
    world.await_free("a");
    host.signal(Signal::CONT);
    assert_eq!(host.ended().with_code(0).stdout, "2\n");
}

#[test]
fn a_tick_before_a_change_of_the_schedule_does_not_count_as_lost() {
    let world = World::new();
    for (schedule, output) in [("* * * * *", "ran\n"), (&daily().0, "")] {
        let flags = ["--schedule", schedule, "--time-zone=UTC", "--allowed-delay=1d", "--busy-code=0"];
        assert_eq!(world.run(&flags, "a", "echo ran").ended().with_code(0).stdout, output);
    }
}

#[test]
fn forget_job_during_a_run_does_not_repeat_the_tick() {
    let world = World::new();
    let (schedule, _) = daily();
    let flags = ["--schedule", &schedule, "--time-zone=UTC"];
    let mut first = world.run(&flags, "a", "echo ready; exec sleep 1000");
    assert_eq!(first.line(), "ready");
    world.finish(&["forget-job", "a"]).with_code(0);
    first.signal(Signal::TERM);
    first.ended();
    assert_eq!(world.run(&flags, "a", "echo ran").ended().with_code(75).stdout, "");
}

#[test]
fn the_zone_is_the_hosts_and_a_host_that_names_another_one_gets_a_warning() {
    let world = World::new();
    let (schedule, _) = daily();
    let in_zone = |variable, zone| {
        let mut command = world.command(&["run", "--schedule", &schedule, "--allowed-delay=1d", "a", "--", "true"]);
        finish(command.env_remove("CRON_TZ").env(variable, zone))
    };
    assert_eq!(in_zone("TZ", "UTC").with_code(0).stderr, "");
    assert_eq!(in_zone("TZ", "Etc/UTC").with_code(75).stderr, "");
    in_zone("TZ", "Atlantic/Cape_Verde").with_code(78);
    let stderr = in_zone("CRON_TZ", "Atlantic/Cape_Verde").stderr;
    assert!(
        stderr.contains(&format!(r#"in "UTC", but this call has "{schedule}" in "Atlantic/Cape_Verde""#)),
        "{stderr}"
    );
}

#[test]
fn a_call_far_from_its_tick_warns() {
    let world = World::new();
    let (schedule, tick) = daily();
    let mut command = world.command(&["run", "--schedule", &schedule, "--time-zone=UTC", "a", "--", "true"]);
    for code in [0, 75] {
        let stderr = finish(&mut command).with_code(code).stderr;
        let late = format!("far from its tick: the schedule {schedule} (UTC) was last due at {tick}");
        assert!(stderr.contains(&late), "{stderr}");
    }
}

#[test]
fn a_job_with_several_schedules_has_the_latest_tick_of_all() {
    let world = World::new();
    let (schedule, tick) = daily();
    let flags = ["--schedule=0 0 29 2 *", "--schedule", &schedule, "--time-zone=UTC", "--allowed-delay=1d"];
    let first = world.run(&flags, "a", "echo $FENCEPOST_TICK").ended().with_code(0);
    assert!(first.stdout.trim() == tick || first.stdout.contains("-02-29"), "{}", first.stdout);
    let reversed = ["--schedule", &schedule, flags[0], flags[3], flags[4]];
    assert_eq!(world.run(&reversed, "a", "true").ended().with_code(75).stderr, "");
}

#[test]
#[ignore = "timed"]
fn a_call_says_that_it_leaves_a_tick_that_has_failed_or_may_still_fail() {
    let world = World::new();
    let (schedule, _) = daily();
    let flags =
        |more: &[&'static str]| [&["--schedule", &schedule, "--time-zone=UTC", "--allowed-delay=1d"], more].concat();
    let mut first = world.run(&flags(&["--attempts=2"]), "a", "echo ready; exec sleep 1000");
    assert_eq!(first.line(), "ready");
    let standby = world.run(&flags(&["--attempts=2", "--wait=3s"]), "a", "true").ended().with_code(75);
    assert!(standby.stderr.contains("cannot take over if that run fails"), "{}", standby.stderr);
    first.signal(Signal::TERM);
    first.ended();
    let retry = world.run(&flags(&["--busy-code=0"]), "a", "true").ended().with_code(0);
    assert!(retry.stderr.contains("has failed on"), "{}", retry.stderr);
}

#[test]
#[ignore = "needs Redis"]
fn a_store_that_is_away_at_the_tick_costs_no_run() {
    let (server, world) = World::on_redis(&[]);
    server.kill();
    let mut call = world.run(&["--schedule", &daily().0, "--time-zone=UTC"], "a", "echo ran");
    call.error_with("still waiting for the store");
    server.launch();
    assert_eq!(call.ended().with_code(0).stdout, "ran\n");
}

#[test]
fn a_failed_run_keeps_the_end_of_its_stderr_on_request() {
    let world = World::new();
    let script = r"seq 100000 >&2; printf '\033[2Jno paper' >&2; exit 3";
    let failed = world.command(&["run", "--record", "--keep-stderr", "a", "--", "sh", "-c", script]).output().unwrap();
    assert_eq!((failed.status.code(), failed.stderr.split(|byte| *byte == b'\n').count()), (Some(3), 100_001));
    let last_lines =
        String::from_iter((99_982..=100_000).map(|line| format!("    {line}\n"))) + "    \u{fffd}[2Jno paper\n";
    assert!(world.finish(&["jobs", "a"]).stdout.ends_with(&format!(":\n{last_lines}")));
    assert!(world.finish(&["jobs", "--check"]).with_code(79).stdout.ends_with(&last_lines));
    world.run(&["--record"], "b", "echo secret >&2; false").ended().with_code(1);
    assert!(!world.finish(&["jobs", "--json"]).stdout.contains("secret"));
}

#[test]
fn a_line_of_shell_in_the_place_of_a_program_gets_a_hint() {
    let missing = World::new().finish(&["run", "a", "--", "dump | gzip"]).with_code(127);
    assert!(missing.stderr.contains("-- sh -c 'LINE'"), "{}", missing.stderr);
}

#[test]
fn flags_that_cannot_work_are_refused_with_the_reason() {
    let world = World::new();
    for (flags, message) in [
        (&["--schedule=0 25 * * *"][..], "the hour is \"25\""),
        (&["--schedule=@daily", "--time-zone=Berlin"], "name a time zone such as"),
        (&["--schedule=@daily", "--attempts=2", "--wait=0s"], "no host waits to take over"),
        (&["--schedule=@daily", "--attempts=2", "--max-hold=5s"], "--retry-pause 10s must be shorter"),
        (&["--schedule=@daily", "--once-per=1h"], "--once-per"),
        (&["--schedule=@daily", "b"], "one lock only"),
        (&["--once-per=1h", "--attempts=2"], "--attempts counts the runs of one tick"),
        (&["--record", "--attempts=3"], "--attempts counts the runs of one tick"),
        (&["--allowed-delay=1h"], "remove --allowed-delay"),
        (&["--keep-stderr"], "add --record"),
        (&["--time-zone=UTC"], "remove --time-zone"),
        (&["--schedule=@daily", "--retry-pause=1s"], "remove --retry-pause"),
    ] {
        let refused = world.run(flags, "a", "true").ended();
        assert!(refused.code == 64 && refused.stderr.contains(message), "{flags:?}: {}", refused.stderr);
    }
}
