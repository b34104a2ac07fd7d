//! Names of locks and the namespace they live in (C3).

use std::{borrow::Cow, fmt, sync::Arc};

use crate::{
    error::{Error, ErrorKind, Operation},
    invisible,
    secret::{has_login, masked},
};

/// The longest name or namespace, in bytes of UTF-8.
pub const MAX_NAME_BYTES: usize = 512;
/// How much longer a name [of a kind](LockName::of_kind) can be, without its slash.
pub const MAX_KIND_BYTES: usize = 15;

/// A validated lock name, such as `orders/1001`.
///
/// Most methods take a plain string and validate it for you. A name is any non-empty UTF-8 text of up to
/// [`MAX_NAME_BYTES`] (512) bytes that has no control characters and ends with a visible character. Cloning it is
/// cheap.
///
/// Fencepost compares names byte by byte, and never trims or normalises them. So if your database treats `Ann` and
/// `ann` as the same user, normalise the name yourself, or they get separate locks.
///
/// # Examples
///
/// ```
/// # use fencepost_core::name::LockName;
/// assert_ne!(LockName::new("users/Ann")?, LockName::new("users/ann")?);
/// assert!(LockName::new("orders/1001 ").is_err()); // the trailing space is invisible
/// # Ok::<(), fencepost_core::error::Error>(())
/// ```
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LockName(Arc<str>);

impl LockName {
    /// Validates `name`.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if the name is empty or too long, contains a control character, begins
    /// with a byte order mark, or ends with an invisible character.
    pub fn new(name: impl AsRef<str>) -> Result<Self, Error> {
        checked("lock name", name.as_ref()).map(Self)
    }

    /// Like [`new`](LockName::new), but the error message calls the name `what`, such as "key".
    ///
    /// # Errors
    /// The same as for [`new`](LockName::new).
    pub fn called(what: &str, name: impl AsRef<str>) -> Result<Self, Error> {
        checked(what, name.as_ref()).map(Self)
    }

    /// Validates a name that was read from a store. Unlike [`new`](LockName::new), it accepts an invisible last
    /// character, because older records can have such names.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if the name is empty or too long, or contains a control character.
    pub fn kept(name: impl AsRef<str>) -> Result<Self, Error> {
        within_limits("lock name", name.as_ref()).map(Self)
    }

    /// Like [`kept`](LockName::kept), for a name that may be [of a kind](LockName::of_kind).
    pub(crate) fn kept_with_kind(name: &str) -> Option<Self> {
        let has_kind = |(kind, rest): (&str, &str)| {
            kind.len() <= MAX_KIND_BYTES && Self::kept(kind).is_ok() && Self::kept(rest).is_ok()
        };
        Self::kept(name).ok().or_else(|| name.split_once('/').is_some_and(has_kind).then(|| Self(name.into())))
    }

    /// Returns `kind/name`, as the name for something that belongs to this lock.
    ///
    /// `kind` must have at most [`MAX_KIND_BYTES`] and no `/`, so that names of different kinds never collide. The
    /// result can be a few bytes longer than an ordinary name.
    pub fn of_kind(&self, kind: &'static str) -> Self {
        debug_assert!(!kind.contains('/') && kind.len() <= MAX_KIND_BYTES, "a kind is a short word");
        Self(format!("{kind}/{self}").into())
    }

    /// Returns the name exactly as it was given.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the name for use in messages and logs, with the password of any URL in it replaced by `***`.
    ///
    /// `Debug` does the same, but `Display` prints the exact name, because programs build keys from it.
    pub fn masked(&self) -> Cow<'_, str> {
        masked(&self.0)
    }

    /// Fails if the name has a URL with `user:password@`. [`new`](Self::new) accepts such a name, so that a lock which
    /// is already stored can still be listed and broken.
    #[doc(hidden)]
    pub fn refuse_password(&self) -> Result<(), Error> {
        if !has_login(&self.0) {
            return Ok(());
        }
        let message = "the name contains a password, which anyone who can list the locks would see; leave it out of the \
                       name, as in postgres://app@db/shop";
        Err(Error::new(ErrorKind::InvalidInput, Operation::Parse, message).not_applied().on_lock(self))
    }
}

/// A prefix for everything that one application keeps in a store, so that several can share a server.
///
/// Locks with the same name only exclude each other within the same namespace. Set it with `LocksBuilder::namespace`.
/// It follows the same rules as a [`LockName`], and the default is `fencepost`.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Namespace(Arc<str>);

impl Namespace {
    /// Validates `namespace`.
    ///
    /// # Errors
    /// The same as for [`LockName::new`].
    pub fn new(namespace: impl AsRef<str>) -> Result<Self, Error> {
        checked("namespace", namespace.as_ref()).map(Self)
    }

    /// Returns the namespace exactly as it was given.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for Namespace {
    fn default() -> Self {
        Self(Arc::from("fencepost"))
    }
}

fn checked(what: &str, text: &str) -> Result<Arc<str>, Error> {
    // A file from Windows can begin with a byte order mark.
    let mark = text.starts_with('\u{feff}').then(|| "begins with a byte order mark".to_owned());
    match invisible::end_of(text).or(mark) {
        None => within_limits(what, text),
        Some(flaw) => Err(Error::new(ErrorKind::InvalidInput, Operation::Parse, format!("the {what} {flaw}"))
            .not_applied()
            .advise("remove this character, because a name with it is a different name")),
    }
}

fn within_limits(what: &str, text: &str) -> Result<Arc<str>, Error> {
    let problem = if text.is_empty() {
        "is empty".to_owned()
    } else if text.len() > MAX_NAME_BYTES {
        format!("has {} bytes; the limit is {MAX_NAME_BYTES}", text.len())
    } else if let Some(c) = text.chars().find(|c| c.is_control()) {
        format!("contains the control character {}", c.escape_unicode())
    } else {
        return Ok(Arc::from(text));
    };
    Err(Error::new(ErrorKind::InvalidInput, Operation::Parse, format!("the {what} {problem}")).not_applied())
}

impl fmt::Display for LockName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for LockName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.masked())
    }
}

impl fmt::Display for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c3_names_are_checked_at_the_edge() {
        for bad in ["", " ", "a ", "a\r", "a\nb", "\0", "a\u{85}", "\u{feff}a", &"x".repeat(513)] {
            let error = LockName::new(bad).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{bad:?}");
        }
        for good in ["a", "orders/1001", "a b", " a", "이름", "{x}", &"x".repeat(512)] {
            assert_eq!(LockName::new(good).unwrap().as_str(), good);
        }
        assert!(
            Namespace::new("shop\r").unwrap_err().to_string().contains("the namespace ends with a carriage return")
        );
        assert_eq!(LockName::kept("a ").unwrap().as_str(), "a ", "it can still be listed");
    }
}
