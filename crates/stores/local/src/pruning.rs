//! Removes the files of names that nobody uses.
//!
//! Pruning needs no help from clients. After each grant, they check that their file is still at its path, and a new
//! file gets its fences from the [range file](crate::range_file) (F4).
//!
//! # Design
//!
//! **The file has a shared `flock` while it is removed.** Every grant needs the exclusive one, so none happens
//! meanwhile. A client that meets a shared one tries again. Rejected: the exclusive one, with which a free lock would
//! look busy.
//!
//! **A file is removed only if it was free, with the same record, a moment before.** A release unlocks first, and then
//! checks that the file is in place. A removal in between would look like a lost lock. Rejected: a mark in the removed
//! file, which older clients would not read.
//!
//! **Nothing is locked at an await point,** so the caller can pause there. Each removal needs the range file's lock,
//! and so does each new name. Rejected: removing without it. A `break` could then remove the file first, and the pruner
//! would remove that of the next holder.

use std::{
    fs,
    hash::{DefaultHasher, Hasher},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use fencepost_core::{
    clock::{self, BootClock, wall_unix_ms},
    error::{Error, ErrorKind, Operation},
    pruning::Pruning,
};
use rustix::{fs::FlockOperation, io::Errno};
use tokio::task::coop::consume_budget;

use crate::{
    directory::Directory,
    failure::Failure,
    files,
    keys::{LOCK_SUFFIX, QUEUE_SUFFIX, SEATS_SUFFIX, lock_files, sibling},
    lockfile::{self, LockFile},
    queue,
    record::{self, Content},
    retry::retry,
    seats::SeatsLock,
};

/// The time between the two checks of a file.
pub(crate) const GRACE: Duration = Duration::from_millis(500);
/// How many files wait for their second check together.
const BATCH: usize = 20_000;

pub(crate) async fn prune(directory: &Arc<Directory>, pruning: &Pruning) -> Result<(), Error> {
    let mut pass = Pass { directory, pruning, skipped: None };
    let mut batch = Vec::new();
    for file in lock_files(&directory.path).map_err(error)? {
        let file = file.map_err(error)?;
        let checksum = pass.unless_skipped(UnusedLock::open(&file, pruning.older_than))?.map(|lock| lock.checksum);
        pruning.count_locks(1, (pruning.dry_run && checksum.is_some()).into());
        batch.extend(checksum.filter(|_| !pruning.dry_run).map(|checksum| (file, checksum)));
        if batch.len() == BATCH {
            pass.remove_all(std::mem::take(&mut batch)).await?;
        }
        consume_budget().await;
    }

    if !batch.is_empty() {
        pass.remove_all(batch).await?;
    }
    if !pruning.dry_run {
        for entry in files::entries(&directory.path).map_err(error)? {
            remove_if_orphan(directory, &entry.map_err(error)?.path());
            consume_budget().await;
        }
    }

    if let Some((first, count)) = pass.skipped {
        tracing::warn!("pruning skipped {count} of the lock files; the first reason: {first}");
    }
    Ok(())
}

struct Pass<'a> {
    directory: &'a Arc<Directory>,
    pruning: &'a Pruning,
    /// Why the first file was skipped, and how many were.
    skipped: Option<(Error, u64)>,
}

impl Pass<'_> {
    async fn remove_all(&mut self, batch: Vec<(PathBuf, u64)>) -> Result<(), Error> {
        clock::sleep(&BootClock, GRACE).await;
        for (path, checksum) in batch {
            let removed =
                retry(self.directory, || remove(self.directory, &path, self.pruning.older_than, checksum)).await;
            self.pruning.count_locks(0, self.unless_skipped(removed)?.into());
            consume_budget().await;
        }
        Ok(())
    }

    /// A damaged file, or another user's, must not keep all others from being pruned.
    fn unless_skipped<T: Default>(&mut self, outcome: Result<T, Failure>) -> Result<T, Error> {
        match outcome.map_err(error) {
            Err(error) if error.kind() != ErrorKind::Unavailable => {
                self.skipped.get_or_insert((error, 0)).1 += 1;
                Ok(T::default())
            }
            outcome => outcome,
        }
    }
}

