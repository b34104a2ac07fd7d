//! Every kind of job runs again under its own lock, by the command that the service's page offers.

use std::{collections::BTreeMap, fs, path::PathBuf, process::Command};

use fencepost::{
    Locks, Namespace,
    clock::{BootClock, instant, wall_unix_ms},
    scheduler::Schedule,
};
use rustix::process::Signal;

use crate::{
    schedules::daily,
    serve::Service,
    world::{Finished, Running, World, eventually, finish},
};

/// Fails without a word until somebody has created the file `fixed` in its directory.
const WORK: &str = "test -e fixed && echo \"ran $FENCEPOST_TICK\"";

#[test]
#[ignore = "needs Chromium"]
fn the_command_of_the_page_runs_each_kind_of_job_again_from_another_directory() {
    let service = Service::start(World::new(), &["--namespace", "prod"]);
    let world = &service.world;
    let app = directory(world, "my app");
    let in_prod = |arguments: &[&str]| {
        let mut command = world.command(&[&["--namespace", "prod"], arguments].concat());
        command.current_dir(&app);
        command
    };
    let (schedule, tick) = daily();

    for (name, timing) in [("ticks", ["--schedule", &schedule]), ("period", ["--once-per", "1d"])] {
        let flags = ["run", "--keep-stderr", "--max-hold", "90m", timing[0], timing[1], name, "--", "sh", "-c", WORK];
        finish(in_prod(&flags).env("TZ", "UTC")).with_code(1);
    }
    let line_tick = fail_in_crontab(&app, &in_prod);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(fail_in_program(&world.store, &schedule, app.clone()));
    eventually(|| finish(&mut in_prod(&["jobs", "--check"])).stderr.contains("4 of 4"));

    let commands = commands_of_page(&service);
    assert!(commands["period"].contains(" --max-hold=90m --keep-stderr period -- COMMAND"), "{commands:?}");
    assert!(commands["line"].contains(" --seconds "), "{commands:?}");
    let records = finish(&mut world.program("grep", &["-r", "test -e", &world.store["file:".len()..]]));
    assert_eq!(records.stdout, "", "the store has a command's arguments");

    fs::write(app.join("fixed"), "").unwrap();
    for (name, output) in [("ticks", &*tick), ("period", ""), ("line", &*line_tick)] {
        let holder = world.hold(&["--namespace", "prod"], name);
        assert_eq!(paste(world, &commands[name]).with_code(75).stdout, "");
        drop(holder);
        let in_other_namespace = commands[name].replace("--namespace prod", "");
        assert_eq!(paste(world, &in_other_namespace).with_code(64).stdout, "");
        let ran = paste(world, &commands[name]).with_code(0).stdout;
        assert!(ran.ends_with(&format!("ran {output}\n")), "{name}: {ran}");
    }
    paste(world, &commands["function"]).with_code(0);
    assert_eq!(fs::read_to_string(app.join("fixed")).unwrap(), tick);

    finish(&mut in_prod(&["jobs", "--check", "--quiet"])).with_code(0);
    for name in ["ticks", "period", "line", "function"] {
        let repeated = paste(world, &commands[name]).with_code(64);
        assert!(repeated.stderr.contains("has already succeeded"), "{name}: {}", repeated.stderr);
    }
    world.finish(&["jobs", "--check"]).with_code(79); // no job has strayed into the default namespace
}

#[test]
fn the_flag_works_beside_the_usual_ones_and_the_run_is_no_first_attempt() {
    let world = World::new();
    let (schedule, tick) = daily();
    let flags = ["--schedule", &schedule, "--time-zone=UTC", "--attempts=2", "--retry-pause=0s", "--keep-stderr"];
    for _ in 0..2 {
        world.run(&flags, "a", "false").ended().with_code(1);
    }
    let job: serde_json::Value = serde_json::from_str(&world.finish(&["jobs", "--json", "a"]).stdout).unwrap();
    assert_eq!(job["problems"][0], "failed");

    world.run(&[&flags[..], &["--rerun"]].concat(), "a", "exit 3").ended().with_code(3);
    let again = world.run(&["--rerun"], "a", "echo $FENCEPOST_TICK $FENCEPOST_ATTEMPT").ended().with_code(0);
    assert_eq!(again.stdout, format!("{tick} 2\n"));
    assert!(world.finish(&["jobs", "a"]).stdout.contains(&format!("rerun of {tick}")));
    world.finish(&["jobs", "--check"]).with_code(0);
    world.run(&["--rerun"], "a", "true").ended().with_code(64);
    world.run(&flags, "a", "true").ended().with_code(75);
}

