//! Test servers of ZooKeeper.

mod admin;
pub(crate) mod ensemble;

use std::{
    env,
    fmt::Write as _,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use tempfile::TempDir;

pub use crate::zookeeper::admin::{Admin, Refused};
use crate::{
    in_memory,
    lan::Place,
    process::{Process, controls, started},
    restore,
    shared::Shared,
    small_disk::SmallDisk,
    snapshot,
    wall_clock::WallClock,
};

/// The folder of Debian's Java libraries.
const JARS: &str = "/usr/share/java";

/// The libraries that a server needs, from Debian's packages `zookeeper` and `libslf4j-java` and their dependencies.
const CLASSES: [&str; 13] = [
    "zookeeper-jute", // first, or the manifest of a newer `zookeeper.jar` pulls in the system's copy
    "zookeeper",
    "slf4j-api",
    "slf4j-simple",
    "metrics-core",
    "snappy-java",
    // A server with TLS speaks through Netty.
    "netty-all",
    "netty-buffer",
    "netty-codec",
    "netty-common",
    "netty-handler",
    "netty-resolver",
    "netty-transport",
];

/// Where a server keeps its data, below its directory.
const DATA: &str = "version-2";

/// The server's tick time. A session lasts at least two ticks.
pub const TICK: Duration = Duration::from_millis(100);

/// One ZooKeeper server, alone or of an ensemble.
#[derive(Debug)]
pub struct ZooKeeperServer {
    address: SocketAddr,
    process: Process,
    directory: TempDir,
    /// The small disk with the data, if the server uses one.
    disk: Option<Arc<SmallDisk>>,
}

impl ZooKeeperServer {
    /// Starts a standalone server.
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    /// Starts a standalone server with additional lines of configuration.
    pub fn start_with(lines: &[String]) -> Self {
        Self::start_as(Process::default, lines)
    }

    /// Starts a standalone server on its own wall clock.
    pub fn start_on(clock: &Arc<WallClock>) -> Self {
        Self::start_as(|| Process::on(clock), &[])
    }

    /// Starts a standalone server on a host of a network that can be cut.
    pub fn start_in(place: &Place) -> Self {
        Self::start_as(|| Process::at(place), &[])
    }

    /// Starts a standalone server whose data is on this disk.
    pub fn start_on_disk(disk: &Arc<SmallDisk>) -> Self {
        // If a setting occurs twice, the server uses the last one.
        let mut server = Self::start_with(&[format!("dataDir={}", disk.path().display())]);
        server.disk = Some(disk.clone());
        server
    }

    fn start_as(process: impl Fn() -> Process, lines: &[String]) -> Self {
        started("ZooKeeper", || {
            let server = Self::prepared(process(), lines);
            server.spawn();
            server.answers_soon().then_some(server)
        })
    }

    /// A standalone server that all concurrent callers in this process share, since a Java virtual machine is slow to
    /// start.
    pub fn shared() -> Arc<Self> {
        static SHARED: Shared<ZooKeeperServer> = Shared::new();
        SHARED.get(Self::start)
    }

    /// Writes the configuration of a server, without starting it.
    fn prepared(process: Process, lines: &[String]) -> Self {
        let address = process.place.free_address();
        let directory = in_memory("zookeeper-");
        let mut config = format!(
            "tickTime={}\ndataDir={}\nclientPortAddress={}\nclientPort={}\n",
            TICK.as_millis(),
            directory.path().display(),
            address.ip(),
            address.port(),
        );
        config.push_str("admin.enableServer=false\nmaxClientCnxns=0\n4lw.commands.whitelist=*\n");
        // The rules of locks need short sessions and long ones.
        config.push_str("minSessionTimeout=200\nmaxSessionTimeout=2147483647\n");
        for line in lines {
            let _ = writeln!(config, "{line}");
        }
        std::fs::write(directory.path().join("zoo.cfg"), config).expect("a file");
        Self { address, directory, process, disk: None }
    }

    controls!();

    /// Its URL for clients.
    pub fn url(&self) -> String {
        format!("zookeeper://{}", self.address)
    }

    /// The directory of its data.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Removes the data of a killed server.
    pub fn forget(&self) {
        let _ = std::fs::remove_dir_all(self.directory.path().join(DATA));
    }

    /// Copies its data.
    pub fn snapshot(&self) -> std::io::Result<TempDir> {
        snapshot(&self.directory.path().join(DATA))
    }

    /// Replaces the data of a killed server with a copy.
    pub fn restore(&self, copy: &Path) -> std::io::Result<()> {
        restore(copy, &self.directory.path().join(DATA))
    }

    /// Starts it again on the same address with the data it had, and waits until it serves.
    pub fn launch(&self) {
        self.spawn();
        assert!(self.answers_soon(), "ZooKeeper does not answer:\n{}", self.log());
    }

    /// The server's answer to one of its four-letter commands; `None` when it does not answer.
    pub fn command(&self, word: &str) -> Option<String> {
        let mut stream = TcpStream::connect(self.address).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(2))).ok()?;
        stream.write_all(word.as_bytes()).ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        Some(answer)
    }

    /// A figure of the server's own, by its name in `mntr`.
    pub fn figure(&self, name: &str) -> Option<f64> {
        let figures = self.command("mntr")?;
        let line = figures.lines().find(|line| line.split('\t').next() == Some(name))?;
        line.split('\t').nth(1)?.trim().parse().ok()
    }

    /// `leader`, `follower` or `standalone`; `None` while it serves nobody.
    pub fn mode(&self) -> Option<String> {
        let answer = self.command("srvr")?;
        answer.lines().find_map(|line| line.strip_prefix("Mode: ")).map(str::to_owned)
    }

    /// Connects an administrator's client.
    pub fn admin(&self) -> Admin {
        Admin::connect(self.address).expect("ZooKeeper gives a session")
    }

    /// Whether it opens a session, for which its ensemble must commit a write.
    pub fn commits(&self) -> bool {
        Admin::connect(self.address).is_ok()
    }

    fn spawn(&self) {
        let mut classes = String::new();
        for class in CLASSES {
            let folder = if class.starts_with("zookeeper") { zookeeper_jars() } else { JARS.into() };
            let jar = folder.join(format!("{class}.jar"));
            assert!(jar.exists(), "{} is missing: install the package zookeeper", jar.display());
            let _ = write!(classes, "{}:", jar.display());
        }

        let mut java = Command::new("java");
        java
            // The server runs only briefly: use a small heap, compile little, and share class data between virtual
            // machines.
            .args(["-Xmx192m", "-Xss512k", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xshare:auto"])
            .args(["-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote", "-XX:-UsePerfData"])
            .arg("-XX:CompileThresholdScaling=10")
            // A killed process loses nothing that was written.
            .args(["-Dzookeeper.forceSync=no", "-Dzookeeper.preAllocSize=64"])
            // Warnings show why a server has dropped writes. A lower log level would slow every test.
            .arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn")
            // With these limits, an election does not wait long for a silent server or a lost vote.
            .args(["-Dzookeeper.cnxTimeout=500", "-Dzookeeper.fastleader.maxNotificationInterval=400"])
            .args(["-cp", &classes, "org.apache.zookeeper.server.quorum.QuorumPeerMain"])
            .arg(self.directory.path().join("zoo.cfg"));
        self.process.start(&mut java, self.directory.path(), "default-jre-headless");
    }

    fn answers_soon(&self) -> bool {
        self.process.comes_up(|_| self.mode().is_some())
    }
}

/// The folder with `zookeeper.jar`: the one in the variable `ZOOKEEPER_JARS`, or Debian's.
pub fn zookeeper_jars() -> PathBuf {
    env::var_os("ZOOKEEPER_JARS").map_or_else(|| JARS.into(), PathBuf::from)
}
