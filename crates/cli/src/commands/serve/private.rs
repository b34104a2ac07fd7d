//! `fencepost serve --private`: a service for the program that starts it, such as the Node client.
//!
//! # Design
//!
//! **The service ends when its stdin closes.** The system closes that pipe however the parent ends. Rejected:
//! `PR_SET_PDEATHSIG`, which only Linux has, and which follows a thread of the parent.
//!
//! **The parent says on stdin what becomes of its leases.** It can change its mind when it only replaces the service.
//! Rejected: a flag.
//!
//! **It outlives the parent while that one's children may work under a lease.** In a directory, its end would free the
//! locks. It renews nothing for them. Rejected: renewing, with which a daemon would keep a lock for ever.
//!
//! **It ignores the signals that it can.** Terminals and systemd signal the parent and the service together, and the
//! parent needs the service to release its locks.

use std::{
    fs::{self, DirBuilder},
    io::{self, BufRead, Read},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use fencepost::{
    Locks, SkippingClock,
    clock::{self, BootClock},
    lock::Owner,
};
use fencepost_serve::{AtEnd, Config, Listen, Private, Service};

use super::refused;
use crate::{
    acquiring::connection,
    arguments::Global,
    os::{self, parent::Parent},
    output::{exit::Ending, stdout},
};

/// How long an unreachable store delays the start. The parent waits for it.
const OPEN_WITHIN: Duration = Duration::from_secs(3);
/// The service reads stdin in pieces of at most this many bytes.
const MAX_LINE: u64 = 1024;
/// The longest path of a socket on macOS, in bytes. Linux allows 107.
const MAX_SOCKET_PATH: usize = 103;
/// The pause between two looks for the parent's children doubles from the first value to the second.
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// What the parent wants for its leases when stdin closes.
enum Instruction {
    Keep,
    Release,
    ReleaseAfterChildren,
}

/// Prints the address on stdout, and serves until stdin closes. The caller has blocked the signals.
pub(super) async fn serve(global: &Global, mut config: Config, metric_groups: &[String]) -> Result<Ending, Ending> {
    // Java starts the program of its jar through a file descriptor, whose number would be the name in `top`.
    let _ = os::set_process_name(c"fencepost");
    let parent = Parent::find();
    let mut parent_ends =
        pin!(async { tokio::task::spawn_blocking(read_until_end).await.unwrap_or(Instruction::Keep) });
    let test_clock = global.is_memory_store()?.then(SkippingClock::default);
    let locks = tokio::select! {
        locks = open(global, metric_groups, test_clock.clone()) => locks?,
        _ = &mut parent_ends => return Ok(Ending::done()),
    };

    let socket = PrivateSocket::prepare()?;
    config.listen = Listen::Unix(socket.0.clone());
    config.grace = Duration::ZERO;
    // Each process of an application has such a service, and nobody opens its live page, so it keeps no history of
    // changes.
    config.remembers_changes = false;
    config.private = Some(Private { test_clock });

    let service = Service::bind(locks, config).await.map_err(refused)?;
    stdout::hand_over(&format!("{}\n", service.address()))?;
    let has_leases = service.parent_has_leases();
    let stop = async move {
        match parent_ends.await {
            Instruction::Keep => AtEnd::Keep,
            Instruction::Release => AtEnd::Release,
            Instruction::ReleaseAfterChildren => await_children(parent, has_leases).await,
        }
    };
    service.run_for_parent(stop).await;
    Ok(Ending::done())
}

async fn open(global: &Global, metric_groups: &[String], test_clock: Option<SkippingClock>) -> Result<Locks, Ending> {
    let url = global.store()?;
    let clock = test_clock.map_or_else(BootClock::shared, |clock| Arc::new(clock));
    let builder = connection::builder(global, &url, global.namespace()?).clock(clock).wait(OPEN_WITHIN);
    Ok(builder.metric_groups(metric_groups).with_lease_metrics_in_parent().open().await?)
}

/// Waits until the parent's descendants have certainly ended, or until its leases have expired.
async fn await_children(parent: Option<Parent>, has_leases: impl Fn() -> bool) -> AtEnd {
    let mut pause = MIN_PAUSE;
    while !parent.as_ref().is_some_and(Parent::has_ended_with_descendants) {
        if !has_leases() {
            return AtEnd::Keep;
        }
        clock::sleep(&BootClock, pause).await;
        pause = (pause * 2).min(MAX_PAUSE);
    }
    AtEnd::Release
}

/// Reads stdin until it closes. The last instruction counts.
fn read_until_end() -> Instruction {
    let mut at_end = Instruction::Keep;
    let mut stdin = io::stdin().lock();
    loop {
        let mut line = Vec::new();
        match (stdin.by_ref().take(MAX_LINE).read_until(b'\n', &mut line), line.trim_ascii()) {
            (Ok(0), _) => return at_end,
            // The parent may still run.
            (Err(_), _) => return Instruction::Keep,
            (_, b"release") => at_end = Instruction::Release,
            (_, b"release-after-children") => at_end = Instruction::ReleaseAfterChildren,
            (_, b"keep") => at_end = Instruction::Keep,
            _ => {}
        }
    }
}

/// The path for a socket, in a new directory that only this user can enter. Dropping it removes the directory.
struct PrivateSocket(PathBuf);

impl PrivateSocket {
    fn prepare() -> Result<Self, Ending> {
        let name = format!("fencepost-{}", &Owner::random()?.to_string()[..16]);
        let is_usable = |parent: &PathBuf| {
            parent.is_absolute() && parent.join(&name).join("socket").as_os_str().len() <= MAX_SOCKET_PATH
        };
        let parent = Some(std::env::temp_dir()).filter(is_usable).unwrap_or_else(|| Path::new("/tmp").to_owned());
        let directory = parent.join(name);
        // This fails if the name exists, so nobody else can have prepared the directory.
        DirBuilder::new().mode(0o700).create(&directory).map_err(|error| {
            let message = format!(
                "cannot create a directory for the socket in {}: {error}; set TMPDIR to a writable directory with a short path",
                parent.display()
            );
            refused(io::Error::new(error.kind(), message))
        })?;
        Ok(Self(directory.join("socket")))
    }
}

impl Drop for PrivateSocket {
    fn drop(&mut self) {
        // The service has removed the socket. Somebody may have removed the directory too.
        let _ = self.0.parent().map(fs::remove_dir);
    }
}
