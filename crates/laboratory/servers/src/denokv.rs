//! Test servers of Deno KV. They need the program `denokv`, which Debian does not package.

use std::{
    env,
    ffi::OsString,
    fs, io,
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use tempfile::TempDir;

use crate::{
    description::{Description, StoreServer, forward_controls},
    in_memory,
    lan::Place,
    port,
    process::{Process, controls, started},
    restore, snapshot,
    wall_clock::WallClock,
};

/// The access token of these servers.
const TOKEN: &str = "a-token-for-tests";

/// A Deno KV server, with its data in an SQLite file.
#[derive(Debug)]
pub struct DenoKvServer {
    address: SocketAddr,
    process: Process,
    directory: TempDir,
}

impl DenoKvServer {
    /// The store on this server.
    pub const STORE: &'static Description = &Description {
        name: "denokv",
        title: "Deno KV",
        feature: "denokv",
        missing: || Self::program().is_none().then_some(Self::HOW_TO_GET_IT),
        start: || Box::new(Self::start()),
        start_on: Some(|clock| Box::new(Self::start_on(clock))),
        has_backups: true,
        expiry_lag: Duration::from_secs(3),
        crowd: 20, // each change costs two requests, and the server handles them one after the other
    };

    /// The advice for a user who lacks the program.
    pub const HOW_TO_GET_IT: &'static str = "the program denokv is missing: run `cargo install --locked denokv`, or name it \
                                             with the variable DENOKV";

    /// The program: `denokv`, or what the variable `DENOKV` names.
    pub fn program() -> Option<OsString> {
        env::var_os("DENOKV").or_else(|| crate::installed("denokv").map(OsString::from))
    }

    /// Starts a server.
    pub fn start() -> Self {
        Self::launched(None)
    }

    /// Starts a server on its own wall clock.
    pub fn start_on(clock: &Arc<WallClock>) -> Self {
        Self::launched(Some(clock))
    }

    fn launched(clock: Option<&Arc<WallClock>>) -> Self {
        started("denokv", || {
            let directory = in_memory("denokv-");
            let process = Process::new(&Place::default(), clock);
            let server = Self { address: port::free_address(), process, directory };
            server.try_launch(&[]).then_some(server)
        })
    }

    fn try_launch(&self, options: &[&str]) -> bool {
        let mut server = Command::new(Self::program().expect(Self::HOW_TO_GET_IT));
        server.arg("--sqlite-path").arg(self.data().join("data")).args(["serve", "--addr", &self.address.to_string()]);
        if !options.contains(&"--access-token") {
            server.args(["--access-token", TOKEN]);
        }
        server.args(options);
        fs::create_dir_all(self.data()).expect("a directory");
        self.process.start(&mut server, self.directory.path(), "denokv");
        self.process.comes_up(|_| TcpStream::connect(self.address).is_ok())
    }

    fn data(&self) -> PathBuf {
        self.directory.path().join("sqlite")
    }

    controls!();

    /// Its URL for clients.
    pub fn url(&self) -> String {
        self.url_at(self.address)
    }

    /// Its access token.
    pub fn token(&self) -> &'static str {
        TOKEN
    }

    /// Starts it again on the same address with the data it had.
    pub fn launch(&self) {
        self.launch_with(&[]);
    }

    /// The same with options of its command `serve`.
    pub fn launch_with(&self, options: &[&str]) {
        assert!(self.try_launch(options), "denokv does not answer: {}", self.log());
    }

    /// Stops the server briefly, and copies its data.
    pub fn back_up(&self) -> io::Result<TempDir> {
        self.kill();
        let copy = snapshot(&self.data())?;
        self.launch();
        Ok(copy)
    }

    /// Replaces the data of a killed server with a copy.
    pub fn restore(&self, backup: &Path) -> io::Result<()> {
        restore(backup, &self.data())
    }
}

impl StoreServer for DenoKvServer {
    forward_controls!();

    fn url_at(&self, address: SocketAddr) -> String {
        format!("denokv://{address}?token={TOKEN}")
    }

    fn forbidden_url(&self) -> String {
        format!("denokv://{}?token=wrong-password", self.address)
    }

    fn back_up(&self) -> io::Result<TempDir> {
        self.back_up()
    }

    fn restore(&self, backup: &Path) -> io::Result<()> {
        self.restore(backup)
    }
}