/// The file of a lock that nobody uses.
pub(crate) struct UnusedLock {
    pinned: Pinned,
    content: Content,
    /// Of all bytes of the file.
    pub(crate) checksum: u64,
}

/// A lock's file with a shared `flock`. Nobody can take the lock until this is dropped.
struct Pinned(LockFile);

impl Drop for Pinned {
    fn drop(&mut self) {
        self.0.unlock();
    }
}

impl UnusedLock {
    /// Opens and pins the file. `None` if the lock is in use, or was used within `age`.
    pub(crate) fn open(path: &Path, age: Duration) -> Result<Option<Self>, Failure> {
        let seats = sibling(path, SEATS_SUFFIX);
        // The seats' directory counts too, because only the first reader writes to the lock's file.
        if is_recent(path, age) || is_recent(&seats, age) {
            return Ok(None);
        }

        let Some(lock) = LockFile::open_to_read(path)? else { return Ok(None) };
        let pinned = match rustix::fs::flock(&lock.file, FlockOperation::NonBlockingLockShared) {
            Ok(()) => Pinned(lock),
            Err(Errno::WOULDBLOCK) => return Ok(None),
            Err(errno) => return Err(Failure::system("looking at", path)(errno)),
        };
        if anyone_in(&seats, queue::is_alive)? || anyone_in(&sibling(path, QUEUE_SUFFIX), queue::is_alive)? {
            return Ok(None);
        }

        let page = pinned.0.page(path)?;
        let name = if record::is_new(&page) { "" } else { record::name_in(path, &page)? };
        let content = record::read(path, &page, name)?;
        // Another build may hash differently. The file then stays until the next pass.
        let mut hasher = DefaultHasher::new();
        hasher.write(&page);
        Ok(Some(Self { pinned, content, checksum: hasher.finish() }))
    }
}

/// Removes the file of a lock that is still unused, and has the `checksum` that it had at least [`GRACE`] ago.
pub(crate) fn remove(directory: &Directory, path: &Path, age: Duration, checksum: u64) -> Result<bool, Failure> {
    let Some(lock) = UnusedLock::open(path, age)?.filter(|lock| lock.checksum == checksum) else { return Ok(false) };
    let range_file = directory.range_file.lock()?;
    // After somebody has restored an old range file, only this file knows its fences.
    if let Content::Used { last, .. } = &lock.content
        && !range_file.is_above(last.range_end)?
    {
        return Err(range_file.behind());
    }
    lockfile::remove(&range_file, path, lock.pinned.0.identity(path)?.inode)?;
    Ok(true)
}

/// Removes a directory for seats or tickets whose lock has no file. A directory that stays does no harm.
pub(crate) fn remove_if_orphan(directory: &Directory, path: &Path) {
    let is_ours = [SEATS_SUFFIX, QUEUE_SUFFIX].iter().any(|suffix| sibling(path, suffix) == path);
    if is_ours
        && !sibling(path, LOCK_SUFFIX).exists()
        // A client that locks the seats checks afterwards that their directory is in place.
        && let Ok(_locked) = SeatsLock::at(directory, path.to_owned())
        && let Ok(false) = anyone_in(path, queue::lives)
    {
        let _ = fs::remove_dir(path);
    }
}

fn is_recent(path: &Path, age: Duration) -> bool {
    let modified = fs::symlink_metadata(path).and_then(|found| found.modified());
    let now = UNIX_EPOCH + Duration::from_millis(wall_unix_ms(&BootClock));
    modified.is_ok_and(|modified| now.duration_since(modified).unwrap_or_default() < age)
}

/// Whether a directory has a seat or ticket whose owner lives, or a file that is not ours.
fn anyone_in(directory: &Path, lives: fn(&Path) -> Result<bool, Failure>) -> Result<bool, Failure> {
    for entry in files::entries(directory)? {
        let entry = entry?;
        let path = entry.path();
        let is_ours =
            files::is_unnamed(&path) || entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_hexdigit);
        if !is_ours || lives(&path)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn error(failure: Failure) -> Error {
    failure.into_error(Operation::Prune, None)
}
