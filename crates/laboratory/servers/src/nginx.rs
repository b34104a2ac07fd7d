use std::{fs, net::SocketAddr, process::Command, sync::Arc};

use tempfile::TempDir;

use crate::{
    Certificates,
    lan::Place,
    process::{Process, started},
    wall_clock::WallClock,
};

/// An nginx with its default settings. It ends when dropped.
#[derive(Debug)]
pub struct Nginx {
    address: SocketAddr,
    _process: Process,
    _directory: TempDir,
}

impl Nginx {
    /// Starts nginx with these directives in its `server` block, on the machine's clock or on another one.
    pub fn start(directives: &str, clock: Option<&Arc<WallClock>>) -> Self {
        Self::listen("", directives, clock)
    }

    /// Starts an nginx that accepts only TLS.
    pub fn start_with_tls(directives: &str, files: &Certificates) -> Self {
        let [cert, key] = ["server.pem", "server.key"].map(|file| files.at(file));
        Self::listen("ssl", &format!("ssl_certificate {cert}; ssl_certificate_key {key}; {directives}"), None)
    }

    fn listen(options: &str, directives: &str, clock: Option<&Arc<WallClock>>) -> Self {
        let buffers =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path {kind};"));

        started("nginx", || {
            let directory = tempfile::tempdir().expect("a temporary directory");
            let place = Place::default();
            let address = place.free_address();
            let config = format!(
                "daemon off; master_process off; pid pid; events {{}} \
                 http {{ access_log off; {} server {{ listen {address} {options}; {directives} }} }}",
                buffers.concat()
            );
            fs::write(directory.path().join("nginx.conf"), config).expect("a temporary directory");

            let mut command = Command::new(crate::installed("nginx").expect("the package nginx must be installed"));
            command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(directory.path());
            let process = Process::new(&place, clock);
            process.start(&mut command, directory.path(), "nginx");

            // nginx writes this file once it listens.
            let is_up = process.comes_up(|_| directory.path().join("pid").exists());
            is_up.then_some(Self { address, _process: process, _directory: directory })
        })
    }

    /// The address at which it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}
