use std::{
    fs,
    net::{SocketAddr, TcpStream},
};

use tempfile::TempDir;

use crate::{
    log,
    port::free_address,
    process::Process,
    unprivileged::{give_away, unprivileged_program},
};

/// A PgBouncer before a server, in transaction mode: each transaction of a client may go over another connection. It
/// ends when dropped.
#[derive(Debug)]
pub struct PgBouncer {
    address: SocketAddr,
    _process: Process,
    directory: TempDir,
}

impl PgBouncer {
    /// Starts a PgBouncer with this many connections to the server, and with additional settings.
    pub fn before(server: SocketAddr, connections: u32, settings: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let users = directory.path().join("users");
        fs::write(&users, "\"postgres\" \"\"\n").expect("a temporary directory");

        let address = free_address();
        let port = address.port();
        let users = users.display();
        let file = directory.path().join("pgbouncer.ini");
        let text = format!(
            "[databases]\n* = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n\
             unix_socket_dir =\nauth_type = trust\nauth_file = {users}\npool_mode = transaction\n\
             default_pool_size = {connections}\n{}\n",
            server.port(),
            settings.join("\n")
        );
        fs::write(&file, text).expect("a temporary directory");
        give_away(directory.path());

        let mut command =
            unprivileged_program(crate::installed("pgbouncer").expect("the package pgbouncer must be installed"));
        let process = Process::default();
        process.start(command.arg(&file), directory.path(), "pgbouncer");
        assert!(process.comes_up(|_| TcpStream::connect(address).is_ok()), "pgbouncer does not answer");
        Self { address, _process: process, directory }
    }

    /// The address at which it listens to clients.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The end of its log.
    pub fn log(&self) -> String {
        log::read(self.directory.path())
    }

    /// The URL of a database for clients.
    pub fn url(&self, database: &str) -> String {
        format!("postgres://postgres@{}/{database}", self.address)
    }
}
