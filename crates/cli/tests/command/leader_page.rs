//! What a load balancer, a probe and systemd hear from `elect`.

use std::{
    fs,
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixDatagram},
    },
    time::{Duration, Instant},
};

use fencepost_servers::RedisServer;
use rustix::process::Signal;
use serde_json::Value;

use crate::world::{LONG, Running, World, eventually};

const LEAD: &str = "echo leads; exec sleep 1000";

/// A candidate, and where it answers.
struct Candidate {
    running: Running,
    address: String,
}

impl Candidate {
    fn start(world: &World, word: &str) -> Self {
        Self::with_flags(world, &["--ttl", "2s", "--word", word])
    }

    fn with_flags(world: &World, flags: &[&str]) -> Self {
        let elect = ["elect", "scheduler", "--http", "127.0.0.1:0"];
        let mut running = world.start(&[&elect[..], flags, &["--", "sh", "-c", LEAD]].concat());
        let line = running.next_error();
        let address = line.split(['/', ' ']).find(|part| part.starts_with("127.0.0.1:"));
        let address = address.unwrap_or_else(|| panic!("no address: {line}")).to_owned();
        Self { running, address }
    }

    fn send(&self, method: &str, path: &str) -> TcpStream {
        let mut connection = TcpStream::connect(&self.address).unwrap();
        connection.set_read_timeout(Some(LONG)).unwrap();
        // As HAProxy asks by itself: without a host.
        write!(connection, "{method} {path} HTTP/1.0\r\n\r\n").unwrap();
        connection
    }

    fn ask(&self, method: &str, path: &str) -> (u16, String) {
        answer(self.send(method, path))
    }

    fn leads(&self) -> bool {
        self.ask("GET", "/leader").0 == 200
    }

    /// The value of one of the metrics that the alert rules read.
    fn metric(&self, name: &str) -> Option<u64> {
        let name = format!("fencepost_election_{name}");
        assert!(include_str!("../../../../packaging/prometheus/elections.yml").contains(&name));
        let series = format!("{name}{{election=\"scheduler\"}} ");
        self.ask("GET", "/metrics").1.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok())
    }

    fn problem(&self) -> Value {
        let (status, body) = self.ask("GET", "/leader");
        assert_eq!(status, 503, "{body}");
        serde_json::from_str(&body).unwrap()
    }

    fn end(self) {
        self.running.signal(Signal::TERM);
        self.running.ended();
    }
}

