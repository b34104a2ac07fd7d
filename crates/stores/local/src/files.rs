//! System calls on files and directories, which several users can share.
//!
//! The umask of a process limits the mode that it gives to open(2) and mkdir(2). If it set the mode afterwards, other
//! users would be locked out for a moment. So a shared file is created under another name, gets its mode there, and is
//! then renamed. Existing files are opened without O_CREAT, which `fs.protected_regular` refuses for another user's
//! file.

mod modes;
mod ownership;

use std::{fs, io, path::Path};

use fencepost_core::owner::Owner;
use rustix::{
    fd::OwnedFd,
    fs::{CWD, FlockOperation, Mode, OFlags, RenameFlags, Timestamps, UTIME_NOW},
    io::Errno,
    time::Timespec,
};

pub(crate) use self::ownership::note_owners;
use self::{
    modes::{CREATE_NEW, SAFELY, is_shared, unless_private},
    ownership::UserDirectory,
};
use crate::failure::Failure;

/// The prefix of the temporary name that a new file or directory has until it is complete.
pub(crate) const UNNAMED: &str = ".new-";

/// Opens the file at `path` for reading, if there is one. Closing it wakes no waiter.
pub(crate) fn open_to_read(path: &Path) -> Result<Option<OwnedFd>, Failure> {
    open_as(path, OFlags::RDONLY)
}

/// Opens the file at `path` for reading and writing, if there is one.
pub(crate) fn open(path: &Path) -> Result<Option<OwnedFd>, Failure> {
    open_as(path, OFlags::RDWR)
}

fn open_as(path: &Path, access: OFlags) -> Result<Option<OwnedFd>, Failure> {
    match rustix::fs::open(path, access | SAFELY, Mode::empty()) {
        Ok(file) => Ok(Some(file)),
        Err(Errno::NOENT) => Ok(None),
        Err(errno) => Err(Failure::system("opening", path)(errno)),
    }
}

/// Opens the file at `path` for reading and writing. Makes an empty file with `mode` if it is missing.
pub(crate) fn open_or_make(path: &Path, mode: Mode) -> Result<OwnedFd, Failure> {
    loop {
        if let Some(file) = open(path)? {
            return Ok(file);
        }
        let made = match UserDirectory::above(path) {
            Some(directory) => put_by_rename(path, |path| directory.make_file(path, mode)),
            None => put(path, mode, |path| make_own_file(path, mode)),
        };
        if let Some(file) = made.map_err(Failure::system("creating", path))? {
            return Ok(file);
        }
    }
}

/// Makes a file with exactly this mode. Fails if the file exists.
pub(crate) fn make_file(path: &Path, mode: Mode) -> Result<OwnedFd, Errno> {
    UserDirectory::above(path).map_or_else(|| make_own_file(path, mode), |directory| directory.make_file(path, mode))
}

fn make_own_file(path: &Path, mode: Mode) -> Result<OwnedFd, Errno> {
    let file = rustix::fs::open(path, CREATE_NEW, mode)?;
    rustix::fs::fchmod(&file, mode).or_else(|errno| unless_private(mode, errno))?;
    Ok(file)
}

/// Makes a directory with exactly this mode, unless there is one.
pub(crate) fn make_directory(path: &Path, mode: Mode) -> Result<(), Failure> {
    let Some(directory) = UserDirectory::above(path) else { return make_own_directory(path, mode) };
    put_by_rename(path, |path| directory.make_directory(path, mode))
        .map(drop)
        .map_err(Failure::system("creating", path))
}

/// Like [`make_directory`], but root keeps it also in another user's directory.
pub(crate) fn make_own_directory(path: &Path, mode: Mode) -> Result<(), Failure> {
    let make = |path: &Path| {
        rustix::fs::mkdir(path, mode)?;
        rustix::fs::chmod(path, mode).or_else(|errno| unless_private(mode, errno))
    };
    put(path, mode, make).map(drop).map_err(Failure::system("creating", path))
}

/// Makes a file or directory that appears at `path` with its mode; `None` if there is one already.
fn put<T>(path: &Path, mode: Mode, make: impl Fn(&Path) -> Result<T, Errno>) -> Result<Option<T>, Errno> {
    if is_shared(mode) { put_by_rename(path, make) } else { unless_existing(make(path)) }
}

fn unless_existing<T>(made: Result<T, Errno>) -> Result<Option<T>, Errno> {
    match made {
        Err(Errno::EXIST) => Ok(None),
        made => made.map(Some),
    }
}

/// Like [`put`], for something that other users must never find without its mode or its owner.
fn put_by_rename<T>(path: &Path, make: impl Fn(&Path) -> Result<T, Errno>) -> Result<Option<T>, Errno> {
    let unnamed = path.with_file_name(format!("{UNNAMED}{}", Owner::random().map_err(|_| Errno::IO)?));
    let made = make(&unnamed)?;
    let named = rustix::fs::renameat_with(CWD, &unnamed, CWD, path, RenameFlags::NOREPLACE);
    if named.is_err() {
        // If the removal fails, the leftover does no harm.
        let _ = fs::remove_file(&unnamed).or_else(|_| fs::remove_dir(&unnamed));
    }
    match named {
        Ok(()) => Ok(Some(made)),
        Err(Errno::EXIST) => Ok(None),
        // Some file systems do not know this kind of rename.
        Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => unless_existing(make(path)),
        Err(errno) => Err(errno),
    }
}

