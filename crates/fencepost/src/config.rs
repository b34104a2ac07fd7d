//! Named stores and a default namespace from a configuration file, so that URLs stay out of your code.
//!
//! ```toml
//! namespace = "shop"
//!
//! [stores]
//! default = "prod"
//! prod = "postgres://app@10.0.0.5/shop?password_file=/etc/shop/password"
//! cache = "redis://10.0.0.6"
//! ```
//!
//! With this file, `Locks::open("prod")` opens the same store as `fencepost --store prod`. `Locks::open("default")`
//! opens the store in the variable `FENCEPOST_STORE`, or the entry `default` if that variable is not set. Both use the
//! file's namespace, unless your program [sets one](crate::LocksBuilder::namespace).
//!
//! Fencepost reads `/etc/fencepost/config.toml` first, and then `fencepost/config.toml` in `$XDG_CONFIG_HOME` or
//! `~/.config`, so a user's entry overrides the system's entry of the same name. Set `FENCEPOST_CONFIG` to read a
//! single file instead.
//!
//! A program that passes a URL uses the namespace `fencepost`, whereas the CLI still takes the file's, and prefers
//! `FENCEPOST_NAMESPACE` to it. Where the two would differ, `Locks::open` fails until the program sets a namespace.
//!
//! `Locks::open` does all of this for you. The functions here are for tools that need to know which store a name stands
//! for.

// # Design
//
// **All names have the same namespace.** So a name means the same locks in every front end. Rejected: a namespace
// for each name. `fencepost run` passes its own namespace on in a variable, which would silently replace that of
// another store inside the command.
//
// **The library refuses to open where the CLI would use another namespace.** Rejected: following the CLI's rule. Hosts
// that were upgraded would then silently use other locks than the rest.

mod file;

use std::{collections::BTreeMap, env, fmt, path::PathBuf};

use fencepost_core::{
    error::{Error, ErrorKind, Operation},
    name::Namespace,
    url::StoreUrl,
};

const DEFAULT: &str = "default";
/// The parts of `withheld:URL?name=NAME&file=PATH`, which [`Resolved::passed_on`] writes.
const WITHHELD: &str = "withheld:";
const BEFORE_NAME: &str = "?name=";
const BEFORE_FILE: &str = "&file=";

/// A store's URL together with the place where it was configured. Its `Debug` output hides any password.
#[derive(Clone)]
pub struct Resolved {
    url: String,
    source: Source,
    namespace: Option<Namespace>,
    /// Whether the namespace is that of this process's files. They are read only on demand, because a file that cannot
    /// be read does not matter to a program that has a URL and sets its own namespace.
    has_namespace_of_files: bool,
}

/// The place that a store's URL came from.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Source {
    /// The caller passed the URL itself.
    Argument,
    /// It came from the variable `FENCEPOST_STORE`.
    Variable,
    /// It came from a configuration file.
    #[non_exhaustive]
    File {
        /// The name of the store.
        name: String,
        /// The path of the file.
        path: PathBuf,
        /// The line number, counted from 1.
        line: usize,
    },
}

/// Resolves `store`, which can be a URL or a configured name, to a URL without connecting to it.
///
/// # Errors
/// Fails with [`ErrorKind::InvalidInput`] if no store has the name, or with [`ErrorKind::Misconfigured`] if a
/// configuration file is broken or unreadable.
pub fn resolve(store: &str) -> Result<Resolved, Error> {
    match store {
        DEFAULT => default_store()?.ok_or_else(|| {
            invalid("no default store is configured")
                .advise(format!("set FENCEPOST_STORE, or add `default` to [stores] in {}", file::places()))
        }),
        name if file::is_name(name) => named(name),
        url => Resolved::from_url(url, Source::Argument),
    }
}

/// Looks up the entry `name` in the configuration. Unlike [`resolve`], this ignores `FENCEPOST_STORE` even for
/// `default`.
///
/// # Errors
/// The same as for [`resolve`].
pub fn named(name: &str) -> Result<Resolved, Error> {
    Settings::read()?.named(name)
}