fn answer(mut connection: TcpStream) -> (u16, String) {
    let mut text = String::new();
    connection.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

#[test]
#[ignore = "timed"]
fn the_leader_says_yes_and_the_others_say_who_leads() {
    let world = World::new();
    let mut first = Candidate::start(&world, "10.0.0.5:8080");
    assert_eq!(first.running.line(), "leads");
    assert_eq!(first.ask("GET", "/leader"), (200, "10.0.0.5:8080".into()));
    assert_eq!(first.ask("HEAD", "/leader"), (200, String::new()));
    assert_eq!((first.ask("POST", "/leader").0, first.ask("GET", "/").0), (405, 404));

    let mut second = Candidate::start(&world, "10.0.0.6:8080");
    eventually(|| !second.problem()["leader"].is_null());
    let problem = second.problem();
    let leader = &problem["leader"];
    let holder = &world.who("scheduler")["holders"][0];
    assert_eq!((&leader["word"], &leader["term"]), (&"10.0.0.5:8080".into(), &holder["fence"]), "{problem}");
    assert_eq!((&leader["pid"], &leader["host"]), (&holder["pid"], &holder["host"]), "{problem}");
    assert!(
        leader["since_unix_ms"].is_u64() && problem["age_ms"].as_u64().is_some_and(|age| age < 10_000),
        "{problem}"
    );
    assert_eq!(second.ask("HEAD", "/leader"), (503, String::new()));

    first.end();
    assert_eq!(second.running.line(), "leads");
    assert!(second.leads());
    second.end();
}

#[test]
#[ignore = "needs Redis"]
fn l1_who_wakes_from_a_pause_does_not_claim_to_lead() {
    let server = RedisServer::start();
    let world = World::on(server.url());
    let mut first = Candidate::start(&world, "first");
    assert_eq!(first.running.line(), "leads");
    assert!(first.leads());
    let mut second = Candidate::start(&world, "second");
    world.await_waiters("scheduler", 1);
    first.running.signal(Signal::STOP);
    let asked = first.send("GET", "/leader");
    assert_eq!(second.running.line(), "leads");
    first.running.signal(Signal::CONT);
    let (status, body) = answer(asked);
    assert_eq!(status, 503, "{body}");
    assert!(second.leads());
    first.end();
    second.end();
}

#[test]
#[ignore = "needs Redis"]
fn a_probe_does_not_wait_for_the_store() {
    let server = RedisServer::start();
    let world = World::on(server.url());
    let mut leader = Candidate::start(&world, "first");
    assert_eq!(leader.running.line(), "leads");
    let other = Candidate::start(&world, "second");
    eventually(|| !other.problem()["leader"].is_null());
    server.freeze();
    let began = Instant::now();
    assert_eq!(other.problem()["leader"]["word"], "first");
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
    eventually(|| !leader.leads()); // its lease ends
    server.thaw();
    leader.end();
    other.end();
}

/// With this TTL, no check counts for 20 minutes.
#[test]
#[ignore = "timed"]
fn the_metrics_follow_the_health_check_whatever_the_ttl() {
    let world = World::new();
    let file = world.directory.path().join("healthy");
    fs::write(&file, "").unwrap();
    let flags = ["--ttl", "1h", "--health-check", &format!("test -e '{}'", file.display())];
    let mut leader = Candidate::with_flags(&world, &flags);
    assert_eq!(leader.running.line(), "leads");
    let standbys = [&flags[..], &[]].map(|flags| Candidate::with_flags(&world, flags));

    eventually(|| leader.metric("healthy") == Some(1));
    assert_eq!(standbys.each_ref().map(|standby| standby.metric("healthy")), [Some(0), None]);
    fs::remove_file(file).unwrap();
    eventually(|| leader.metric("healthy") == Some(0));
    assert!(leader.leads() && leader.metric("leading") == Some(1));
    assert!(leader.metric("unhealthy_seconds_total") >= Some(19), "until the first check, and before the failed one");
}

#[test]
#[ignore = "timed"]
fn the_metrics_count_the_terms_that_the_health_check_has_ended() {
    let world = World::new();
    let file = world.directory.path().join("healthy");
    fs::write(&file, "").unwrap();
    let flags = ["--ttl", "3s", "--health-check", &format!("test -e '{}'", file.display())];
    let leader = Candidate::with_flags(&world, &flags);

    eventually(|| leader.metric("healthy") == Some(1));
    assert_eq!(leader.metric("unhealthy_terms_total"), Some(0));
    fs::remove_file(file).unwrap();
    eventually(|| leader.metric("unhealthy_terms_total") == Some(1));
}

#[test]
#[ignore = "needs Redis"]
fn the_metrics_of_a_standby_say_how_long_the_store_has_been_silent() {
    let (server, world) = World::on_redis(&[]);
    let _leader = world.hold(&["--ttl", "1h"], "scheduler");
    let standby = Candidate::start(&world, "standby");
    world.await_waiters("scheduler", 1);
    server.freeze();
    eventually(|| standby.metric("store_silent_seconds").unwrap() >= 7);
    server.thaw();
    eventually(|| standby.metric("store_silent_seconds").unwrap() < 7);
}

#[test]
fn a_wrong_address_ends_it_before_it_is_a_candidate() {
    let world = World::new();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    for (address, message) in [(&*taken, "choose another address for --http"), ("8081", "such as 127.0.0.1:8081")] {
        let finished = world.finish(&["elect", "scheduler", "--http", address, "--", "echo", "ran"]);
        assert_eq!((finished.code, finished.stdout.as_str()), (64, ""), "{}", finished.stderr);
        assert!(finished.stderr.contains(message) && finished.stderr.lines().count() == 1, "{}", finished.stderr);
    }
    assert!(!world.directory.path().join("locks").exists());
}

/// Plays systemd: a service of `Type=notify`.
#[test]
fn systemd_hears_that_a_candidate_is_ready_and_who_leads() {
    let world = World::new();
    let path = world.directory.path().join("notify");
    let name = format!("fencepost-test-{}", std::process::id());
    let sockets = [
        (path.display().to_string(), SocketAddr::from_pathname(&path).unwrap()),
        (format!("@{name}"), SocketAddr::from_abstract_name(&name).unwrap()),
    ];
    let mut candidates = Vec::new();
    let mut heard = Vec::new();

    for (stated, address) in sockets {
        let systemd = UnixDatagram::bind_addr(&address).unwrap();
        systemd.set_read_timeout(Some(LONG)).unwrap();
        let mut command = world.command(&["--quiet", "elect", "scheduler", "--", "sh", "-c", LEAD]);
        candidates.push(Running::of(command.env("NOTIFY_SOCKET", stated)));
        assert_eq!(hear(&systemd), "READY=1");
        assert_eq!(hear(&systemd), "STATUS=this process waits to lead scheduler");
        if heard.is_empty() {
            assert!(hear(&systemd).starts_with("STATUS=this process leads scheduler, term "));
        }
        heard.push(systemd);
    }

    world.await_waiters("scheduler", 1);
    let _second = candidates.pop().unwrap();
    let first = candidates.pop().unwrap();
    drop(first);
    assert!(hear(&heard[1]).starts_with("STATUS=this process leads scheduler, term "));
}

fn hear(systemd: &UnixDatagram) -> String {
    let mut message = [0; 4096];
    let length = systemd.recv(&mut message).unwrap();
    String::from_utf8(message[..length].to_vec()).unwrap()
}
