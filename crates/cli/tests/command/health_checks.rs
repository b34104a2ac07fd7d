//! `elect --health-check`: a leader that is alive but does not work gives up the lead.

use std::fs;

use fencepost_servers::manual;
use rustix::process::{Pid, Signal};

use crate::world::{LONG, Running, World, ends_within, eventually, is_alive};

const LEAD: &str = "echo $$; exec sleep 1000";

/// Starts a daemon, and adds a line with its pid to the file `checks`.
const LEAVES_A_DAEMON: &str = "setsid sleep 1000 & echo $! >>checks";

/// A candidate whose check runs every second.
fn candidate(world: &World, flags: &[&str], check: &str, script: &str) -> Running {
    let mut command = world.command(&["elect", "a", "--ttl=3s", "--health-check", check]);
    Running::of(command.args(flags).args(["--", "sh", "-c", script]).current_dir(world.directory.path()))
}

fn checks(world: &World) -> Vec<String> {
    let text = fs::read_to_string(world.directory.path().join("checks")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

fn daemons(world: &World) -> Vec<Pid> {
    checks(world).iter().map(|pid| Pid::from_raw(pid.parse().unwrap()).unwrap()).collect()
}

#[test]
#[ignore = "timed"]
fn after_a_slow_start_three_failures_in_a_row_stop_the_command() {
    let world = World::new();
    let check = "echo $FENCEPOST_TERM >>checks; echo noise; test $(wc -l <checks) = 4 || exit 7";
    let script = "trap 'echo stopped; exit' TERM; echo $FENCEPOST_TERM; sleep 1000 & wait";
    let mut leader = candidate(&world, &["--once", "--json"], check, script);
    let term = leader.line();

    let finished = leader.ended().with_code(76);
    assert_eq!((finished.stdout.as_str(), checks(&world)), ("stopped\n", vec![term; 7]));
    let first = "the health check failed (exit code 7), but the command has up to 30 s to start";
    assert_eq!(finished.stderr.matches(first).count(), 1, "{}", finished.stderr);
    let message = finished.ending()["message"].to_string();
    assert!(message.contains("the health check failed 3 times in a row (exit code 7)"), "{message}");
}

#[test]
#[ignore = "timed"]
fn a_check_that_hangs_fails_and_a_candidate_of_lower_priority_takes_over() {
    let world = World::new();
    let check = format!("{LEAVES_A_DAEMON}; test ! -e hangs || sleep 1000");
    let mut first = candidate(&world, &["--priority=9"], &check, LEAD);
    let command = first.line_pid();
    let mut second = candidate(&world, &["--priority=1"], "true", LEAD);
    world.await_waiters("a", 1);
    eventually(|| checks(&world).len() >= 2);

    fs::write(world.directory.path().join("hangs"), "").unwrap();
    second.line_pid();
    assert!(!is_alive(command) && !daemons(&world).into_iter().any(is_alive));
    world.await_waiters("a", 1);
    first.error_with("3 times in a row (no result within 1.0 s)");
}

#[test]
#[ignore = "timed"]
fn a_running_check_ends_with_the_command_and_with_fencepost() {
    for signal in [Signal::TERM, Signal::KILL] {
        let world = World::new();
        let leader = candidate(&world, &[], &format!("{LEAVES_A_DAEMON}; sleep 1000"), LEAD);
        eventually(|| !checks(&world).is_empty());
        leader.signal(signal);
        leader.ended();
        assert!(daemons(&world).into_iter().all(|daemon| ends_within(daemon, LONG)));
    }
}

#[test]
#[ignore = "timed"]
fn a_command_that_was_asked_to_stop_may_fail_its_checks_while_it_finishes() {
    let world = World::new();
    let check = "if test -e stopping; then echo >>checks; false; else touch healthy; fi";
    let finish = "touch checks stopping; until test $(wc -l <checks) -ge 5; do sleep 0.1; done; exit 0";
    let leader = candidate(&world, &[], check, &format!("trap '{finish}' TERM; sleep 1000 & wait"));
    eventually(|| world.directory.path().join("healthy").exists());
    leader.signal(Signal::TERM);
    leader.ended().with_code(0);
}

/// The first two checks after the signal still pass, as they do with a heartbeat file.
#[test]
#[ignore = "timed"]
fn a_command_may_fail_its_checks_during_a_reload_until_it_has_recovered() {
    let world = World::new();
    let check = "echo >>checks; test -e reloading || exit 0; echo >>reloading; wc -l <reloading | grep -qx '[127]'";
    let script = "trap 'touch reloading' HUP; echo ready; while :; do sleep 1000 & wait; done";
    let mut leader = candidate(&world, &["--once"], check, script);
    leader.line();
    eventually(|| checks(&world).len() >= 2);
    leader.signal(Signal::HUP);

    let stderr = leader.ended().with_code(76).stderr;
    let since_reload = fs::read_to_string(world.directory.path().join("reloading")).unwrap().lines().count();
    assert_eq!(since_reload, 7 + 3, "{stderr}");
}

/// The first check after the signal passes, and the next four fail.
#[test]
#[ignore = "timed"]
fn a_reload_before_the_first_pass_has_the_long_allowance_too() {
    let world = World::new();
    let check = "until test -e reloading; do sleep 0.1; done; echo >>checks; wc -l <checks | grep -qx '[16]'";
    let script = "trap 'touch reloading' HUP; echo ready; while :; do sleep 1000 & wait; done";
    let mut leader = candidate(&world, &["--once"], check, script);
    leader.line();
    leader.signal(Signal::HUP);

    let stderr = leader.ended().with_code(76).stderr;
    assert_eq!(checks(&world).len(), 6 + 3, "{stderr}");
}

#[test]
#[ignore = "timed"]
fn the_heartbeat_check_of_the_guide_ignores_an_earlier_term_and_notices_a_hang() {
    let world = World::new();
    let recipe = manual::example("guides/leader-election.md", "heartbeat -mmin");
    let recipe = recipe.replace("/var/lib/importer/", "").replace("./importer", "sh importer");
    let [_, check, _, script, _] = recipe.split('\'').collect::<Vec<_>>()[..] else { panic!("{recipe}") };
    let importer = "after() { until test $(wc -l <checks) -ge $1; do sleep 0.1; done; }
        after 5; touch heartbeat; after 7; touch -d '2 minutes ago' heartbeat; echo hangs; exec sleep 1000";
    for (file, text) in [("importer", importer), ("checks", ""), ("heartbeat", "")] {
        fs::write(world.directory.path().join(file), text).unwrap();
    }

    let finished = candidate(&world, &["--once"], &format!("echo >>checks; {check}"), script).ended().with_code(76);
    assert!(finished.stdout == "hangs\n" && finished.stderr.contains("3 times in a row"), "{}", finished.stderr);
}

#[test]
fn a_mistaken_check_causes_a_warning_before_it_has_run() {
    let world = World::new();
    let is_dash = fs::canonicalize("/bin/sh").unwrap().ends_with("dash");
    for (check, mistake, warns) in [
        ("no-such-probe >/dev/null 2>&1", "`no-such-probe` was not found", true),
        ("test -e 'a", "the shell cannot read it", true),
        ("test -e a &", "the final `&`", true),
        ("test -e a &>/dev/null || exit 1", "reads `&>` as `&` and `>`", is_dash),
        ("test -e a >/dev/null 2>&1 && ls", "warning", false),
    ] {
        let finished = world.finish(&["elect", "a", "--once", "--health-check", check, "--", "true"]).with_code(0);
        assert_eq!(finished.stderr.contains(mistake), warns, "{check}: {}", finished.stderr);
    }
}

#[test]
#[ignore = "timed"]
fn a_check_that_cannot_be_run_causes_a_warning_at_its_first_failure() {
    for (program, cause) in [("no-such-probe", "was not found"), ("/dev/null", "is not executable")] {
        let world = World::new();
        let mut leader = candidate(&world, &[], &format!("cd . && {program} 2>/dev/null"), LEAD);
        let line = leader.error_with("health check");
        assert!(line.contains("warning: the health check cannot be run") && line.contains(cause), "{line}");
    }
}

#[test]
#[ignore = "timed"]
fn a_leader_that_cannot_check_any_more_stops_its_command_and_exits() {
    let world = World::new();
    let mut leader = candidate(&world, &[], "kill -KILL $PPID", LEAD);
    let command = leader.line_pid();
    let stderr = leader.ended().with_code(70).stderr;
    assert!(!is_alive(command) && stderr.contains("guardian process of the health check"), "{stderr}");
}

#[test]
fn a_check_that_could_have_no_effect_is_refused() {
    let world = World::new();
    for (flags, check) in [(&["--on-lost=ignore"][..], "true"), (&[], " ")] {
        let stderr = candidate(&world, flags, check, LEAD).ended().with_code(64).stderr;
        assert!(stderr.contains("--health-check") && !stderr.contains("unexpected"), "{stderr}");
    }
}
