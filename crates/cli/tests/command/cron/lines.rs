//! How `fencepost cron` runs a line: its background processes, overlapping runs, deployments, and `--run`.

use std::{collections::BTreeSet, fs, os::unix::fs::symlink, thread, time::Duration};

use rustix::process::Signal;
use serde_json::Value;

use super::{Host, begun, by_hand, runs, write};
use crate::{
    schedules::daily,
    world::{World, eventually, is_alive},
};

/// A command that lasts until [`open_gate`].
const AT_THE_GATE: &str = "until test -e gate; do sleep 0.1; done";

fn open_gate(world: &World) {
    fs::write(world.directory.path().join("gate"), "").unwrap();
}

#[track_caller]
fn assert_run(run: &Value, outcome: &str, note: &str) {
    assert!(run["outcome"] == outcome && run["reason"].as_str().is_some_and(|reason| reason.contains(note)), "{run}");
}

#[test]
#[cfg(not(fencepost_portable))]
fn background_work_finishes_under_the_lock_however_the_shell_has_started_it() {
    let world = World::new();
    let work = format!("sh -c '{AT_THE_GATE}; echo done'");
    write(&world, &begun(&world, "a", &format!("({work} &); setsid -f nohup {work}; {work} &")));
    let mut host = Host::start(&world, &["--attempts=3", "--grace=0s"]);
    host.await_log("a: succeeded");
    assert_run(&runs(&world, "a")[0], "succeeded", "have not finished");
    world.run(&["--wait=0s"], "a", "true").ended().with_code(75);
    open_gate(&world);
    assert_eq!([(); 3].map(|()| host.process.line()), ["a: done"; 3]);
    host.await_log("a: its background processes finished");
    assert_eq!(runs(&world, "a")[0]["reason"], Value::Null);
}

#[test]
#[cfg(not(fencepost_portable))]
fn background_work_that_fails_is_reported_and_not_repeated() {
    for start in ["", "setsid"] {
        let world = World::new();
        let work = format!("{start} sh -c '{AT_THE_GATE}; exit 3' &");
        write(&world, &begun(&world, "a", &work));
        let host = Host::start(&world, &["--attempts=3"]);
        host.await_log("a: succeeded");
        open_gate(&world);
        host.await_log("a: failed after");
        assert_run(&runs(&world, "a")[0], "failed", "background work failed: sh exited with 3");
        assert_eq!(runs(&world, "a")[0]["exit_code"], 3);
        world.finish(&["jobs", "--check"]).with_code(79);
        assert_is_settled(&world);
        assert_eq!(host.stop().matches("a: runs").count(), 1);
    }
}

#[test]
#[cfg(not(fencepost_portable))]
#[ignore = "timed"]
fn a_host_that_learns_late_of_failed_background_work_does_not_repeat_it_either() {
    let world = World::new();
    write(&world, &begun(&world, "a", &format!("echo $PPID; {AT_THE_GATE}; (sleep 1.5; exit 3) &")));
    let mut host = Host::start(&world, &["--attempts=3", "--no-prefix"]);
    let guardian = host.process.line();
    host.process.signal(Signal::STOP);
    open_gate(&world);
    let children = format!("/proc/{guardian}/task/{guardian}/children");
    eventually(|| fs::read_to_string(&children).unwrap().is_empty());
    thread::sleep(Duration::from_millis(200)); // for the guardian's last report
    host.process.signal(Signal::CONT);
    host.await_log("a: failed after");
    assert_is_settled(&world);
    assert_eq!(host.stop().matches("a: runs").count(), 1);
}

#[test]
#[cfg(not(fencepost_portable))]
fn background_work_that_dies_with_its_guardian_fails_the_run() {
    let world = World::new();
    write(&world, &begun(&world, "a", &format!("echo $PPID; ({AT_THE_GATE}) &")));
    let mut host = Host::start(&world, &["--attempts=3", "--no-prefix"]);
    let guardian = host.process.line_pid();
    host.await_log("a: succeeded");
    rustix::process::kill_process(guardian, Signal::KILL).unwrap();
    host.await_log("somebody killed the guardian process");
    assert_run(&runs(&world, "a")[0], "failed", "somebody killed the guardian process");
    world.finish(&["jobs", "--check"]).with_code(79);
    assert_is_settled(&world);
}

