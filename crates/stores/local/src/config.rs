//! The options of a `file:` URL.

use std::path::{Path, PathBuf};

use fencepost_core::{
    cleanup,
    error::{Error, ErrorKind, Operation},
    name::Namespace,
    url::{StoreUrl, settings::fences_follow_clock},
};

use crate::{failure::STORE, keys::encode};

/// The settings in a URL.
#[derive(Clone, Debug)]
pub(crate) struct DirectoryConfig {
    /// An absolute path.
    pub(crate) path: PathBuf,
    /// Whether the directory may be on a network file system.
    pub(crate) network: bool,
    /// Whether fences are at least the current time in microseconds.
    pub(crate) by_clock: bool,
    /// Whether this client removes expired cells and the files of unused locks.
    pub(crate) cleans_up: bool,
}

/// Returns the subdirectory of `base` that holds the locks of `namespace`.
pub fn directory_of(base: &Path, namespace: &Namespace) -> PathBuf {
    base.join(encode(namespace.as_str()))
}

impl DirectoryConfig {
    #[cfg(test)]
    pub(crate) fn new(path: &Path) -> Self {
        Self { path: path.into(), network: false, by_clock: false, cleans_up: true }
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

        let config = Self {
            path: url.path().into(),
            network: url.take_switch("network")?.unwrap_or(false),
            cleans_up: cleanup::take_option(&mut url)?,
            by_clock: fences_follow_clock(&mut url)?,
        };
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
