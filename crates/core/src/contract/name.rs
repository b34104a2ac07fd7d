//! Names of locks and the namespace they live in (C3).

use std::{borrow::Cow, fmt, sync::Arc};

use crate::{
    error::{Error, ErrorKind, Operation},
    invisible,
    secret::masked,
};

/// The longest name or namespace, in bytes of UTF-8.
pub const MAX_NAME_BYTES: usize = 512;
/// How much longer a name [of a kind](LockName::of_kind) can be, without its slash.
pub const MAX_KIND_BYTES: usize = 15;

/// The name of a lock: non-empty UTF-8 without control characters, at most
/// [`MAX_NAME_BYTES`] bytes, that ends with a character that can be seen.
///
/// Two names are the same lock if their bytes are equal: Fencepost never folds, trims or normalises them. Cloning is
/// cheap.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LockName(Arc<str>);

impl LockName {
    /// Checks `name` and takes it.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] when the name is empty, too long, holds a control character, begins with a byte
    /// order mark, or has an invisible end.
    pub fn new(name: impl AsRef<str>) -> Result<Self, Error> {
        checked("lock name", name.as_ref()).map(Self)
    }

    /// Like [`new`](LockName::new), for a name that users call something else, such as "key". The error uses that word.
    ///
    /// # Errors
    /// As for [`new`](LockName::new).
    pub fn called(what: &str, name: impl AsRef<str>) -> Result<Self, Error> {
        checked(what, name.as_ref()).map(Self)
    }

    /// A name from a store's records. Earlier versions allowed names with invisible ends, so this does too.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] if it is invalid for another reason.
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

    /// The name of something that belongs to this lock: `kind/name`. It can be a few bytes longer than a name. Names of
    /// different kinds never collide, if no kind has a `/`. A kind has at most [`MAX_KIND_BYTES`].
    pub fn of_kind(&self, kind: &'static str) -> Self {
        debug_assert!(!kind.contains('/') && kind.len() <= MAX_KIND_BYTES, "a kind is a short word");
        Self(format!("{kind}/{self}").into())
    }

    /// The name as it was given.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The name for messages and logs. If it contains a URL with a password, that password is replaced by `***`, as it
    /// is by `Debug`. `Display` prints the exact name, because programs build keys from it.
    pub fn masked(&self) -> Cow<'_, str> {
        masked(&self.0)
    }
}

/// The prefix for everything that a store keeps for one application.
///
/// The same rules as for a [`LockName`] apply. The default is `fencepost`.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Namespace(Arc<str>);

impl Namespace {
    /// Checks `namespace` and takes it.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`], as for [`LockName::new`].
    pub fn new(namespace: impl AsRef<str>) -> Result<Self, Error> {
        checked("namespace", namespace.as_ref()).map(Self)
    }

    /// The namespace as it was given.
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