/// Creates a file with this text under a temporary name, and locks it. The caller then gives it its final name, so that
/// it appears complete and locked. Also makes the directory if it is missing.
///
/// Returns `None` if another client has locked the file first. That client checks whether the owner is alive, and
/// mistakes the file for a dead owner's.
pub(crate) fn write_locked(
    path: &Path,
    text: &[u8],
    mode: Mode,
    directory_mode: Mode,
) -> Result<Option<OwnedFd>, Failure> {
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let (file, has_mode) = loop {
        let opened = match UserDirectory::above(path).map(|directory| directory.make_file(path, mode)) {
            None | Some(Err(Errno::EXIST)) => rustix::fs::open(path, flags, mode).map(|file| (file, false)),
            Some(made) => made.map(|file| (file, true)),
        };

        match (opened, path.parent()) {
            (Ok(opened), _) => break opened,
            // A dangling link is in the directory's place, so this loop would never end.
            (Err(Errno::NOENT), Some(directory)) if directory.is_symlink() => {
                return Err(Failure::system("opening", directory)(Errno::LOOP));
            }
            (Err(Errno::NOENT), Some(directory)) => make_directory(directory, directory_mode)?,
            (Err(errno), _) => return Err(Failure::system("creating", path)(errno)),
        }
    };

    if !try_lock(&file, path)? {
        return Ok(None);
    }

    // Without CAP_FOWNER, root may not set the mode of a file that it has given away.
    let with_mode = if has_mode { Ok(()) } else { rustix::fs::fchmod(&file, mode) };
    if let Err(errno) = with_mode.and_then(|()| write_all(&file, text, 0)) {
        let _ = rustix::fs::unlink(path);
        return Err(Failure::system("writing", path)(errno));
    }
    Ok(Some(file))
}

/// Whether this file from [`write_locked`] still has its temporary name.
pub(crate) fn is_unnamed(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(UNNAMED.as_bytes()))
}

/// Tries to lock a file. False if another process has locked it.
pub(crate) fn try_lock(file: &OwnedFd, path: &Path) -> Result<bool, Failure> {
    match rustix::fs::flock(file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(true),
        Err(Errno::WOULDBLOCK | Errno::INTR) => Ok(false),
        Err(errno) => Err(Failure::system("locking", path)(errno)),
    }
}

/// Unlocks a file. Closing it is not enough: the child of a fork by another thread may have a copy of the descriptor.
pub(crate) fn unlock(file: &OwnedFd) {
    // Unlocking an open file does not fail.
    let _ = rustix::fs::flock(file, FlockOperation::Unlock);
}

/// Removes a file, and returns whether it was there.
pub(crate) fn remove(path: &Path) -> Result<bool, Failure> {
    match rustix::fs::unlink(path) {
        Ok(()) => Ok(true),
        Err(Errno::NOENT) => Ok(false),
        Err(errno) => Err(Failure::system("removing", path)(errno)),
    }
}

/// The entries of a directory; none if it is missing.
pub(crate) fn entries(directory: &Path) -> Result<impl Iterator<Item = Result<fs::DirEntry, Failure>>, Failure> {
    let failed = |error: io::Error| Failure::system("listing", directory)(as_errno(&error));
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        entries => Some(entries.map_err(failed)?),
    };
    Ok(entries.into_iter().flatten().map(move |entry| entry.map_err(failed)))
}

/// The inode of an open file.
pub(crate) fn inode_of(file: &OwnedFd, path: &Path) -> Result<u64, Failure> {
    rustix::fs::fstat(file).map(|found| found.st_ino).map_err(Failure::system("examining", path))
}

/// The inode of the file at `path`, if there is one.
pub(crate) fn inode_at(path: &Path) -> Result<Option<u64>, Failure> {
    match rustix::fs::lstat(path) {
        Ok(stat) => Ok(Some(stat.st_ino)),
        Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
        Err(errno) => Err(Failure::system("examining", path)(errno)),
    }
}

/// Sets the file's time to now, which wakes the waiters. If that fails, they notice the change at their next regular
/// check.
pub(crate) fn touch(file: &OwnedFd) {
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW as _ };
    let _ = rustix::fs::futimens(file, &Timestamps { last_access: now, last_modification: now });
}

/// The system's error number in an error of the standard library.
pub(crate) fn as_errno(error: &io::Error) -> Errno {
    Errno::from_io_error(error).unwrap_or(Errno::IO)
}

/// Writes all of `bytes`; a short write means that the disk is full.
pub(crate) fn write_all(file: &OwnedFd, bytes: &[u8], at: u64) -> Result<(), Errno> {
    let written = rustix::io::retry_on_intr(|| rustix::io::pwrite(file, bytes, at))?;
    if written == bytes.len() { Ok(()) } else { Err(Errno::NOSPC) }
}

/// Reads from the beginning until `bytes` is full or the file ends.
pub(crate) fn read_full(file: &OwnedFd, bytes: &mut [u8]) -> Result<usize, Errno> {
    // One call reads a regular file up to its end.
    rustix::io::retry_on_intr(|| rustix::io::pread(file, &mut *bytes, 0))
}
