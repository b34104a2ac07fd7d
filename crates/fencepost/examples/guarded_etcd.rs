//! Data in the cluster that the lock lives in, written only while the lock is held.
//!
//! ```text
//! cargo run -p fencepost --example guarded_etcd -- etcd://127.0.0.1:2379
//! ```
//!
//! The comparison goes along with the write in one transaction, and the cluster decides. With a client library of your
//! own it is one comparison on the create revision of [`EtcdGuard::key`]; here `etcdctl` does it, so that the example
//! needs no other client.

use std::{
    error::Error,
    io::Write,
    process::{Command, Stdio},
};

use fencepost::Locks;
use fencepost_etcd::EtcdGuard;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::args().nth(1).unwrap_or_else(|| "etcd://127.0.0.1:2379".to_owned());
    for line in story(&url).await? {
        println!("{line}");
    }
    Ok(())
}

/// Writes while the lock is held, and after it was released.
pub async fn story(url: &str) -> Result<Vec<String>, Box<dyn Error>> {
    let members = url.trim_start_matches("etcd://");
    let locks = Locks::open(url).await?.fenced()?;
    let mut lease = locks.lock("stock/4711").await?;
    let guard: EtcdGuard = lease.guard().ok_or("the lease is lost")?;

    let mut lines = vec![format!("while it is held: {}", written(members, &guard, "17")?)];
    lease.release().await?.check()?;
    // A writer that was paused in between, and does not know yet.
    lines.push(format!("after it was released: {}", written(members, &guard, "3")?));
    lines.push(format!("and once more: {:?}", lease.guard::<EtcdGuard>()));
    Ok(lines)
}

/// Whether the cluster took the write.
pub fn written(members: &str, guard: &EtcdGuard, value: &str) -> Result<bool, Box<dyn Error>> {
    let mut etcdctl = Command::new("etcdctl")
        .env("ETCDCTL_API", "3")
        .args(["--endpoints", members, "txn"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let transaction = format!("{guard}\n\nput app/stock/4711 {value}\n\n\n");
    etcdctl.stdin.take().ok_or("a pipe")?.write_all(transaction.as_bytes())?;
    let output = etcdctl.wait_with_output()?;
    Ok(String::from_utf8(output.stdout)?.starts_with("SUCCESS"))
}
