//! The recipes for shell scripts: `acquire`, `once`, and the replacement for `flock`.

use std::{fs, os::unix::process::CommandExt, time::Duration};

use rustix::process::{Signal, kill_process, kill_process_group};

use super::{example, install, shell};
use crate::{
    scripts::renewer_of,
    world::{Running, World, ends_within, finish},
};

/// On Debian, `sh` is dash.
const SHELLS: [&str; 2] = ["sh", "bash"];

/// A step that goes on until the test creates the file `finish`, or removes the directory.
const LONG_STEP: &str = r#"echo started; while [ ! -e finish ] && [ -e "$0" ]; do sleep 0.05; done"#;

#[test]
#[ignore = "timed"]
fn a_script_that_is_stopped_keeps_its_lock_until_the_running_step_ends() {
    for shell in SHELLS {
        for signal in [Signal::TERM, Signal::HUP, Signal::INT] {
            let world = World::new();
            let script = start_backup(&world, shell, LONG_STEP);
            script.signal(signal);
            assert_waits_for_its_step(&world, script, &format!("{shell}, {signal:?}"));
        }
    }
}

#[test]
#[ignore = "timed"]
fn a_script_keeps_its_lock_while_its_step_cleans_up_after_term_to_every_process() {
    for shell in SHELLS {
        let world = World::new();
        let script = start_backup(&world, shell, &format!("trap '' TERM; {LONG_STEP}"));
        kill_process(renewer_of(&world, "backup"), Signal::TERM).unwrap();
        kill_process_group(script.pid(), Signal::TERM).unwrap();
        assert_waits_for_its_step(&world, script, shell);
    }
}

#[test]
fn a_script_that_has_lost_its_lock_publishes_nothing() {
    for shell in SHELLS {
        let world = World::new();
        let script = start_backup(&world, shell, LONG_STEP);
        world.finish(&["break", "backup"]).with_code(0);
        fs::write(world.directory.path().join("finish"), "").unwrap();
        assert_eq!(script.ended().with_code(76).stdout, "", "{shell}");
    }
}

#[test]
fn each_customer_gets_one_invoice_despite_a_failure_a_crash_and_a_repeat() {
    let world = World::new();
    let file = |name: &str| world.directory.path().join(name);
    fs::write(file("invoice.sh"), example("reference/command.md", "fencepost once")).unwrap();
    let invoice = |customer: &str| Running::of(&mut shell(&world, &format!("exec sh invoice.sh {customer} 2026-11")));
    // The provider sends one invoice for each idempotency key, and one for each call without a key.
    let send = r#"echo "$1" >>calls; echo "$1" >"sent-$(echo "${4:-$$}" | tr / -)"; echo "receipt for $1""#;

    install(&world, "send-invoice.sh", "exit 1");
    invoice("ann").ended().with_code(1);
    install(&world, "send-invoice.sh", &format!("{send}; exec sleep 1000"));
    let mut crashing = invoice("ann");
    assert_eq!(crashing.line(), "receipt for ann");
    crashing.signal(Signal::KILL);
    crashing.ended();

    install(&world, "send-invoice.sh", send);
    for (customer, call) in ["ann", "bob", "ann", "bob"].map(|customer| (customer, invoice(customer))) {
        assert_eq!(call.ended().with_code(0).stdout, format!("receipt for {customer}\n"));
    }
    assert_ne!(invoice("''").ended().code, 0);
    assert_eq!(finish(&mut shell(&world, "cat sent-*")).stdout, "ann\nbob\n");
    assert_eq!(finish(&mut shell(&world, "sort calls")).stdout, "ann\nann\nbob\n");
}

/// Starts the script of "For scripts" in a process group of its own, and returns when it runs `step` as its backup.
fn start_backup(world: &World, interpreter: &str, step: &str) -> Running {
    install(world, "backup.sh", step);
    install(world, "publish.sh", "echo published");
    fs::write(world.directory.path().join("script"), example("reference/command.md", "--for-pid $$")).unwrap();
    let mut script = Running::of(shell(world, &format!("exec {interpreter} script")).process_group(0));
    assert_eq!(script.line(), "started");
    script
}

/// Checks that a stopped script holds its lock during the step, and then releases it without starting the next one.
#[track_caller]
fn assert_waits_for_its_step(world: &World, script: Running, case: &str) {
    assert!(!ends_within(script.pid(), Duration::from_millis(200)), "{case}: the script has left its step behind");
    assert_eq!(world.finish(&["run", "--wait", "0s", "backup", "--", "true"]).code, 75, "{case}");

    fs::write(world.directory.path().join("finish"), "").unwrap();
    let ended = script.ended();
    assert_eq!((ended.code, &*ended.stdout, &*ended.stderr), (143, "", ""), "{case}");
    world.finish(&["run", "--wait", "0s", "backup", "--", "true"]).with_code(0);
}
