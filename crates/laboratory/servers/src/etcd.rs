pub(crate) mod keys_only;
mod relays;

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Command, Output},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::{
    etcd::relays::Relays,
    in_memory,
    lan::Place,
    log,
    network::Condition,
    patience::{pauses, wait_until},
    process::{Process, started},
    wall_clock::WallClock,
};

/// The prefix of the keys that [`EtcdCluster::fill`] writes.
const FILLING: &str = "filling/";

/// An etcd cluster of one member or several. Its data is in memory if the system allows it.
#[derive(Debug)]
pub struct EtcdCluster {
    members: Vec<Member>,
    settings: Vec<String>,
    tls: bool,
    directory: TempDir,
    /// The relays between the members, if tests can cut the members off from each other.
    relays: Option<Relays>,
}

#[derive(Debug)]
struct Member {
    name: String,
    client: SocketAddr,
    peer: SocketAddr,
    /// Serves health and metrics without TLS and without a login.
    metrics: SocketAddr,
    /// The member's data directory, which a restore changes.
    data: Mutex<PathBuf>,
    process: Process,
}

impl Member {
    fn data(&self) -> MutexGuard<'_, PathBuf> {
        self.data.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl EtcdCluster {
    /// Starts a cluster of so many members and waits until it takes writes.
    pub fn start(members: usize) -> Self {
        Self::start_with(members, &[])
    }

    /// Starts a cluster with additional command-line settings. If they include a certificate, clients must use TLS.
    pub fn start_with(members: usize, settings: &[&str]) -> Self {
        Self::start_in(&vec![Place::default(); members], settings)
    }

    /// Starts a cluster whose members run at these places.
    pub fn start_in(places: &[Place], settings: &[&str]) -> Self {
        Self::start_all(places, settings, None)
    }

    /// Starts a single member on its own wall clock.
    pub fn start_on(clock: &Arc<WallClock>, settings: &[&str]) -> Self {
        Self::start_all(&[Place::default()], settings, Some(clock))
    }

    fn start_all(places: &[Place], settings: &[&str], clock: Option<&Arc<WallClock>>) -> Self {
        started("etcd", || Self::prepared(places, settings, clock).launched())
    }

    /// Creates a cluster whose members do not run yet.
    fn prepared(places: &[Place], settings: &[&str], clock: Option<&Arc<WallClock>>) -> Self {
        let tls = settings.iter().any(|setting| setting.starts_with("--cert-file"));
        let directory = in_memory("etcd-");
        let member = |(number, place)| {
            let name = format!("m{number}");
            let data = Mutex::new(directory.path().join(&name));
            let [client, peer, metrics] = [(); 3].map(|()| Place::free_address(place));
            Member { name, client, peer, metrics, data, process: Process::new(place, clock) }
        };
        let members = (0..).zip(places).map(member).collect();
        let settings = settings.iter().map(|setting| (*setting).to_owned()).collect();
        Self { members, settings, tls, directory, relays: None }
    }

    /// Starts the members. Returns `None` if one of them does not answer.
    fn launched(self) -> Option<Self> {
        (0..self.size()).for_each(|member| self.launch(member));
        (0..self.size()).all(|member| self.is_healthy_soon(member)).then_some(self)
    }

    /// Starts a cluster whose members can be cut off from each other.
    pub async fn start_apart(members: usize) -> Self {
        for _ in 0..10 {
            let mut cluster = Self::prepared(&vec![Place::default(); members], &[], None);
            let peers: Vec<_> = cluster.members.iter().map(|member| member.peer).collect();
            cluster.relays = Some(Relays::to(&peers).await.expect("free ports"));
            // The start blocks, so it gets its own thread, and the relays keep running.
            let launched = tokio::task::spawn_blocking(move || cluster.launched());
            if let Some(cluster) = launched.await.expect("no panic") {
                return cluster;
            }
        }
        panic!("etcd does not answer")
    }

    /// Cuts a member off from the others, not from its clients: nothing arrives, and connections stay open.
    /// For a cluster that was [started apart](EtcdCluster::start_apart).
    pub fn cut_off(&self, member: usize) {
        self.relays().set(member, Condition::Silence);
    }

    /// Reconnects a member. Breaks the connections that lost data, as a real network does after a while.
    /// For a cluster that was [started apart](EtcdCluster::start_apart).
    pub fn reunite(&self, member: usize) {
        self.relays().set(member, Condition::Fair);
    }

    fn relays(&self) -> &Relays {
        self.relays.as_ref().expect("a cluster that was started apart")
    }

    /// How many members it has, running or not.
    pub fn size(&self) -> usize {
        self.members.len()
    }

    /// The address at which a member listens to the other members.
    pub fn peer_address(&self, member: usize) -> SocketAddr {
        self.members[member].peer
    }

    /// The address at which a member listens to clients.
    pub fn address(&self, member: usize) -> SocketAddr {
        self.members[member].client
    }

    /// The cluster's URL for clients.
    pub fn url(&self) -> String {
        let hosts: Vec<_> = self.members.iter().map(|member| member.client.to_string()).collect();
        format!("{}://{}", if self.tls { "etcds" } else { "etcd" }, hosts.join(","))
    }

    /// The process id of a member while it runs.
    pub fn pid(&self, member: usize) -> Option<u32> {
        self.members[member].process.id()
    }

    /// Ends a member as `kill -9` does. Its data stay.
    pub fn kill(&self, member: usize) {
        self.members[member].process.kill();
    }

    /// Removes the data of a killed member.
    pub fn forget(&self, member: usize) {
        let _ = std::fs::remove_dir_all(&*self.members[member].data());
    }

    /// Starts a member that was killed, with the data it had, without waiting for it.
    pub fn launch(&self, number: usize) {
        let member = &self.members[number];
        let scheme = if self.tls { "https" } else { "http" };
        let client = format!("{scheme}://{}", member.client);
        let peer = format!("http://{}", member.peer);

        // One member alone elects itself after the election timeout; several on a busy machine need a longer one.
        let (heartbeat, election) = if self.members.len() == 1 { ("20", "200") } else { ("60", "600") };
        let mut etcd = Command::new("etcd");
        etcd.args(["--name", &member.name, "--data-dir", &member.data().to_string_lossy()])
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &self.peer(number)])
            .args(["--initial-cluster", &self.initial_cluster(), "--initial-cluster-state", "new"])
            .args(["--listen-metrics-urls", &format!("http://{}", member.metrics)])
            .args(["--heartbeat-interval", heartbeat, "--election-timeout", election])
            .args(["--logger", "zap", "--log-level", "error"])
            .args(["--bcrypt-cost", "4"]) // on a busy machine, the default delays a login beyond its time limit
            .args(&self.settings)
            .env("GOGC", "400"); // with so small a heap, Go would collect garbage all the time
        member.process.start(&mut etcd, self.directory.path(), "etcd-server");
        if let (Some(relays), Some(process)) = (&self.relays, member.process.id()) {
            relays.runs_as(number, process);
        }
    }

    /// Waits until a member takes writes.
    pub fn wait_for(&self, member: usize) {
        assert!(self.is_healthy_soon(member), "etcd does not answer");
    }

    /// Stops a member as a frozen machine would stop: connections stay open and nothing is answered.
    pub fn pause(&self, member: usize) {
        self.members[member].process.signal(Signal::STOP);
        // Some of the member's threads can still run for a moment after the signal.
        let Some(pid) = self.pid(member) else { return };
        let stopped = || std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| stat.contains(") T "));
        wait_until("the member of etcd stops", stopped);
    }

    /// Lets a paused member run on.
    pub fn resume(&self, member: usize) {
        self.members[member].process.signal(Signal::CONT);
    }

    /// The member that reports itself as the leader.
    pub fn leader(&self) -> Option<usize> {
        (0..self.members.len()).find(|member| self.leads(*member))
    }

    /// Whether a member reports itself as the leader.
    pub fn leads(&self, member: usize) -> bool {
        self.metric(member, "etcd_server_is_leader") == Some(1.0)
    }

    /// Waits for a leader.
    pub fn wait_for_leader(&self) -> usize {
        for pause in pauses(Duration::from_secs(30)) {
            if let Some(leader) = self.leader() {
                return leader;
            }
            thread::sleep(pause);
        }
        panic!("the cluster has no leader")
    }

    /// A number from a member's own metrics; `None` when it does not answer.
    pub fn metric(&self, member: usize, name: &str) -> Option<f64> {
        let text = get(self.members[member].metrics, "/metrics").ok()?;
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
        line.trim().parse().ok()
    }

    /// The second of the day on a member's wall clock, from the `Date` header of a reply; `None` if there is no reply.
    pub fn second_of_day(&self, member: usize) -> Option<i64> {
        let text = get(self.members[member].metrics, "/health").ok()?;
        let date = text.lines().find_map(|line| line.strip_prefix("Date: "))?;
        let mut parts = date.split(' ').nth(4)?.split(':').map(|part| part.trim().parse::<i64>().ok());
        let [hours, minutes, seconds] = [parts.next()??, parts.next()??, parts.next()??];
        Some((hours * 60 + minutes) * 60 + seconds)
    }

    /// Runs `etcdctl` against the running members, and returns its output.
    pub fn etcdctl(&self, arguments: &[&str]) -> String {
        let output = self.etcdctl_command(arguments).output().expect("the package etcd-client must be installed");
        assert!(output.status.success(), "etcdctl {arguments:?}: {}", complaint(&output));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Returns an `etcdctl` command with these arguments, which the caller runs.
    pub fn etcdctl_command(&self, arguments: &[&str]) -> Command {
        let running = self.members.iter().filter(|member| member.process.id().is_some());
        let endpoints: Vec<_> = running.map(|member| member.client.to_string()).collect();
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", "3").env("ETCDCTL_ENDPOINTS", endpoints.join(",")).args(arguments);
        command
    }

    /// Saves a snapshot of the cluster's data.
    pub fn snapshot(&self) -> PathBuf {
        let path = self.directory.path().join("snapshot.db");
        let address = self.members[0].client.to_string();
        let _ = std::fs::remove_file(&path);
        let mut save = self.etcdctl_command(&["snapshot", "save", &path.to_string_lossy()]);
        let output =
            save.env("ETCDCTL_ENDPOINTS", address).output().expect("the package etcd-client must be installed");
        assert!(output.status.success(), "etcdctl snapshot save: {}", complaint(&output));
        path
    }

    /// Ends all members and starts them again with the data of a snapshot: the cluster as it was then.
    pub fn restore(&self, snapshot: &Path) {
        (0..self.size()).for_each(|member| self.kill(member));
        (0..self.size()).for_each(|member| self.restore_member(member, snapshot));
        (0..self.size()).for_each(|member| self.launch(member));
        (0..self.size()).for_each(|member| self.wait_for(member));
    }

    /// Replaces the data of a killed member with that of a snapshot.
    pub(crate) fn restore_member(&self, number: usize, snapshot: &Path) {
        let member = &self.members[number];
        let cluster = self.initial_cluster();
        let data = tempfile::tempdir_in(self.directory.path()).expect("a directory").keep().join("data");
        let name = &*member.name;
        let peer = self.peer(number);
        let data_text = data.to_string_lossy().into_owned();
        let what = ["snapshot", "restore", &snapshot.to_string_lossy(), "--name", name, "--data-dir", &data_text]
            .map(str::to_owned);
        let whose = ["--initial-cluster", &cluster, "--initial-advertise-peer-urls", &peer].map(str::to_owned);
        let arguments: Vec<&str> = what.iter().chain(&whose).map(String::as_str).collect();
        let mut restore = self.etcdctl_command(&arguments);
        let output = restore.env_remove("ETCDCTL_ENDPOINTS").output().expect("the package etcd-client");
        assert!(output.status.success(), "etcdctl snapshot restore: {}", complaint(&output));
        *member.data() = data;
    }

    /// Writes values until the cluster's storage quota is used up, and it rejects all writes.
    ///
    /// # Errors
    /// A message, if the cluster accepts more data than any quota of the tests allows.
    pub fn fill(&self) -> Result<(), String> {
        let value = self.directory.path().join("filling");
        std::fs::write(&value, vec![b'x'; 1 << 20]).map_err(|error| error.to_string())?;
        for number in 0..64 {
            let value = std::fs::File::open(&value).map_err(|error| error.to_string())?;
            let mut put = self.etcdctl_command(&["put", &format!("{FILLING}{number}")]);
            let output = put.stdin(value).output().map_err(|error| error.to_string())?;
            if complaint(&output).contains("database space exceeded") {
                return Ok(());
            }
        }
        Err("it takes 64 MB and is not full".to_owned())
    }

    /// Removes the values of [`fill`](Self::fill), so that the cluster accepts writes again.
    pub fn clear(&self) {
        self.etcdctl(&["del", "--prefix", FILLING]);
        let status = self.etcdctl(&["get", FILLING, "--write-out=fields"]);
        let revision = status.lines().find_map(|line| line.strip_prefix("\"Revision\" : "));
        self.etcdctl(&["compaction", "--physical", revision.expect("an answer has a revision").trim()]);
        self.etcdctl(&["defrag"]);
        self.etcdctl(&["alarm", "disarm"]);
    }

    /// The end of the members' log.
    pub fn log(&self) -> String {
        log::read(self.directory.path())
    }

    fn initial_cluster(&self) -> String {
        let peers =
            (0..self.members.len()).map(|number| format!("{}={}", self.members[number].name, self.peer(number)));
        peers.collect::<Vec<_>>().join(",")
    }

    /// The URL at which the other members reach a member.
    fn peer(&self, number: usize) -> String {
        let address = self.relays.as_ref().map_or(self.members[number].peer, |relays| relays.addresses[number]);
        format!("http://{address}")
    }

    fn is_healthy_soon(&self, number: usize) -> bool {
        let Member { metrics, process, .. } = &self.members[number];
        process.comes_up(|_| get(*metrics, "/health").is_ok_and(|text| text.contains("\"true\"")))
    }
}

fn get(address: SocketAddr, path: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(1))?;
    stream.set_read_timeout(Some(Duration::from_secs(2)))?;
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}

fn complaint(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}
