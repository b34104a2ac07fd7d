//! One lock's file: locking it, looking at it, removing it. `grant.rs` records a grant in it.
//!
//! The lock is the kernel's: flock(2) on an open file. It ends with the last descriptor of that file, however the
//! holder died. The rest of this module makes sure that the file is the right one: removing the file takes the lock
//! from its holder, and the next taker creates a new one.
//!
//! # Design
//!
//! **The kernel's `flock` is the lock.** Nothing expires, so nothing can expire too early. Rejected: lock files that
//! contain a process id, which stay after a crash, while the system gives the id to another process; record locks of
//! `fcntl`, which end when the process closes any descriptor of the file.

pub(crate) mod grant;
mod status;

use std::{path::Path, sync::OnceLock};

use fencepost_core::claim::Holder;
use rustix::{fd::OwnedFd, fs::FlockOperation, io::Errno};

use self::status::FileStatus;
use crate::{
    directory::Directory,
    failure::{Failure, RetryAfter},
    files::{self, inode_at, read_full, touch},
    keys::LockPaths,
    queue,
    range_file::LockedRangeFile,
    record::{self, CLOSING, Content, Identity, PAGE, QUEUE, RAISED, Seats, TAKERS_PART},
    seats,
};

/// An open lock's file. Dropping it releases the lock, unless another process has the descriptor.
#[derive(Debug)]
pub(crate) struct LockFile {
    pub(crate) file: OwnedFd,
    /// Known after the first stat of the file.
    identity: OnceLock<Identity>,
}

impl LockFile {
    fn of(file: OwnedFd) -> Self {
        Self { file, identity: OnceLock::new() }
    }

    /// Opens the lock's file, and creates it where it is missing.
    pub(crate) fn open(directory: &Directory, paths: &LockPaths) -> Result<Self, Failure> {
        // A new file is empty. Its range of fences must be drawn *after* other clients can find it. Otherwise another
        // file of the same name, made and removed in between, could have issued higher fences.
        files::open_or_make(&paths.file, directory.file_mode).map(Self::of)
    }

    /// Opens the lock's file if there is one.
    pub(crate) fn open_existing(paths: &LockPaths) -> Result<Option<Self>, Failure> {
        Ok(files::open(&paths.file)?.map(Self::of))
    }

    /// Opens the file at `path`, if there is one, to see who holds it.
    pub(crate) fn open_to_read(path: &Path) -> Result<Option<Self>, Failure> {
        Ok(files::open_to_read(path)?.map(Self::of))
    }

    /// Whether this is still the file at the path. A waiter keeps the file open for a long time, and somebody may move
    /// it.
    pub(crate) fn is_at(&self, path: &Path) -> Result<bool, Failure> {
        Ok(inode_at(path)? == Some(self.identity(path)?.inode))
    }

    /// The kind of seats that the record allows. A read that overlaps a holder's write can look damaged, so this tries
    /// twice.
    pub(crate) fn seats(&self, paths: &LockPaths) -> Result<Seats, Failure> {
        self.seats_despite_emptying(&self.content(paths).or_else(|_| self.content(paths))?, paths)
    }

    /// The kind of seats that the lock has. An emptied file looks new, but its readers or holders of permits still hold
    /// the lock.
    fn seats_despite_emptying(&self, content: &Content, paths: &LockPaths) -> Result<Seats, Failure> {
        let Content::Used { last, .. } = content else {
            let seated = seats::anyone(paths, self.identity(&paths.file)?)?;
            return Ok(seated.map_or(Seats::None, |record| Seats::of_mode(record.mode())));
        };
        Ok(last.seats)
    }

    /// One of the readers or holders of permits, if there are any.
    pub(crate) fn anyone_seated(&self, paths: &LockPaths, seats: Seats) -> Result<Option<Holder>, Failure> {
        if seats == Seats::None {
            return Ok(None);
        }
        let anyone = seats::anyone(paths, self.identity(&paths.file)?)?;
        Ok(anyone.map(|record| record.holder(seats)))
    }

    /// Whether this is still the file at the path, and nobody is removing it. Call it after recording the grant, as
    /// [`try_take`](Self::try_take) does.
    pub(crate) fn stands(&self, directory: &Directory, paths: &LockPaths) -> Result<bool, Failure> {
        Ok(match self.in_place(directory, paths)? {
            Some(status) if status.is_being_removed() => self.outwait_removal(directory, paths)?.is_some(),
            status => status.is_some(),
        })
    }

