//! Cells: small values that change on condition of their version, each a file below `.cells`.
//!
//! A rename replaces the whole file, so readers need no lock. A change locks one of [`STRIPES`] files, so the changes
//! of one cell happen one after the other. These files are never removed. Each also stores the last version of its
//! cells, so no version repeats after a cell was removed. A change is on the disk before the call returns.
//!
//! The directory never has the sticky bit: with it, only a file's own user could replace the file.

mod file;
pub(crate) mod pruning;

use std::{
    fs,
    io::{self, Read, Write},
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use fencepost_core::{
    cells::{Cell, Change, Changed, Version},
    clock::{self, BootClock, Clock, wall_unix_ms},
    error::{Error, ErrorKind, Operation},
    name::LockName,
};
use rustix::{fs::Mode, io::Errno};
use tokio::sync::Notify;

use self::file::{CellRecord, Expiry};
use crate::{
    directory::{self, Directory, Site},
    failure::{Failure, RetryAfter, STORE},
    files::{self, as_errno, write_all},
    keys::encode,
    record::BootId,
    watch::DirectoryWatch,
};

/// The number of lock files. The cells that share one form a *stripe*, and are changed one after another.
const STRIPES: u8 = 64;
pub(crate) const SUFFIX: &str = ".cell";
/// The longest wait for a stripe's lock. A change holds it only while it writes to the disk, so a longer wait means
/// that the other process was stopped.
const LOCKED_WITHIN: Duration = Duration::from_secs(5);
/// How often the client reads a cell if the kernel has no watch left.
const POLL: Duration = Duration::from_millis(100);
/// How often the client reads a cell although it has a watch, in case an event was lost.
const BACKSTOP: Duration = Duration::from_secs(5);

pub(crate) fn read(site: &Site, key: &LockName) -> Result<Option<Cell>, Error> {
    CellFile::of(&cells_of(&site.path), key).read(&site.boot).map_err(|failure| error(&site.path, failure, key))
}

pub(crate) async fn read_to_change(directory: &Arc<Directory>, key: &LockName) -> Result<Option<Cell>, Error> {
    let name = key.clone();
    in_background(directory, key, move |directory| read_and_try_write(directory, &name)).await
}

pub(crate) async fn change(directory: &Arc<Directory>, wanted: &Change) -> Result<Changed, Error> {
    let change = wanted.clone();
    in_background(directory, &wanted.key, move |directory| make_change(directory, &change)).await
}

pub(crate) async fn changed(site: &Site, key: &LockName, seen: Option<Version>) -> Result<(), Error> {
    let cells = cells_of(&site.path);
    let event_name = CellFile::of(&cells, key).event_name;
    let notifier = Arc::new(Notify::new());

    let watched = || {
        let notified = Arc::clone(&notifier);
        let event_name = event_name.clone();
        DirectoryWatch::new(&cells, move |file| {
            if file.is_none_or(|name| name == event_name.as_bytes()) {
                notified.notify_one();
            }
        })
    };

    let mut watch = None;
    loop {
        // There may be no directory yet, and a read makes none.
        watch = watch.or_else(watched);
        let found = read(site, key)?;
        if found.as_ref().map(|cell| cell.version) != seen {
            return Ok(());
        }

        let pause = if watch.is_some() { BACKSTOP } else { POLL };
        let left = found.and_then(|cell| cell.expires_in);
        tokio::select! {
            () = notifier.notified() => {}
            () = clock::sleep(&BootClock, left.map_or(pause, |left| left.min(pause))) => {}
        }
    }
}

/// Runs `work` on a thread that may wait for the disk. If the caller drops the call, the work goes on.
async fn in_background<T: Send + 'static>(
    directory: &Arc<Directory>,
    key: &LockName,
    work: impl FnOnce(&Directory) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Error> {
    let path = &directory.path;
    let directory = Arc::clone(directory);
    match tokio::task::spawn_blocking(move || work(&directory)).await {
        Ok(outcome) => outcome.map_err(|failure| error(path, failure, key)),
        Err(_) => {
            let message = "the Tokio runtime stopped before the change was made";
            Err(Error::new(ErrorKind::Closed, Operation::Update, message).on_lock(key).in_store(STORE))
        }
    }
}

/// The location of one cell's file.
struct CellFile {
    name: LockName,
    path: PathBuf,
    /// The file's name, as the events of the directory report it.
    event_name: String,
    stripe: u8,
}

impl CellFile {
    fn of(cells: &Path, name: &LockName) -> Self {
        let encoded = encode(name.as_str());
        let event_name = format!("{encoded}{SUFFIX}");
        Self { name: name.clone(), path: cells.join(&event_name), event_name, stripe: stripe_of(encoded.as_bytes()) }
    }

    /// The cell, unless it has expired.
    fn read(&self, boot: &BootId) -> Result<Option<Cell>, Failure> {
        let Some(file) = files::open_to_read(&self.path)? else { return Ok(None) };
        let bytes = content(file).map_err(|error| Failure::system("reading", &self.path)(as_errno(&error)))?;
        match CellRecord::parse(&bytes) {
            Some(written) if written.name == self.name.as_str() => Ok(written.cell(boot)),
            _ => Err(Failure::Foreign {
                path: self.path.clone(),
                found: "contains something other than the expected value".into(),
            }),
        }
    }
}

fn stripe_of(encoded: &[u8]) -> u8 {
    encoded.iter().fold(0_u8, |sum, byte| sum.wrapping_mul(31).wrapping_add(*byte)) % STRIPES
}

/// The lock for changes of the cells of one stripe.
struct Stripe {
    file: OwnedFd,
    path: PathBuf,
}

impl Drop for Stripe {
    fn drop(&mut self) {
        files::unlock(&self.file);
    }
}

impl Stripe {
    /// Waits for the lock, for a short time.
    fn lock(cells: &Path, stripe: u8, directory: &Directory) -> Result<Self, Failure> {
        let until = BootClock.now().after(LOCKED_WITHIN);
        let mut pause = Duration::from_micros(50);
        loop {
            match Self::try_lock(cells, stripe, directory) {
                Err(Failure::Again(RetryAfter::Locked(_))) if BootClock.now() < until => thread::sleep(pause),
                Err(Failure::Again(RetryAfter::Locked(path))) => {
                    return Err(Failure::Stuck { path, what: "is locked by another process that does not continue" });
                }
                outcome => return outcome,
            }
            pause = (pause * 2).min(Duration::from_millis(5));
        }
    }

    /// [`Failure::Again`] if another client has the lock.
    fn try_lock(cells: &Path, stripe: u8, directory: &Directory) -> Result<Self, Failure> {
        let path = cells.join(format!(".lock-{stripe:02}"));
        let file = match files::open_or_make(&path, directory.file_mode) {
            // An older file may have another user's umask. Read permission is enough to lock it.
            Err(refused @ Failure::System { errno: Errno::ACCESS, .. }) => {
                files::open_to_read(&path)?.ok_or(refused)? // there is none, and this user may not make one
            }
            opened => opened?,
        };
        if !files::try_lock(&file, &path)? {
            return Err(Failure::Again(RetryAfter::Locked(path)));
        }
        Ok(Self { file, path })
    }

    /// A version above every earlier one of this stripe. It is at least the wall clock, in case a failure of the
    /// machine has lost the count.
    fn next_version(&self, before: Option<u64>) -> Result<u64, Failure> {
        let mut last = [0; 8];
        let known = rustix::io::pread(&self.file, &mut last, 0).map_err(Failure::system("reading", &self.path))?;
        let last = if known == last.len() { u64::from_be_bytes(last) } else { 0 };
        let micros = wall_unix_ms(&BootClock).saturating_mul(1000);
        let next = micros.max(last.saturating_add(1)).max(before.unwrap_or(0).saturating_add(1));
        match rustix::io::pwrite(&self.file, &next.to_be_bytes(), 0) {
            // This user may only read the file. The wall clock is enough then.
            Ok(_) | Err(Errno::BADF) => Ok(next),
            Err(errno) => Err(Failure::system("writing", &self.path)(errno)),
        }
    }
}

fn content(file: OwnedFd) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    fs::File::from(file).read_to_end(&mut bytes).map(|_| bytes)
}