/// Returns the store in `FENCEPOST_STORE`, or else the configuration's `default` entry, or `None` if nothing is
/// configured.
///
/// # Errors
/// The same as for [`resolve`]. It also fails if the variable is empty, or if a file lists stores but no default.
pub fn default_store() -> Result<Option<Resolved>, Error> {
    match env::var("FENCEPOST_STORE").as_deref() {
        Err(env::VarError::NotPresent) => Settings::read()?.default_store(),
        Err(env::VarError::NotUnicode(_)) => Err(invalid("FENCEPOST_STORE is not valid UTF-8")),
        Ok("") => Err(invalid("FENCEPOST_STORE is empty").advise("set it to a URL or a name, or remove it")),
        Ok(name) if file::is_name(name) => named(name).map(Some),
        Ok(url) => {
            let mut store = Resolved::from_url(url, Source::Variable)?;
            // If the variable refers to a file's entry, the source is that file, and the namespace is already decided.
            store.has_namespace_of_files |= store.source == Source::Variable;
            Ok(Some(store))
        }
    }
}

/// Returns the configuration's namespace, for a program that gets its store's URL from somewhere else.
///
/// # Errors
/// Fails with [`ErrorKind::Misconfigured`] if a file that could set the namespace is unreadable or malformed.
pub fn namespace() -> Result<Option<Namespace>, Error> {
    let mut by_precedence = file::present(|_| ())?.into_iter().rev();
    by_precedence.find_map(|path| file::read_namespace(&path).transpose()).transpose()
}

impl Resolved {
    /// Returns the URL. It can contain a password, so don't log it.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the place that the URL came from.
    pub fn source(&self) -> &Source {
        &self.source
    }

    /// Returns the configuration's namespace, or `None` if it sets none or if the caller passed the URL itself.
    ///
    /// # Errors
    /// The same as for [`namespace()`].
    pub fn namespace(&self) -> Result<Option<Namespace>, Error> {
        if self.has_namespace_of_files { namespace() } else { Ok(self.namespace.clone()) }
    }

    /// The namespace of a Rust program that sets none.
    pub(crate) fn default_namespace(&self) -> Result<Namespace, Error> {
        self.implied_namespace(|name| format!("`Locks::builder(url).namespace(Namespace::new({name:?})?)`"))
    }

    /// The namespace of a program that sets none. `setting` returns the code that would set one, for the advice.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Misconfigured`] if the CLI would use another namespace for the same store.
    #[doc(hidden)]
    pub fn implied_namespace(&self, setting: fn(&str) -> String) -> Result<Namespace, Error> {
        let own = self.namespace()?.unwrap_or_default();
        if self.url.starts_with("memory:") {
            return Ok(own); // no other process shares these locks
        }
        let (place, theirs) = match env::var_os("FENCEPOST_NAMESPACE").filter(|name| !name.is_empty()) {
            Some(name) => ("FENCEPOST_NAMESPACE", name.to_string_lossy().into_owned()),
            None if self.source == Source::Argument => ("the configuration file", namespace_beside_url()),
            None => return Ok(own),
        };
        if theirs == own.as_str() {
            return Ok(own);
        }
        let own = own.as_str();
        let message = format!(
            "{place} gives the CLI, Node and Java the namespace {theirs:?}, but this program sets none and would use \
             {own:?}, so it would share no locks with them"
        );
        Err(Error::new(ErrorKind::Misconfigured, Operation::Open, message).not_applied().advise(format!(
            "write {} to keep the locks that it has used so far, or {} to share theirs",
            setting(own),
            setting(&theirs)
        )))
    }

    /// Returns a value for `FENCEPOST_STORE` that you can pass to a child process.
    ///
    /// It contains no secret, and it either opens this same store or fails, so the child cannot end up on a different
    /// one.
    pub fn passed_on(&self) -> String {
        let url = StoreUrl::passed_on(&self.url);
        match &self.source {
            // With another home or working directory, the name alone could mean another store.
            Source::File { name, path, .. } if url != self.url => {
                format!("{url}{BEFORE_NAME}{name}{BEFORE_FILE}{}", path.display())
            }
            _ => url,
        }
    }

