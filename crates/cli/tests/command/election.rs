//! Elections: the leader runs the command, a lost leadership stops it, and observers see each change.

use rustix::process::Signal;

use crate::world::{LONG, Running, World, ends_within, is_alive};

/// Prints its pid and term and runs on.
const LEAD: &str = "echo $$ $FENCEPOST_TERM; exec sleep 1000";

impl World {
    fn elect(&self, flags: &[&str], script: &str) -> Running {
        self.start(&[&["elect"], flags, &["scheduler", "--", "sh", "-c", script]].concat())
    }
}

fn pid_and_term(candidate: &mut Running) -> (rustix::process::Pid, u64) {
    let line = candidate.line();
    let (pid, term) = line.split_once(' ').unwrap_or_else(|| panic!("no pid and term: {line:?}"));
    (rustix::process::Pid::from_raw(pid.parse().unwrap()).unwrap(), term.parse().unwrap())
}

#[test]
#[ignore = "timed"]
fn a_leader_that_is_killed_takes_its_command_along_before_the_next_one_leads() {
    let world = World::new();
    let script = "trap '' TERM; echo $$ $FENCEPOST_TERM; while :; do sleep 1000; done";
    let mut first = world.elect(&["--grace", "300ms"], script);
    let (command, term) = pid_and_term(&mut first);
    let check = format!("kill -0 {} 2>/dev/null && echo overlap; {LEAD}", command.as_raw_pid());
    let mut second = world.elect(&[], &check);
    world.await_waiters("scheduler", 1);
    first.signal(Signal::KILL);
    let (next, higher) = pid_and_term(&mut second);
    assert!(!is_alive(command) && higher > term, "{term} {higher}");
    first.ended();
    // TERM ends the command and the candidate, with the command's code.
    second.signal(Signal::TERM);
    assert!(ends_within(next, LONG));
    assert_eq!(second.ended().code, 143);
}

#[test]
#[ignore = "timed"]
fn a_deposed_leader_is_stopped_and_campaigns_again_behind_the_others() {
    let world = World::new();
    let mut first = world.elect(&["--grace", "300ms"], LEAD);
    let (command, term) = pid_and_term(&mut first);
    let mut second = world.elect(&[], LEAD);
    world.await_waiters("scheduler", 1);
    assert_eq!(world.finish(&["break", "scheduler"]).code, 0);
    let (next, higher) = pid_and_term(&mut second);
    assert!(higher > term);
    assert!(ends_within(command, LONG), "it was stopped");
    world.await_waiters("scheduler", 1);
    second.signal(Signal::INT);
    assert!(ends_within(next, LONG));
    second.ended();
    assert!(pid_and_term(&mut first).1 > higher, "it leads again");
    first.signal(Signal::INT);
    let log = first.ended().with_code(130).stderr;
    assert!(log.contains("fencepost stopped the command") && !log.contains("run it again"), "{log}");
}

#[test]
fn it_campaigns_again_after_a_command_that_ended_unless_once_is_given() {
    let world = World::new();
    let mut candidate = world.elect(&[], "echo $FENCEPOST_TERM; exit 3");
    let terms: Vec<u64> = (0..3).map(|_| candidate.line().parse().unwrap()).collect();
    assert!(terms.is_sorted() && terms[0] < terms[2], "{terms:?}");
    candidate.signal(Signal::TERM);
    let finished = candidate.ended();
    assert!(
        finished.stderr.contains("the command ended with exit code 3; this process is a candidate again in"),
        "{}",
        finished.stderr
    );
    let once = world.elect(&["--json", "--once"], "exit 3").ended();
    assert_eq!((once.code, &once.ending()["outcome"]), (3, &"ended".into()));
    assert_eq!(world.finish(&["elect", "scheduler", "--", "/no/such/program"]).code, 127, "it would never lead");
}

#[test]
fn a_signal_while_waiting_ends_it_and_leaves_nobody_in_the_queue() {
    let world = World::new();
    let mut leader = world.elect(&[], LEAD);
    let (command, _) = pid_and_term(&mut leader);
    let waiting = world.elect(&[], LEAD);
    world.await_waiters("scheduler", 1);
    waiting.signal(Signal::TERM);
    assert_eq!(waiting.ended().code, 143);
    world.await_waiters("scheduler", 0);
    let busy = world.elect(&["--wait", "0s"], LEAD).ended();
    assert_eq!((busy.code, busy.stdout.as_str()), (75, ""), "{}", busy.stderr);
    leader.signal(Signal::KILL);
    assert!(ends_within(command, LONG));
    leader.ended();
}

