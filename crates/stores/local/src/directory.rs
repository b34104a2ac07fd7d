//! The directory with the locks: makes it, and refuses one that cannot work.

use std::{
    fs,
    os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use fencepost_core::{
    clock::{BootClock, Clock},
    error::{Error, ErrorKind, Operation},
    name::Namespace,
};
use rustix::{
    fd::OwnedFd,
    fs::{Access, Dev, Mode, OFlags, RawMode},
    io::Errno,
};

use crate::{
    config::{DirectoryConfig, directory_of},
    failure::{Failure, STORE},
    file_system::FileSystem,
    files::{self, as_errno},
    os,
    range_file::RangeFile,
    record::BootId,
};

/// Where the directory of a namespace is, or will be. Reading makes no directory.
#[derive(Debug)]
pub(crate) struct Site {
    pub(crate) base: PathBuf,
    network: bool,
    pub(crate) by_clock: bool,
    pub(crate) cleans_up: bool,
    pub(crate) path: PathBuf,
    pub(crate) boot: BootId,
}

impl Site {
    /// The site of `namespace`. Refuses a directory that cannot have locks.
    pub(crate) fn of(config: DirectoryConfig, namespace: &Namespace) -> Result<Self, Error> {
        let path = directory_of(&config.path, namespace);
        let DirectoryConfig { path: base, network, by_clock, cleans_up } = config;
        if is_directory(&base)? && !network {
            refuse_network(&base)?;
        }
        Ok(Self { base, network, by_clock, cleans_up, path, boot: boot_id()? })
    }

    /// Whether the directory has been used. Opening it then creates no files.
    pub(crate) fn is_used(&self) -> bool {
        RangeFile::is_in(&self.path)
    }
}

/// A namespace's directory, ready for use.
#[derive(Debug)]
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    /// The open directory. Looking for a file in it takes half as long as by the whole path.
    file: OwnedFd,
    /// The directory's device and inode.
    identity: (Dev, u64),
    /// When the directory was last seen at its path, in nanoseconds of the boot clock.
    seen_at: AtomicU64,
    /// When the range file was last touched, in nanoseconds of the boot clock.
    touched_at: AtomicU64,
    /// The permissions of files made in it.
    pub(crate) file_mode: Mode,
    /// The permissions of directories made in it.
    pub(crate) directory_mode: Mode,
    pub(crate) boot: BootId,
    pub(crate) range_file: RangeFile,
    /// Whether fences follow the clock (`fence=clock`).
    pub(crate) by_clock: bool,
}

impl Directory {
    /// Opens the directory, and makes it where it is missing.
    pub(crate) fn open(site: &Site) -> Result<Self, Error> {
        let Site { base, network, by_clock, path, boot, .. } = site;
        let path = path.clone();
        let boot = *boot;
        let by_clock = *by_clock;
        make(base, Mode::RWXU, files::make_own_directory)?;
        if !network {
            refuse_network(base)?;
        }

        files::note_owners([base, &path]);
        let base_mode = mode_of(base)?;
        make(&path, Mode::from_raw_mode((base_mode & 0o7777) as RawMode), files::make_directory)?;
        writable(&path)?;

        let mode = mode_of(&path)?;
        let file_mode = file_mode(mode);
        let open = |failure: Failure| failure.into_error(Operation::Open, None);
        let range_file = RangeFile::open(&path, boot, file_mode).map_err(open)?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let file = rustix::fs::open(&path, flags, Mode::empty());
        let file = file.map_err(|errno| open(Failure::system("opening", &path)(errno)))?;
        let found = rustix::fs::fstat(&file).map_err(|errno| open(Failure::system("examining", &path)(errno)))?;
        let identity = (found.st_dev, found.st_ino);
        let seen_at = AtomicU64::new(0);
        let touched_at = AtomicU64::new(0);
        let directory_mode = Mode::from_raw_mode((mode & 0o7777) as RawMode);
        Ok(Self { path, file, identity, seen_at, touched_at, file_mode, directory_mode, boot, range_file, by_clock })
    }

    /// The open directory, to look for files in it. `None` if it is no longer the one at its path. The store promises
    /// nothing for locks after somebody replaced their directory, so the next claims need not notice that at once.
    pub(crate) fn handle(&self) -> Option<&OwnedFd> {
        let now = BootClock.now().as_nanos();
        if now.saturating_sub(self.seen_at.load(Ordering::Relaxed)) < SEEN_FOR_NANOS {
            return Some(&self.file);
        }
        let in_place = rustix::fs::stat(&self.path).is_ok_and(|found| (found.st_dev, found.st_ino) == self.identity);
        self.seen_at.store(if in_place { now } else { 0 }, Ordering::Relaxed);
        in_place.then_some(&self.file)
    }

    /// Touches the range file now and then, so that programs that remove old files see that it is in use.
    pub(crate) fn show_use(&self) {
        let now = BootClock.now().as_nanos();
        let last = self.touched_at.load(Ordering::Relaxed);
        if last == 0 || now.saturating_sub(last) > TOUCH_EVERY_NANOS {
            self.touched_at.store(now, Ordering::Relaxed);
            self.range_file.touch();
        }
    }
}

const SEEN_FOR_NANOS: u64 = 20_000_000;
/// Half a day, since programs that remove old files count in days.
const TOUCH_EVERY_NANOS: u64 = 12 * 3600 * 1_000_000_000;