    /// Takes `url` as it is, unless [`passed_on`](Self::passed_on) has replaced a secret in it by a reference to a
    /// file's entry. Then this reads the full URL from that entry, and checks that it is still the same store.
    fn from_url(url: &str, source: Source) -> Result<Self, Error> {
        if url.starts_with(WITHHELD)
            && let Some((expected, entry)) = url.split_once(BEFORE_NAME)
            && let Some((name, path)) = entry.split_once(BEFORE_FILE)
        {
            let store = file::read(path.as_ref())?.named(name).ok();
            let mut store = store.filter(|store| StoreUrl::passed_on(&store.url) == expected).ok_or_else(|| {
                file::misconfigured(format!("`{name}` in {path} is no longer the store of the outer `fencepost`"))
                    .advise("start the outer `fencepost` again")
            })?;
            // The outer program took its namespace from all its files, and not only from the one with the entry. So
            // use our own files instead, unless that one is not among them and sets a namespace itself.
            let is_own_file = file::present(|_| ()).unwrap_or_default().contains(&PathBuf::from(path));
            store.has_namespace_of_files = is_own_file || store.namespace.is_none();
            return Ok(store);
        }
        Ok(Self { url: url.to_owned(), source, namespace: None, has_namespace_of_files: false })
    }
}

impl fmt::Debug for Resolved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolved").field("url", &StoreUrl::parse(&self.url).ok()).field("source", &self.source).finish()
    }
}

/// The settings of one file, or of all files together.
#[derive(Default)]
struct Settings {
    stores: BTreeMap<String, file::Entry>,
    namespace: Option<Namespace>,
}

impl Settings {
    fn read() -> Result<Self, Error> {
        let mut all = Self::default();
        for path in file::present(file::warn_of_forbidden)? {
            let Self { stores, namespace } = file::read(&path)?;
            all.stores.extend(stores);
            all.namespace = namespace.or(all.namespace);
        }
        Ok(all)
    }

    fn default_store(&self) -> Result<Option<Resolved>, Error> {
        match self.stores.values().next() {
            None => Ok(None),
            Some(_) if self.stores.contains_key(DEFAULT) => self.named(DEFAULT).map(Some),
            // The entry may be misspelt. The command would go on in a local directory, and exclude no other host.
            Some(entry) => Err(invalid(format!("{} names stores, but no `default`", entry.path.display()))
                .advise(format!("add that entry, or choose a store: {}", self.names()))),
        }
    }

    fn names(&self) -> String {
        self.stores.keys().map(String::as_str).collect::<Vec<_>>().join(", ")
    }

    fn named(&self, name: &str) -> Result<Resolved, Error> {
        let file::Entry { value, path, line } = self.stores.get(name).ok_or_else(|| self.unknown(name))?;
        if !file::is_name(value) {
            let source = Source::File { name: name.to_owned(), path: path.clone(), line: *line };
            let namespace = self.namespace.clone();
            return Ok(Resolved { url: value.clone(), source, namespace, has_namespace_of_files: false });
        }
        match self.stores.get(value) {
            Some(other) if !file::is_name(&other.value) => self.named(value),
            _ => {
                Err(file::broken(path, *line, format!("`{name}` is neither a URL nor the name of a store with a URL")))
            }
        }
    }

    fn unknown(&self, name: &str) -> Error {
        let advice = match self.names() {
            names if names.is_empty() => format!("add the name to [stores] in {}", file::places()),
            names => format!("one of these names: {names}"),
        };
        invalid(format!("no store is named `{name}`"))
            .advise(format!("write a URL with a scheme, as in `redis://127.0.0.1`, or {advice}"))
    }
}

/// The namespace that the CLI takes from the files when it gets a URL. A program with a URL needs nothing else from
/// them, so a file that it cannot read is no reason to refuse it.
fn namespace_beside_url() -> String {
    let configured = namespace().unwrap_or_else(|error| {
        tracing::warn!("{error}; if that file sets a namespace, this program shares no locks with the CLI");
        None
    });
    configured.unwrap_or_default().as_str().to_owned()
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidInput, Operation::Parse, message).not_applied()
}
