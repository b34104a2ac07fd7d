//! Warns when a proxy may have turned one lock into two.
//!
//! If its `proxy_pass` has a path, nginx decodes `%2F`, merges slashes and resolves dots: `s3://bucket` arrives as
//! `s3:/bucket`. The service cannot restore the name, but there are signs of it.
//!
//! # Design
//!
//! **The service warns, and grants the lock.** Each sign also fits a correct request. Rejected: normalizing all names,
//! since programs that use the store directly take them byte for byte.

use std::sync::Once;

use fencepost::claim::LockState;
use fencepost_core::secret::masked;
use http::{HeaderValue, Request, Version};
use percent_encoding::percent_decode_str;

use crate::{auth, names::NamedPath};

/// The response header that carries the warning.
pub(crate) const HEADER: &str = "fencepost-warning";

const WARNING: &str = "a proxy that normalizes paths can turn one lock into two; send names in the query, as in \
                       /v1/locks/-/take?name=NAME, or let the proxy pass paths unchanged (nginx: no path in proxy_pass)";

/// Logs each of the two warnings once.
#[derive(Debug)]
pub(crate) struct Warnings {
    of_request: Once,
    of_twins: Once,
}

impl Default for Warnings {
    fn default() -> Self {
        Self { of_request: Once::new(), of_twins: Once::new() }
    }
}

impl Warnings {
    /// The value of [`HEADER`], if a proxy may have changed the name in the path, or would do so.
    pub(crate) fn check_request<B>(&self, request: &Request<B>) -> Option<HeaderValue> {
        let sent = NamedPath::of(request)?.name;
        // By default, nginx sends no header of its own, but speaks HTTP/1.0.
        let is_forwarded = || request.version() == Version::HTTP_10 || auth::is_forwarded(request.headers());
        let may_be_changed = sent.contains(":/") || (sent.contains('/') && is_forwarded());
        if !may_be_changed && !is_fragile(&percent_decode_str(sent).decode_utf8_lossy()) {
            return None;
        }
        self.of_request.call_once(|| {
            tracing::warn!(target: "fencepost", "a request has the name \"{sent:.100}\" in its path: {WARNING}");
        });
        Some(HeaderValue::from_static(WARNING))
    }

    /// Looks for a held lock whose normalized name is held too. `locks` is sorted by name.
    pub(crate) fn check_listing(&self, locks: &[LockState]) {
        for name in locks.iter().map(|lock| lock.name.as_str()).filter(|name| is_fragile(name)) {
            let twin = normalize(name);
            if locks.binary_search_by(|lock| lock.name.as_str().cmp(&twin)).is_ok() {
                self.of_twins.call_once(|| {
                    let (name, twin) = (masked(name), masked(&twin));
                    tracing::warn!(target: "fencepost", "the locks {name:?} and {twin:?} are both held: {WARNING}");
                });
            }
        }
    }
}

/// Whether [`normalize`] changes the name.
fn is_fragile(name: &str) -> bool {
    name.split('/').any(|segment| matches!(segment, "" | "." | ".."))
}

/// The name after nginx has normalized the path around it.
fn normalize(name: &str) -> String {
    let mut segments = Vec::new();
    for segment in name.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    segments.join("/")
}
