//! Bearer tokens and their permissions.
//!
//! # Design
//!
//! **Tokens are compared by their digests.** So the duration of a comparison reveals nothing about a token, and no
//! message or dump of the table shows one.

use std::{collections::HashMap, io, path::Path};

use axum::extract::FromRequestParts;
use fencepost_core::files::read_text;
use http::{HeaderMap, HeaderName, header, request::Parts};
use sha2::{Digest, Sha256};

use crate::problem::{FORBIDDEN, Problem, UNAUTHORIZED};

/// A token is at least this long, so that nobody can guess it.
const MIN_TOKEN_BYTES: usize = 16;

/// The permissions of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Access {
    /// The name of its token, if the service has tokens.
    pub(crate) token: Option<String>,
    pub(crate) read_only: bool,
    /// The client may use only names that begin with this text.
    pub(crate) prefix: String,
}

impl Access {
    /// Whether the client sees this lock in listings: the name, or the key of `once`, must begin with its prefix.
    pub(crate) fn sees(&self, name: &str) -> bool {
        name.starts_with(&self.prefix) || name.strip_prefix("once/").is_some_and(|key| key.starts_with(&self.prefix))
    }

    /// Fails if the client may not use this name.
    pub(crate) fn check(&self, name: &str) -> Result<(), Problem> {
        let prefix = &self.prefix;
        let refused = || Problem::new(FORBIDDEN, format!("this token is only for names that begin with {prefix:?}"));
        name.starts_with(prefix).then_some(()).ok_or_else(refused)
    }
}

/// The access of each token, by the token's digest.
#[derive(Debug)]
pub(crate) struct Tokens(HashMap<TokenDigest, Access>);

impl Tokens {
    /// Reads a file with lines of the form `NAME TOKEN read|write [PREFIX]`.
    pub(crate) fn read(path: &Path) -> io::Result<Self> {
        let wrong =
            |message: String| io::Error::new(io::ErrorKind::InvalidInput, format!("{}: {message}", path.display()));
        let text = read_text(path).map_err(|error| io::Error::new(error.kind(), wrong(error.to_string())))?;
        let mut tokens = HashMap::new();
        let lines = (1..).zip(text.lines().map(str::trim));
        for (number, line) in lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
            let (token, access) = entry(line).map_err(|message| wrong(format!("line {number}: {message}")))?;
            if tokens.insert(TokenDigest::of(token), access).is_some() {
                return Err(wrong(format!("line {number}: an earlier line has the same token")));
            }
        }
        Ok(Self(tokens))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn access(&self, token: &TokenDigest) -> Option<&Access> {
        self.0.get(token)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct TokenDigest([u8; 32]);

impl TokenDigest {
    fn of(token: &str) -> Self {
        Self(Sha256::digest(token).into())
    }

    pub(crate) fn of_request(headers: &HeaderMap) -> Result<Self, Problem> {
        let authorization = header_text(headers, header::AUTHORIZATION.as_str());
        let token = authorization
            .and_then(|authorization| authorization.split_once(' '))
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        let Some((_, token)) = token else {
            return Err(Problem::new(UNAUTHORIZED, "send the header `Authorization: Bearer TOKEN`"));
        };
        Ok(Self::of(token.trim()))
    }
}

fn entry(line: &str) -> Result<(&str, Access), &'static str> {
    let mut rest = line.trim();
    let mut word = || {
        let (word, behind) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
        rest = behind.trim_start();
        word
    };
    let name = word();
    let token = word();
    let read_only = match word() {
        "read" => true,
        "write" => false,
        _ => return Err("write NAME TOKEN read, or NAME TOKEN write, and perhaps a prefix for names"),
    };

    let is_keyword = |word| ["read", "write", "#"].contains(&word);
    let has_other_fields = rest.contains(char::is_whitespace) && rest.split_whitespace().any(is_keyword);
    // Errors show a client its prefix, so the prefix must not contain the next line with its token.
    if rest.contains('\r') || has_other_fields {
        return Err("the prefix seems to contain another line or a comment; give each a line of its own");
    }
    if token.len() < MIN_TOKEN_BYTES {
        return Err("the token has less than 16 characters; make one with `openssl rand -hex 20`");
    }
    Ok((token, Access { token: Some(name.to_owned()), read_only, prefix: rest.to_owned() }))
}

pub(crate) fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// Whether a proxy has shown itself in the headers.
pub(crate) fn is_forwarded(headers: &HeaderMap) -> bool {
    let is_of_proxy =
        |name| matches!(name, "forwarded" | "via" | "x-real-ip") || str::starts_with(name, "x-forwarded-");
    headers.keys().map(HeaderName::as_str).any(is_of_proxy)
}

impl<S: Send + Sync> FromRequestParts<S> for Access {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        // `guard` inserts the permissions. A request that it has not checked has none.
        let access = parts.extensions.get::<Access>().cloned();
        access.ok_or_else(|| Problem::new(UNAUTHORIZED, "the service has not checked this request"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_revokes_a_token_wherever_it_begins() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lines = "\u{feff}#a 0123456789abcde1 write\n  #b 0123456789abcde2 write\n\t# c\nd 0123456789abcde3 read\n";
        std::fs::write(&file, lines).unwrap();
        assert_eq!(Tokens::read(file.path()).unwrap().0.len(), 1);
    }

    #[test]
    fn a_line_of_the_token_file_says_who_may_do_what() {
        let (token, access) = entry("ci  0123456789abcdef write  ci jobs/ ").unwrap();
        assert_eq!(token, "0123456789abcdef");
        assert!(access.sees("ci jobs/1") && !access.sees("ci"));
        assert!(entry("ci 0123456789abcdef read").unwrap().1.read_only);
        for joined in ["ci/admin fedcba9876543210 write", "ci/\radmin", "# the build"] {
            assert!(entry(&format!("ci 0123456789abcdef write {joined}")).is_err(), "{joined}");
        }
        for wrong in ["ci", "ci short write", "ci 0123456789abcdef", "ci 0123456789abcdef delete"] {
            assert!(entry(wrong).is_err(), "{wrong}");
        }
    }
}