    fn content(&self, paths: &LockPaths) -> Result<Content, Failure> {
        let path = &paths.file;
        let mut bytes = [0; TAKERS_PART];
        let length = read_full(&self.file, &mut bytes).map_err(Failure::system("reading", path))?;
        record::read(path, &bytes[..length], paths.name.as_str())
    }

    /// Waits until a removal that was announced has happened, or was given up. If the remover died half-way, this
    /// finishes the removal, or takes the announcement back if this user may not remove the file.
    fn outwait_removal(&self, directory: &Directory, paths: &LockPaths) -> Result<Option<FileStatus>, Failure> {
        let range_file = directory.range_file.lock()?;
        let status = self.read_status(&paths.file)?;
        if status.is_being_removed() && remove(&range_file, &paths.file, status.identity.inode).is_err() {
            self.mark(&range_file, &paths.file, CLOSING, false)?;
        }
        self.in_place(directory, paths)
    }

    /// Releases the lock. Closing the file is not enough, since other processes may have inherited the descriptor.
    pub(crate) fn unlock(&self) {
        files::unlock(&self.file);
    }

    /// Wakes the waiters if another process has the descriptor, since closing it makes no event then.
    pub(crate) fn nudge(&self) {
        touch(&self.file);
    }

    /// Whether somebody has locked the file. The record does not show it, since a killed holder leaves it behind.
    pub(crate) fn is_held(&self, path: &Path) -> Result<bool, Failure> {
        match rustix::fs::flock(&self.file, FlockOperation::NonBlockingLockShared) {
            Ok(()) => {
                // For these microseconds, other clients find a shared lock, and wait until it is gone.
                let _ = rustix::fs::flock(&self.file, FlockOperation::Unlock);
                Ok(false)
            }
            Err(Errno::WOULDBLOCK) => Ok(true),
            Err(errno) => Err(Failure::system("looking at", path)(errno)),
        }
    }

    /// Reads the file's page, without checking it.
    pub(crate) fn page(&self, path: &Path) -> Result<Vec<u8>, Failure> {
        let mut bytes = vec![0; PAGE];
        let length = read_full(&self.file, &mut bytes).map_err(Failure::system("reading", path))?;
        bytes.truncate(length);
        Ok(bytes)
    }

    /// The last recorded holder. It still holds the lock if [`is_held`](Self::is_held) is true.
    pub(crate) fn recorded(&self, path: &Path) -> Result<Option<Holder>, Failure> {
        Ok(record::holder(&self.page(path)?))
    }

    /// The status of the file, if it is still the one at the path. A file that was examined before may have been moved
    /// since, so this examines the path.
    fn in_place(&self, directory: &Directory, paths: &LockPaths) -> Result<Option<FileStatus>, Failure> {
        let path = &paths.file;
        if let Some(identity) = self.identity.get() {
            let status = match directory.handle() {
                Some(directory) => FileStatus::at(directory, paths.file_name()),
                None => FileStatus::at(rustix::fs::CWD, path),
            };
            let status = status.map_err(Failure::system("examining", path))?;
            return Ok(status.filter(|status| status.identity.inode == identity.inode));
        }
        self.not_removed(path)
    }

    /// The status of the file, unless somebody removed it.
    pub(crate) fn not_removed(&self, path: &Path) -> Result<Option<FileStatus>, Failure> {
        let status = self.read_status(path)?;
        Ok(status.is_at(path)?.then_some(status))
    }

    /// Whether anybody waits. Clears the mark for waiters if nobody does.
    pub(crate) fn has_waiters(&self, directory: &Directory, paths: &LockPaths) -> Result<bool, Failure> {
        if queue::anyone(paths)? {
            return Ok(true);
        }
        self.mark_waiters(directory, &paths.file, false)?;
        // A waiter that arrived in between may have set the mark just before this client cleared it.
        if queue::anyone(paths)? {
            self.mark_waiters(directory, &paths.file, true)?;
            return Ok(true);
        }
        Ok(false)
    }

    /// Sets or clears the mark that there may be waiters.
    pub(crate) fn mark_waiters(&self, directory: &Directory, path: &Path, waiters: bool) -> Result<(), Failure> {
        if self.read_status(path)?.may_have_waiters() == waiters {
            return Ok(());
        }
        self.mark(&directory.range_file.lock()?, path, QUEUE, waiters)
    }