#[test]
fn a_job_without_ticks_runs_again_only_until_it_has_succeeded() {
    let world = World::new();
    world.run(&["--once-per", "1d"], "a", "false").ended().with_code(1);
    assert!(world.finish(&["rerun-job", "a"]).with_code(64).stderr.contains("run --rerun"));
    assert_eq!(world.run(&["--rerun"], "a", "echo ran").ended().with_code(0).stdout, "ran\n");
    assert_eq!(world.run(&["--rerun"], "a", "echo ran").ended().with_code(64).stdout, "");
}

#[test]
fn a_tick_whose_background_work_has_failed_runs_again() {
    let world = World::new();
    let (schedule, _) = daily();
    world.run(&["--schedule", &schedule, "--time-zone=UTC"], "a", "sh -c 'sleep 1; exit 3' &").ended().with_code(3);
    world.run(&["--rerun"], "a", "true").ended().with_code(0);
    world.finish(&["jobs", "--check"]).with_code(0);
}

#[test]
fn a_request_that_no_host_takes_ends_and_starts_nothing_later() {
    let world = World::new();
    let (schedule, _) = daily();
    let flags = ["--schedule", &schedule, "--time-zone=UTC"];
    world.run(&flags, "a", "false").ended().with_code(1);
    assert!(world.finish(&["rerun-job", "--wait=1s", "a"]).with_code(75).stderr.contains("no host has begun a"));
    world.run(&flags, "a", "true").ended().with_code(75);

    // A call by another timer takes a request that is open.
    let mut asking = Running::of(&mut world.program("sh", &["-c", "exec $FENCEPOST rerun-job a 2>&1"]));
    assert!(asking.line().contains("waiting for a host"));
    world.run(&flags, "a", "exit 4").ended().with_code(4);
    assert!(asking.ended().with_code(79).stdout.contains("failed with exit code 4"));
}

fn directory(world: &World, name: &str) -> PathBuf {
    let path = world.directory.path().join(name);
    fs::create_dir_all(&path).unwrap();
    path
}

/// Runs a host until the tick of its job `line` has failed, and returns that tick.
fn fail_in_crontab(app: &std::path::Path, in_prod: &dyn Fn(&[&str]) -> Command) -> String {
    let tick = instant(wall_unix_ms(&BootClock) + 10_000);
    let times = [&tick[17..19], &tick[14..16], &tick[11..13]].join(" ");
    fs::write(app.join("crontab"), format!("# fencepost: --name line\n{times} * * * {WORK}\n")).unwrap();
    let host = Running::of(&mut in_prod(&["cron", "--seconds", "--time-zone", "UTC", "crontab"]));
    eventually(|| finish(&mut in_prod(&["jobs", "line"])).stdout.contains("failed"));
    host.signal(Signal::TERM);
    host.ended().with_code(0);
    tick
}

/// Lets the latest tick of the job `function` fail, and leaves its timer running. It writes its tick into `fixed`.
async fn fail_in_program(store: &str, schedule: &str, app: PathBuf) {
    let locks = Locks::builder(store).namespace(Namespace::new("prod").unwrap()).open().await.unwrap().for_efficiency();
    let job = locks.on_schedule("function", Schedule::new(schedule, "UTC").unwrap()).unwrap();
    drop(job.run(async |_, _| Err::<(), _>("no paper")).await.unwrap());
    tokio::spawn(async move {
        job.run_forever(async move |_, turn| fs::write(app.join("fixed"), instant(turn.tick_unix_ms()))).await
    });
}

fn commands_of_page(service: &Service) -> BTreeMap<String, String> {
    let script =
        concat!(include_str!("../../../laboratory/lab/tests/lab/browser.py"), "\n\n", include_str!("reruns.py"));
    let page = format!("http://{}/#view=jobs", service.address);
    let read = Command::new("python3").args(["-c", script, "chromium", &page]).output().unwrap();
    assert!(read.status.success(), "{}", String::from_utf8_lossy(&read.stderr));
    serde_json::from_slice(&read.stdout).unwrap()
}

/// Runs the command in a shell that has the store, but neither the namespace nor the directory.
fn paste(world: &World, command: &str) -> Finished {
    let command = command.replace("COMMAND", &format!("sh -c '{WORK}'"));
    let script = format!("fencepost() {{ \"$FENCEPOST\" \"$@\"; }}; {command}");
    finish(world.program("sh", &["-c", &script]).current_dir(directory(world, "home")))
}
