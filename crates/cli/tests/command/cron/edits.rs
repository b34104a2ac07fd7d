//! Edits of lines without `--name`, and trials of new lines.

use fencepost::jobs::MAX_JOBS;
use rustix::process::Signal;
use serde_json::Value;

use super::{Host, by_hand, path, runs, write};
use crate::{
    schedules::daily,
    world::{World, eventually, finish},
};

/// Writes the file, and returns the name of its first job.
fn edit(world: &World, crontab: &str) -> String {
    write(world, crontab);
    let jobs = finish(world.command(&["cron", "--check", "--json", "--seconds"]).arg(path(world))).with_code(0);
    serde_json::from_str::<Value>(&jobs.stdout).unwrap()[0]["name"].as_str().unwrap().into()
}

fn job(world: &World, name: &str) -> Value {
    serde_json::from_str(&world.finish(&["jobs", "--json", name]).with_code(0).stdout).unwrap()
}

fn is_listed(world: &World, name: &str) -> bool {
    world.finish(&["jobs", "--json"]).with_code(0).stdout.contains(&format!("\"{name}\""))
}

/// A ready host that has loaded this job.
fn host_of(world: &World, name: &str) -> Host {
    let host = Host::start(world, &[]);
    host.await_log("ready:");
    eventually(|| job(world, name)["schedule"].is_string());
    host
}

fn reload(host: &Host) {
    let loads = || host.log().matches("ready:").count();
    let before = loads();
    host.process.signal(Signal::HUP);
    eventually(|| loads() > before);
}

#[test]
#[ignore = "timed"]
fn a_rollout_of_an_edit_retires_the_old_job_and_keeps_its_runs() {
    let world = World::new();
    let old = edit(&world, "* * * * * * echo one");
    let old_host = host_of(&world, &old);
    let new = edit(&world, "* * * * * * echo two");
    let new_host = host_of(&world, &new);

    let successes = || old_host.log().matches("succeeded").count();
    let before = successes();
    eventually(|| successes() > before + 1);
    old_host.stop();
    assert!(new_host.log().contains(&format!("keep running {old}, so a tick can run twice")), "{}", new_host.log());

    eventually(|| !is_listed(&world, &old));
    world.finish(&["jobs", "--check", &old]).with_code(0);
    assert!(runs(&world, &old).len() > 1);
    assert!(!new_host.stop().contains("forget-job"));
}

#[test]
fn a_pause_and_its_end_follow_a_line_through_edits_and_a_rollback() {
    let world = World::new();
    let (schedule, _) = daily();
    let edit = |word| edit(&world, &format!("{schedule} echo {word}"));
    let old = edit("one");
    let hosts = [(); 2].map(|()| host_of(&world, &old));
    world.finish(&["pause-job", &old, "--for=1h", "--reason=new disk"]).with_code(0);
    let pause = job(&world, &old)["pause"].take();

    let new = edit("two");
    reload(&hosts[0]);
    assert_eq!(job(&world, &new)["pause"], pause);
    assert_eq!(job(&world, &new)["pause_inherited_from"], old.as_str());
    for shown in [hosts[0].log(), world.finish(&["jobs"]).stdout, world.finish(&["jobs", &new]).stdout] {
        let hint = shown.lines().find(|line| line.contains(&format!("inherited the pause of {old}"))).expect(&shown);
        assert!(hint.contains(&format!("resume-job {new}")) && hint.contains("--namespace"), "{hint}");
    }
    assert_eq!(world.finish(&["jobs", "--check"]).with_code(0).stdout, "");

    world.finish(&["resume-job", &new]).with_code(0);
    reload(&hosts[1]);
    assert_eq!(job(&world, &new)["pause"], Value::Null);

    edit("one");
    let _host = host_of(&world, &old);
    assert_eq!([&old, &new].map(|name| is_listed(&world, name)), [true, false]);
    assert_eq!(job(&world, &old)["pause"], Value::Null);
}

#[test]
fn another_script_of_the_same_interpreter_inherits_no_pause_and_ends_no_alarm() {
    let world = World::new();
    let (schedule, _) = daily();
    let cleanup = edit(&world, &format!("{schedule} sh cleanup"));
    let host = host_of(&world, &cleanup);
    let message = world.finish(&["pause-job", &cleanup, "--for=30d"]).with_code(0).stderr;
    assert!(message.contains("# fencepost: --name"), "{message}");

    let invoices = edit(&world, &format!("{schedule} sh invoices"));
    reload(&host);
    eventually(|| job(&world, &invoices)["schedule"].is_string());
    assert_eq!(job(&world, &invoices)["pause"], Value::Null);
    assert!(is_listed(&world, &cleanup) && job(&world, &cleanup)["next_due_unix_ms"].is_u64());
    assert!(host.log().contains(&format!("forget-job {cleanup}")), "{}", host.log());
}

