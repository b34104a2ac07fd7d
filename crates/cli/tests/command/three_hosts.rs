//! A service with one leader among three hosts, behind HAProxy with the configuration of the leader guide.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    path::PathBuf,
    process::Command,
};

use fencepost_servers::{KilledOnDrop, end_with_us, eventually, free_address, installed, manual};
use rustix::process::{Pid, Signal, kill_process};

use crate::world::{LONG, Running, World, is_alive};

const SERVICE: &str = include_str!("three_hosts/service.py");

#[test]
#[ignore = "needs Redis, HAProxy, Python, curl"]
fn one_leader_serves_through_a_reload_a_deployment_a_crash_loop_a_hang_and_an_outage() {
    let (store, world) = World::on_redis(&[]);
    let mut fleet = Fleet::start(&world);

    // A reload on all hosts costs no request, no term and no standby.
    let first = fleet.await_reply(|_| true);
    let request = fleet.begin_slow_request();
    fs::write(fleet.file("config"), "new").unwrap();
    fleet.candidates.iter().for_each(|candidate| candidate.signal(Signal::HUP));
    assert_eq!(fleet.await_reply(|reply| reply.config == "new").term, first.term);
    fleet.finish(request);
    fleet.assert_steady();

    // In a rolling deployment, each leader finishes its request before the next one starts.
    for host in 0..3 {
        let leads = fleet.await_reply(|_| true).port == fleet.hosts[host].service.port();
        let request = leads.then(|| fleet.begin_slow_request());
        let old = fleet.candidates.remove(host);
        old.signal(Signal::TERM);
        if let Some(request) = request {
            eventually(|| fs::remove_file(fleet.file("draining")).is_ok());
            fleet.finish(request);
        }
        assert_eq!(old.ended().code, if leads { 0 } else { 143 });
        fleet.candidates.insert(host, fleet.candidate(host, "v2"));
        fleet.assert_steady();
    }
    let deployed = fleet.await_reply(|_| true);
    assert_eq!(deployed.version, "v2");

    // In a crash loop, the lead goes round all hosts, and the metrics that the alerts read show it.
    let wins = || fleet.metric("fencepost_election_won_timestamp_seconds");
    let before = wins();
    fs::write(fleet.file("broken"), "").unwrap();
    kill_process(deployed.pid, Signal::KILL).unwrap();
    eventually(|| wins().iter().zip(&before).all(|(now, before)| now > before));
    assert_eq!(fleet.ask(), None);
    fs::remove_file(fleet.file("broken")).unwrap();

    // A leader that hangs fails its health check, and another host takes over.
    let hung = fleet.await_reply(|_| true);
    fleet.assert_steady();
    eventually(|| fleet.log(hung.port).rsplit("this process leads").next().unwrap().contains("check passes"));
    kill_process(hung.pid, Signal::USR1).unwrap();
    let successor = fleet.await_reply(|reply| reply.term > hung.term);
    assert!(successor.port != hung.port && !is_alive(hung.pid), "{hung:?} {successor:?}");

    // Nobody leads without the store, and all hosts are candidates again when it is back.
    store.freeze();
    eventually(|| !is_alive(successor.pid));
    assert_eq!((fleet.leaders(), fleet.ask()), (0, None));
    store.thaw();
    fleet.await_reply(|reply| reply.term > successor.term);
    fleet.assert_steady();
}

struct Fleet<'a> {
    world: &'a World,
    hosts: [Host; 3],
    /// The `fencepost elect` of each host.
    candidates: Vec<Running>,
    balancer: SocketAddr,
    _haproxy: KilledOnDrop,
}

struct Host {
    service: SocketAddr,
    /// The address of `--http`.
    probes: SocketAddr,
}

/// What the service says about itself in each response.
#[derive(Debug, PartialEq)]
struct Reply {
    port: u16,
    pid: Pid,
    term: u64,
    version: String,
    config: String,
}

impl<'a> Fleet<'a> {
    fn start(world: &'a World) -> Self {
        let hosts = [(); 3].map(|()| Host { service: free_address(), probes: free_address() });
        let balancer = free_address();
        let directory = world.directory.path();
        fs::write(directory.join("service.py"), SERVICE).unwrap();
        fs::write(directory.join("config"), "old").unwrap();
        fs::write(directory.join("haproxy.cfg"), haproxy_config(balancer, &hosts)).unwrap();

        let mut haproxy = Command::new(installed("haproxy").expect("the package haproxy must be installed"));
        let haproxy =
            KilledOnDrop(haproxy.args(["-q", "-db", "-f", "haproxy.cfg"]).current_dir(directory).spawn().unwrap());
        end_with_us(haproxy.0.id(), "KILL");

        let mut fleet = Self { world, hosts, candidates: Vec::new(), balancer, _haproxy: haproxy };
        // The first host leads, so that the deployment always begins with a leader.
        for host in 0..3 {
            fleet.candidates.push(fleet.candidate(host, "v1"));
            fleet.await_reply(|_| true);
        }
        fleet.assert_steady();
        fleet
    }