#[test]
fn a_standby_survives_the_signals_that_reload_a_leader() {
    let world = World::new();
    let mut leader = world.elect(&[], LEAD);
    pid_and_term(&mut leader);
    let mut standby = world.elect(&[], LEAD);
    world.await_waiters("scheduler", 1);
    // The kernel delivers the lower numbers first, and fencepost would exit with the first that it does not ignore.
    let other = world.elect(&[], LEAD);
    world.await_waiters("scheduler", 2);
    for signal in [Signal::HUP, Signal::USR1, Signal::USR2, Signal::TERM] {
        other.signal(signal);
    }
    other.ended().with_code(143);

    standby.signal(Signal::HUP);
    standby.error_with("ignored HUP");
    drop(leader);
    pid_and_term(&mut standby);
}

#[test]
#[ignore = "timed"]
fn the_higher_priority_leads_next_and_never_never_does() {
    let world = World::new();
    let mut leader = world.elect(&["--priority", "0"], LEAD);
    pid_and_term(&mut leader);
    let _low = world.elect(&["--priority", "-1"], "echo low; exec sleep 1000");
    world.await_waiters("scheduler", 1);
    let mut high = world.elect(&["--priority", "7"], "echo high; exec sleep 1000");
    world.await_waiters("scheduler", 2);
    let never = world.elect(&["--priority", "never", "--wait", "1s"], "echo never").ended();
    assert_eq!((never.code, never.stdout.as_str()), (75, ""));
    drop(leader);
    assert_eq!(high.line(), "high");
}

#[test]
fn observe_ends_when_nobody_reads_any_more() {
    assert_eq!(World::new().without_a_reader(&["observe", "scheduler"]), Some(0));
}

#[test]
fn invalid_flags_are_refused() {
    let world = World::new();
    let long = "x".repeat(4097);
    let refused: [&[&str]; 5] =
        [&["--priority", "high", "a"], &["--label", "priority=7", "a"], &["--word", &long, "a"], &[""], &["a", "b"]];
    for flags in refused {
        let finished = world.finish(&[&["elect"], flags, &["--", "echo", "ran"]].concat());
        assert_eq!((finished.code, finished.stdout.as_str()), (64, ""), "{flags:?}: {}", finished.stderr);
    }
}

/// Imitates a failover that has lost the lock and the count of terms, but not the leader value.
#[test]
#[ignore = "needs Redis"]
fn a_candidate_that_loses_before_it_publishes_its_value_campaigns_again() {
    let server = fencepost_servers::RedisServer::start();
    let world = World::on(server.url());
    assert_eq!(world.elect(&["--once"], "true").ended().code, 0);
    let mut first = world.elect(&[], LEAD);
    assert_eq!(pid_and_term(&mut first).1, 2);
    let deleted = server.command(&["DEL", "fencepost:cell:{term/scheduler}", "fencepost:{scheduler}"]);
    assert_eq!(deleted, fencepost_servers::Reply::Number(2));
    assert!(pid_and_term(&mut world.elect(&[], LEAD)).1 >= 2);
}

#[test]
#[ignore = "needs Redis"]
fn a_signal_during_the_release_is_followed_by_no_new_candidacy() {
    let server = fencepost_servers::RedisServer::start();
    let world = World::on(server.url());
    let mut leader = world.elect(&[], LEAD);
    let (command, _) = pid_and_term(&mut leader);
    server.freeze();
    rustix::process::kill_process(command, Signal::KILL).unwrap();
    assert!(ends_within(command, LONG));
    std::thread::sleep(std::time::Duration::from_millis(300)); // nothing shows that the release has begun
    leader.signal(Signal::TERM);
    server.thaw();
    let finished = leader.ended();
    // The code is the command's own 137 if the signal came before `elect` learned of the command's end.
    assert!([143, 137].contains(&finished.code) && !finished.stderr.contains("candidate again"), "{}", finished.stderr);
}
