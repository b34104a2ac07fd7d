//! Files that are read again when they have changed, so that nobody has to restart a program for a new certificate or
//! token.

use std::{
    fmt, fs,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{mutex::Mutex, os};

/// Reads a file of settings or secrets, without the byte order mark that editors on Windows begin it with.
///
/// # Errors
/// Those of the operating system, and [`io::ErrorKind::FileTooLarge`] above 1 MiB.
pub fn read_limited(path: &Path) -> io::Result<Vec<u8>> {
    read_at_most(1, path)
}

/// Like [`read_limited`], but returns text.
///
/// # Errors
/// As for [`read_limited`], and if the file is not UTF-8.
pub fn read_text(path: &Path) -> io::Result<String> {
    String::from_utf8(read_limited(path)?).map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it is not UTF-8"))
}

/// As [`read_limited`], with another limit.
#[doc(hidden)] // for stores
pub fn read_at_most(mebibytes: u64, path: &Path) -> io::Result<Vec<u8>> {
    let limit = mebibytes << 20;
    let mut bytes = Vec::new();
    if fs::File::open(path)?.take(limit + 1).read_to_end(&mut bytes)? as u64 > limit {
        let message = format!("it is larger than the limit of {mebibytes} MiB");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes).to_vec())
}

/// A value that is parsed from files, and parsed again when they change.
pub struct Files<T> {
    paths: Vec<PathBuf>,
    read: Box<dyn Fn() -> Result<T, String> + Send + Sync>,
    last: Mutex<(Stamps, Arc<T>)>,
    /// The state of the files at the last warning, so that each unreadable state is logged only once.
    warned: Mutex<Option<Stamps>>,
}

impl<T> Files<T> {
    /// Calls `read` for the first time. Without any `paths`, that is also the last time.
    ///
    /// # Errors
    /// Those of `read`. They must contain no secret, since the errors of later reads go to the log.
    pub fn read<E: fmt::Display>(
        paths: Vec<PathBuf>,
        read: impl Fn() -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Self, E> {
        let last = Mutex::new((stamps(&paths), Arc::new(read()?)));
        Ok(Self {
            paths,
            read: Box::new(move || read().map_err(|error| error.to_string())),
            last,
            warned: Mutex::default(),
        })
    }

    /// The value from the last successful read.
    pub fn last(&self) -> Arc<T> {
        self.last.lock().1.clone()
    }

    /// Reads the files again if one has changed. If that fails, it returns the previous value, and warns once.
    pub fn newest(&self) -> Arc<T> {
        // The mutex is not held here, so that a file system that hangs does not block `last`.
        let now = stamps(&self.paths);
        if self.last.lock().0 != now {
            match (self.read)() {
                Ok(value) => *self.last.lock() = (now, Arc::new(value)),
                Err(error) => {
                    if self.warned.lock().replace(now.clone()) != Some(now) {
                        tracing::warn!(target: "fencepost", "{error}; Fencepost goes on with what it read before");
                    }
                }
            }
        }
        self.last()
    }
}

/// The metadata that shows whether each file has changed, or `None` for a missing file.
type Stamps = Vec<Option<os::FileStamp>>;

fn stamps(paths: &[PathBuf]) -> Stamps {
    paths.iter().map(|path| fs::metadata(path).map(os::file_stamp).ok()).collect()
}

impl<T> fmt::Debug for Files<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Files").field(&self.paths).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_file_counts_and_a_missing_one_does_not() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        let next = folder.path().join("next");
        fs::write(&path, "one").unwrap();
        let from = path.clone();
        let files = Files::read(vec![path.clone()], move || fs::read_to_string(&from)).unwrap();
        assert!(Arc::ptr_eq(&files.last(), &files.newest()), "it is read only after a change");

        // As `cp -p` and `rsync -a` leave it: with the same size and the same time of the last write.
        fs::write(&next, "two").unwrap();
        fs::File::open(&next).unwrap().set_modified(fs::metadata(&path).unwrap().modified().unwrap()).unwrap();
        fs::rename(&next, &path).unwrap();
        assert_eq!((files.last().as_str(), files.newest().as_str()), ("one", "two"));

        fs::remove_file(&path).unwrap();
        assert_eq!(*files.newest(), "two");
        fs::write(&path, "three").unwrap();
        assert_eq!(*files.newest(), "three");
    }

    #[test]
    fn a_read_that_has_failed_is_tried_again() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let answers = Mutex::new([Ok("old"), Err("too many open files"), Ok("new")].into_iter());
        let files = Files::read(vec![file.path().to_owned()], move || answers.lock().next().unwrap()).unwrap();
        fs::write(&file, "new").unwrap();
        assert_eq!([*files.newest(), *files.newest()], ["old", "new"]);
    }
}