    fn candidate(&self, host: usize, version: &str) -> Running {
        let Host { service, probes } = &self.hosts[host];
        let port = service.port();
        let mut elect = self.world.command(&["elect", "importer", "--ttl=5s", "--signal-main-only"]);
        elect.args(["--http", &probes.to_string(), "--health-check", &format!("curl -fs http://{service}/health")]);
        elect.args(["--", "python3", "service.py", &port.to_string(), version]);
        let log = File::options().create(true).append(true).open(self.file(&format!("{port}.log"))).unwrap();
        Running::of(elect.current_dir(self.world.directory.path()).stderr(log))
    }

    fn file(&self, name: &str) -> PathBuf {
        self.world.directory.path().join(name)
    }

    fn log(&self, port: u16) -> String {
        fs::read_to_string(self.file(&format!("{port}.log"))).unwrap_or_default()
    }

    /// Sends a request through the load balancer. Returns `None` unless it succeeds.
    fn ask(&self) -> Option<Reply> {
        let body = body(send(self.balancer, "/").ok()?)?;
        let mut words = body.split(' ');
        let mut word = || words.next().unwrap().to_owned();
        let (port, pid) = (word().parse().unwrap(), Pid::from_raw(word().parse().unwrap()).unwrap());
        Some(Reply { port, pid, term: word().parse().unwrap(), version: word(), config: word() })
    }

    #[track_caller]
    fn await_reply(&self, is_wanted: impl Fn(&Reply) -> bool) -> Reply {
        let mut wanted = None;
        eventually(|| {
            wanted = self.ask().filter(&is_wanted);
            wanted.is_some()
        });
        wanted.unwrap()
    }

    /// Returns when a worker of the leader has begun the request.
    fn begin_slow_request(&self) -> TcpStream {
        let request = send(self.balancer, "/slow").unwrap();
        eventually(|| self.file("working").exists());
        request
    }

    #[track_caller]
    fn finish(&self, slow_request: TcpStream) {
        fs::write(self.file("gate"), "").unwrap();
        assert!(body(slow_request).is_some(), "the request was dropped");
    }

    /// The value of a series on each host.
    fn metric(&self, name: &str) -> [Option<f64>; 3] {
        self.hosts.each_ref().map(|host| {
            let page = body(send(host.probes, "/metrics").ok()?)?;
            page.lines().find(|line| line.starts_with(name))?.rsplit(' ').next()?.parse().ok()
        })
    }

    fn leaders(&self) -> usize {
        self.metric("fencepost_election_leading").into_iter().filter(|leading| *leading == Some(1.0)).count()
    }

    /// Waits for one leader and two standbys, and checks that two services have never run at once.
    #[track_caller]
    fn assert_steady(&self) {
        eventually(|| self.leaders() == 1);
        self.world.await_waiters("importer", 2);
        assert!(self.candidates.iter().all(|candidate| is_alive(candidate.pid())) && !self.file("overlap").exists());
    }
}

impl Drop for Fleet<'_> {
    /// The test runner shows the logs if the test has failed.
    fn drop(&mut self) {
        self.hosts.iter().for_each(|host| println!("{}:\n{}", host.service, self.log(host.service.port())));
    }
}

/// The guide's backend with the addresses of these hosts, and with more frequent checks.
fn haproxy_config(address: SocketAddr, hosts: &[Host; 3]) -> String {
    let mut backend =
        manual::example("guides/leader-election.md", "backend importer").replace("inter 1s", "inter 200ms");
    for (Host { service, probes }, in_guide) in hosts.iter().zip(["10.0.0.5:8080", "10.0.0.6:8080", "10.0.0.7:8080"]) {
        assert!(backend.contains(in_guide), "{backend}");
        backend = backend.replace(in_guide, &format!("{service} port {}", probes.port()));
    }
    assert_eq!(backend.matches("server web").count(), hosts.len(), "{backend}");

    let timeouts = ["connect", "check", "client", "server"].map(|kind| format!("timeout {kind} 30s\n")).concat();
    format!(
        "global\nmaxconn 64\ndefaults\nmode http\n{timeouts}frontend web\nbind {address}\ndefault_backend importer\n{backend}"
    )
}

fn send(address: SocketAddr, path: &str) -> io::Result<TcpStream> {
    let mut connection = TcpStream::connect(address)?;
    connection.set_read_timeout(Some(LONG))?;
    connection.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
    Ok(connection)
}

/// The body of the response, if its status is 200.
fn body(mut connection: TcpStream) -> Option<String> {
    let mut response = String::new();
    connection.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    (head.split(' ').nth(1) == Some("200") && !body.is_empty()).then(|| body.to_owned())
}