/// Reads a cell that the caller will change. If the cell is missing, this writes a trial file, so that a missing
/// permission or a full disk fails now and not at the change.
fn read_and_try_write(directory: &Directory, key: &LockName) -> Result<Option<Cell>, Failure> {
    let cells = ensure_directory(directory)?;
    let cell_file = CellFile::of(&cells, key);
    let _stripe = Stripe::lock(&cells, cell_file.stripe, directory)?;
    let found = cell_file.read(&directory.boot)?;
    if found.is_none() {
        files::remove(&cell_file.path)?; // an expired cell, perhaps another user's
        let (new, file) = begin(&cells, &cell_file, directory)?;
        let written = write_all(&file, b"?", 0).map_err(Failure::system("writing", &new));
        files::remove(&new).and(written)?;
    }
    Ok(found)
}

fn make_change(directory: &Directory, change: &Change) -> Result<Changed, Failure> {
    let cells = ensure_directory(directory)?;
    let cell_file = CellFile::of(&cells, &change.key);
    let stripe = Stripe::lock(&cells, cell_file.stripe, directory)?;
    if fix_permissions(&stripe.file, directory) {
        fix_stripe(&cells, cell_file.stripe, directory); // its cells were made with the same umask
    }

    let found = cell_file.read(&directory.boot)?;
    if let Some(outcome) = change.answer_without_writing(found.as_ref()) {
        if matches!(outcome, Changed::Done(_)) {
            sync_directory(&cells)?; // the first try may have failed at this step
        }
        return Ok(outcome);
    }

    let before = found.map(|cell| cell.version.0);
    match &change.value {
        Some(value) => {
            let version = stripe.next_version(before)?;
            let expires = change.ttl.map(|ttl| Expiry::after(ttl.get(), directory.boot));
            let written = CellRecord { by: change.by, version, expires, name: cell_file.name.as_str(), value };
            replace(&cells, &cell_file, &written.bytes(), directory)?;
            Ok(Changed::Done(Version(version)))
        }
        None => {
            files::remove(&cell_file.path)?;
            sync_directory(&cells)?;
            Ok(Changed::Done(Version(before.unwrap_or_default())))
        }
    }
}

