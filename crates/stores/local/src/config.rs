//! The options of a `file:` URL.

use std::path::PathBuf;

use fencepost_core::{
    cleanup,
    error::{Error, ErrorKind, Operation},
    name::Namespace,
    url::{StoreUrl, settings::fences_follow_clock},
};

use crate::{failure::STORE, keys::encode};

/// The settings of a `file:` URL as a builder, which you pass to [`DirectoryStore::open`](crate::DirectoryStore::open).
#[derive(Clone, Debug)]
pub struct DirectoryConfig {
    pub(crate) path: PathBuf,
    pub(crate) network: bool,
    pub(crate) by_clock: bool,
    pub(crate) cleans_up: bool,
}

impl DirectoryConfig {
    /// Returns the subdirectory that holds the locks of `namespace`, for example to inspect its files.
    pub fn directory_of(&self, namespace: &Namespace) -> PathBuf {
        self.path.join(encode(namespace.as_str()))
    }

    /// Keeps the locks in the directory at `path`, which the first lock creates if it is missing.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), network: false, by_clock: false, cleans_up: true }
    }

    /// Accepts a directory on a network file system, as `network=yes` in a URL does.
    ///
    /// Locks and fences still work only within one host, so use this only if no other host writes to the directory.
    pub fn on_network(mut self, accept: bool) -> Self {
        self.network = accept;
        self
    }

    /// Keeps fences rising even after the directory is removed or restored, as `fence=clock` in a URL does.
    ///
    /// Fences are then at least the current time in microseconds. Set this in all clients of the directory.
    pub fn fences_follow_clock(mut self, by_clock: bool) -> Self {
        self.by_clock = by_clock;
        self
    }

    /// Sets whether the client removes expired cells, and the files of locks that have been unused for 30 days. It does
    /// by default, so pass `false` if you would rather run `fencepost prune` yourself.
    pub fn cleanup(mut self, cleans_up: bool) -> Self {
        self.cleans_up = cleans_up;
        self
    }

    /// Reads `file:/path` and `file:///path`, with the options `network=yes`, `fence=clock` and `cleanup=no`.
    pub(crate) fn from_url(mut url: StoreUrl) -> Result<Self, Error> {
        let refuse = |message: String, advice: String| {
            let error = Error::new(ErrorKind::InvalidInput, Operation::Open, message);
            Err(error.not_applied().in_store(STORE).advise(advice))
        };
        if url.user().is_some() || url.hosts().iter().any(|host| host != "localhost") {
            let message = format!("{url} names a host, but a directory URL has none");
            return refuse(message, "write file:/PATH, with one slash or three".to_owned());
        }

        let config = Self::new(url.path())
            .on_network(url.take_switch("network")?.unwrap_or(false))
            .cleanup(cleanup::take_option(&mut url)?)
            .fences_follow_clock(fences_follow_clock(&mut url)?);
        if !config.path.is_absolute() {
            let message =
                format!("{url} has a relative path, which could lead to a different directory in each process");
            return refuse(message, "write the absolute path, as in file:/var/lib/app/locks".to_owned());
        }
        url.finish("network, fence, cleanup")?;
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn read(url: &str) -> Result<DirectoryConfig, Error> {
        DirectoryConfig::from_url(StoreUrl::parse(url).unwrap())
    }

    #[test]
    fn c4_bad_urls_are_refused_with_a_hint() {
        for (bad, hint) in [
            ("file:locks", "write the absolute path"),
            ("file:", "write the absolute path"),
            ("file://host/x", "with one slash or three"),
            ("file://locks", "with one slash or three"),
            ("file:/x?mode=7", "use only these options: network, fence, cleanup"),
            ("file:/x?network=2", "must be yes or no"),
            ("file:/x?fence=7", "must be `clock` or `counter`"),
        ] {
            let error = read(bad).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{bad}");
            assert!(error.to_string().contains(hint), "{bad}: {error}");
        }
        for good in ["file:/x", "file:///x", "file://localhost/x", "file:/x?network=yes&fence=clock"] {
            assert_eq!(read(good).unwrap().path, Path::new("/x"), "{good}");
        }
    }
}
