//! The condition under which a grant holds, for transactions of the user's own.

use std::fmt;

/// A condition that makes your own etcd transaction succeed only while you hold the lock.
///
/// Get one from `lease.guard::<EtcdGuard>()` if the protected data is in the lock's cluster. etcd checks the condition
/// atomically with your write, so that data needs no fence.
///
/// With an etcd client library, add the comparison `create_revision(key) == guard.create_revision()` to your
/// transaction for each of the [`keys`](Self::keys). `Display` prints the same comparisons for `etcdctl txn`.
///
/// # Examples
///
/// ```no_run
/// # fn example(guard: fencepost_etcd::EtcdGuard) -> Result<(), Box<dyn std::error::Error>> {
/// use std::{io::Write, process::{Command, Stdio}};
///
/// let mut etcdctl = Command::new("etcdctl").arg("txn").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
/// write!(etcdctl.stdin.take().ok_or("no pipe")?, "{guard}\n\nput app/stock/4711 17\n\n\n")?;
/// if !etcdctl.wait_with_output()?.stdout.starts_with(b"SUCCESS") {
///     return Err("the lock is lost, or the request failed".into());
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdGuard {
    /// One for each lock.
    pub(crate) keys: Vec<Vec<u8>>,
    pub(crate) create_revision: i64,
}

impl EtcdGuard {
    /// Returns the holder's key. If the lease covers several locks, use [`keys`](Self::keys) instead.
    pub fn key(&self) -> &[u8] {
        self.keys().next().unwrap_or_default()
    }

    /// Returns the holder's key for each lock. Compare all of them, because one lock can be broken without the others.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().map(Vec::as_slice)
    }

    /// Returns the revision that created the keys, which your transaction compares. For a writer, it is also the fence.
    pub fn create_revision(&self) -> i64 {
        self.create_revision
    }
}

impl fmt::Display for EtcdGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let comparison = |key| {
            let key = String::from_utf8_lossy(key).replace('\\', "\\\\").replace('"', "\\\"");
            format!("create(\"{key}\") = \"{}\"", self.create_revision)
        };
        f.write_str(&self.keys().map(comparison).collect::<Vec<_>>().join("\n"))
    }
}
