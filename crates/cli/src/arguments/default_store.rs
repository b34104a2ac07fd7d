//! Which store a command line means, also if it names none.

use std::{
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use fencepost::url::StoreUrl;
use fencepost_core::invisible;

use super::Global;

impl Global {
    /// The store's URL, if the user gave one.
    pub(crate) fn stated_store(&self) -> Option<&str> {
        self.store.as_deref()
    }

    /// The store's URL: the one that the user gave, or else a directory in the user's state directory.
    pub(crate) fn store(&self) -> Result<String, String> {
        match &self.store {
            // The usual cause is an unset shell variable. The default store would exclude no client on another host.
            Some(url) if url.is_empty() => {
                return Err(
                    "the store URL is empty; set --store or FENCEPOST_STORE to a URL, or remove both to use the \
                     default directory"
                        .into(),
                );
            }
            Some(url) => return Ok(url.clone()),
            None => {}
        }
        let stated = |variable| {
            let path = std::env::var_os(variable);
            match path.as_ref().and_then(|path| invisible::end_of(&path.to_string_lossy())) {
                Some(end) => {
                    Err(format!("{variable} {end}, so other processes would use another default store; remove it"))
                }
                None => Ok(path.map(PathBuf::from)),
            }
        };
        let state = stated("XDG_STATE_HOME")?.filter(|state| state.is_absolute());
        let home = if state.is_some() { None } else { stated("HOME")? };
        default_store(state, home).ok_or_else(|| {
            "there is no default store, because neither HOME nor XDG_STATE_HOME is set; name a store with --store or \
             FENCEPOST_STORE"
                .into()
        })
    }

    /// A hint for the message that a lock is free, if the user may have meant another store.
    pub(crate) fn doubt(&self) -> Option<String> {
        let url = StoreUrl::parse(&self.store().ok()?).ok().filter(|url| url.scheme() == "file")?;
        let directory = Path::new(url.path());
        if !directory.exists() {
            return Some(format!("{} does not exist, so no lock was ever acquired there", directory.display()));
        }
        let by_default = || format!("without --store, fencepost looks in {}", directory.display());
        self.store.is_none().then(by_default)
    }
}

/// A directory in the user's state directory; `None` when neither variable names a whole path.
fn default_store(state: Option<PathBuf>, home: Option<PathBuf>) -> Option<String> {
    const KEPT: &percent_encoding::AsciiSet =
        &percent_encoding::NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_');
    let state = state.filter(|state| state.is_absolute());
    let state = state.or_else(|| Some(home.filter(|home| home.is_absolute())?.join(".local/state")))?;
    // Remove double slashes. The home directory can be `/`, and a URL's path that begins with `//` names a host.
    let directory: PathBuf = state.join("fencepost").components().collect();
    Some(format!("file:{}", percent_encoding::percent_encode(directory.as_os_str().as_bytes(), KEPT)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Containers give `/` to users without a home.
    #[test]
    fn the_default_store_is_a_directory_whatever_the_home_is() {
        let store = |state: Option<&str>, home: &str| default_store(state.map(PathBuf::from), Some(home.into()));
        for (state, home, url) in [
            (None, "/", "file:/.local/state/fencepost"),
            (None, "//home/ada/", "file:/home/ada/.local/state/fencepost"),
            (Some("/"), "/home/ada", "file:/fencepost"),
            (Some("relative"), "/a b", "file:/a%20b/.local/state/fencepost"),
        ] {
            assert_eq!(store(state, home).as_deref(), Some(url));
        }
        assert_eq!(store(None, "relative"), None);
    }
}
