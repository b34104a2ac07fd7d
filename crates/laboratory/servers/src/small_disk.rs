//! A disk that can be full: a small one in memory, in a mount that no other process sees.
//!
//! # Design
//!
//! **A full disk is a real disk.** Rejected: a limit for the size of files (`RLIMIT_FSIZE`). It ends a client by a
//! signal, forbids writing in place, which a full disk allows, and allows new small files, which a full disk forbids.

use std::{
    fs::File,
    io::{ErrorKind, Write},
    path::Path,
    time::Duration,
};

use rustix::mount::{UnmountFlags, unmount};
use tempfile::TempDir;

use crate::{namespaces::Namespaces, patience::happens_within};

/// The file that fills the disk.
const FILLING: &str = "filling";

/// A directory on a disk of its own. Both are gone when it is dropped.
#[derive(Debug)]
pub struct SmallDisk(TempDir);

impl SmallDisk {
    /// Mounts an empty disk of this many bytes.
    pub fn new(within: Namespaces, bytes: u64) -> Result<Self, String> {
        let directory = tempfile::tempdir().map_err(|error| format!("no directory for a small disk: {error}"))?;
        within.mount_small_disk(directory.path(), bytes)?;
        Ok(Self(directory))
    }

    /// The disk's directory.
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Fills the disk to the last byte, and checks that it is full.
    pub fn fill(&self) -> Result<(), String> {
        let failed = |error: std::io::Error| format!("the small disk cannot be filled: {error}");
        let mut filling = File::options().create(true).append(true).open(self.path().join(FILLING)).map_err(failed)?;
        // Writes smaller and smaller pieces, so that no space remains.
        for size in [1 << 20, 1 << 12, 1] {
            let piece = vec![0x78; size];
            while match filling.write(&piece) {
                Ok(written) => written > 0,
                Err(error) if error.kind() == ErrorKind::StorageFull => false,
                Err(error) => return Err(failed(error)),
            } {}
        }
        self.is_full().then_some(()).ok_or_else(|| "the small disk takes more all the same".to_owned())
    }

    /// Whether a write of one more byte fails.
    pub fn is_full(&self) -> bool {
        let probe = self.path().join("probe");
        let full = File::create(&probe).and_then(|mut file| file.write_all(b"x"));
        let _ = std::fs::remove_file(probe);
        full.is_err_and(|error| error.kind() == ErrorKind::StorageFull)
    }

    /// Makes room again.
    pub fn clear(&self) -> Result<(), String> {
        std::fs::remove_file(self.path().join(FILLING))
            .map_err(|error| format!("the small disk cannot be cleared: {error}"))?;
        // A child that another thread has just forked keeps the file open until it calls `exec`.
        let has_room = happens_within(Duration::from_secs(10), || !self.is_full());
        has_room.then_some(()).ok_or_else(|| "the small disk stays full".to_owned())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // This also unmounts a disk that is still in use. The kernel frees it after its last user.
        let _ = unmount(self.path(), UnmountFlags::DETACH);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root, ip"]
    fn it_gets_full_and_has_room_again_and_nobody_else_sees_it() {
        let (path, _disk) = std::thread::scope(|scope| {
            let inside = scope.spawn(|| {
                let within = Namespaces::enter().expect("namespaces");
                let disk = SmallDisk::new(within, 1 << 20).expect("a small disk");
                assert!(!disk.is_full());
                disk.fill().expect("it gets full");
                assert!(disk.is_full());
                std::fs::write(disk.path().join("more"), "x").expect_err("it is full");
                disk.clear().expect("room");
                std::fs::write(disk.path().join("more"), "x").expect("there is room");
                (disk.path().to_owned(), disk)
            });
            inside.join().expect("no panic")
        });
        assert_eq!(std::fs::read_dir(path).expect("the directory below").count(), 0, "it is mounted for us alone");
    }
}
