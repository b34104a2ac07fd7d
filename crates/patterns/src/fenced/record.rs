//! The newest fence that a resource on a disk has seen, in a file of its own.
//!
//! # Design
//!
//! **A lock on the record's file orders all steps.** The file is never replaced, so a kernel lock on it is always the
//! same lock. It has two places for the number, and a torn write destroys one of them at most. The number is on the
//! disk before the content changes, even if another process wrote it, since that process may have died before its sync.
//! Rejected: waiting inside `flock`, because a process that is stopped in its step would stop the threads of all
//! others.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
};

use fencepost_core::fence::Fence;

use super::Refused;
use crate::{file_lock, os};

/// The number takes one of two places in turn, each with a checksum and in a sector of its own: a power failure during
/// a write damages that one, and the other still has the number before.
const PLACES: [u64; 2] = [0, 4096];
/// `{fence:020} {checksum:08x}\n`
const LENGTH: usize = 30;

/// The record, locked for this step.
#[derive(Debug)]
pub(super) struct Record {
    file: File,
    seen: Option<Fence>,
    /// Where the next number goes.
    next: usize,
}

impl Record {
    /// Opens the record at `path`, or makes it, and locks it until it is dropped.
    pub(super) fn lock(path: &Path) -> io::Result<Self> {
        let file = file_lock::open_or_create(path)?;
        file_lock::wait_for(&file)?;
        Self::of(file, path)
    }

    /// The same without waiting. Returns `None` if the record is locked.
    #[cfg(feature = "http")]
    pub(super) fn lock_if_free(path: &Path) -> io::Result<Option<Self>> {
        let file = file_lock::open_or_create(path)?;
        if file_lock::try_lock(&file)? { Self::of(file, path).map(Some) } else { Ok(None) }
    }

    fn of(file: File, path: &Path) -> io::Result<Self> {
        let numbers = [read(&file, PLACES[0])?, read(&file, PLACES[1])?];
        let seen = numbers.into_iter().flatten().max();
        if seen.is_none() {
            // The process that created it may have died before this.
            sync_parent(path)?;
        }
        if seen.is_none() && file.metadata()?.len() > 0 {
            let message = format!(
                "{}: the record of the newest fence is damaged; write the newest fence that was ever granted into it, as \
                 20 digits, a space and the CRC-32 of those digits as 8 hexadecimal digits",
                path.display()
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        let next = usize::from(seen.is_some() && numbers[0] == seen);
        Ok(Self { file, seen, next })
    }

    #[cfg(feature = "http")]
    pub(super) fn seen(&self) -> Option<Fence> {
        self.seen
    }

    /// Rejects an older fence. Syncs a newer one to the disk before it returns.
    pub(super) fn advance(&mut self, fence: Fence) -> Result<(), Refused<io::Error>> {
        match self.seen {
            Some(seen) if seen > fence => return Err(Refused::Stale { seen }),
            // The process that wrote it may have died before it was on the disk.
            Some(seen) if seen == fence => return Ok(self.file.sync_data()?),
            _ => {}
        }
        self.file.seek(SeekFrom::Start(PLACES[self.next]))?;
        self.file.write_all(line(fence).as_bytes())?;
        self.file.sync_data()?;
        (self.seen, self.next) = (Some(fence), 1 - self.next);
        Ok(())
    }
}

fn read(mut file: &File, place: u64) -> io::Result<Option<Fence>> {
    let mut bytes = [0; LENGTH];
    file.seek(SeekFrom::Start(place))?;
    match file.read_exact(&mut bytes) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    }
    let fence = std::str::from_utf8(&bytes[..20]).ok().and_then(|digits| digits.parse().ok()).and_then(Fence::new);
    Ok(fence.filter(|fence| line(*fence).as_bytes() == bytes))
}

fn line(fence: Fence) -> String {
    let digits = format!("{:020}", fence.get());
    format!("{digits} {:08x}\n", crc32fast::hash(digits.as_bytes()))
}

/// Replaces the file at `path` in one step: a reader sees the old content or the new one, also after a power failure.
/// Its mode stays. The caller must have locked a record, since the new content grows in a file beside it.
pub(super) fn replace(path: &Path, parts: &[&[u8]]) -> io::Result<()> {
    let before = match std::fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        before => Some(before?.permissions()),
    };
    let beside = beside(path, "new");
    // A process that died here may have left a file that other users have open.
    remove(&beside)?;

