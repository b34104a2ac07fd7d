//! Files that are read again when they have changed, so that nobody has to restart a program for a new certificate or token.

use std::{
    fmt, fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::mutex::Mutex;

/// What some files say.
pub struct Files<T> {
    paths: Vec<PathBuf>,
    read: Box<dyn Fn() -> Result<T, String> + Send + Sync>,
    last: Mutex<(Vec<Option<Stamp>>, Arc<T>)>,
}

impl<T> Files<T> {
    /// Calls `read` for the first time. Without any `paths`, that is also the last time.
    ///
    /// # Errors
    /// What `read` returns. It must contain no secret, since later ones go to the log.
    pub fn read<E: fmt::Display>(
        paths: Vec<PathBuf>,
        read: impl Fn() -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Self, E> {
        let last = Mutex::new((stamps(&paths), Arc::new(read()?)));
        Ok(Self { paths, read: Box::new(move || read().map_err(|error| error.to_string())), last })
    }

    /// What they said when they were last read.
    pub fn last(&self) -> Arc<T> {
        self.last.lock().1.clone()
    }

    /// Reads them again if one has changed. If they cannot be used, this logs a warning and returns what they said before.
    pub fn newest(&self) -> Arc<T> {
        let mut last = self.last.lock();
        let now = stamps(&self.paths);
        if last.0 != now {
            match (self.read)() {
                Ok(value) => *last = (now, Arc::new(value)),
                Err(error) => {
                    tracing::warn!(target: "fencepost", "{error}; Fencepost goes on with what it read before");
                    last.0 = now;
                }
            }
        }
        last.1.clone()
    }
}

/// The files that the URL options `ca`, `cert` and `key` name.
pub fn of_tls(ca: Option<&Path>, client: Option<&(PathBuf, PathBuf)>) -> Vec<PathBuf> {
    let client = client.into_iter().flat_map(|(cert, key)| [cert.clone(), key.clone()]);
    ca.map(Path::to_owned).into_iter().chain(client).collect()
}

/// A file's number, its size and the time of its last change. Unlike the time of its last write, no copy keeps that time, and new
/// permissions change it.
type Stamp = (u64, u64, i64, i64);

fn stamps(paths: &[PathBuf]) -> Vec<Option<Stamp>> {
    let stamp = |file: fs::Metadata| (file.ino(), file.size(), file.ctime(), file.ctime_nsec());
    paths.iter().map(|path| fs::metadata(path).map(stamp).ok()).collect()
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
        let (path, next) = (folder.path().join("secret"), folder.path().join("next"));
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
}