/// Checks that not even a host with attempts left runs the latest tick of the job `a`.
#[cfg(not(fencepost_portable))]
fn assert_is_settled(world: &World) {
    let flags = ["--schedule", &daily().0, "--time-zone=UTC", "--attempts=9", "--retry-pause=0s"];
    world.run(&flags, "a", "true").ended().with_code(75);
}

#[test]
#[ignore = "timed"]
fn agents_stay_for_background_work_and_then_free_the_lock() {
    let world = World::new();
    for agent in ["gpg-agent", "ssh-agent"] {
        symlink("/bin/sleep", world.directory.path().join(agent)).unwrap();
    }
    let work = format!("({AT_THE_GATE}; kill -0 $agent && echo done) &");
    write(&world, &begun(&world, "a", &format!("./ssh-agent 1000 & ./gpg-agent 1000 & agent=$!; {work}")));
    let mut first = by_hand(&world, "a", &["--grace=0s"]);
    eventually(|| runs(&world, "a")[0]["outcome"] == "succeeded");

    let refusal = by_hand(&world, "a", &[]).ended().with_code(75).stderr;
    open_gate(&world);
    assert_eq!(first.line(), "done");
    first.ended().with_code(0);
    assert!(refusal.contains("have not finished") && refusal.contains("Z: sh"), "{refusal}");
    assert_run(&runs(&world, "a")[0], "succeeded", "it had left gpg-agent, ssh-agent");
}

#[test]
fn the_record_says_that_background_work_has_ended_with_a_killed_host() {
    let world = World::new();
    write(&world, &begun(&world, "a", "sleep 1000 &"));
    let host = Host::start(&world, &["--attempts=2"]);
    host.await_log("a: succeeded");
    host.process.signal(Signal::KILL);
    world.run(&["--wait=1m"], "a", "true").ended().with_code(0);
    assert_run(&runs(&world, "a")[0], "succeeded", "their host died");
}

#[test]
#[ignore = "timed"]
fn a_line_that_leaves_a_tunnel_runs_at_each_tick_and_its_record_says_what_was_ended() {
    let world = World::new();
    write(&world, "# fencepost: --name a\n* * * * * * sleep 1000 &\n");
    let host = Host::start(&world, &["--attempts=3", "--allowed-delay=1h"]);
    eventually(|| host.log().matches("a: succeeded").count() > 2);
    host.stop();
    let runs = runs(&world, "a");
    for run in &runs[1..] {
        assert_run(run, "failed", "ended 1 process that the command left behind: the next tick");
        assert_eq!(run["attempt"], 1);
    }
    assert_eq!(BTreeSet::from_iter(runs.iter().map(|run| run["tick_unix_ms"].as_u64())).len(), runs.len());
}

#[test]
#[ignore = "timed"]
fn background_processes_end_for_the_next_attempt_at_a_stop_and_at_the_time_limit() {
    let world = World::new();
    write(&world, &begun(&world, "a", "sleep 1000 & test $FENCEPOST_ATTEMPT != 2"));
    let host = Host::start(&world, &["--attempts=4", "--grace=100ms", "--stop-timeout=0s"]);
    host.await_log("a: succeeded");
    host.stop();
    by_hand(&world, "a", &["--max-hold=4s"]).ended().with_code(76);
    world.finish(&["jobs", "--check"]).with_code(79);
    let runs = runs(&world, "a");
    assert_run(&runs[2], "failed", "ended 1 process");
    assert_run(&runs[1], "failed", "left behind: fencepost was shutting down");
    assert_run(&runs[0], "failed", "left behind: the time limit --max-hold");
}

#[test]
#[ignore = "timed"]
fn overlapping_runs_start_each_tick_once_up_to_the_limit_of_each_host() {
    let world = World::new();
    write(&world, &format!("# fencepost: --name a --overlap=2\n* * * * * * {AT_THE_GATE}\n"));
    let hosts = [(); 2].map(|()| Host::start(&world, &[]));
    let started = || hosts.each_ref().map(|host| host.log().matches("a: runs").count());
    eventually(|| started().iter().all(|count| *count >= 2));
    thread::sleep(Duration::from_millis(2100)); // two further ticks pass
    world.run(&["--wait=0s"], "a", "true").ended().with_code(75);
    assert_eq!(started(), [2, 2]);
    open_gate(&world);
    hosts[0].await_log("raise the job's --overlap");
    drop(hosts.map(Host::stop));
    let runs = runs(&world, "a");
    let successes = runs.iter().filter(|run| run["outcome"] == "succeeded");
    assert_eq!(BTreeSet::from_iter(successes.map(|run| run["tick_unix_ms"].as_u64())).len(), runs.len(), "{runs:#?}");

    let refusal = by_hand(&world, "a", &["--attempts=2"]).ended().with_code(64).stderr;
    assert!(refusal.contains("line 2: a job with --overlap has one attempt"), "{refusal}");
}

