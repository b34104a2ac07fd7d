//! `fencepost cron`: one crontab on several hosts.

mod alarms;
mod conflicts;
mod edits;
mod fleet;
mod gnupg;
mod lines;
mod operating;
#[cfg(not(fencepost_portable))]
mod ssh;
mod stopping;

use std::{fs, path::PathBuf, process::Command};

use fencepost_servers::RedisServer;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::NamedTempFile;

use crate::{
    schedules::daily,
    world::{LONG, Running, World, ends_within, eventually, finish, is_alive},
};

/// A `fencepost cron` whose stderr goes to a file.
struct Host {
    process: Running,
    log: NamedTempFile,
}

impl Host {
    fn start(world: &World, flags: &[&str]) -> Self {
        let mut command = world.command(&["cron", "--time-zone=UTC", "--seconds"]);
        Self::of(command.args(flags).arg(path(world)).current_dir(world.directory.path()))
    }

    fn of(command: &mut Command) -> Self {
        let log = NamedTempFile::new().unwrap();
        Self { process: Running::of(command.stderr(log.reopen().unwrap())), log }
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    #[track_caller]
    fn await_log(&self, text: &str) {
        eventually(|| self.log().contains(text) || !is_alive(self.process.pid()));
        assert!(self.log().contains(text), "{}", self.log());
    }

    /// Returns the log.
    fn stop(self) -> String {
        self.process.signal(Signal::TERM);
        let code = self.process.ended().code;
        let log = fs::read_to_string(&self.log).unwrap();
        assert_eq!(code, 0, "{log}");
        log
    }
}

fn path(world: &World) -> PathBuf {
    world.directory.path().join("crontab")
}

fn write(world: &World, crontab: &str) {
    fs::write(path(world), crontab).unwrap();
}

fn by_hand(world: &World, name: &str, flags: &[&str]) -> Running {
    let mut command = world.command(&["cron", "--time-zone=UTC", "--seconds", "--no-prefix", "--run", name]);
    Running::of(command.args(flags).arg(path(world)).current_dir(world.directory.path()))
}

fn runs(world: &World, name: &str) -> Vec<Value> {
    let job: Value = serde_json::from_str(&world.finish(&["jobs", "--json", name]).with_code(0).stdout).unwrap();
    job["runs"].as_array().unwrap().clone()
}

/// A crontab's lines for a daily job whose latest tick has had a failed attempt.
fn begun(world: &World, name: &str, command: &str) -> String {
    let (schedule, _) = daily();
    world.run(&["--schedule", &schedule, "--time-zone=UTC"], name, "false").ended().with_code(1);
    format!("# fencepost: --name {name} --retry-pause 0s\n{schedule} {command}\n")
}

#[test]
fn the_check_needs_no_store_and_names_a_wrong_line() {
    let world = World::on("redis://nowhere.invalid".into());
    let check = |flags: &[&str]| finish(world.command(&["cron", "--check"]).args(flags).arg(path(&world)));
    write(&world, "\u{feff}MAILTO=ops\nCRON_TZ=Asia/Tokyo\n0 3 1 1 * /bin/dump --password secret | gzip\n");
    let checked = check(&[]).with_code(0);
    let row = checked.stdout.lines().nth(1).unwrap();
    assert!(
        row.starts_with("dump-") && row.matches("-12-31T18:00:00Z").count() == 3 && !row.contains("secret"),
        "{row}"
    );
    assert!(checked.stderr.contains("crontab, line 1: `fencepost cron` sends no mail"), "{}", checked.stderr);
    assert_eq!(serde_json::from_str::<Value>(&check(&["--json"]).stdout).unwrap()[0]["line"], 3);
    write(&world, "@daily a\n@reboot b\n");
    assert!(check(&[]).with_code(64).stderr.contains("crontab, line 2: @reboot"));
    finish(world.command(&["cron"]).arg(path(&world))).with_code(64);
}

#[test]
fn a_whole_line_runs_with_its_variables_and_input_and_a_reload_changes_the_jobs() {
    let world = World::new();
    let line = r#"* * * * * * echo "$GREETING $FENCEPOST_LOCK $PWD" | tr a-z A-Z; cat; printf 100\%\% >&2%one%two"#;
    write(&world, &format!("GREETING = hello\nHOME=/usr\n# fencepost: --name old\n{line}\n"));
    let mut host = Host::start(&world, &[]);
    assert_eq!([(); 3].map(|()| host.process.line()), ["old: HELLO OLD /USR", "old: one", "old: two"]);
    host.await_log("old: 100%\nfencepost: old: succeeded after");

    write(&world, "61 * * * * true\n");
    host.process.signal(Signal::HUP);
    host.await_log("line 1: the schedule \"61 * * * *\" is not valid");
    let successes = || host.log().matches("old: succeeded").count();
    let before = successes();
    eventually(|| successes() > before + 1);

    write(&world, "# fencepost: --name new\n* * * * * * true\n");
    host.process.signal(Signal::HUP);
    host.await_log("run `fencepost forget-job old`");
    host.await_log("new: succeeded");
    let log = host.stop();
    assert!(!log.split_once("forget-job old").unwrap().1.contains("old: runs"), "{log}");

    // A new container has not seen the old file.
    let host = Host::start(&world, &[]);
    host.await_log("run `fencepost forget-job old`");
    world.finish(&["forget-job", "old"]).with_code(0);
    let next = Host::start(&world, &[]);
    next.await_log("ready:");
    assert!(!next.log().contains("forget-job old"), "{}", next.log());
}

#[test]
fn the_record_of_a_named_job_has_the_path_of_its_crontab() {
    let world = World::new();
    write(&world, "# fencepost: --name a\n* * * * * * false\n");
    let host = Host::start(&world, &[]);
    host.await_log("a: failed");
    let job = tokio::runtime::Runtime::new()
        .unwrap()
        .block_on(async { fencepost::Locks::open(&world.store).await.unwrap().jobs().get("a").await.unwrap() });
    assert_eq!(job.crontab.map(PathBuf::from), Some(path(&world)));
}

#[test]
fn a_stopped_run_is_no_success_and_the_next_host_joins_its_tick() {
    let world = World::new();
    let command =
        "trap 'exit 0' TERM; echo $FENCEPOST_ATTEMPT; echo '<no paper>' >&2; until test -e done; do sleep 0.1; done";
    write(&world, &(begun(&world, "a", command) + &format!("{} echo never\n", daily().0)));
    let mut old = Host::start(&world, &["--attempts=5", "--stop-timeout=0s", "--keep-stderr"]);
    assert_eq!(old.process.line(), "a: 2");
    old.await_log("a: <no paper>");
    let mut new = Host::start(&world, &["--attempts=5", "--stop-timeout=1h", "--keep-stderr"]);
    world.await_waiters("a", 1);
    assert!(old.stop().contains("a: failed after"));
    assert_eq!(new.process.line(), "a: 3");

    new.process.signal(Signal::TERM);
    new.await_log("stopping");
    fs::write(world.directory.path().join("done"), "").unwrap();
    assert_eq!(new.process.ended().with_code(0).stdout, "");
    let runs = runs(&world, "a");
    assert_eq!(Vec::from_iter(runs.iter().map(|run| &run["outcome"])), ["succeeded", "failed", "failed"]);
    assert!(runs[0]["stderr"].is_null() && runs[1]["stderr"].as_str().unwrap().starts_with("<no paper>"), "{runs:?}");
}

#[test]
#[cfg(not(fencepost_portable))]
fn a_killed_guardian_ends_only_its_own_job_and_a_killed_host_ends_all() {
    use rustix::process::{Pid, kill_process};

    let world = World::new();
    let command = "setsid sleep 1000 & echo $PPID $!; wait";
    write(&world, &(begun(&world, "a", command) + &begun(&world, "b", command)));
    let mut host = Host::start(&world, &["--attempts=2"]);
    let [[guardian, first], [_, second]] = [host.process.line(), host.process.line()].map(|line| {
        let pids = line.split(' ').skip(1).map(|pid| Pid::from_raw(pid.parse().unwrap()).unwrap());
        <[Pid; 2]>::try_from(Vec::from_iter(pids)).unwrap()
    });
    kill_process(guardian, Signal::KILL).unwrap();
    host.await_log("somebody killed the guardian process");
    assert!(!is_alive(first) && is_alive(second));
    host.process.signal(Signal::KILL);
    assert!(ends_within(second, LONG));
    world.await_free("a");
    world.await_free("b");
}

#[test]
#[ignore = "timed"]
fn a_reader_that_hangs_holds_up_no_other_job_and_no_stop() {
    let world = World::new();
    write(&world, &(begun(&world, "loud", "yes") + "# fencepost: --name quiet\n* * * * * * true\n"));
    let host = Host::start(&world, &["--attempts=2", "--retry-pause=0s", "--stop-timeout=0s"]);
    eventually(|| host.log().matches("quiet: succeeded").count() > 1);
    host.process.signal(Signal::TERM);
    assert!(ends_within(host.process.pid(), LONG), "{}", host.log());
}

#[test]
#[ignore = "needs Redis"]
fn a_host_that_waits_for_twenty_jobs_has_the_connections_of_one_client() {
    let (server, world) = World::on_redis(&[]);
    let names = Vec::from_iter((0..20).map(|number| format!("job-{number}")));
    write(&world, &names.iter().map(|name| begun(&world, name, "true")).collect::<String>());
    let _holder = {
        let mut holder =
            world.run(&Vec::from_iter(names[1..].iter().map(String::as_str)), &names[0], "echo; exec sleep 1000");
        holder.line();
        holder
    };
    let connections = |server: &RedisServer| server.cli(&["CLIENT", "LIST"]).lines().count();
    let _host = Host::start(&world, &["--attempts=2"]);
    eventually(|| {
        let locks: Vec<Value> = serde_json::from_str(&world.finish(&["ls", "--json"]).stdout).unwrap();
        locks.iter().filter(|lock| lock["waiters"][0].is_object()).count() == names.len()
    });
    // Two each for the holder and the host, and the one that asks.
    eventually(|| connections(&server) <= 5);
}
