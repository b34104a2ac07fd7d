//! `--signal-main-only`: a command that stops and reloads its own workers.

use rustix::process::Signal;

use crate::world::{STUBBORN, World, is_alive};

/// After a signal, the main process ends its worker by PIPE, and prints the signal that the worker really died of.
const PARENT: &str = "trap 'kill -PIPE $worker; wait $worker; kill -l $?; exit' HUP TERM
    sleep 1000 & worker=$!
    until grep -q sleep /proc/$worker/comm; do sleep 0.01; done
    echo ready
    while :; do sleep 0.05; done";

#[test]
fn only_the_main_process_gets_a_forwarded_signal() {
    let world = World::new();
    for subcommand in [&["run"][..], &["elect", "--once"]] {
        for (signal, name) in [(Signal::TERM, "TERM"), (Signal::HUP, "HUP")] {
            for (flags, died_of) in [(&["--signal-main-only"][..], "PIPE"), (&[], name)] {
                let mut running = world.start(&[subcommand, flags, &["a", "--", "sh", "-c", PARENT]].concat());
                assert_eq!(running.line(), "ready");
                running.signal(signal);
                assert_eq!(running.line(), died_of, "{subcommand:?} {flags:?}");
                running.ended();
            }
        }
    }
}

#[test]
fn after_a_loss_the_main_process_stops_its_workers_and_the_rest_gets_term() {
    let world = World::new();
    let forgotten = r#"sh -c 'trap "echo forgotten; exit" TERM; echo ready; while :; do sleep 0.05; done'"#;
    let flags = ["--signal-main-only", "--ttl=1m", "--grace=20s"];
    let mut running = world.run(&flags, "a", &format!("{forgotten} & {PARENT}"));
    assert_eq!([running.line(), running.line()], ["ready"; 2]);
    world.finish(&["break", "a"]).with_code(0);
    assert_eq!(running.ended().with_code(76).stdout, "PIPE\nforgotten\n");
}

#[test]
#[ignore = "needs Redis"]
fn l2_the_whole_tree_has_ended_before_the_lease() {
    let (_server, world) = World::on_redis(&[]);
    let mut first = world.run(&["--signal-main-only", "--ttl=3s"], "a", &format!("trap '' TERM; {STUBBORN}"));
    let processes = [first.line_pid(), first.line_pid()];
    first.signal(Signal::STOP);
    let _second = world.hold(&[], "a");
    let alive = processes.map(is_alive);
    first.signal(Signal::CONT);
    assert_eq!(alive, [false; 2]);
    first.ended().with_code(76);
}