#[test]
fn a_deployment_uses_up_no_attempt() {
    let world = World::new();
    write(&world, &begun(&world, "a", "echo $FENCEPOST_ATTEMPT; exec sleep 1000"));
    for _ in 0..3 {
        let mut host = Host::start(&world, &["--attempts=2", "--stop-timeout=0s"]);
        assert_eq!(host.process.line(), "a: 2");
        host.stop();
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_nightly_job_has_a_long_lease_unless_it_has_attempts() {
    let (_server, world) = World::on_redis(&[]);
    write(&world, "# fencepost: --name a\n@daily $FENCEPOST who --json a\n");
    for (flag, expected) in [("--attempts=1", 240_000..=300_000), ("--attempts=2", 1..=30_000)] {
        let lock: Value = serde_json::from_str(&by_hand(&world, "a", &[flag]).ended().with_code(0).stdout).unwrap();
        assert!(lock["holders"][0]["expires_in_ms"].as_u64().is_some_and(|left| expected.contains(&left)), "{lock}");
    }
}

#[test]
fn a_run_by_hand_has_the_surroundings_of_its_tick_and_only_its_success_settles_that_tick() {
    let world = World::new();
    let (schedule, tick) = daily();
    let call =
        || world.run(&["--schedule", &schedule, "--time-zone=UTC", "--attempts=9", "--retry-pause=0s"], "a", "false");
    let line = begun(&world, "a", "echo $0 $PWD $FENCEPOST_LOCK $FENCEPOST_TICK $(cat); exit $CODE%input");
    write(&world, &format!("SHELL=/bin/bash\nHOME=/usr\nCODE=7\n{line}"));
    assert_eq!(by_hand(&world, "a", &[]).ended().with_code(7).stdout, format!("/bin/bash /usr a {tick} input\n"));
    assert_eq!(runs(&world, "a")[0]["exit_code"], 7);
    call().ended().with_code(1);

    write(&world, &format!("CODE=0\n{line}"));
    by_hand(&world, "a", &[]).ended().with_code(0);
    call().ended().with_code(75);
    world.finish(&["jobs", "--check"]).with_code(0);
    assert_ne!(by_hand(&world, "a", &[]).ended().with_code(0).stdout, "", "it also runs after a success");

    let unknown = by_hand(&world, "b", &[]).ended().with_code(64).stderr;
    assert!(unknown.contains("no job \"b\"; its jobs are a (line 3)"), "{unknown}");
}

#[test]
#[ignore = "timed"]
fn a_run_by_hand_leaves_a_tick_that_comes_meanwhile() {
    let world = World::new();
    write(&world, "# fencepost: --name a\n* * * * * * echo $FENCEPOST_TICK; sleep 1\n");
    let run = by_hand(&world, "a", &[]).ended().with_code(0);
    assert!(run.stderr.contains(&format!("the tick {} needs no further run", run.stdout.trim())), "{}", run.stderr);
    world.run(&["--schedule=* * * * * *", "--time-zone=UTC"], "a", "true").ended().with_code(0);
}

#[test]
fn a_run_by_hand_holds_the_lock_and_a_signal_ends_it() {
    let world = World::new();
    write(&world, "# fencepost: --name a\n@daily echo $$; exec sleep 1000\n");
    let mut first = by_hand(&world, "a", &[]);
    let command = first.line_pid();
    let busy = by_hand(&world, "a", &["--attempts=2"]).ended().with_code(75);
    assert_eq!(busy.stdout, "");
    assert!(busy.stderr.contains("or waits for its next attempt"), "{}", busy.stderr);
    first.signal(Signal::INT);
    first.ended().with_code(130);
    assert!(!is_alive(command));
    assert_run(&runs(&world, "a")[0], "failed", "a signal");
}
