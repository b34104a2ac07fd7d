//! The condition under which a grant holds, for transactions of the user's own.

use std::fmt;

/// A check that makes your own ZooKeeper transaction (`multi`) succeed only while you hold the lock.
///
/// Use it if the protected data is in the lock's ensemble. ZooKeeper checks atomically with your write that the
/// holder's node still exists, so that data needs no fence.
///
/// Add `check(path, -1)` to your transaction, which needs the permission to read the node. Accepting any version is
/// enough, because the node's name belongs to this grant alone and never repeats. `Display` shows the path.
///
/// # Examples
///
/// ```no_run
/// # use fencepost::{Correctness, Lease, stores::zookeeper::ZooKeeperGuard};
/// # async fn example(lease: Lease<Correctness>) -> Result<(), Box<dyn std::error::Error>> {
/// # async fn check_and_set(_: &str, _: &str, _: &[u8]) -> std::io::Result<()> { Ok(()) }
/// let guard: ZooKeeperGuard = lease.guard().ok_or("the lease is lost")?;
///
/// // With your own ZooKeeper client, send `check(guard.path(), -1)` and the write in one `multi`.
/// check_and_set(guard.path(), "/stock/4711", b"17").await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ZooKeeperGuard {
    pub(crate) path: String,
}

impl ZooKeeperGuard {
    /// Returns the full path of the holder's node. If your client has a chroot, use [`below`](Self::below) instead.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns the path of the holder's node as a client with this `chroot` sees it, or `None` if it lies outside.
    pub fn below(&self, chroot: &str) -> Option<&str> {
        self.path.strip_prefix(chroot.trim_end_matches('/')).filter(|rest| rest.starts_with('/'))
    }
}

impl fmt::Display for ZooKeeperGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.path)
    }
}