/// Replaces the whole file. If the process is killed in between, the old file stays, and the next change of the stripe
/// removes the new one.
fn replace(cells: &Path, cell_file: &CellFile, bytes: &[u8], directory: &Directory) -> Result<(), Failure> {
    let (new, file) = begin(cells, cell_file, directory)?;
    let mut file = fs::File::from(file);
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    written.map_err(|error| Failure::system("writing", &new)(as_errno(&error)))?;
    rustix::fs::rename(&new, &cell_file.path).map_err(Failure::system("replacing", &cell_file.path))?;
    sync_directory(cells)
}

/// Makes the file for a new value.
fn begin(cells: &Path, cell_file: &CellFile, directory: &Directory) -> Result<(PathBuf, OwnedFd), Failure> {
    let new = cells.join(format!(".new-{:02}", cell_file.stripe));
    files::remove(&new)?; // a killed process, perhaps another user's, may have left it
    let file = files::make_file(&new, directory.file_mode).map_err(Failure::system("creating", &new))?;
    Ok((new, file))
}

/// Sets a file's permissions to those of the directory's files, since older files have their creator's umask. Returns
/// whether it changed them.
fn fix_permissions(file: impl AsFd, directory: &Directory) -> bool {
    let mode = rustix::fs::fstat(&file).map(|found| Mode::from_raw_mode(found.st_mode & 0o777));
    mode.is_ok_and(|mode| mode != directory.file_mode) && rustix::fs::fchmod(&file, directory.file_mode).is_ok()
}

/// Fixes the permissions of all cells of one stripe.
fn fix_stripe(cells: &Path, stripe: u8, directory: &Directory) {
    let paths = fs::read_dir(cells).into_iter().flatten().flatten().map(|entry| entry.path());
    for path in paths.filter(|path| pruning::stripe_at(path) == Some(stripe)) {
        if let Ok(Some(file)) = files::open_to_read(&path) {
            fix_permissions(&file, directory);
        }
    }
}