    /// Takes the lock from its holder by removing the file. First it announces the removal, and then `still` must
    /// confirm the recorded holder.
    pub(crate) fn remove_if(
        &self,
        directory: &Directory,
        paths: &LockPaths,
        still: impl Fn() -> Result<bool, Failure>,
    ) -> Result<bool, Failure> {
        let path = &paths.file;
        // The range file stays locked from the announcement to the removal, so no other remover can take the
        // announcement back.
        let range_file = directory.range_file.lock()?;
        self.mark(&range_file, path, CLOSING, true)?;

        let taken = still().and_then(|taken| {
            if taken {
                remove(&range_file, &paths.file, self.identity(path)?.inode)?;
            }
            Ok(taken)
        });
        if !matches!(taken, Ok(true)) {
            self.mark(&range_file, path, CLOSING, false)?;
        }
        taken
    }

    /// Lets the next fence come from a new range. If nobody holds the lock, this removes the file, which also works for
    /// other clients. A client that opened the file before finds that it is stale.
    pub(crate) fn end_range(&self, range_file: &LockedRangeFile<'_>, paths: &LockPaths) -> Result<(), Failure> {
        let path = &paths.file;
        let mark = || match Self::open_existing(paths)? {
            Some(writable) => writable.mark(range_file, path, RAISED, true),
            None => Ok(()),
        };
        if !self.try_lock(path)? {
            return mark();
        }
        let ended = self.seats(paths).and_then(|seats| match self.anyone_seated(paths, seats)? {
            Some(_) => mark(),
            None => remove(range_file, &paths.file, self.identity(path)?.inode).or_else(|_| mark()), // another user's file
        });
        self.unlock();
        ended
    }

    pub(crate) fn read_status(&self, path: &Path) -> Result<FileStatus, Failure> {
        let status = FileStatus::of(&self.file).map_err(Failure::system("examining", path))?;
        let _ = self.identity.set(status.identity); // the identity never changes
        Ok(status)
    }

    pub(crate) fn identity(&self, path: &Path) -> Result<Identity, Failure> {
        match self.identity.get() {
            Some(identity) => Ok(*identity),
            None => Ok(self.read_status(path)?.identity),
        }
    }

    /// Locks the file, for a grant or to inspect the seats. Returns `false` if somebody else has locked it.
    pub(crate) fn try_lock(&self, path: &Path) -> Result<bool, Failure> {
        for _ in 0..100 {
            if files::try_lock(&self.file, path)? {
                return Ok(true);
            } else if self.is_held(path)? {
                return Ok(false);
            }
            // Another client only checks whether it is held, or has just released it.
            std::thread::yield_now();
        }
        Err(Failure::Again(RetryAfter::Locked(path.to_owned())))
    }

    fn mark(&self, range_file: &LockedRangeFile<'_>, path: &Path, mark: u64, set: bool) -> Result<(), Failure> {
        self.change_marks(range_file, path, |marks| if set { marks | mark } else { marks & !mark })
    }

    /// Changes the marks in the file's length. The lock on the range file keeps two clients from doing that at once.
    fn change_marks(
        &self,
        _range_file: &LockedRangeFile<'_>,
        path: &Path,
        change: impl FnOnce(u64) -> u64,
    ) -> Result<(), Failure> {
        let after = change(record::marks(self.read_status(path)?.length));
        rustix::fs::ftruncate(&self.file, record::length(after)).map_err(Failure::system("marking", path))
    }
}

/// The file at the path. The inode alone is not enough: a new file can reuse the inode of a removed one.
pub(crate) fn identity_at(path: &Path) -> Result<Option<Identity>, Failure> {
    let status = FileStatus::at(rustix::fs::CWD, path).map_err(Failure::system("examining", path))?;
    Ok(status.map(|status| status.identity))
}

/// The current holder of a lock, or one of its holders.
pub(crate) fn current_holder(paths: &LockPaths) -> Result<Option<Holder>, Failure> {
    let Some(lock) = LockFile::open_to_read(&paths.file)? else { return Ok(None) };
    match lock.anyone_seated(paths, record::seats_in(&lock.page(&paths.file)?))? {
        Some(holder) => Ok(Some(holder)),
        None if lock.is_held(&paths.file)? => lock.recorded(&paths.file),
        None => Ok(None),
    }
}

/// Removes the lock's file if it is still this one. The locked range file lets one client at a time remove files, so
/// that none removes a newer file than it has examined.
pub(crate) fn remove(_range_file: &LockedRangeFile<'_>, path: &Path, inode: u64) -> Result<(), Failure> {
    if inode_at(path)? == Some(inode) {
        files::remove(path)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