#[test]
fn a_rollback_over_two_edits_keeps_the_shorter_pause_of_the_last_line() {
    let world = World::new();
    let (schedule, _) = daily();
    let edit = |word| edit(&world, &format!("{schedule} echo {word}"));
    let first = edit("one");
    let host = host_of(&world, &first);
    world.finish(&["pause-job", &first, "--for=2h"]).with_code(0);

    edit("two");
    reload(&host);
    let last = edit("three");
    reload(&host);
    world.finish(&["pause-job", &last, "--for=1h"]).with_code(0);
    let paused_until = |name| job(&world, name)["pause"]["until_unix_ms"].as_u64().unwrap();
    let shorter = paused_until(&last);

    edit("one");
    reload(&host);
    assert_eq!(paused_until(&first), shorter);
}

#[test]
fn a_failure_outlasts_edits_until_the_line_succeeds() {
    let world = World::new();
    let (schedule, _) = daily();
    let edit = |code| edit(&world, &format!("{schedule} exit {code}"));
    let first = edit(1);
    let host = host_of(&world, &first);
    assert!(!by_hand(&world, &first, &[]).ended().with_code(1).stderr.contains("no host has loaded"));

    edit(2);
    reload(&host);
    let last = edit(0);
    reload(&host);
    assert!(world.finish(&["jobs", "--check"]).with_code(79).stdout.contains("is now the job"));

    by_hand(&world, &last, &[]).ended().with_code(0);
    world.finish(&["jobs", "--check", "--max-age=1h"]).with_code(0);
    reload(&host);
    assert_eq!(runs(&world, &first)[0]["exit_code"], 1);

    let broken = edit(3);
    reload(&host);
    by_hand(&world, &broken, &[]).ended().with_code(3);
    assert!(world.finish(&["jobs", "--check", &first]).with_code(79).stdout.contains(&broken));
}

#[test]
fn another_crontab_with_the_same_path_replaces_no_job() {
    let world = World::new();
    let ours = edit(&world, "@yearly echo ours\n@yearly true");
    let _ours = host_of(&world, &ours);
    let theirs = edit(&world, "@yearly echo theirs\n@yearly false");
    let _theirs = host_of(&world, &theirs);
    assert!(is_listed(&world, &ours) && job(&world, &ours)["next_due_unix_ms"].is_u64());
}

#[test]
fn a_job_that_only_another_timer_starts_raises_an_alarm_once_it_has_succeeded() {
    let world = World::new();
    let run = |code| {
        write(&world, &format!("# fencepost: --name backup\n@yearly exit {code}"));
        by_hand(&world, "backup", &[]).ended().with_code(code);
    };
    run(1);
    assert!(world.finish(&["jobs", "--check", "backup"]).with_code(79).stdout.contains("never succeeded"));
    run(0);
    world.finish(&["jobs", "--check"]).with_code(0);
    run(1);
    assert!(world.finish(&["jobs", "--check"]).with_code(79).stdout.contains("backup: failed"));
}

#[test]
fn a_failed_trial_of_a_new_line_raises_no_alarm() {
    let world = World::new();
    let name = edit(&world, "@yearly false");
    for _ in 0..2 {
        let stderr = by_hand(&world, &name, &[]).ended().with_code(1).stderr;
        assert!(!is_listed(&world, &name));
        assert!(stderr.contains("no host has loaded this job in this store"), "{stderr}");
    }
    let _host = host_of(&world, &name);
    world.finish(&["jobs", "--check", "--max-age=1h"]).with_code(0);

    world.run(&["--record"], "known", "true").ended().with_code(0);
    write(&world, "# fencepost: --name known\n@yearly false");
    by_hand(&world, "known", &[]).ended().with_code(1);
    world.finish(&["jobs", "--check"]).with_code(79);
}

#[test]
#[ignore = "timed; alone"]
fn an_edited_line_gets_the_place_of_its_old_job_in_a_full_list() {
    let world = World::new();
    let others = String::from_iter((1..MAX_JOBS).map(|number| format!("@yearly true {number}\n")));
    write(&world, &format!("{others}@yearly echo one"));
    let host = Host::start(&world, &[]);
    let listed = || world.finish(&["jobs", "--json"]).with_code(0).stdout;
    eventually(|| listed().matches("\"next_due_unix_ms\"").count() == MAX_JOBS);

    write(&world, &format!("{others}@yearly echo two"));
    reload(&host);
    assert_eq!(listed().matches("\"next_due_unix_ms\"").count(), MAX_JOBS);
}