/// Makes sure that a rename or removal outlasts a failure of the machine.
fn sync_directory(cells: &Path) -> Result<(), Failure> {
    let opened = fs::File::open(cells).and_then(|directory| rustix::fs::fsync(directory.as_fd()).map_err(Into::into));
    opened.map_err(|error| Failure::Unsynced { path: cells.to_owned(), errno: as_errno(&error) })
}

/// The directory of the cells, made when it is missing.
fn ensure_directory(directory: &Directory) -> Result<PathBuf, Failure> {
    let cells = cells_of(&directory.path);
    let mode = directory.directory_mode.difference(Mode::SVTX);
    match rustix::fs::stat(&cells) {
        // An older directory has the sticky bit. Only its owner or root can clear the bit.
        Ok(found) if Mode::from_raw_mode(found.st_mode).contains(Mode::SVTX) => {
            let _ = rustix::fs::chmod(&cells, mode);
        }
        Ok(_) => {}
        Err(_) => files::make_directory(&cells, mode)?,
    }
    Ok(cells)
}

pub(crate) fn cells_of(directory: &Path) -> PathBuf {
    directory.join(".cells")
}

/// The error for the caller. In a directory that users share, a permission can be missing only on older files
/// that have their creator's umask.
fn error(directory: &Path, failure: Failure, key: &LockName) -> Error {
    let denied = matches!(failure, Failure::System { errno: Errno::ACCESS | Errno::PERM, .. });
    let error = failure.into_error(Operation::Update, Some(key));
    match directory::shared_with(directory).filter(|_| denied) {
        Some(who) => error.advise(format!(
            "an earlier version of Fencepost created it for one user only; run once as root: chmod -R a-t,{who}+rwX \
             '{}'",
            cells_of(directory).display()
        )),
        None => error,
    }
}

#[cfg(test)]
mod tests {
    use fencepost_core::{cells::Expected, limits::Ttl, name::Namespace};

    use super::*;
    use crate::config::DirectoryConfig;

    fn open(base: &Path) -> (Site, Arc<Directory>) {
        let site = Site::of(DirectoryConfig::new(base), &Namespace::default()).unwrap();
        let directory = Arc::new(Directory::open(&site).unwrap());
        (site, directory)
    }

    #[tokio::test]
    async fn c4_a_foreign_file_in_a_cells_place_is_left_alone() {
        let base = tempfile::tempdir().unwrap();
        let (site, directory) = open(base.path());
        let key = LockName::new("x").unwrap();
        let first = Change::write(key.clone(), Expected::Absent, *b"ours").unwrap();
        assert!(matches!(change(&directory, &first).await, Ok(Changed::Done(_))));
        let file = CellFile::of(&site.path.join(".cells"), &key).path;
        fs::write(&file, "somebody else's").unwrap();
        let next = Change::write(key.clone(), Expected::Absent, *b"ours again").unwrap();
        for refused in [read(&site, &key).map(drop), change(&directory, &next).await.map(drop)] {
            assert_eq!(refused.unwrap_err().kind(), ErrorKind::ForeignValue);
        }
        assert_eq!(fs::read_to_string(&file).unwrap(), "somebody else's");
    }

    #[tokio::test]
    async fn only_the_files_of_expired_cells_are_removed() {
        let base = tempfile::tempdir().unwrap();
        let (site, directory) = open(base.path());
        let cells = site.path.join(".cells");
        let brief = LockName::new("brief").unwrap();
        let lasting = LockName::new("lasting").unwrap();
        let expiring = Change::write(brief.clone(), Expected::Absent, *b"1").unwrap();
        change(&directory, &expiring.expiring(Ttl::new(Ttl::MIN).unwrap())).await.unwrap();
        change(&directory, &Change::write(lasting.clone(), Expected::Absent, *b"2").unwrap()).await.unwrap();
        fs::write(cells.join("foreign.cell"), "somebody else's").unwrap();

        while read(&site, &brief).unwrap().is_some() {
            clock::sleep(&BootClock, Ttl::MIN).await;
        }

        for entry in fs::read_dir(&cells).unwrap() {
            pruning::remove_if_expired(&directory, &entry.unwrap().path()).unwrap();
        }
        assert!(!CellFile::of(&cells, &brief).path.exists(), "it has expired");
        assert!(read(&site, &lasting).unwrap().is_some());
        assert!(cells.join("foreign.cell").exists());
    }
}