/// All who may write to the directory may read and write its files, and nobody else may.
fn file_mode(directory: u32) -> Mode {
    let group = if directory & 0o020 != 0 { 0o060 } else { 0 };
    let others = if directory & 0o002 != 0 { 0o006 } else { 0 };
    Mode::from_raw_mode(0o600 | group | others)
}

/// The mode for files in the directory at `path`. If it cannot be examined, only its user gets permissions.
pub(crate) fn file_mode_in(path: &Path) -> Mode {
    file_mode(fs::metadata(path).map_or(0, |found| found.mode()))
}

/// Who shares the directory at `path`, as `chmod` names them. `None` if it is for one user alone.
pub(crate) fn shared_with(path: &Path) -> Option<&'static str> {
    match file_mode_in(path) {
        mode if mode.contains(Mode::WOTH) => Some("a"),
        mode if mode.contains(Mode::WGRP) => Some("ug"),
        _ => None,
    }
}

/// Makes `path` with `mode`, and its missing parents with 0700. Existing directories keep their permissions.
fn make(path: &Path, mode: Mode, make_directory: fn(&Path, Mode) -> Result<(), Failure>) -> Result<(), Error> {
    if is_directory(path)? {
        return Ok(());
    }
    if let Some(message) = broken_link(path) {
        let error = Error::new(ErrorKind::Misconfigured, Operation::Open, message).not_applied().in_store(STORE);
        return Err(error.advise(FIX_THE_LINK));
    }
    if let Some(parent) = path.parent() {
        let missing: Vec<_> = parent.ancestors().take_while(|above| !above.exists()).collect();
        for above in missing.into_iter().rev() {
            let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(above);
            made.map_err(|error| failed("creating", parent, &error))?;
            let _ = rustix::fs::chmod(above, Mode::RWXU); // whatever the umask is
        }
    }
    make_directory(path, mode).map_err(|failure| failure.into_error(Operation::Open, None))
}

/// Names a link on this path whose target is missing. The store does not create the target, which may belong on a
/// volume that is not mounted.
pub(crate) fn broken_link(path: &Path) -> Option<String> {
    let link = path.ancestors().find(|above| above.is_symlink() && matches!(above.try_exists(), Ok(false)))?;
    Some(format!("{} is a link whose target is missing", link.display()))
}

/// The advice for a [`broken_link`].
pub(crate) const FIX_THE_LINK: &str = "mount or create the target, or name another directory";

/// Whether there is a directory. An error if something else is there.
fn is_directory(path: &Path) -> Result<bool, Error> {
    match fs::metadata(path) {
        Ok(found) if found.is_dir() => Ok(true),
        Ok(found) => {
            let kind = if found.file_type().is_socket() { "a socket" } else { "a file" };
            let message = format!("{} is {kind}, not a directory", path.display());
            let error = Error::new(ErrorKind::ForeignValue, Operation::Open, message).not_applied().in_store(STORE);
            Err(error.advise("name a directory, which Fencepost creates if it does not exist"))
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(failed("opening", path, &error)),
    }
}

fn mode_of(path: &Path) -> Result<u32, Error> {
    fs::metadata(path).map(|found| found.mode()).map_err(|error| failed("opening", path, &error))
}

fn writable(path: &Path) -> Result<(), Error> {
    let access = rustix::fs::access(path, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK);
    access.map_err(|errno| Failure::system("writing to", path)(errno).into_error(Operation::Open, None))
}

fn failed(doing: &'static str, path: &Path, error: &std::io::Error) -> Error {
    Failure::system(doing, path)(as_errno(error)).into_error(Operation::Open, None)
}

fn boot_id() -> Result<BootId, Error> {
    let source = Path::new(os::BOOT_ID);
    let text = BootClock.boot_id().map_err(|error| {
        let failure = failed("reading", source, &error);
        match error.kind() {
            std::io::ErrorKind::NotFound | std::io::ErrorKind::PermissionDenied => {
                failure.advise(format!("{}: the store must know when the machine has restarted", os::REVEAL_BOOT_ID))
            }
            _ => failure,
        }
    })?;
    let boot = u128::from_str_radix(&text.replace('-', ""), 16).map(u128::to_be_bytes);
    boot.map_err(|_| Failure::system("reading", source)(Errno::INVAL).into_error(Operation::Open, None))
}

/// On a network file system, other hosts may not see a lock of this one, the lock may end with the connection, and the
/// hosts do not share a page cache. So neither exclusion nor fences would be reliable.
fn refuse_network(path: &Path) -> Result<(), Error> {
    let found = os::file_system(path).map_err(|errno| failed("examining", path, &errno.into()))?;
    let Some(FileSystem::Network(kind)) = found else { return Ok(()) };
    let message = format!("{} is on {kind}, where locks and fences are not reliable between hosts", path.display());
    let error = Error::new(ErrorKind::Misconfigured, Operation::Open, message).not_applied().in_store(STORE);
    Err(error.advise("use a directory on a local disk, or add `?network=yes` if only this host uses the directory"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_writers_of_a_directory_get_at_its_files() {
        assert_eq!(file_mode(0o40700).as_raw_mode(), 0o600);
        assert_eq!(file_mode(0o40755).as_raw_mode(), 0o600);
        assert_eq!(file_mode(0o42770).as_raw_mode(), 0o660);
        assert_eq!(file_mode(0o41777).as_raw_mode(), 0o666);
    }
}
