//! The directory store of Fencepost: locks between the processes of one host, with fences and without a server.
//!
//! `file:/path` names a directory. A lock is a file in it, and the client that has the kernel's lock on that file
//! (flock(2)) holds it. The kernel frees it at once when the holder dies in any way. Grants do not expire, so the store
//! ignores the TTL; to limit a hold, set `max_hold` in the client.
//!
//! # What it promises, and to whom
//!
//! - **One host.** Network file systems are refused, see [`DirectoryConfig::on_network`].
//! - **Fences** rise over all grants of a name: across `kill -9`, a failure of the machine, and the removal of the
//!   lock's file. With [`DirectoryConfig::fences_follow_clock`], also across events that set the directory itself back:
//!   its removal, a restored backup of it or snapshot of the machine, a reboot if it is on a `tmpfs`, or an older copy
//!   that somebody writes into a lock's file. Without it, fences can repeat then. If the store notices such a change,
//!   it returns [`Corrupt`](fencepost_core::error::ErrorKind::Corrupt), with the repair in the message.
//! - **First come, first served**, across processes. A waiter that is stopped (SIGSTOP) at the head of the queue keeps
//!   its turn, as a stopped holder keeps its lock. A dead waiter is passed over at once.
//! - **Readers and permits** each have a file of their own, which the kernel frees when its owner dies. The client
//!   takes several locks one after the other, which costs no round trip here.
//! - **Children** of a holder do not keep the lock: exec closes all descriptors, and a release unlocks even if another
//!   process has the descriptor. Only [`Store::descriptor`] hands one out. (A child that forks without exec keeps its
//!   parent's descriptors. If the parent dies, its locks stay held until that child ends.)
//! - **Removing a lock's file** takes the lock from its holder and reports the loss to it. There are never two holders:
//!   a taker records its grant, and then checks that its locked file is still the one at the path. A hold of less than
//!   20 ms may end before the report.
//!
//! # A directory shared between users
//!
//! The store creates its directory with mode 0700, for one user. To share it, create it yourself: with mode 2770 for a
//! group, or 1777 for everybody. All who may write to the directory may read and write the files in it, whatever the
//! umask; nobody else may.
//!
//! Every user who may write to the directory can also break all locks in it. In a sticky directory, users cannot remove
//! each other's files. So breaking another user's lock is refused there, and another user's dead waiters are passed
//! over but stay listed.
//!
//! # Containers
//!
//! Containers of one host that share the directory share its locks, since they share the host's kernel and page cache.
//! Some containers have a boot id of their own (systemd-nspawn, LXC). Then each hand-over between such containers
//! counts as a restart of the machine: fences rise in larger steps. The pid of a holder is the one in its own pid
//! namespace, and its host name is that of its container.
//!
//! # Other systems than Linux
//!
//! On macOS, waiters check every 50 ms, and holders once a second. The store is not available on Windows.

mod cells;
mod claiming;
mod claims;
mod cleanup;
mod client;
mod config;
mod diagnosis;
mod directory;
mod failure;
mod file_system;
mod files;
mod holding;
mod keys;
mod listing;
mod lockfile;
mod os;
mod pruning;
mod queue;
mod range_file;
mod record;
mod release;
mod renewal;
mod retry;
mod seats;
mod shared;
mod store;
mod waiting;
mod watch;

use std::sync::Arc;

use fencepost_core::{
    error::Error,
    scheme::{Opening, Scheme},
    store::{BoxFuture, Store},
};

pub use crate::{
    config::DirectoryConfig,
    store::{DirectoryStore, capabilities},
};

/// `file:` URLs.
pub const SCHEME: Scheme = Scheme { names: &["file"], capabilities, open };

fn open(opening: Opening) -> BoxFuture<'static, Result<Arc<dyn Store>, Error>> {
    Box::pin(async move {
        let config = DirectoryConfig::from_url(opening.url)?;
        let store = DirectoryStore::open(config, &opening.namespace, opening.clock)?;
        Ok(Arc::new(store) as Arc<dyn Store>)
    })
}
