//! Parses the values of flags and arguments.

use std::time::{Duration, UNIX_EPOCH};

use fencepost::{Fence, LockName, Namespace, Ttl, lock::Owner, url::parse_span};

/// A marker before a name that begins with a dash, so that clap does not take it for a flag. No real argument can
/// contain a zero byte.
pub(crate) const NOT_A_FLAG: &str = "\0";

fn unmarked(text: &str) -> &str {
    text.strip_prefix(NOT_A_FLAG).unwrap_or(text)
}

pub(crate) fn name(text: &str) -> Result<LockName, String> {
    LockName::new(unmarked(text)).map_err(|error| error.to_string())
}

/// The most bytes of a key. `once/KEY` must fit into the limit for a lock's name.
const KEY: usize = 507;

pub(crate) fn key(text: &str) -> Result<LockName, String> {
    let text = unmarked(text);
    if text.len() > KEY {
        return Err(format!("the key has {} bytes; the limit is {KEY}", text.len()));
    }
    LockName::called("key", text).map_err(|error| error.to_string())
}

pub(crate) fn namespace(text: &str) -> Result<Namespace, String> {
    Namespace::new(text).map_err(|error| error.to_string())
}

pub(crate) fn owner(text: &str) -> Result<Owner, String> {
    if text.lines().count() > 1 {
        return Err("it has a line for each of several locks; give --owner the line of this one".to_owned());
    }
    text.parse().map_err(|error: fencepost::Error| error.to_string())
}

pub(crate) fn ttl(text: &str) -> Result<Ttl, String> {
    Ttl::new(span(text)?).map_err(|error| error.to_string())
}

pub(crate) fn period(text: &str) -> Result<Ttl, String> {
    Ttl::called("period", span(text)?).map_err(|error| error.to_string())
}

pub(crate) fn retention(text: &str) -> Result<Ttl, String> {
    Ttl::new(span(text)?).map_err(|_| "a result can be kept for 10 ms to 365 days".into())
}

pub(crate) fn span(text: &str) -> Result<Duration, String> {
    parse_span(text).ok_or_else(|| "a time span must be a number with a unit, such as 150ms, 30s, 1m30s or 2h".into())
}

/// A time as in `FENCEPOST_TICK`, in milliseconds since 1970.
pub(crate) fn tick(text: &str) -> Result<u64, String> {
    let since_1970 = humantime::parse_rfc3339(text).ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let unix_ms = since_1970.and_then(|span| span.as_millis().try_into().ok());
    unix_ms.ok_or_else(|| "a tick must be a time in UTC, such as 2027-01-04T02:00:00Z".into())
}

pub(crate) fn positive_span(text: &str) -> Result<Duration, String> {
    span(text).and_then(|span| if span.is_zero() { Err("it must be longer than zero".into()) } else { Ok(span) })
}

#[cfg(feature = "serve")]
pub(crate) fn address(text: &str) -> Result<std::net::SocketAddr, String> {
    text.parse().map_err(|_| "write an IP address and a port, such as 127.0.0.1:8081".into())
}

pub(crate) fn fence(text: &str) -> Result<Fence, String> {
    text.parse().ok().and_then(Fence::new).ok_or_else(|| "a fence must be a whole number from 1 to 2^63 - 1".into())
}

pub(crate) fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("a label must be written as KEY=VALUE")?;
    let fits = |part: &str, most: usize| part.len() <= most && !part.chars().any(char::is_control);
    if key.is_empty() || !fits(key, 64) || !fits(value, 256) {
        return Err(
            "a label's key must have 1 to 64 bytes and its value at most 256, without control characters".into()
        );
    }
    if key.starts_with("fencepost.") {
        return Err("keys that begin with `fencepost.` are reserved, so choose another key".into());
    }
    Ok((key.to_owned(), value.to_owned()))
}

/// Accepts a number without a unit too, since the flag's name, `--seconds`, gives the unit.
#[cfg(feature = "bench")]
pub(crate) fn total(text: &str) -> Result<Duration, String> {
    let total = text.parse().map_or_else(|_| positive_span(text), |seconds| Ok(Duration::from_secs(seconds)))?;
    let fits = (Duration::from_secs(1)..=Duration::from_secs(3600)).contains(&total);
    fits.then_some(total).ok_or_else(|| "it must be between 1s and 1h".into())
}
