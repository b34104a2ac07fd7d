//! Settings in the URLs of several stores: addresses, logins, time limits, and files that options name.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use super::{StoreUrl, parse_span};
use crate::{
    error::{Error, ErrorKind, Operation},
    files::{read_at_most, read_limited},
    invisible,
    secret::Secret,
};

/// A longer time limit counts as this one. Clients multiply limits, and servers take them as milliseconds in 31 bits.
pub const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// The default of [`idle_timeout`].
const IDLE_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// An error for an invalid URL: [`ErrorKind::InvalidInput`] while opening, with nothing applied.
pub fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidInput, Operation::Open, message).not_applied()
}

/// Reads a host of a URL: `HOST`, `HOST:PORT`, `[IPV6]` or `[IPV6]:PORT`.
///
/// # Errors
/// [`ErrorKind::InvalidInput`] for any other text.
pub fn host_and_port(text: &str, default_port: u16) -> Result<(String, u16), Error> {
    let (host, port) = split_port(text)?;
    match port.map_or(Ok(default_port), str::parse) {
        Ok(port) if !host.is_empty() && !host.contains(']') && port > 0 => Ok((host.to_owned(), port)),
        _ => Err(no_address()),
    }
}

/// Splits the same text without checking the parts, for a store whose URLs can name the host or the port elsewhere.
///
/// # Errors
/// [`ErrorKind::InvalidInput`] for an IPv6 address without its `]`, or with anything but a port after it.
pub fn split_port(text: &str) -> Result<(&str, Option<&str>), Error> {
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => {
            let (host, rest) =
                rest.split_once(']').ok_or_else(|| invalid("an IPv6 address in the URL has no closing `]`"))?;
            let port = rest.strip_prefix(':').or_else(|| rest.is_empty().then_some(""));
            (host, port.ok_or_else(no_address)?)
        }
        None => text.split_once(':').unwrap_or((text, "")),
    };
    Ok((host, Some(port).filter(|port| !port.is_empty())))
}

fn no_address() -> Error {
    invalid("a host in the URL is not written as HOST or HOST:PORT")
}

/// `HOST:PORT`, with brackets around an IPv6 address.
pub fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Removes the user and the password from the URL and returns them. The URL has them before the host, or in the options
/// `user`, `password` and `password_file`. A password from [`StoreUrl::with_password`] overrides the URL's own.
///
/// # Errors
/// [`ErrorKind::InvalidInput`] when the URL gives one of them twice, its hosts have different logins, the file has no
/// password, or the login has slipped into the path, which messages repeat.
pub fn credentials(url: &mut StoreUrl) -> Result<(Option<String>, Option<Secret>), Error> {
    let user = user(url)?;
    let in_options = secret(url, "password")?;
    if in_options.is_some() && url.password().is_some() {
        return Err(invalid("the URL gives the password twice"));
    }
    Ok((user, url.take_supplied_password().or(in_options).or_else(|| url.password().map(Secret::from))))
}

/// Removes the options `NAME` and `NAME_file`, and returns the secret. Its file is read now, and again at each login.
///
/// # Errors
/// As for [`secret_from`], and when the URL has both options.
pub fn secret(url: &mut StoreUrl, name: &'static str) -> Result<Option<Secret>, Error> {
    let path = match (url.take(name), url.take(&format!("{name}_file"))) {
        (Some(_), Some(_)) => return Err(invalid(format!("the URL gives the {name} twice"))),
        (text, None) => return Ok(text.map(Secret::from)),
        (None, Some(path)) => path,
    };
    let initial = secret_from(name, path.clone())?;
    Ok(Some(match lasting_path(Path::new(&path)) {
        Some(path) => Secret::reread(initial, move || secret_from(name, path.display().to_string())),
        None => initial.into(),
    }))
}

/// A path by which a file can be read again, also from another working directory. `None` for a pipe, and for a file
/// descriptor, whose number the program may use for something else later.
pub fn lasting_path(path: &Path) -> Option<PathBuf> {
    let is_descriptor = ["/dev/stdin", "/dev/fd", "/proc/self/fd"].iter().any(|start| path.starts_with(start));
    std::path::absolute(path).ok().filter(|path| path.is_file() && !is_descriptor)
}

