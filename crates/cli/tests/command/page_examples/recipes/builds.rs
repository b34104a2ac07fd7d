//! Runs the recipes of docs/guides/builds-and-ci.md as the page has them, and checks what the page promises about each.

use std::{fs, process::Command};

use rustix::process::Signal;
use serde_json::Value;

use super::{example, install, line_with, shell};
use crate::{
    page_examples::PYTHON,
    world::{Finished, Running, World, eventually, finish, is_alive},
};

const PAGE: &str = "guides/builds-and-ci.md";

/// The file in which a step of a workflow passes variables to the later steps.
const STEP_VARIABLES: &str = "variables";

/// One resource that is created at once, and one whose creation lasts until Terraform stops it. That one ignores
/// signals, so the apply ends only if Terraform itself gets one.
const CONFIGURATION: &str = r#"
resource "terraform_data" "quick" {}
resource "terraform_data" "slow" {
  depends_on = [terraform_data.quick]
  provisioner "local-exec" { command = "test -e started || { trap '' INT TERM; touch started; exec sleep 1000; }" }
}"#;

#[test]
fn two_builds_run_at_a_time_and_none_overtakes_a_benchmark() {
    let world = World::new();
    install(&world, "build.sh", "echo started; exec sleep 1000");
    install(&world, "benchmark.sh", "echo started; exec sleep 1000");
    let mut builds = [start(&world, "-- ./build.sh"), start(&world, "-- ./build.sh")];
    builds.iter_mut().for_each(|build| assert_eq!(build.line(), "started"));
    let mut benchmark = start(&world, "-- ./benchmark.sh");
    world.await_waiters("machine", 1);
    let mut late_build = start(&world, "-- ./build.sh");
    world.await_waiters("machine", 2);

    builds.iter().for_each(|build| build.signal(Signal::KILL));
    assert_eq!(benchmark.line(), "started");
    let machine = world.who("machine");
    assert_eq!(machine["holders"].as_array().unwrap().len(), 1, "{machine}");
    assert_eq!(machine["waiters"].as_array().unwrap().len(), 1, "{machine}");
    drop(benchmark);
    assert_eq!(late_build.line(), "started");
}

#[test]
#[ignore = "needs Redis, PyYAML"]
fn a_workflow_holds_the_lock_from_its_first_step_to_its_last() {
    let (_server, world) = World::on_redis(&[]);
    let [take, migrate, deploy, release] = workflow(&world);
    let log = run_step(&world, &take).with_code(0).stdout;
    let variables = fs::read_to_string(world.directory.path().join(STEP_VARIABLES)).unwrap();
    assert_eq!(log.strip_prefix("::add-mask::"), variables.strip_prefix("FENCEPOST_OWNER="));
    for step in [migrate, deploy] {
        assert_eq!(run_step(&world, &step).with_code(0).stdout, "ran\n");
        assert_eq!(world.who("deploy/prod")["holders"][0]["labels"]["run"], "4711");
    }
    run_step(&world, &release).with_code(0);
    world.finish(&["run", "--wait", "0s", "deploy/prod", "--", "true"]).with_code(0);
}

#[test]
#[ignore = "needs Redis, PyYAML"]
fn a_workflow_that_has_lost_the_lock_starts_no_further_step() {
    let (_server, world) = World::on_redis(&[]);
    let [take, migrate, _, release] = workflow(&world);
    run_step(&world, &take).with_code(0);
    world.finish(&["break", "deploy/prod"]).with_code(0);
    let _next = world.hold(&[], "deploy/prod");
    assert_eq!(run_step(&world, &migrate).with_code(76).stdout, "");
    run_step(&world, &release).with_code(76);
    world.finish(&["run", "--wait", "0s", "deploy/prod", "--", "true"]).with_code(75);
}

/// A runner that cancels a job signals only the step's shell, and goes on to the step that releases the lock.
#[test]
#[ignore = "needs Redis, PyYAML"]
fn a_cancelled_step_has_ended_before_the_workflow_releases_the_lock() {
    let (_server, world) = World::on_redis(&[]);
    let [take, migrate, deploy, release] = workflow(&world);
    run_step(&world, &take).with_code(0);
    for (program, script) in [("migrate.sh", migrate), ("deploy.sh", deploy)] {
        install(&world, program, "echo $$; exec sleep 30 >&- 2>&-");
        let mut step = start_step(&world, &script);
        let work = step.line_pid();
        step.signal(Signal::TERM);
        step.ended();
        assert!(!is_alive(work), "{program} has outlived its step");
    }
    run_step(&world, &release).with_code(0);
}

