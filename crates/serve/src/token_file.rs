//! Follows the token file, and tells open requests when their token has been revoked.
//!
//! # Design
//!
//! **An open request ends only when two looks at the file in a row refuse it.** A program that rewrites the file can
//! leave it empty for a moment, which must not cost every holder its lock. New requests go by the latest look alone.

use std::{convert::Infallible, io, path::Path, sync::Arc};

use axum::extract::FromRequestParts;
use fencepost::LockName;
use fencepost_core::files::Files;
use http::{HeaderMap, request::Parts};
use tokio::sync::watch;

use crate::{
    auth::{Access, TokenDigest, Tokens},
    problem::{Problem, UNAUTHORIZED},
};

#[derive(Debug)]
pub(crate) struct TokenFile {
    file: Files<Tokens>,
    looks: watch::Sender<Looks>,
}

/// The tokens at the last two looks at the file.
#[derive(Debug)]
struct Looks {
    latest: Arc<Tokens>,
    previous: Arc<Tokens>,
}

/// The end of an open request's permission. The default never comes, since a service without tokens revokes nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Revocation(Option<Permission>);

/// What an open request needs of its token.
#[derive(Clone, Debug)]
struct Permission {
    looks: watch::Receiver<Looks>,
    token: TokenDigest,
    /// The request concerns names that begin with this text.
    prefix: String,
    writes: bool,
}

/// Marks a stream that reacts to its [`Revocation`] itself, so that the guard does not cut it off.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HandlesRevocation;

impl TokenFile {
    /// Fails if the file has no token. It may become empty later, which revokes all tokens.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let from = path.to_owned();
        let file = Files::read(vec![path.to_owned()], move || Tokens::read(&from))?;
        let latest = file.last();
        if latest.is_empty() {
            let message = format!("{}: the file has no token", path.display());
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        Ok(Self { file, looks: watch::Sender::new(Looks { previous: latest.clone(), latest }) })
    }

    /// Reads the file again if it has changed.
    pub(crate) fn look(&self) {
        let newest = self.file.newest();
        self.looks.send_if_modified(|looks| {
            let latest = std::mem::replace(&mut looks.latest, newest);
            let previous = std::mem::replace(&mut looks.previous, latest);
            !Arc::ptr_eq(&previous, &looks.previous)
        });
    }

    /// Checks the token of a new request. This never touches the disk.
    pub(crate) fn admit(&self, headers: &HeaderMap, writes: bool) -> Result<(Access, Revocation), Problem> {
        let token = TokenDigest::of_request(headers)?;
        let access = self.looks.borrow().latest.access(&token).cloned();
        let access = access.ok_or_else(|| Problem::new(UNAUTHORIZED, "the service does not know this token"))?;
        let permission = Permission { looks: self.looks.subscribe(), token, prefix: access.prefix.clone(), writes };
        Ok((access, Revocation(Some(permission))))
    }
}

impl Revocation {
    /// For a request about one name, which goes on if its token gets a longer prefix that still has that name.
    pub(crate) fn for_name(self, name: &LockName) -> Self {
        Self(self.0.map(|permission| Permission { prefix: name.to_string(), ..permission }))
    }

    /// Completes when the token is gone, or no longer allows the request. Cancel safe.
    pub(crate) async fn revoked(self) -> Problem {
        let Some(Permission { mut looks, token, prefix, writes }) = self.0 else { return std::future::pending().await };
        let refuses = |tokens: &Tokens| {
            tokens
                .access(&token)
                .is_none_or(|access| !prefix.starts_with(&access.prefix) || (writes && access.read_only))
        };
        let has_service_ended =
            looks.wait_for(|looks| refuses(&looks.latest) && refuses(&looks.previous)).await.is_err();
        if has_service_ended {
            return std::future::pending().await;
        }
        Problem::new(UNAUTHORIZED, "the token was revoked or restricted while this request was open")
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Revocation {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(parts.extensions.get::<Self>().cloned().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use http::header::AUTHORIZATION;

    use super::*;

    #[test]
    fn a_file_that_is_empty_for_one_look_ends_no_open_request() {
        const LINE: &str = "ci 0123456789abcdef write\n";
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, LINE).unwrap();
        let tokens = TokenFile::open(file.path()).unwrap();
        let headers = HeaderMap::from_iter([(AUTHORIZATION, "Bearer 0123456789abcdef".parse().unwrap())]);
        let (_, revocation) = tokens.admit(&headers, true).unwrap();

        let is_revoked = ["", LINE, "", ""].map(|text| {
            std::fs::write(&file, text).unwrap();
            tokens.look();
            revocation.clone().revoked().now_or_never().is_some()
        });
        assert_eq!(is_revoked, [false, false, false, true]);
    }
}
