//! Where the server is and how to talk to it.

use std::{fmt, path::PathBuf, time::Duration};

use fencepost_core::{
    error::Error,
    tls,
    url::{
        StoreUrl,
        settings::{address, exactly_one, host_and_port, invalid, limit, secret_from},
    },
};
use rustls::{ClientConfig, RootCertStore};

const DEFAULT_PORT: u16 = 4512;
const TLS_PORT: u16 = 443;

/// How to reach a server of Deno KV. `Debug` shows no secret.
#[derive(Clone, PartialEq, Eq)]
pub struct DenoKvConfig {
    /// The server, as `HOST:PORT`.
    pub address: String,
    /// The path of the database on the server; empty for `denokv`.
    pub path: String,
    /// The access token.
    pub token: String,
    /// TLS; `None` for plain connections.
    pub tls: Option<Tls>,
    /// The limit for the answer to one request, connecting included.
    pub timeout: Duration,
}

/// How the client checks the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// The certificates of the authorities to trust, in PEM; without them, those that the system trusts.
    pub ca: Option<PathBuf>,
}

impl DenoKvConfig {
    /// Plain connections, with a limit of 3 s for an answer.
    pub fn new(address: impl Into<String>, token: impl Into<String>) -> Self {
        let (address, token) = (address.into(), token.into());
        Self { address, path: String::new(), token, tls: None, timeout: Duration::from_secs(3) }
    }

    /// Reads `denokv://HOST[:PORT][/PATH]?token_file=FILE`, or the same with `denokvs:` for TLS. Options: see
    /// `docs/stores/denokv.md`.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`](fencepost_core::error::ErrorKind::InvalidInput) for what cannot be read or is not known.
    pub fn from_url(mut url: StoreUrl) -> Result<Self, Error> {
        let has_tls = url.scheme() == "denokvs";
        let [host] = url.hosts() else {
            return Err(invalid("a Deno KV URL names one server").advise("write denokv://HOST:PORT?token_file=FILE"));
        };
        let (host, port) = host_and_port(host, if has_tls { TLS_PORT } else { DEFAULT_PORT })?;
        if url.user().or(url.password()).is_some() {
            return Err(invalid("Deno KV has no users").advise("name a file with the access token: `?token_file=FILE`"));
        }
        let from_file = url.take("token_file").map(|file| secret_from("token", file)).transpose()?;
        let token = exactly_one("access token", url.take("token"), from_file)?;
        let mut config = Self::new(address(&host, port), token.unwrap_or_default());
        config.path = url.path().trim_end_matches('/').to_owned();
        config.timeout = limit(&mut url, "timeout", config.timeout)?;
        config.tls = has_tls.then(|| Tls { ca: url.take("ca").map(PathBuf::from) });
        let with_tls = if has_tls { ", ca" } else { " (and for `denokvs` URLs ca)" };
        url.finish(&format!("token, token_file, timeout{with_tls}"))?;
        if config.token.is_empty() {
            return Err(invalid("the URL has no access token").advise("name a file with it: `?token_file=FILE`"));
        }
        Ok(config)
    }

    /// Where the client learns where the database is.
    pub(crate) fn http_url(&self) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}{}", self.address, self.path)
    }
}

impl Tls {
    /// Without TLS, no authority is trusted: the server cannot send the client to an encrypted address.
    pub(crate) fn client(files: Option<&Self>) -> Result<ClientConfig, Error> {
        let authorities = files.map(|files| tls::authorities(files.ca.as_deref())).transpose()?;
        tls::client(authorities.unwrap_or_else(RootCertStore::empty), None)
    }
}

impl fmt::Debug for DenoKvConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DenoKvConfig")
            .field("address", &self.address)
            .field("path", &self.path)
            .field("tls", &self.tls)
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(url: &str) -> Result<DenoKvConfig, Error> {
        DenoKvConfig::from_url(StoreUrl::parse(url).unwrap())
    }

    #[test]
    fn a_url_names_the_server_and_the_token() {
        let config = parsed("denokv://h?token=hunter2&timeout=150ms").unwrap();
        assert_eq!(
            (&*config.http_url(), &*config.token, config.timeout.as_millis()),
            ("http://h:4512", "hunter2", 150)
        );
        let hosted = parsed("denokvs://h/databases/1/connect?token=hunter2").unwrap();
        assert_eq!(hosted.http_url(), "https://h:443/databases/1/connect");
        assert!(!format!("{config:?}").contains("hunter2"));
    }

    #[test]
    fn what_is_not_known_is_refused_without_repeating_a_secret() {
        for bad in [
            "denokv://h",
            "denokv:?token=hunter2",
            "denokv://h,i?token=hunter2",
            "denokv://:hunter2@h",
            "denokv://h?token=a&hunter2",
            "denokv://h?token:hunter2",
            "denokv://h?token=hunter2&token_file=/nowhere",
            "denokv://h?token=hunter2&ca=/x",
            "denokv://h?token=hunter2&x=1",
        ] {
            let error = parsed(bad).unwrap_err().to_string();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}