#[test]
#[ignore = "needs Redis"]
fn a_cancelled_job_on_another_machine_has_ended_before_the_last_job_releases_the_lock() {
    let (_server, world) = World::on_redis(&[]);
    let recipe = example(PAGE, "# In each later job").replace("redis://10.0.0.5", &world.store);
    let [in_all_jobs, first, later, last] = Vec::from_iter(recipe.split("\n\n")).try_into().unwrap();
    let job = |script: &str| start_step(&world, &format!("{in_all_jobs}\n{script}"));
    let rival = || world.finish(&["run", "--wait", "0s", "deploy/prod", "--", "true"]);
    job(&format!("{first}\nenv | grep ^FENCEPOST_OWNER= >{STEP_VARIABLES}")).ended().with_code(0);

    install(&world, "deploy.sh", "echo $$; exec sleep 30 >&- 2>&-");
    let mut deploying = job(later);
    let work = deploying.line_pid();
    deploying.signal(Signal::TERM);
    deploying.ended();
    assert!(!is_alive(work), "the deployment has outlived its job");
    rival().with_code(75);

    job(last).ended().with_code(0);
    rival().with_code(0);
    assert_eq!(job(later).ended().with_code(76).stdout, "", "a repeated job deploys without the lock");
}

#[test]
#[ignore = "needs OpenTofu"]
fn a_cancelled_terraform_saves_its_state_before_the_next_apply_starts() {
    for signal in [Signal::INT, Signal::TERM] {
        let world = World::new();
        let first = start_slow_apply(&world);
        let second = start_apply(&world);
        world.await_waiters("terraform/prod", 1);
        first.signal(signal);
        assert_stopped_gracefully(&first.ended().with_code(1));
        assert_continued_from_saved_state(&second.ended());
    }
}

#[test]
#[ignore = "needs OpenTofu"]
fn terraform_saves_its_state_when_the_lease_is_lost() {
    let world = World::new();
    let first = start_slow_apply(&world);
    world.finish(&["break", "terraform/prod"]).with_code(0);
    assert_stopped_gracefully(&first.ended().with_code(76));
    assert_continued_from_saved_state(&start_apply(&world).ended());
}

/// Starts the line of the page that contains `text`. The command replaces the shell, so that signals reach it.
fn start(world: &World, text: &str) -> Running {
    Running::of(&mut shell(world, &format!("exec {}", line_with(PAGE, text))))
}

/// Starts a step as a runner does: as a file, whose shell stays between the runner and the step's programs.
fn start_step(world: &World, script: &str) -> Running {
    fs::write(world.directory.path().join("step"), script).unwrap();
    Running::of(&mut with_step_variables(world, "exec bash -e step"))
}

/// The scripts of the workflow's steps.
fn workflow(world: &World) -> [String; 4] {
    install(world, "migrate.sh", "echo ran");
    install(world, "deploy.sh", "echo ran");
    let to_json = "import json, sys, yaml; json.dump(yaml.safe_load(sys.stdin), sys.stdout)";
    let script = format!("{PYTHON}\npython_with yaml -c '{to_json}' <<'END'\n{}END", example(PAGE, "$GITHUB_ENV"));
    let parsed = finish(&mut world.program("bash", &["-c", &script])).with_code(0);
    let job: Value = serde_json::from_str(&parsed.stdout).unwrap();
    let steps = job["steps"].as_array().unwrap().iter().map(|step| step["run"].as_str().unwrap().to_owned());
    steps.collect::<Vec<_>>().try_into().unwrap()
}

/// Runs a step as a runner does: in a new shell, with the variables of earlier steps, until its output is closed.
fn run_step(world: &World, script: &str) -> Finished {
    start_step(world, script).ended()
}

fn with_step_variables(world: &World, script: &str) -> Command {
    let file = world.directory.path().join(STEP_VARIABLES);
    let variables = fs::read_to_string(&file).unwrap_or_default();
    let variables = variables.lines().map(|line| line.split_once('=').unwrap());
    let mut command = shell(world, script);
    command.envs(variables).env("GITHUB_ENV", &file).env("GITHUB_RUN_ID", "4711");
    command
}

fn start_apply(world: &World) -> Running {
    start_step(world, &example(PAGE, "terraform apply"))
}

/// Starts the recipe's apply, and returns when it has created one resource and works on the other.
fn start_slow_apply(world: &World) -> Running {
    // Without a provider to download and without the check for updates, the program uses no network.
    install(world, "terraform", r#"CHECKPOINT_DISABLE=1 TF_CLI_ARGS=-no-color exec tofu "$@""#);
    fs::write(world.directory.path().join("main.tf"), CONFIGURATION).unwrap();
    let apply = start_apply(world);
    eventually(|| world.directory.path().join("started").exists());
    apply
}

/// A second signal would make Terraform print "Two interrupts received", and exit without waiting for its operations.
#[track_caller]
fn assert_stopped_gracefully(apply: &Finished) {
    let output = format!("{}{}", apply.stdout, apply.stderr);
    assert!(output.contains("Gracefully shutting down") && !output.contains("Two interrupts"), "{output}");
}

/// With the state of the stopped apply, the next one keeps the first resource and replaces the unfinished one.
#[track_caller]
fn assert_continued_from_saved_state(apply: &Finished) {
    let summary = "Apply complete! Resources: 1 added, 0 changed, 1 destroyed.";
    assert!(apply.code == 0 && apply.stdout.contains(summary), "{}{}", apply.stdout, apply.stderr);
}
