//! The morning after: did the job run, and who broke the lock?

use fencepost::clock::{BootClock, wall_unix_ms};
use fencepost_servers::RedisServer;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::world::{World, eventually};

/// `stores` calls this for each store.
pub(crate) fn runs_and_breaks_are_recorded(world: &World) {
    let running = |count| {
        let holder = world.hold(&["--record", "--ttl", "9s"], "job");
        eventually(|| runs(world).len() == count);
        assert_eq!(runs(world)[0]["outcome"], "running");
        holder
    };
    world.run(&["--once-per", "1h"], "job", "true").ended().with_code(0);

    let broken = running(2);
    world.finish(&["break", "job", "--reason", "it hangs"]).with_code(0);
    let message = broken.ended().with_code(76).stderr;
    assert!(message.contains(r#"broke "job" at 20"#) && message.contains(r#"reason "it hangs""#), "{message}");

    running(3).signal(Signal::KILL);
    world.await_free("job");
    let ends: Vec<_> = runs(world).iter().map(|run| json!([run["outcome"], run["exit_code"]])).collect();
    assert_eq!(json!(ends), json!([["vanished", null], ["lease_lost", 76], ["succeeded", 0]]));
    let reason = runs(world)[1]["reason"].to_string();
    assert!(reason.contains("broke") && reason.contains("it hangs"), "{reason}");
    let breaks = world.finish(&["breaks", "job"]).with_code(0).stdout;
    assert!(breaks.lines().count() == 2 && breaks.contains("it hangs"), "{breaks}");
}

#[test]
#[ignore = "timed"]
fn the_check_prints_only_the_jobs_that_need_attention() {
    let world = World::new();
    assert!(world.finish(&["jobs", "--check"]).with_code(79).stderr.contains("no job has a recorded run"));
    let yearly = yearly();
    world.run(&["--schedule", &yearly], "good", "true").ended().with_code(0);
    let _busy = world.hold(&["--record"], "busy");
    eventually(|| world.who("busy")["last_run"]["outcome"] == "running");
    let quiet = world.finish(&["jobs", "--check"]).with_code(0);
    assert_eq!(quiet.stdout + &quiet.stderr, "");
    let runs = world.finish(&["jobs", "good"]).with_code(0);
    assert!(runs.stdout.contains("next due 20") && runs.stdout.contains(&yearly), "{}", runs.stdout);
    assert_eq!(runs.stderr, "");
    assert!(world.who("busy")["last_run"]["duration_ms"].is_u64());
    assert_eq!(world.finish(&["jobs", "--check", "--max-age", "1h"]).with_code(79).stdout.lines().count(), 1);
    world.finish(&["jobs", "--check", "good"]).with_code(0);
    world.finish(&["jobs", "--check", "unknown"]).with_code(79);
    world.finish(&["jobs", "--max-age", "1h"]).with_code(64);

    world.run(&["--record"], "failed", "exit 3").ended().with_code(3);
    world.run(&["--schedule", "* * * * * *"], "missed", "true").ended().with_code(0);
    let _hung = world.hold(&["--once-per", "1s"], "hung");
    world.run(&["--record", "--max-hold", "5s"], "limited", "exec sleep 1000").ended().with_code(76);
    let check = || world.finish(&["jobs", "--check"]).with_code(79).stdout;
    eventually(|| check().lines().count() == 4);
    let expected = ["failed: failed with exit code 3", "hung: runs too long", "--max-hold is over", "missed: overdue"];
    let report = check();
    assert!(report.lines().zip(expected).all(|(line, part)| line.contains(part)), "{report}");
    let listed: Value =
        serde_json::from_str(&world.finish(&["jobs", "--check", "--json"]).with_code(79).stdout).unwrap();
    let problems: Vec<_> = listed.as_array().unwrap().iter().map(|job| &job["problems"][0]).collect();
    assert_eq!(problems, ["failed", "too_long", "failed", "overdue"]);
    let overview = world.finish(&["jobs"]).with_code(0).stdout;
    assert!(["NEXT DUE", "too long", "overdue", "--max-hold"].iter().all(|part| overview.contains(part)), "{overview}");
}

#[test]
#[ignore = "timed"]
fn a_long_wait_names_the_holder_unless_that_does_the_work_of_this_call() {
    let world = World::new();
    let scheduled = ["--schedule", &yearly(), "--attempts", "2", "--allowed-delay", "366d"];
    let holders = [world.hold(&["--once-per", "1h"], "job"), world.hold(&scheduled, "tick"), world.hold(&[], "hung")];
    let mut once = world.start(&["once", "key", "--", "sh", "-c", "echo held; exec sleep 1000"]);
    once.line();

    let silent = [
        world.run(&["--once-per", "1h"], "job", "true"),
        world.run(&["--quiet"], "job", "true"),
        world.run(&scheduled, "tick", "true"),
    ];
    world.await_waiters("job", 2);
    world.await_waiters("tick", 1);

    let mut warned = [
        (&["run", "job", "--", "true"][..], &holders[0]),
        (&["run", "--once-per", "10ms", "hung", "--", "true"], &holders[2]),
        (&["acquire", "--for-pid=1", "job"], &holders[0]),
        (&["elect", "job", "--", "true"], &holders[0]),
        (&["once", "key", "--", "sh", "-c", "echo held; exec sleep 1000"], &once),
    ]
    .map(|(arguments, holder)| (world.start(arguments), holder.pid()));

    for (waiter, holder) in &mut warned {
        let line = waiter.next_error();
        assert!(line.starts_with("fencepost: waiting: ") && line.contains(&holder.as_raw_pid().to_string()), "{line}");
    }

    for waiter in silent {
        waiter.signal(Signal::TERM);
        assert_eq!(waiter.ended().stderr, "");
    }
}

#[test]
#[ignore = "timed"]
fn asking_for_a_recent_success_is_no_run() {
    let world = World::new();
    let check = |max_age, code| world.finish(&["jobs", "job", "--max-age", max_age]).with_code(code).stderr;
    world.run(&[], "job", "true").ended().with_code(0);
    assert!(check("1h", 79).contains("no recorded run"));

    world.run(&["--once-per", "1h"], "job", "exit 3").ended().with_code(3);
    world.run(&["--once-per", "1h"], "job", "true").ended().with_code(75);
    assert!(check("1h", 79).contains("last success: never"));
    let who = world.finish(&["who", "job"]).stderr;
    assert!(who.contains("is free; last run: failed with exit code 3"), "{who}");

    let fence = world.run(&["--record"], "job", "printenv FENCEPOST_FENCE").ended().stdout;
    assert_eq!(world.who("job")["last_run"]["fence_str"], fence.trim());
    check("1h", 0);
    check("1ms", 79);
    assert_eq!(runs(&world).len(), 2);

    world.finish(&["forget-job", "job"]).with_code(0);
    assert_eq!(world.finish(&["jobs", "--json"]).stdout, "[]\n");
    check("1h", 79);
}

#[test]
fn a_command_that_is_missing_or_interrupted_has_failed() {
    let world = World::new();
    world.finish(&["run", "--record", "job", "--", "/no/such/program"]).with_code(127);
    let mut polite = world.run(&["--record"], "job", "trap 'exit 0' TERM; echo ready; while sleep 0.1; do :; done");
    polite.line();
    polite.signal(Signal::TERM);
    polite.ended().with_code(0);
    assert_eq!(runs(&world).iter().map(|run| &run["outcome"]).collect::<Vec<_>>(), ["failed", "failed"]);
    assert!(runs(&world)[0]["reason"].to_string().contains("signal"));
}

#[test]
#[ignore = "needs Redis"]
fn a_record_has_no_secrets_and_a_failure_to_write_it_is_a_warning() {
    let (server, world) = World::on_redis(&[]);
    let job =
        || world.run(&["--record", "--label", "key=hunter2"], "job", "echo hunter2 $FENCEPOST_OWNER; exit 3").ended();
    let secrets = job().with_code(3).stdout;
    let keys = server.cli(&["KEYS", "*"]);
    let mut values = keys
        .lines()
        .map(|key| (key, format!("{:?}", [["GET", key], ["HVALS", key]].map(|read| server.try_command(&read)))));
    let (key, record) = values.find(|(_, value)| value.contains("started_unix_ms")).expect(&keys);
    assert!(secrets.split_whitespace().all(|secret| !record.contains(secret)), "{record}");

    server.cli(&["SET", key, "damaged"]);
    let warning = job().with_code(3).stderr;
    assert!(warning.contains("cannot record this run") && warning.lines().count() == 1, "{warning}");
}

#[test]
#[ignore = "needs Redis"]
fn a_store_without_cells_says_so_and_runs_the_job() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let hosts = servers.each_ref().map(|server| server.address().to_string()).join(",");
    let world = World::on(format!("redlock://{hosts}?node_timeout=2s&restart_guard=0"));
    let warning = world.run(&["--record"], "job", "exit 3").ended().with_code(3).stderr;
    assert!(warning.contains("cannot record this run"), "{warning}");
    let message = world.finish(&["jobs", "job", "--max-age", "1h"]).with_code(78).stderr;
    assert!(message.contains("Redlock"), "{message}");
}

#[test]
fn each_reader_hears_the_reason_and_a_wrong_reason_breaks_nothing() {
    let world = World::new();
    let readers = [(); 2].map(|()| world.hold(&["--shared"], "a"));
    for reason in ["two\nlines", "\u{1b}[2J", &"x".repeat(501)] {
        world.finish(&["break", "a", "--reason", reason]).with_code(64);
    }
    world.finish(&["break", "a", "--reason", "\u{202e}stuck"]).with_code(0);
    for reader in readers {
        let message = reader.ended().with_code(76).stderr;
        assert!(message.contains("stuck") && !message.contains('\u{202e}'), "{message}");
    }
}

#[test]
fn a_job_that_checks_the_others_ignores_its_own_failure() {
    let world = World::new();
    let check = || world.run(&["--record"], "monitor", "$FENCEPOST jobs --check").ended();
    world.run(&["--record"], "job", "false").ended().with_code(1);
    check().with_code(79);
    world.run(&["--record"], "job", "true").ended().with_code(0);
    world.finish(&["jobs", "--check"]).with_code(79);
    check().with_code(0);
}

#[test]
fn a_job_that_has_only_run_by_hand_is_not_called_unknown() {
    let world = World::new();
    let crontab = world.directory.path().join("crontab");
    std::fs::write(&crontab, "# fencepost: --name job\n0 3 * * * true\n").unwrap();
    world.finish(&["cron", crontab.to_str().unwrap(), "--run", "job"]).with_code(0);

    let refusal = world.finish(&["pause-job", "job", "--for", "1h"]).with_code(64).stderr;
    assert!(refusal.contains("has runs but no schedule"), "{refusal}");
    assert!(world.finish(&["resume-job", "job"]).with_code(0).stderr.contains("is not paused"));
}

#[test]
fn a_paused_job_does_not_run_raises_no_alarm_and_shows_why() {
    let world = World::new();
    let call = || world.run(&["-v", "--schedule", "* * * * * *"], "job", "exit 3").ended();
    let pause = |span, reason| world.finish(&["pause-job", "job", "--for", span, "--reason", reason]);
    pause("1h", "no such job").with_code(64);
    world.finish(&["resume-job", "job"]).with_code(64);
    call().with_code(3);
    world.finish(&["resume-job", "job"]).with_code(0);
    pause("366d", "too long").with_code(64);
    pause("1h", "two\nlines").with_code(64);

    let message = pause("365d", "new \u{202e}disk").with_code(0).stderr;
    assert!(message.contains("tick that it skips is 20") && message.contains("--run job"), "{message}");
    eventually(|| call().with_code(75).stderr.contains("falls into a pause"));
    world.finish(&["jobs", "--check", "--max-age", "1s"]).with_code(0);
    for arguments in [&["jobs"][..], &["jobs", "job"]] {
        let shown = world.finish(arguments).with_code(0).stdout;
        assert!(shown.contains("paused until 20") && shown.contains(": new \u{fffd}disk"), "{shown}");
    }

    world.finish(&["resume-job", "job"]).with_code(0);
    world.finish(&["jobs", "--check"]).with_code(79);
    eventually(|| call().code == 3);
    pause("1h", "retired").with_code(0);
    for was_paused in [true, false] {
        let message = world.finish(&["forget-job", "job"]).with_code(0).stderr;
        assert_eq!(message.contains("its pause has ended"), was_paused, "{message}");
    }
}

#[test]
fn another_host_repeats_a_broken_run_unless_the_break_says_no_retry() {
    let world = World::new();
    let flags = ["--schedule", &yearly(), "--attempts", "100", "--retry-pause", "0s"];
    let first = world.hold(&flags, "job");
    world.finish(&["break", "job", "--no-retry", "--if-fence", "9000000000000000000"]).with_code(75);
    let message = world.finish(&["break", "job"]).with_code(0).stderr;
    assert!(message.contains("so another host will repeat the run"), "{message}");
    first.ended().with_code(76);
    let second = world.hold(&flags, "job");
    let standby = world.run(&flags, "job", "true");
    world.await_waiters("job", 1);
    world.finish(&["break", "job", "--no-retry"]).with_code(0);
    second.ended().with_code(76);
    standby.ended().with_code(75);
}

#[test]
fn a_pause_and_its_end_name_only_a_tick_that_has_had_no_run() {
    let world = World::new();
    for (name, schedule) in [("rare", &*yearly()), ("often", "* * * * * *")] {
        world.run(&["--schedule", schedule], name, "true").ended().with_code(0);
    }
    eventually(|| world.finish(&["jobs", "--check"]).code == 79);

    for name in ["rare", "often"] {
        for arguments in [&["pause-job", name, "--for=1h"][..], &["resume-job", name]] {
            let message = world.finish(arguments).with_code(0).stderr;
            assert_eq!(["is skipped", "--run"].map(|part| message.contains(part)), [name == "often"; 2], "{message}");
        }
    }
}

fn runs(world: &World) -> Vec<Value> {
    let job: Value = serde_json::from_str(&world.finish(&["jobs", "job", "--json"]).with_code(0).stdout).unwrap();
    job["runs"].as_array().unwrap().clone()
}

/// A schedule whose ticks are half a year away.
fn yearly() -> String {
    const MONTH_MS: u64 = 2_629_746_000;
    format!("0 3 15 {} *", (wall_unix_ms(&BootClock) / MONTH_MS + 6) % 12 + 1)
}
