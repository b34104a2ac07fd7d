//! The result of the metadata exchange: where the database is, and for how long.

use std::time::{Duration, SystemTime};

use fencepost_core::{
    clock::Moment,
    error::{Error, ErrorKind, Operation},
    http::date,
};
use http::{
    HeaderMap, HeaderValue,
    header::{AUTHORIZATION, HeaderName, SERVER, VIA},
};
use serde::Deserialize;
use url::Url;

use crate::failure::malformed;

/// The only version that has watches. `denokv` speaks it since version 0.5.
pub(crate) const PROTOCOL: u64 = 3;
/// The longest that the client uses a route.
const KNOWN_FOR: Duration = Duration::from_secs(600);
/// The longest that the client uses a route that also has the server's time. An administrator may set that clock.
const TIME_KNOWN_FOR: Duration = Duration::from_secs(60);
/// The client drops a route this long before it expires.
const MARGIN: Duration = Duration::from_secs(5);
/// `denokv` gives its database this id, and lets its metadata expire after exactly one day.
const DENOKV_ID: &str = "00000000-0000-0000-0000-000000000000";
const DENOKV_LIFETIME: Duration = Duration::from_secs(86_400);

/// Where the database is, as the server says.
pub(crate) struct Route {
    pub(crate) url: String,
    pub(crate) headers: [(HeaderName, HeaderValue); 3],
    pub(crate) until: Moment,
    pub(crate) proxy: Proxy,
}

/// Whether a proxy may have put its own time into the header `Date`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proxy {
    /// The headers show no proxy.
    None,
    /// There is a proxy, and the metadata has the server's own time since 1970.
    Checked(Duration),
    /// There may be a proxy, and the server's own time is unknown.
    Unchecked,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    database_id: String,
    endpoints: Vec<Endpoint>,
    token: String,
    #[serde(default)]
    expires_at: String,
}

#[derive(Deserialize)]
struct Endpoint {
    url: String,
    consistency: String,
}

impl Route {
    /// Reads the reply of `base` to a request that was sent at `sent`.
    pub(crate) fn parse(base: &Url, headers: &HeaderMap, body: &[u8], sent: Moment) -> Result<Self, Error> {
        let metadata: Metadata =
            serde_json::from_slice(body).map_err(|_| malformed("it does not describe a database"))?;
        let strong = metadata.endpoints.iter().find(|endpoint| endpoint.consistency == "strong");
        let url = resolve(base, &strong.ok_or_else(|| malformed("it names no consistent endpoint"))?.url)?;
        let id = HeaderValue::from_str(&metadata.database_id).map_err(|_| malformed("it names no database"))?;
        let expires = humantime::parse_rfc3339(&metadata.expires_at).ok().and_then(since_1970);
        let proxy = match expires {
            _ if !shows_proxy(headers) => Proxy::None,
            Some(expires) if id == DENOKV_ID => Proxy::Checked(expires.saturating_sub(DENOKV_LIFETIME)),
            _ => Proxy::Unchecked,
        };
        let lifetime = match (proxy, expires.zip(date(headers))) {
            (Proxy::Checked(_), _) => TIME_KNOWN_FOR,
            (_, Some((expires, now))) => expires.saturating_sub(now + MARGIN).min(KNOWN_FOR),
            (_, None) => KNOWN_FOR,
        };

        Ok(Self {
            url: url.as_str().trim_end_matches('/').to_owned(),
            headers: [
                (AUTHORIZATION, bearer(&metadata.token)?),
                (HeaderName::from_static("x-denokv-version"), PROTOCOL.into()),
                (HeaderName::from_static("x-denokv-database-id"), id),
            ],
            until: sent.after(lifetime),
            proxy,
        })
    }
}

/// `denokv` sends neither of these headers.
fn shows_proxy(headers: &HeaderMap) -> bool {
    headers.contains_key(SERVER) || headers.contains_key(VIA)
}

fn since_1970(time: SystemTime) -> Option<Duration> {
    time.duration_since(SystemTime::UNIX_EPOCH).ok()
}

/// Resolves an endpoint.
fn resolve(base: &Url, reference: &str) -> Result<Url, Error> {
    let url = base.join(reference).map_err(|_| malformed("it names no address"))?;
    if base.scheme() == "https" && url.scheme() != "https" {
        return Err(malformed("it sends the client from an encrypted connection to a plain one"));
    }
    Ok(url)
}

pub(crate) fn bearer(token: &str) -> Result<HeaderValue, Error> {
    let value = HeaderValue::from_bytes(format!("Bearer {token}").as_bytes());
    let mut value = value.map_err(|_| {
        let message = "the access token has characters that HTTP does not allow";
        Error::new(ErrorKind::InvalidInput, Operation::Open, message).not_applied()
    })?;
    value.set_sensitive(true);
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_a_path_or_a_whole_url_that_keeps_tls() {
        for (base, endpoint, url) in [
            ("http://h:1", "v2", Some("http://h:1/v2")),
            ("https://h/databases/1/connect", "/v2", Some("https://h/v2")),
            ("https://h/databases/1/connect", "https://eu.h/v2", Some("https://eu.h/v2")),
            ("https://h", "http://h/v2", None),
        ] {
            assert_eq!(resolve(&base.parse().unwrap(), endpoint).ok().as_ref().map(Url::as_str), url);
        }
    }
}
