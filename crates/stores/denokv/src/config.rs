//! Where the server is and how to talk to it.

use std::{fmt, path::PathBuf, time::Duration};

use fencepost_core::{
    error::Error,
    secret::Secret,
    secured::Secured,
    tls::{OPTIONS, Policy},
    url::{
        StoreUrl,
        settings::{address, host_and_port, invalid, limit, secret},
    },
};

const DEFAULT_PORT: u16 = 4512;
const TLS_PORT: u16 = 443;

/// The settings for a Deno KV server, which you pass to [`DenoKvStore::open`](crate::DenoKvStore::open) to configure
/// the store in code rather than by URL. Its `Debug` output leaves out secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct DenoKvConfig {
    /// The server, as `HOST:PORT`.
    pub address: String,
    /// The URL path of the database on the server. Leave it empty for the self-hosted `denokv` server.
    pub path: String,
    /// The access token.
    pub token: String,
    /// The TLS settings, or `None` to connect without encryption.
    pub tls: Option<Tls>,
    /// How long one request may take, including the time to connect.
    pub timeout: Duration,
}

/// The settings for TLS connections. The client always verifies the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// A PEM file with the CA certificates to trust, or `None` to trust the system's.
    pub ca: Option<PathBuf>,
}

/// A configuration with a password that can rotate, and all settings of TLS.
pub(crate) type SecuredConfig = Secured<DenoKvConfig>;

impl DenoKvConfig {
    /// Creates settings for the server at `address`, which is `HOST:PORT`, without TLS and with a timeout of 4 s.
    pub fn new(address: impl Into<String>, token: impl Into<String>) -> Self {
        let address = address.into();
        let token = token.into();
        Self { address, path: String::new(), token, tls: None, timeout: Duration::from_secs(4) }
    }

    /// Reads the settings from `denokv://HOST[:PORT][/PATH]?token_file=FILE`, or from a `denokvs:` URL for TLS.
    ///
    /// `docs/stores/denokv.md` lists the options. A config holds a fixed token and always verifies TLS, so open the
    /// store by its URL if you need a token file that rotates, or `tls_verify`.
    ///
    /// # Errors
    /// Fails with [`InvalidInput`](fencepost_core::error::ErrorKind::InvalidInput) if the URL is malformed, or has an
    /// unknown option or one that a config cannot hold, such as `crl`. It also fails without a token.
    pub fn from_url(url: StoreUrl) -> Result<Self, Error> {
        Self::read(url)?.into_config()
    }

    pub(crate) fn secured(&self) -> SecuredConfig {
        let tls = self.tls.clone().map(|tls| Policy::verified(tls.ca, None));
        Secured::new(self.clone(), Some(self.token.clone().into()), tls)
    }

    pub(crate) fn read(mut url: StoreUrl) -> Result<SecuredConfig, Error> {
        let has_tls = url.scheme() == "denokvs";
        let [host] = url.hosts() else {
            return Err(invalid("a Deno KV URL names one server").advise("write denokv://HOST:PORT?token_file=FILE"));
        };
        let (host, port) = host_and_port(host, if has_tls { TLS_PORT } else { DEFAULT_PORT })?;
        if url.user().or(url.password()).is_some() {
            return Err(invalid("Deno KV has no users").advise("name a file with the access token: `?token_file=FILE`"));
        }

        let token = url.take_supplied_password().or(secret(&mut url, "token")?);
        let mut config = Self::new(address(&host, port), token.as_ref().and_then(Secret::initial).unwrap_or_default());
        config.path = url.path().trim_end_matches('/').to_owned();
        config.timeout = limit(&mut url, "timeout", config.timeout)?;

        let tls = has_tls.then(|| Policy::from_url(&mut url)).transpose()?;
        config.tls = tls.clone().map(|tls| Tls { ca: tls.ca });
        url.finish(&format!("token, token_file, timeout (and for `denokvs` URLs {OPTIONS})"))?;
        if token.as_ref().is_none_or(|token| token.initial().as_deref() == Some("")) {
            return Err(invalid("the URL has no access token").advise("name a file with it: `?token_file=FILE`"));
        }
        Ok(Secured::new(config, token, tls))
    }

    /// The URL of the metadata exchange, which returns the database's address.
    pub(crate) fn http_url(&self) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}{}", self.address, self.path)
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