    // The unfinished file must not be readable by more users than the file that it replaces.
    let initial_mode = if before.is_some() { 0o600 } else { 0o666 };
    let mut file = os::create_new(&beside, initial_mode)?;
    for part in parts {
        file.write_all(part)?;
    }

    // Some file systems give all files the same permissions, and refuse to set them.
    if let Some(mode) = before
        && mode != file.metadata()?.permissions()
    {
        file.set_permissions(mode)?;
    }
    file.sync_all()?;
    std::fs::rename(&beside, path)?;
    sync_parent(path)
}

/// Removes the file at `path`, and returns whether there was one.
pub(super) fn remove(path: &Path) -> io::Result<bool> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        removed => removed.and_then(|()| sync_parent(path)).map(|()| true),
    }
}

/// Reads the file at `path`. Returns `None` if it is missing.
pub(super) fn content(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        content => content.map(Some),
    }
}

/// `.NAME.SUFFIX` in the same directory.
pub(super) fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = std::ffi::OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    name.push(".");
    name.push(suffix);
    path.with_file_name(name)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(parent)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::{
        fs::Permissions,
        os::unix::fs::{FileExt, PermissionsExt},
    };

    use super::*;

    fn fence(number: u64) -> Fence {
        Fence::new(number).unwrap()
    }

    fn seen(path: &Path) -> io::Result<Option<Fence>> {
        Record::lock(path).map(|record| record.seen)
    }

    #[test]
    fn f1_a_torn_write_leaves_the_number_before_and_two_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("record");
        for number in [7, 8, 9] {
            Record::lock(&path).unwrap().advance(fence(number)).unwrap();
        }
        assert_eq!(seen(&path).unwrap(), Some(fence(9)));
        let file = File::options().write(true).open(&path).unwrap();
        file.write_all_at(b"00000000000000000099", PLACES[0]).unwrap(); // where the 9 is
        assert_eq!(seen(&path).unwrap(), Some(fence(8)));
        file.write_all_at(b"x", PLACES[1]).unwrap();
        assert_eq!(seen(&path).unwrap_err().kind(), io::ErrorKind::InvalidData);
        // The repair that the error describes.
        file.write_all_at(line(fence(9)).as_bytes(), 0).unwrap();
        assert_eq!(seen(&path).unwrap(), Some(fence(9)));
    }

    #[test]
    fn replaced_content_is_never_readable_by_more_users() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("secret");
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let usual = directory.path().join("usual");
        File::create(&usual).unwrap();
        replace(&path, &[b"first"]).unwrap();
        assert_eq!(mode(&path), mode(&usual));
        for kept in [0o600, 0o640, 0o444] {
            std::fs::set_permissions(&path, Permissions::from_mode(kept)).unwrap();
            // The file of a process that died, which another user still has open.
            let left = File::create(beside(&path, "new")).unwrap();
            replace(&path, &[b"secret"]).unwrap();
            assert_eq!((mode(&path), left.metadata().unwrap().len()), (kept, 0));
        }
    }

    #[test]
    fn c1_a_step_waits_until_another_has_ended() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("record");
        let held = Record::lock(&path).unwrap();
        let waiting = std::thread::spawn({
            let path = path.clone();
            move || Record::lock(&path).map(drop)
        });
        assert!(!waiting.is_finished());
        drop(held);
        waiting.join().unwrap().unwrap();
    }
}
