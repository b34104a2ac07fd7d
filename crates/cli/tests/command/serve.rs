//! `fencepost serve` as a process: `curl` is a lock, and TERM loses none.

use std::{
    os::{fd::OwnedFd, unix::fs::PermissionsExt},
    path::Path,
    process::{Command, Stdio},
};

use rustix::process::{PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::world::{Running, World};

/// A service that ends with the test, also when the test fails.
pub(crate) struct Service {
    pub(crate) world: World,
    pub(crate) address: String,
    running: Option<Running>,
    process: OwnedFd,
}

impl Service {
    pub(crate) fn start(world: World, flags: &[&str]) -> Self {
        let running = world.start(&[&["serve", "--listen", "127.0.0.1:0"], flags].concat());
        Self::of(world, running)
    }

    fn of(world: World, mut running: Running) -> Self {
        let process = pidfd_open(running.pid(), PidfdFlags::empty()).unwrap();
        let message = running.next_error();
        let address =
            message.trim().strip_prefix("fencepost: serving locks at ").unwrap_or_else(|| panic!("{message}"));
        Self { world, address: address.to_owned(), running: Some(running), process }
    }

    /// `curl` that holds a lock, after its first event.
    pub(crate) fn hold(&self, name: &str) -> Running {
        let mut command = Command::new("curl");
        let url = format!("http://{}/v1/locks/{name}/hold", self.address);
        command.args(["-sN", "--noproxy", "*", "-X", "POST", &url]);
        let mut curl = Running::of(command.stdin(Stdio::null()).stdout(Stdio::piped()));
        assert_eq!(curl.line(), "event: held");
        curl
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        // Most often it has ended.
        let _ = pidfd_send_signal(&self.process, Signal::KILL);
    }
}

#[test]
#[ignore = "needs curl"]
fn a_connection_of_curl_is_a_lock_until_it_ends_or_the_service_does() {
    let mut service = Service::start(World::new(), &["--grace", "300ms"]);
    let first = service.hold("jobs/a");
    assert_eq!(service.world.who("jobs/a")["holders"].as_array().unwrap().len(), 1);
    first.signal(Signal::KILL);
    service.world.await_free("jobs/a");

    let second = service.hold("b");
    let process = service.running.take().unwrap();
    process.signal(Signal::TERM);
    assert_eq!(process.ended().code, 0);
    let ended = second.ended();
    assert_eq!(ended.code, 0, "the answer ended as it should");
    let events: Vec<_> = ended.stdout.lines().filter_map(|line| line.strip_prefix("event: ")).collect();
    assert_eq!(events, ["losing", "lost"]);
    service.world.await_free("b");
}

#[test]
#[ignore = "needs curl"]
fn a_private_service_has_a_socket_for_its_user_and_ends_only_with_its_stdin() {
    let world = World::new();
    let (stdin, parent) = std::io::pipe().unwrap();
    let too_long = format!("/{}", "x".repeat(100));
    let mut command = world.command(&["serve", "--private"]);
    let mut service = Running::of(command.env("TMPDIR", too_long).stdin(stdin).stdout(Stdio::piped()));
    let address = service.line();
    let socket = address.strip_prefix("unix:").unwrap();
    let directory = Path::new(socket).parent().unwrap();
    assert_eq!(directory.metadata().unwrap().permissions().mode() & 0o777, 0o700);

    service.signal(Signal::TERM);
    let take = format!("curl -sf --noproxy '*' --unix-socket {socket} -X POST http://localhost/v1/locks/a/take");
    world.shell(&take).with_code(0);
    drop(parent);
    service.ended().with_code(0);
    assert!(!directory.exists());
    world.await_free("a");
}

#[test]
fn other_hosts_are_not_let_in_by_accident() {
    let world = World::new();
    let refused = world.finish(&["serve", "--listen", "0.0.0.0:0"]);
    assert!(refused.code == 64 && refused.stderr.contains("--tokens"), "{}", refused.stderr);
}

#[test]
#[ignore = "needs root, curl"]
fn without_tokens_a_port_serves_only_its_own_user_and_root() {
    const OWN: u32 = 4001;
    const OTHER: u32 = 4002;
    let as_user = |user: u32| format!("setpriv --reuid {user} --regid {user} --clear-groups");
    for flag in ["", "--no-auth"] {
        let world = World::on("memory:users".into());
        // The descriptor works even if the user may not enter the program's directory.
        let serve = format!("exec {} /proc/self/fd/3 serve --listen 127.0.0.1:0 {flag} 3<$FENCEPOST", as_user(OWN));
        let running = Running::of(world.program("sh", &["-c", &serve]).env("FENCEPOST_CONFIG", "/dev/null"));
        let service = Service::of(world, running);
        let status = |user, method, path| {
            let curl = "curl -qs --noproxy '*' -o /dev/null -w '%{http_code}'";
            service
                .world
                .shell(&format!("{} {curl} -X {method} http://{}{path}", as_user(user), service.address))
                .stdout
        };

        assert_eq!([status(OWN, "POST", "/v1/locks/a/take"), status(0, "POST", "/v1/locks/b/take")], ["201"; 2]);
        for path in ["/healthz", "/readyz", "/metrics"] {
            assert_eq!(status(OTHER, "GET", path), "200", "{path}");
        }
        for (method, path) in [("GET", "/v1/jobs"), ("GET", "/v1/locks"), ("POST", "/v1/locks/a/break")] {
            assert_eq!(status(OTHER, method, path), if flag.is_empty() { "403" } else { "200" }, "{flag} {path}");
        }
    }
}

/// In a user namespace, all users that it does not map have the id of `nobody`.
#[test]
#[ignore = "needs root"]
fn a_service_that_would_take_unmapped_users_for_its_own_does_not_start() {
    let serve = |launcher: &str, flags: &str| {
        let world = World::on("memory:users".into());
        let script = format!("exec {launcher} /proc/self/fd/3 serve --listen 127.0.0.1:0 {flags} 3<$FENCEPOST");
        let mut running = Running::of(world.program("sh", &["-c", &script]).env("FENCEPOST_CONFIG", "/dev/null"));
        let message = running.next_error();
        if message.contains("serving locks at") {
            running.signal(Signal::TERM);
        }
        (running.ended().code, message)
    };

    for launcher in ["unshare --map-user=65534", "unshare --user"] {
        let (code, message) = serve(launcher, "");
        assert!(code == 64 && message.contains("user namespace") && message.contains("--tokens"), "{message}");
    }
    for (launcher, flags) in [
        ("unshare --map-user=65534", "--no-auth"),
        ("unshare --map-user=1000", ""),
        ("unshare --map-root-user", ""),
        ("setpriv --reuid 65534 --regid 65534 --clear-groups", ""),
    ] {
        let (_, message) = serve(launcher, flags);
        assert!(message.contains("serving locks at"), "{launcher}: {message}");
    }
}

#[test]
#[ignore = "needs curl"]
fn a_refusal_does_not_repeat_a_long_field_or_value() {
    let service = Service::start(World::new(), &[]);
    let long = format!("pg://app:{}@db", "tulip77é".repeat(2_000));
    let plain = "é".repeat(10_000);
    for (body, ending) in [
        (format!(r#"{{"{plain}":1}}"#), "expected one of"),
        (format!(r#"{{"{long}":1}}"#), "expected one of"),
        (format!(r#"{{"labels":"{plain}"}}"#), "expected"),
    ] {
        let curl = "curl -s --noproxy '*' -H 'Content-Type: application/json'";
        let url = format!("http://{}/v1/locks/a/take", service.address);
        let answer = service.world.shell(&format!("{curl} -d '{body}' {url}")).stdout;
        assert!(answer.len() < 1_500, "{} bytes", answer.len());
        assert!(answer.contains(ending) && !answer.contains("tulip77"), "{answer}");
    }
}

/// Without files, the service could neither renew the leases that it has nor answer a probe.
#[test]
#[ignore = "needs curl"]
fn leases_in_a_directory_leave_the_service_files_to_work_with() {
    let world = World::new();
    let serve = r#"ulimit -n 100; exec "$FENCEPOST" serve --listen 127.0.0.1:0"#;
    let running = Running::of(&mut world.program("sh", &["-c", serve]));
    let service = Service::of(world, running);
    let post = |path: &str, body: &str| {
        let curl = "curl -s --noproxy '*' -H 'Content-Type: application/json'";
        service.world.shell(&format!("{curl} -d '{body}' 'http://{}/v1/{path}'", service.address)).stdout
    };
    let owner = |answer: String| serde_json::from_str::<serde_json::Value>(&answer).unwrap()["owner"].clone();

    // The files of released locks must not all stay open.
    for lock in 0..64 {
        let owner = owner(post(&format!("locks/released{lock}/take"), "{}"));
        post(&format!("locks/released{lock}/release"), &format!(r#"{{"owner":{owner}}}"#));
    }
    post("once/done/keep", &format!(r#"{{"owner":{},"result":7}}"#, owner(post("once/done/begin", "{}"))));
    let answers = post("locks/[1-100]/take", "{}");
    assert_eq!(answers.matches("/problems/full").count(), 75, "{answers}");
    assert!(post("once/done/begin", r#"{"again":true}"#).contains("/problems/full"));
    assert!(post("once/done/begin", "{}").contains(r#""result":7"#), "a kept result stays, and needs no lease");

    let _idle: Vec<_> = (0..30).map(|_| std::net::TcpStream::connect(&service.address).unwrap()).collect();
    let probe = format!("curl -sf --max-time 5 --noproxy '*' http://{}/healthz", service.address);
    assert_eq!(service.world.shell(&probe).code, 0);
}

/// In a directory, the service holds the lock, and ends the lease unless its client renews it there.
#[test]
#[ignore = "needs curl"]
fn the_command_does_not_pretend_to_renew_a_lease_that_the_service_keeps() {
    let service = Service::start(World::new(), &[]);
    let take = format!("curl -s --noproxy '*' -X POST http://{}/v1/locks/job/take", service.address);
    let granted: serde_json::Value = serde_json::from_str(&service.world.shell(&take).stdout).unwrap();
    let refused = service.world.finish(&["renew", "job", "--owner", granted["owner"].as_str().unwrap()]).with_code(78);
    assert!(refused.stderr.contains("fencepost serve"), "{}", refused.stderr);
}

#[test]
#[ignore = "needs Redis"]
fn the_neighbouring_step_of_a_move_does_not_pretend_to_renew_a_lease_that_the_service_keeps() {
    let (_server, redis) = World::on_redis(&[]);
    let directory = World::new();
    let moving = Service::start(World::on(format!("{}?moving_to={}", redis.store, directory.store)), &[]);
    let neighbour = Service::start(redis, &[]);
    let post = |service: &Service, operation: &str, body: &str| {
        let curl = "curl -s --noproxy '*' -H 'Content-Type: application/json'";
        service.world.shell(&format!("{curl} -d '{body}' http://{}/v1/locks/job/{operation}", service.address)).stdout
    };
    let granted: serde_json::Value = serde_json::from_str(&post(&moving, "take", "{}")).unwrap();
    let owner = granted["owner"].as_str().unwrap();
    neighbour.world.finish(&["renew", "job", "--owner", owner]).with_code(78);
    let lease = format!(r#"{{"owner":"{owner}"}}"#);
    assert!(post(&neighbour, "renew", &lease).contains("/problems/unsupported"));
    assert!(post(&moving, "renew", &lease).contains("remaining_ms"));
}

#[test]
#[ignore = "needs Redis, curl"]
fn a_lost_stream_names_the_error_of_the_last_renewal() {
    let (server, world) = World::on_redis(&[]);
    let service = Service::start(world, &[]);
    let url = format!("http://{}/v1/locks/a/hold?ttl=4s", service.address);
    let mut curl = Running::of(&mut service.world.program("curl", &["-sN", "--noproxy", "*", "-X", "POST", &url]));
    assert_eq!(curl.line(), "event: held");
    server.cli(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    let events = curl.ended().stdout;
    assert!(events.split_once("event: lost").expect(&events).1.contains("replica"), "{events}");
}

/// nginx turns `%2Fa` into `a`, and nothing in that request shows it.
#[test]
fn the_service_warns_of_two_held_locks_that_a_proxy_may_have_made_of_one() {
    let world = World::new();
    let _holders = ["/a", "a"].map(|name| world.hold(&[], name));
    let mut service = Running::of(&mut world.program("sh", &["-c", "exec $FENCEPOST serve --listen 127.0.0.1:0 2>&1"]));
    let page = service.line().replace("serving locks at ", "the page of locks, jobs and leaders is at http://");
    assert_eq!(service.line(), page + "/");
    let warning = service.line();
    assert!(warning.contains(r#""/a" and "a" are both held"#), "{warning}");
}
