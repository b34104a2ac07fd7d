//! Locks between the processes of one host, with fences and without a server. Open them with `file:/path`.
//!
//! The path names a directory, and each lock is a file in it, which its holder locks with flock(2). The kernel frees
//! the lock as soon as the holder dies, so leases don't expire and the TTL is ignored. To limit how long a lock is
//! held, set `max_hold` on the request.
//!
//! # What to expect
//!
//! - *One host*: the store refuses network file systems, unless the URL has `network=yes`.
//! - *Fences* keep rising after `kill -9`, a crash of the machine, or the removal of a lock's file. They can repeat if
//!   the directory itself is set back: if it is removed, restored from a backup or snapshot, or lost with a `tmpfs`, or
//!   if a lock's file is overwritten with an older copy. The URL option `fence=clock` prevents that. If the
//!   store notices such a change, it fails with [`Corrupt`](fencepost_core::error::ErrorKind::Corrupt).
//! - *Order*: waiters are served in order, across processes. A dead waiter is passed over at once, but a stopped one
//!   (SIGSTOP) keeps its turn, just as a stopped holder keeps its lock.
//! - *Readers and permits* each have a file of their own, which the kernel frees when its owner dies. The client takes
//!   several locks one after the other, which is cheap because there is no server to ask.
//! - *Child processes* don't keep the lock unless you pass them a [descriptor](Store::descriptor), and a release
//!   unlocks the file even then. The exception is a child that forks without exec: it inherits its parent's
//!   descriptors, so if the parent dies, the locks stay held until that child ends.
//! - *Removing a lock's file* takes the lock from its holder, which is told of the loss unless its hold ends within
//!   20 ms. A new holder never ends up with a removed file, because it records its grant and then checks the path.
//!
//! # Sharing a directory between users
//!
//! The store creates its directory with mode 0700, for one user. To share it, create it yourself, with mode 2770 for a
//! group or 1777 for everybody. Whatever the umask, its files are open to those who may write to it, and nobody else.
//!
//! Those users can also break all locks in it, unless the directory is sticky. There they cannot remove each other's
//! files, so breaking another user's lock fails, and another user's dead waiters are passed over but stay listed.
//!
//! # Containers
//!
//! Containers on one host share the locks if they share the directory, since they use the same kernel and page cache.
//! Some containers, such as those of systemd-nspawn and LXC, have their own boot id. A hand-over between them looks
//! like a restart of the machine, so fences rise in larger steps. Holders are listed with their container's pid and
//! host name.
//!
//! # Other operating systems
//!
//! On macOS, waiters poll every 50 ms, and holders once a second. The store is not available on Windows.
//!
//! # What is public API
//!
//! Open this store with `Locks::open`, and configure it by its URL and `Locks::builder`. Only what
//! `fencepost::stores::file` shows in its documentation is public API. Hidden items serve Fencepost's own crates, and
//! can change in any release.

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

#[doc(hidden)] // for the Python package
pub use crate::config::directory_of;
pub use crate::store::capabilities;
use crate::{config::DirectoryConfig, store::DirectoryStore};

/// Lets `Locks::open` open `file:` URLs. The `fencepost` crate registers it for you.
pub const SCHEME: Scheme = Scheme { names: &["file"], capabilities, open };

fn open(opening: Opening) -> BoxFuture<'static, Result<Arc<dyn Store>, Error>> {
    Box::pin(async move {
        let config = DirectoryConfig::from_url(opening.url)?;
        let store = DirectoryStore::open(config, &opening.namespace, opening.clock)?;
        Ok(Arc::new(store) as Arc<dyn Store>)
    })
}