fn user(url: &mut StoreUrl) -> Result<Option<String>, Error> {
    if url.hosts.is_empty() && url.path.rsplit_once('@').is_some_and(|(before, _)| before.contains(':')) {
        return Err(invalid("the URL has a login in the place of its path")
            .advise(format!("write two slashes before it: {}://USER:PASSWORD@HOST", url.scheme)));
    }
    if url.logins.iter().any(|login| *login != url.login) {
        return Err(invalid(format!("the hosts of a `{}:` URL cannot have different logins", url.scheme))
            .advise("write one login before the first host, with `,` as %2C and `@` as %40"));
    }
    exactly_one("user", url.user().map(str::to_owned), url.take("user"))
}

/// Removes a time limit from the URL and returns it, or `default` if the URL has none. It is never zero, and at most
/// [`MAX_TIMEOUT`].
///
/// # Errors
/// [`ErrorKind::InvalidInput`] if it is zero or not a time span.
pub fn limit(url: &mut StoreUrl, option: &str, default: Duration) -> Result<Duration, Error> {
    match url.take_span(option)? {
        Some(Duration::ZERO) => Err(invalid(format!("the URL option `{option}` must be longer than zero"))),
        limit => Ok(limit.unwrap_or(default).min(MAX_TIMEOUT)),
    }
}

/// Removes the option `idle_timeout` and returns after how long an idle client closes its connection; `None` keeps it.
///
/// Rails and postgres.js have the same option, where a bare number is in seconds and zero means never. No value of
/// another client may keep a URL from opening.
#[doc(hidden)]
pub fn idle_timeout(url: &mut StoreUrl) -> Option<Duration> {
    let Some(text) = url.take("idle_timeout") else { return Some(IDLE_TIMEOUT) };
    let span = parse_span(&text).or_else(|| parse_span(&format!("{text}s"))).unwrap_or_else(|| {
        tracing::warn!("the URL option `idle_timeout` is no time span such as 90s, so the client uses the default");
        IDLE_TIMEOUT
    });
    Some(span.min(MAX_TIMEOUT)).filter(|span| !span.is_zero())
}

/// Removes the option `fence` and returns whether fences come from the [clock](crate::fence::clock): `clock` or `none`,
/// which is the default.
///
/// # Errors
/// [`ErrorKind::InvalidInput`] for any other value.
pub fn fences_from_clock(url: &mut StoreUrl) -> Result<bool, Error> {
    clock_or("none", url)
}

/// Like [`fences_from_clock`], for a store that always issues fences: returns whether they follow the clock, or are a
/// mere `counter`, which is the default.
///
/// # Errors
/// [`ErrorKind::InvalidInput`] for any other value.
pub fn fences_follow_clock(url: &mut StoreUrl) -> Result<bool, Error> {
    clock_or("counter", url)
}

fn clock_or(default: &str, url: &mut StoreUrl) -> Result<bool, Error> {
    match url.take("fence").as_deref() {
        None => Ok(false),
        Some("clock") => Ok(true),
        Some(stated) if stated == default => Ok(false),
        Some(_) => Err(invalid(format!("the URL option `fence` must be `clock` or `{default}`"))),
    }
}

/// A setting that a URL can have in one of two places, but not in both.
///
/// # Errors
/// [`ErrorKind::InvalidInput`] when it is in both.
pub fn exactly_one(what: &str, a: Option<String>, b: Option<String>) -> Result<Option<String>, Error> {
    match (a, b) {
        (Some(_), Some(_)) => Err(invalid(format!("the URL gives the {what} twice"))),
        (a, b) => Ok(a.or(b)),
    }
}

/// Reads a file that an option names, without the byte order mark that editors on Windows begin it with.
///
/// # Errors
/// [`ErrorKind::InvalidInput`] when it cannot be read, or has more than 1 MiB. `ca` and `crl` may have 32 MiB.
pub fn read(option: &str, path: &Path) -> Result<Vec<u8>, Error> {
    let message = || format!("cannot read the `{option}` file {}", path.display());
    let bytes = if matches!(option, "ca" | "crl") { read_at_most(32, path) } else { read_limited(path) };
    bytes.map_err(|source| invalid(message()).caused_by(source))
}

/// Reads a secret from the file that the option `{what}_file` names, without line breaks at its end.
///
/// # Errors
/// [`ErrorKind::InvalidInput`] if the file cannot be read, is empty, or its secret has an invisible end. The message
/// never contains the secret.
pub fn secret_from(what: &str, path: String) -> Result<String, Error> {
    let text = String::from_utf8(read(&format!("{what}_file"), Path::new(&path))?);
    secret_in(what, &path, &text.map_err(|_| invalid(format!("the {what} file {path} is not UTF-8")))?)
}

