//! What a host needs from its platform, and shows to it: its file, limits, probes, logs and pings.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    os::unix::{fs::symlink, net::UnixDatagram},
};

use fencepost_servers::{RedisServer, manual};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::NamedTempFile;

use super::{Host, begun, by_hand, path, runs, write};
use crate::world::{LONG, Running, World, eventually, finish, nobodys_address, within};

/// A host that a shell starts after `set_up`.
fn start_after(world: &World, set_up: &str, flags: &str) -> Host {
    let log = NamedTempFile::new().unwrap();
    let script = format!("{set_up}; exec \"$FENCEPOST\" cron --seconds {flags} crontab");
    let mut shell = world.program("sh", &["-c", &script]);
    Host { process: Running::of(shell.current_dir(world.directory.path()).stderr(log.reopen().unwrap())), log }
}

#[track_caller]
fn assert_page(host: &Host, path: &str, status: u16, text: &str) {
    let response = page(host, path);
    assert!(response.starts_with(&format!("HTTP/1.0 {status}")) && response.contains(text), "{response}");
}

fn page(host: &Host, path: &str) -> String {
    host.await_log("/readyz");
    let log = host.log();
    let address = log.split_once("http://").unwrap().1.split('/').next().unwrap();
    let mut connection = TcpStream::connect(address).unwrap();
    connection.set_read_timeout(Some(LONG)).unwrap();
    write!(connection, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn the_check_warns_of_a_first_word_that_is_no_program() {
    let world = World::new();
    let wrong = ["no-such-user /bin/true", "2027 true", "-n true", "/etc/passwd", "./missing; true", "~/missing"];
    let right =
        ["cd / && a", "sleep 1", "./sh", "~/sh", "A=secret a", "$HOME/a", "(a)", "[ -x a ]", ". a", "2>&1 true"];
    let jobs: String = wrong.iter().chain(&right).map(|command| format!("0 3 * * * {command}\n")).collect();
    write(&world, &format!("HOME=/bin\n{jobs}"));
    let stderr = finish(world.command(&["cron", "--check"]).arg(path(&world))).with_code(0).stderr;
    let words: Vec<_> = stderr.lines().filter_map(|line| line.split('`').nth(1)).collect();
    assert_eq!(words, ["no-such-user", "2027", "-n", "/etc/passwd", "./missing", "~/missing"], "{stderr}");
}

#[test]
fn the_check_warns_of_syntax_that_hides_a_failure() {
    let world = World::new();
    let [dash, sh] = ["dash", "sh"].map(|name| world.directory.path().join(name));
    fs::write(&dash, "").unwrap();
    symlink(dash, &sh).unwrap();
    let jobs =
        "@daily true &>a\nSHELL=/bin/bash\n@daily true &>b\n@daily true &\n# fencepost: --attempts 2\n@daily false &";
    write(&world, &format!("SHELL={}\n{jobs}", sh.display()));

    let stderr = finish(world.command(&["cron", "--check"]).arg(path(&world))).with_code(0).stderr;
    let [first, second] = Vec::from_iter(stderr.lines()).try_into().expect(&stderr);
    assert!(first.contains("line 2: ") && first.contains("`>FILE 2>&1`"), "{first}");
    assert!(second.contains("line 7: with the final `&`"), "{second}");
}

#[test]
#[ignore = "needs root"]
fn root_leaves_a_directory_store_to_its_owner() {
    for (mode, owners) in [("700", "61001"), ("770", "61001"), ("2770", "61001"), ("1777", "0")] {
        let world = World::new();
        write(&world, "# fencepost: --name a\n@yearly true\n");
        let locks = world.directory.path().join("locks").display().to_string();
        world.shell(&format!("install -d -m {mode} -o 61001 -g 61000 {locks}")).with_code(0);

        by_hand(&world, "a", &[]).ended().with_code(0);
        let _reader = world.hold(&["--shared"], "b");
        let _waiter = world.run(&[], "b", "true");
        world.await_waiters("b", 1);

        let find = |what| world.shell(&format!("find {locks}/* ! -name '.new-*' {what} | sort -u")).stdout;
        assert_eq!(find("-printf '%U\\n'").trim(), owners, "{mode}");
        assert_eq!(find("-perm /077").is_empty(), mode == "700");
    }
}

#[test]
fn a_job_gets_sigpipe_and_the_usual_limit_of_files_which_does_not_bind_the_host() {
    const JOBS: usize = 12;
    let world = World::new();
    let command = "sh -c 'kill -PIPE $$'; echo $? $(ulimit -n); exec sleep 1000";
    write(&world, &(0..JOBS).map(|number| format!("* * * * * * {command} # {number}\n")).collect::<String>());
    let mut host = start_after(&world, "trap '' PIPE; ulimit -Sn 40", "--stop-timeout=0s");
    for _ in 0..JOBS {
        let line = host.process.line();
        assert!(line.ends_with(": 141 40"), "{line}\n{}", host.log());
    }
    host.await_log("line 12 is the job sh-");
    start_after(&world, "ulimit -n 64", "--stop-timeout=0s").await_log("may open only 64 files");
}

#[test]
fn a_job_gets_the_variables_of_its_user_unless_the_host_or_the_file_has_them() {
    let world = World::new();
    let own = finish(&mut world.program("sh", &["-c", "u=$(id -un); eval echo $u $u ~$u"])).with_code(0).stdout;
    for (set_up, variable, expected) in [(":", "", own.trim()), ("export USER=b HOME=/c", "LOGNAME=a", "a b /c")] {
        write(
            &world,
            &format!("{variable}\n# fencepost: --name a\n@daily test -e crontab && echo $LOGNAME $USER $HOME\n"),
        );
        let host = start_after(&world, &format!("unset LOGNAME USER HOME; {set_up}"), "--no-prefix --run a");
        assert_eq!(host.process.ended().with_code(0).stdout.trim(), expected);
    }
}

#[test]
fn the_warning_about_open_files_counts_overlapping_runs() {
    let world = World::new();
    write(&world, "@yearly true\n");
    let host = start_after(&world, "ulimit -n 64", "--overlap=10");
    host.await_log("ready:");
    assert!(host.log().contains("raise `ulimit -Hn` to 92"), "{}", host.log());
}

#[test]
#[ignore = "needs Redis"]
fn a_host_is_ready_when_it_can_write_and_stays_so_during_an_outage() {
    let (server, world) = World::on_redis(&[]);
    write(&world, "# fencepost: --name a\n* * * * * * echo \"<$NOTIFY_SOCKET>\"\n");
    let systemd = UnixDatagram::bind(world.directory.path().join("systemd")).unwrap();
    systemd.set_nonblocking(true).unwrap();
    let notice = || {
        let mut text = [0; 100];
        systemd.recv(&mut text).ok().map(|length| String::from_utf8_lossy(&text[..length]).into_owned())
    };
    server.cli(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    let mut host = start_after(&world, "export NOTIFY_SOCKET=$PWD/systemd", "--http=127.0.0.1:0 --stop-timeout=0s");
    host.await_log("replica");
    assert_page(&host, "/readyz", 503, "cannot use the store");
    assert_page(&host, "/healthz", 200, "ok");
    assert_page(&host, "/metrics", 200, "\nfencepost_jobs_readable 0\n");
    assert_eq!(notice(), None);

    server.cli(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    host.await_log("ready: ");
    assert_eq!(notice().as_deref(), Some("READY=1"));
    assert_eq!(host.process.line(), "a: <>");
    host.await_log("a: succeeded");
    assert_page(&host, "/metrics", 200, "\nfencepost_job_failed{name=\"a\"} 0\n");

    server.kill();
    assert_page(&host, "/metrics", 200, "\nfencepost_jobs_readable 0\n");
    assert_page(&host, "/readyz", 200, "ok");
    host.process.signal(Signal::KILL);
}

#[test]
fn a_host_is_not_ready_while_it_refuses_a_job_from_its_start() {
    let world = World::new();
    let (schedule, _) = crate::schedules::daily();
    world.run(&["--schedule", &schedule, "--time-zone=UTC"], "nightly", "true").ended().with_code(0);
    let nightly = format!("# fencepost: --name nightly\n{schedule} true\n");
    let often = "# fencepost: --name often\n* * * * * * true\n";
    write(&world, &format!("{nightly}{often}"));
    let systemd = UnixDatagram::bind(world.directory.path().join("systemd")).unwrap();
    systemd.set_read_timeout(Some(LONG)).unwrap();

    let host = start_after(&world, "export TZ=Asia/Tokyo NOTIFY_SOCKET=$PWD/systemd", "--http=127.0.0.1:0");
    let mut notice = [0; 7];
    systemd.recv(&mut notice).unwrap();
    assert_eq!(&notice, b"READY=1");
    assert_page(&host, "/readyz", 503, r#""title":"The host refuses a job""#);
    assert_page(&host, "/healthz", 200, "ok");
    host.await_log("often: succeeded");

    let reload = |crontab: &str, status: &str| {
        write(&world, crontab);
        host.process.signal(Signal::HUP);
        eventually(|| page(&host, "/readyz").starts_with(&format!("HTTP/1.0 {status}")));
    };
    reload(often, "200");
    reload(&format!("{nightly}{often}"), "503");
    // Naming the zone that the host has implied is a cure too.
    reload(&nightly.replace("nightly", "nightly --time-zone Asia/Tokyo"), "200");
    eventually(|| world.finish(&["jobs", "nightly"]).stdout.contains("in Asia/Tokyo"));
}

#[test]
fn a_host_stays_ready_if_it_refuses_a_job_only_after_another_has_changed_its_zone() {
    let world = World::new();
    // In UTC, the job has a tick every second in this hour and the next, and in Tokyo it has none.
    let hour = fencepost::clock::wall_unix_ms(&fencepost::clock::BootClock) / 3_600_000;
    write(&world, &format!("# fencepost: --name a\n* * {},{} * * * true\n", hour % 24, (hour + 1) % 24));
    let old = start_after(&world, "export TZ=UTC", "--http=127.0.0.1:0");
    old.await_log("a: succeeded");
    let _new = start_after(&world, "true", "--time-zone=Asia/Tokyo");
    old.await_log("so it does not run the job");
    assert_page(&old, "/readyz", 200, "ok");
}

#[test]
#[ignore = "needs Redis"]
fn a_host_that_can_only_read_is_not_ready_although_the_store_knows_its_file() {
    let (server, world) = World::on_redis(&[]);
    write(&world, "@yearly true\n");
    Host::start(&world, &[]).await_log("ready: ");
    server.cli(&["ACL", "SETUSER", "default", "-@write"]);
    let host = Host::start(&world, &["--http=127.0.0.1:0"]);
    host.await_log("this host is not ready");
    assert_page(&host, "/readyz", 503, "cannot use the store");
    server.cli(&["ACL", "SETUSER", "default", "+@all"]);
    host.await_log("ready: ");
}

#[test]
#[ignore = "needs Redis"]
fn a_host_that_is_ready_names_its_store_without_the_password() {
    let (server, mut world) = World::on_redis(&[]);
    server.cli(&["CONFIG", "SET", "requirepass", "hunter2"]);
    world.store = format!("redis://:hunter2@{}", server.address());
    write(&world, "@yearly true\n");
    let host = Host::start(&world, &[]);
    host.await_log("ready: ");
    let log = host.stop();
    let end = format!("has 1 job; the store is redis://{} (from FENCEPOST_STORE)\n", server.address());
    assert!(log.contains(&end) && !log.contains("hunter2"), "{log}");
}

#[test]
#[ignore = "needs Redis"]
fn a_host_that_stops_during_an_outage_logs_the_exit_code_before_it_has_recorded_the_run() {
    let (server, world) = World::on_redis(&[]);
    write(&world, &begun(&world, "a", "echo started; until test -e done; do sleep 0.1; done"));
    let mut host = Host::start(&world, &["--attempts=2", "--ttl=5m"]);
    assert_eq!(host.process.line(), "a: started");
    server.cli(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    host.process.signal(Signal::TERM);
    fs::write(world.directory.path().join("done"), "").unwrap();
    host.await_log("a: warning: the run ended with exit code 0, but");

    server.cli(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    let log = host.stop();
    assert_eq!(log.matches("a: succeeded after").count(), 1, "{log}");
    assert_eq!(runs(&world, "a")[0]["outcome"], "succeeded");
}

#[test]
#[ignore = "needs Redis"]
fn a_store_without_records_ends_the_host() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let addresses = servers.each_ref().map(|server| server.address().to_string());
    let world = World::on(format!("redlock://{}?restart_guard=0", addresses.join(",")));
    write(&world, "@daily true\n");
    let stderr = finish(world.command(&["cron"]).arg(path(&world))).with_code(78).stderr;
    assert!(stderr.contains("no job can run") && !stderr.contains("ready"), "{stderr}");
}

/// Checks that each line is JSON, and returns the first one with `text`.
#[track_caller]
fn json_with(log: &str, text: &str) -> Value {
    let lines: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).expect(line)).collect();
    lines.into_iter().find(|line| line["message"].as_str().is_some_and(|message| message.contains(text))).expect(log)
}

#[test]
fn with_json_each_message_is_json_and_a_job_can_have_its_own_log() {
    let world = World::new();
    write(&world, "MAILTO=ops\n# fencepost: --name 'a\"b'\n* * * * * * printf '{\"own\":1}'; false\n");
    let mut host = Host::start(&world, &["--json", "--no-prefix", "-v"]);
    assert_eq!(host.process.line(), r#"{"own":1}"#);
    host.await_log("ready: ");
    let log = host.stop();
    let levels =
        ["sends no mail", "ready: ", "failed after", "claim"].map(|text| json_with(&log, text)["level"].take());
    assert_eq!(levels, ["warn", "info", "error", "debug"], "{log}");
    assert_eq!(json_with(&log, "failed after")["job"], "a\"b");

    write(&world, "@reboot a\n");
    let refused = finish(world.command(&["cron", "--json"]).arg(path(&world))).with_code(64);
    assert_eq!(json_with(&refused.stderr, "line 1")["level"], "error");
    assert_eq!(refused.ending()["outcome"], "usage");
}

#[test]
fn with_json_a_host_warns_of_an_unreachable_store() {
    let (address, _socket) = nobodys_address();
    let world = World::on(format!("redis://{address}"));
    write(&world, "@daily true\n");
    let host = Host::start(&world, &["--json", "--http=127.0.0.1:0"]);
    host.await_log("\"warn\"");
    assert_page(&host, "/readyz", 503, "cannot use the store");
    assert_eq!(json_with(&host.stop(), "nothing listens")["level"], "warn");
}

#[test]
#[ignore = "timed"]
fn the_watch_follows_the_links_of_a_config_map_and_loads_no_half_line() {
    let world = World::new();
    let folder = world.directory.path();
    let publish = |version: &str, crontab: &str| {
        fs::create_dir(folder.join(version)).unwrap();
        fs::write(folder.join(version).join("crontab"), crontab).unwrap();
        symlink(version, folder.join("..next")).unwrap();
        fs::rename(folder.join("..next"), folder.join("..data")).unwrap();
    };
    publish("1", "@yearly true\n");
    symlink("..data/crontab", path(&world)).unwrap();
    let mut host = Host::start(&world, &["--watch"]);
    host.await_log("has 1 job");
    publish("2", "# fencepost: --name a\n* * * * * * echo /srv");
    host.await_log("it may be cut off");
    publish("3", "# fencepost: --name a\n* * * * * * echo /srv/tmp\n");
    assert_eq!(host.process.line(), "a: /srv/tmp");
}

#[test]
#[cfg(not(fencepost_portable))]
fn the_watch_waits_for_a_writer_that_pauses_between_two_lines() {
    let world = World::new();
    write(&world, "# no line break");
    let host = Host::start(&world, &["--watch"]);
    host.await_log("end it with a line break");
    let mut file = fs::File::create(path(&world)).unwrap();
    file.write_all(b"@yearly true\n").unwrap();
    host.await_log("a program is still writing it");
    file.write_all(b"@yearly false\n").unwrap();
    drop(file);
    host.await_log("has 2 jobs");
    assert!(!host.log().contains("has 1 job"), "{}", host.log());
}

#[test]
#[ignore = "needs Redis, curl"]
fn two_recipes_ping_again_after_a_failure_and_a_typo_on_a_store_with_a_password() {
    let (server, mut world) = World::on_redis(&[]);
    server.cli(&["CONFIG", "SET", "requirepass", "secret"]);
    let password = world.directory.path().join("password");
    fs::write(&password, "secret\n").unwrap();
    world.store = format!("redis://{}?password_file={}", server.address(), password.display());
    let monitor = TcpListener::bind("127.0.0.1:0").unwrap();
    let recipe = manual::example("operations/job-alerts.md", "https://monitor.example");
    let recipe = recipe.replace("https://monitor.example", &format!("http://{}", monitor.local_addr().unwrap()));
    let recipe = recipe.replace("*/5", "* *").replace("/etc/fencepost/crontab", "--seconds crontab");
    let crontab = recipe.replace("--name monitor", "--name second") + &recipe;
    write(&world, &crontab);

    world.run(&["--record"], "backup", "false").ended().with_code(1);
    let host = start_after(
        &world,
        r#"export PATH="${FENCEPOST%/*}:$PATH" no_proxy='*'"#,
        "--stop-timeout=0s --allowed-delay=1h",
    );
    eventually(|| host.log().matches("jobs that need attention").count() > 3);
    monitor.set_nonblocking(true).unwrap();
    assert!(monitor.accept().is_err(), "{}", host.log());

    write(&world, "typo\n");
    let typos = |job| host.log().matches(&format!("{job}: fencepost: crontab, line 1")).count();
    eventually(|| typos("monitor") > 0 && typos("second") > 0);
    world.run(&["--record"], "backup", "true").ended().with_code(0);
    let before = typos("monitor");
    eventually(|| typos("monitor") > before);
    assert!(monitor.accept().is_err(), "{}", host.log());

    write(&world, &crontab);
    monitor.set_nonblocking(false).unwrap();
    let (mut ping, _) = within(LONG, move || monitor.accept().unwrap());
    assert_eq!(BufReader::new(&ping).lines().next().unwrap().unwrap(), "GET /ping/ID HTTP/1.1");
    ping.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
}
