//! What the laboratory and the tests of the command know of a store on the generic engine, beside its set-up.
//!
//! # Design
//!
//! **A description has only what the store's capabilities do not say:** how to start its server, and which faults that
//! server can have. It is for back ends of the generic engine, which all follow the same rules. Rejected: a variant for
//! each store in the laboratory, which needs a line in every scenario.

use std::{
    fmt,
    hash::{Hash, Hasher},
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use tempfile::TempDir;

use crate::wall_clock::WallClock;

/// A store on the generic engine, and its test server. [`STORES`](crate::STORES) lists all of them.
#[derive(Debug)]
#[non_exhaustive]
pub struct Description {
    /// The scheme of its URLs, by which its capabilities are found. Also its name in `lab --store`.
    pub name: &'static str,
    /// Its heading in tables.
    pub title: &'static str,
    /// The Cargo feature of `fencepost` that has the store.
    pub feature: &'static str,
    /// Returns what to install, if a program of the server is missing.
    pub missing: fn() -> Option<&'static str>,
    /// Starts a server that is ready for clients.
    pub start: fn() -> Box<dyn StoreServer>,
    /// The same on a wall clock that can be set. `None` if the server does not follow a [`WallClock`].
    pub start_on: Option<StartOn>,
    /// Whether the server implements [`StoreServer::back_up`] and [`StoreServer::restore`].
    pub has_backups: bool,
    /// How much longer than its TTL a lease can last, with the settings of [`StoreServer::url`].
    pub expiry_lag: Duration,
    /// The size of the suite's crowds of clients and locks, in percent.
    pub crowd: u64,
}

/// An expiry in the past. It makes a client fetch its credentials as often as it can, whatever its clock shows.
pub(crate) const LONG_AGO: &str = "2000-01-01T00:00:00Z";

type StartOn = fn(&Arc<WallClock>) -> Box<dyn StoreServer>;

/// A running server of a described store. It ends when it is dropped.
pub trait StoreServer: fmt::Debug + Send + Sync {
    /// Where it listens to clients.
    fn address(&self) -> SocketAddr;

    /// The store's URL for a client that connects to `address`, such as a relay. It needs no environment variable.
    fn url_at(&self, address: SocketAddr) -> String;

    /// The store's URL.
    fn url(&self) -> String {
        self.url_at(self.address())
    }

    /// As [`url_at`](Self::url_at), with a login that the client fetches again and again from a program. It writes the
    /// program's files into `folder`. The program fails while `folder/issued` is missing. `None` if the store has no
    /// such login.
    fn url_with_plugin(&self, _address: SocketAddr, _folder: &Path) -> Option<String> {
        None
    }

    /// The certificate of its CA, if it speaks TLS.
    fn authority(&self) -> Option<PathBuf> {
        None
    }

    /// A URL with credentials that the server rejects. If they are in the URL, the secret is `wrong-password`.
    fn forbidden_url(&self) -> String;

    /// The id of the process that serves clients, while it runs.
    fn pid(&self) -> Option<u32>;

    /// Ends that process as `kill -9` does. Its data stay.
    fn kill(&self);

    /// Starts it again on the same address, and waits until it is ready.
    fn launch(&self);

    /// The end of its log.
    fn log(&self) -> String;

    /// Copies its data.
    fn back_up(&self) -> io::Result<TempDir> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Replaces the data of a killed server with a copy.
    fn restore(&self, _backup: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl PartialEq for Description {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Description {}

impl Hash for Description {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

/// Implements the methods of [`StoreServer`] that a server has from `controls!`, and `launch`.
macro_rules! forward_controls {
    () => {
        fn address(&self) -> std::net::SocketAddr {
            self.address()
        }

        fn pid(&self) -> Option<u32> {
            self.pid()
        }

        fn kill(&self) {
            self.kill();
        }

        fn launch(&self) {
            self.launch();
        }

        fn log(&self) -> String {
            self.log()
        }
    };
}
pub(crate) use forward_controls;
