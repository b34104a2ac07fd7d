//! Files that check fences.
//!
//! # Design
//!
//! **The fence is in a record beside the file,** see `record.rs`. Rejected: the fence inside the file, which would
//! force a format on its content; a conditional rename, which no file system has.
//!
//! **A symbolic link is refused.** Rejected: resolving it, which would use another record than older programs do.

use std::{
    io,
    path::{Path, PathBuf},
};

use fencepost_core::fence::Fence;

use super::{
    Refused,
    record::{self, Record},
};

/// A file that rejects writes from a lock holder that has been overtaken.
///
/// Use it for state that several processes rewrite under a lock. Call [`advance`](Self::advance) with your lease's
/// fence to read it, and [`replace`](Self::replace) to write it. Between hosts, it is as safe as the file system's
/// `flock`.
///
/// The calls block, for up to [`STEP_WITHIN`](super::STEP_WITHIN) while another process is in one, so in async code,
/// make them inside `spawn_blocking`.
///
/// # Examples
///
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use fencepost::patterns::fenced::{FencedFile, Refused};
/// # let directory = tempfile::tempdir()?;
/// # let path = directory.path().join("state");
/// # let [older, newer] = [1, 2].map(|number| fencepost::Fence::new(number).unwrap());
///
/// let state = FencedFile::at(path);
/// assert_eq!(state.advance(older)?, None);
/// state.replace(older, b"written in time")?;
///
/// // The lock passes to a new holder, so the old one can no longer write.
/// assert_eq!(state.advance(newer)?.as_deref(), Some(&b"written in time"[..]));
/// let late = state.replace(older, b"written late");
/// assert!(matches!(late, Err(Refused::Stale { seen }) if seen == newer));
/// # Ok(())
/// # }
/// ```
///
/// # Files on disk
///
/// The newest fence is kept in `.NAME.fence` next to the file. That record is locked during each call, and synced to
/// disk before the content changes. Don't delete it, or the file accepts old fences again.
///
/// New content is written to `.NAME.new` and then renamed into place, so even readers without a fence never see a
/// partial write. The file keeps its mode, but gets the owner and group of the last writer.
#[derive(Clone, Debug)]
pub struct FencedFile {
    path: PathBuf,
    record: PathBuf,
}

impl FencedFile {
    /// Refers to the file at `path`. The file need not exist yet, but its directory must.
    ///
    /// If `path` is a symbolic link, every call fails with [`io::ErrorKind::InvalidInput`], because the link would have
    /// a fence of its own. Links among the directories above it are fine.
    pub fn at(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        let record = record::beside(&path, "fence");
        Self { path, record }
    }

    /// Shuts out older holders by advancing the file to `fence`, and returns its content, or `None` if it does not
    /// exist.
    ///
    /// Call this first after you get the lock.
    ///
    /// # Errors
    /// Fails with [`Refused::Stale`] if the file has seen a newer fence.
    pub fn advance(&self, fence: Fence) -> Result<Option<Vec<u8>>, Refused<io::Error>> {
        self.step(fence, || record::content(&self.path))
    }

    /// Atomically replaces the file's content.
    ///
    /// # Errors
    /// Fails with [`Refused::Stale`] if the file has seen a newer fence.
    pub fn replace(&self, fence: Fence, content: &[u8]) -> Result<(), Refused<io::Error>> {
        self.step(fence, || record::replace(&self.path, &[content]))
    }

    /// Deletes the file but keeps its newest fence, and returns whether the file existed.
    ///
    /// # Errors
    /// Fails with [`Refused::Stale`] if the file has seen a newer fence.
    pub fn remove(&self, fence: Fence) -> Result<bool, Refused<io::Error>> {
        self.step(fence, || record::remove(&self.path))
    }

    fn step<T>(&self, fence: Fence, work: impl FnOnce() -> io::Result<T>) -> Result<T, Refused<io::Error>> {
        refuse_link(&self.path)?;
        step(&self.record, fence, work)
    }
}

/// A directory whose files are all protected by one fence, for when one lock covers several files.
///
/// It works like [`FencedFile`], and keeps the newest fence in a file named `.fence` inside the directory.
///
/// # Examples
///
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let directory = tempfile::tempdir()?;
/// # let (path, fence) = (directory.path(), fencepost::Fence::new(1).unwrap());
/// use fencepost::patterns::fenced::FencedDirectory;
///
/// let site = FencedDirectory::at(path);
/// site.advance(fence)?; // before you read anything
/// if site.read("index.html")?.is_none() {
///     site.replace(fence, "index.html", b"<h1>Welcome</h1>")?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct FencedDirectory {
    path: PathBuf,
    record: PathBuf,
}

impl FencedDirectory {
    /// Refers to the directory at `path`, which must already exist.
    pub fn at(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        let record = path.join(".fence");
        Self { path, record }
    }

    /// Shuts out older holders by advancing the directory to `fence`. Call this before you read anything in it.
    ///
    /// # Errors
    /// Fails with [`Refused::Stale`] if the directory has seen a newer fence.
    pub fn advance(&self, fence: Fence) -> Result<(), Refused<io::Error>> {
        step(&self.record, fence, || Ok(()))
    }

    /// Reads the file `name`, or returns `None` if it does not exist. Reading needs no fence.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::InvalidInput`] if `name` is not a plain file name or starts with a dot, and
    /// otherwise with any I/O error.
    pub fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        record::content(&self.file(name)?)
    }

    /// Atomically replaces the content of the file `name`.
    ///
    /// # Errors
    /// Fails with [`Refused::Stale`] if the directory has seen a newer fence. Other errors are the same as for
    /// [`read`](Self::read), and a symbolic link is invalid too, because the write would not reach its target.
    pub fn replace(&self, fence: Fence, name: &str, content: &[u8]) -> Result<(), Refused<io::Error>> {
        let path = self.file(name)?;
        refuse_link(&path)?;
        step(&self.record, fence, || record::replace(&path, &[content]))
    }

    /// Deletes the file `name`, and returns whether it existed.
    ///
    /// # Errors
    /// The same as for [`replace`](Self::replace), except that it can delete a symbolic link.
    pub fn remove(&self, fence: Fence, name: &str) -> Result<bool, Refused<io::Error>> {
        let path = self.file(name)?;
        step(&self.record, fence, || record::remove(&path))
    }

    /// Names that begin with a dot are reserved for the record and for unfinished content.
    fn file(&self, name: &str) -> io::Result<PathBuf> {
        if name.is_empty() || name.starts_with('.') || Path::new(name).file_name() != Some(name.as_ref()) {
            let message = format!("{name:?} is not a plain file name, or starts with a dot");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        Ok(self.path.join(name))
    }
}

fn refuse_link(path: &Path) -> io::Result<()> {
    let Ok(target) = path.read_link() else { return Ok(()) };
    let message = format!(
        "{} is a symbolic link, which has another fence than its target and which a write would replace, so nothing was \
         changed; use the path {} in all programs",
        path.display(),
        path.with_file_name(target).display()
    );
    Err(io::Error::new(io::ErrorKind::InvalidInput, message))
}

/// Checks the fence and runs `work` while the record is locked, so no newer holder can advance in between.
fn step<T>(record: &Path, fence: Fence, work: impl FnOnce() -> io::Result<T>) -> Result<T, Refused<io::Error>> {
    let mut record = Record::lock(record)?;
    record.advance(fence)?;
    Ok(work()?)
}