fn secret_in(what: &str, path: &str, text: &str) -> Result<String, Error> {
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(invalid(format!("the {what} file {path} is empty"))),
        secret => match invisible::end_of(secret) {
            None => Ok(secret.to_owned()),
            Some(end) => Err(invalid(format!("the {what} file {path} {end}")).advise(format!(
                "remove this character; if the {what} really ends with it, write the {what} into the URL, percent-encoded"
            ))),
        },
    }
}

/// Removes the files of the client's certificate and key from the URL (`cert` and `key`) and returns them.
///
/// # Errors
/// [`ErrorKind::InvalidInput`] for one without the other.
pub fn client_certificate(url: &mut StoreUrl) -> Result<Option<(PathBuf, PathBuf)>, Error> {
    match (url.take("cert"), url.take("key")) {
        (Some(cert), Some(key)) => Ok(Some((cert.into(), key.into()))),
        (None, None) => Ok(None),
        _ => Err(invalid("the URL options `cert` and `key` must be given together")),
    }
}

/// Advice for a certificate that one side has refused. `None` for every other reason in `refusal`.
pub fn certificate_advice(refusal: &str) -> Option<&'static str> {
    let reasons = [
        (
            "CaUsedAsEndEntity",
            "the server's certificate is marked as that of a CA; name this very certificate with `ca`, or create it again \
             with `basicConstraints=CA:FALSE`; `tls_verify=none` encrypts without a check",
        ),
        (
            "UnknownIssuer",
            "name the server's certificate or its CA with `ca`; `tls_verify=none` encrypts without a check",
        ),
        ("certificate: Revoked", "the CA has revoked the server's certificate; give the server a new one"),
        ("UnknownRevocationStatus", "add the revocation list of each CA in the server's chain to the file `crl`"),
        ("revocation list expired", "fetch the CA's current revocation list"),
        (
            "UnsupportedCertVersion",
            "the server's certificate has version 1 of X.509; sign it again with an extension such as `subjectAltName`, \
             which makes it version 3, or name it with `ca`; `tls_verify=none` encrypts without a check",
        ),
        (
            "not valid for name",
            "write a name into the URL that the certificate has, or add this one to its `subjectAltName`; with a \
             private CA in `ca`, `tls_verify=ca` checks no name",
        ),
        ("CertificateExpired", "the client's certificate has expired; renew the file that `cert` names"),
        ("certificate expired", "renew the server's certificate, or correct this host's clock"),
    ];
    reasons.into_iter().find(|(reason, _)| refusal.contains(reason)).map(|(_, advice)| advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_read_as_it_is_written() {
        for (text, host, port) in
            [("h", "h", 5), ("h:", "h", 5), ("h:7", "h", 7), ("[::1]", "::1", 5), ("[::1]:7", "::1", 7)]
        {
            assert_eq!(host_and_port(text, 5).unwrap(), (host.to_owned(), port), "{text}");
            assert_eq!(host_and_port(&address(host, port), 5).unwrap(), (host.to_owned(), port), "{text}");
        }
        for bad in ["", ":7", "h:x", "h:0", "h:65536", "h]", "::1", "[::1", "[::1]7", "[]:7"] {
            assert_eq!(host_and_port(bad, 5).unwrap_err().kind(), ErrorKind::InvalidInput, "{bad}");
        }
    }

    #[test]
    fn every_idle_timeout_of_other_clients_is_taken() {
        for (value, seconds) in [("90s", Some(90)), ("20", Some(20)), ("0", None), ("nil", Some(300))] {
            let mut url = StoreUrl::parse(&format!("postgres://h?idle_timeout={value}")).unwrap();
            assert_eq!(idle_timeout(&mut url), seconds.map(Duration::from_secs), "{value}");
        }
    }

    #[test]
    fn a_password_file_may_end_with_line_breaks_and_with_nothing_else_that_nobody_sees() {
        assert_eq!(secret_in("password", "/p", "hunter2\r\n").unwrap(), "hunter2");
        let from_windows = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&from_windows, "\u{feff}hunter2\r\n").unwrap();
        assert_eq!(secret_from("password", from_windows.path().display().to_string()).unwrap(), "hunter2");
        for (text, expected) in [("hunter2 \n", "ends with a space"), ("hunter2\t", "ends with a tab")] {
            let error = secret_in("password", "/p", text).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
    }
}
