//! What `jobs` says about the lines of a crontab.

use super::{Host, begun, path, write};
use crate::{
    schedules::daily,
    world::{World, eventually},
};

#[test]
fn a_job_that_waits_for_its_first_tick_is_too_old_only_if_the_check_names_it() {
    let world = World::new();
    write(&world, &format!("# fencepost: --name new\n{} true\n", daily().0));
    let _host = Host::start(&world, &[]);
    eventually(|| world.finish(&["jobs", "new"]).stdout.contains("next due"));

    world.finish(&["jobs", "--check", "--max-age=26h"]).with_code(0);
    world.finish(&["jobs", "--check", "new", "--max-age=26h"]).with_code(79);
    world.finish(&["jobs", "new", "--max-age=26h"]).with_code(79);
}

#[test]
fn the_alarm_about_a_generated_name_says_that_its_line_may_have_been_edited() {
    let world = World::new();
    write(&world, "* * * * * * echo one\n");
    let mut host = Host::start(&world, &[]);
    let name = host.process.line().replace(": one", "");
    host.stop();
    eventually(|| world.finish(&["jobs", "--check"]).code == 79);
    begun(&world, "nightly-invoices", "true");

    for arguments in [&["jobs", "--check"][..], &["jobs"], &["jobs", &name]] {
        let shown = world.finish(arguments).stdout;
        assert_eq!(shown.matches("may have been edited").count(), 1, "{shown}");
        assert!(shown.contains(&format!("forget-job {name}")) && shown.contains("--name"), "{shown}");
    }
}

#[test]
fn a_line_that_a_host_still_has_is_not_blamed_on_an_edit() {
    let world = World::new();
    write(&world, "* * * * * * false\n");
    let host = Host::start(&world, &[]);
    host.await_log("failed after");
    for arguments in [&["jobs", "--check"][..], &["jobs", "--check", "--max-age=1h"], &["jobs"]] {
        let shown = world.finish(arguments).stdout;
        assert!(shown.contains("false-") && !shown.contains("edited") && !shown.contains("forget-job"), "{shown}");
    }
}

#[test]
fn a_run_by_hand_is_listed_as_manual_and_is_no_first_attempt_after_a_failure() {
    let world = World::new();
    write(&world, &begun(&world, "a", "echo $FENCEPOST_ATTEMPT"));
    let run = world.finish(&["cron", "--time-zone=UTC", "--attempts=3", "--run=a", path(&world).to_str().unwrap()]);
    assert_eq!(run.with_code(0).stdout, "a: 2\n");

    let shown = world.finish(&["jobs", "a"]).stdout;
    let manual = Vec::from_iter(shown.lines().filter(|line| line.contains("manual")));
    assert!(manual.len() == 1 && manual[0].contains("succeeded"), "{shown}");
}
