//! Where the server is and how to talk to it.

use std::time::Duration;

use fencepost_core::{
    error::Error,
    secret::Secret,
    tls::{OPTIONS, Policy},
    url::{
        StoreUrl,
        settings::{address, host_and_port, invalid, limit, secret},
    },
};

const DEFAULT_PORT: u16 = 4512;
const TLS_PORT: u16 = 443;

/// The settings in a URL.
#[derive(Clone, Debug)]
pub struct DenoKvConfig {
    /// The address of the metadata exchange, which returns the database's address.
    pub(crate) http_url: String,
    pub(crate) token: Option<Secret>,
    pub(crate) tls: Option<Policy>,
    /// How long one request may take, including the time to connect.
    pub timeout: Duration,
}

impl DenoKvConfig {
    /// Reads `denokv://HOST[:PORT][/PATH]?token_file=FILE`, or a `denokvs:` URL for TLS.
    pub fn from_url(mut url: StoreUrl) -> Result<Self, Error> {
        let has_tls = url.scheme() == "denokvs";
        let [host] = url.hosts() else {
            return Err(invalid("a Deno KV URL names one server").advise("write denokv://HOST:PORT?token_file=FILE"));
        };
        let (host, port) = host_and_port(host, if has_tls { TLS_PORT } else { DEFAULT_PORT })?;
        if url.user().or(url.password()).is_some() {
            return Err(invalid("Deno KV has no users").advise("name a file with the access token: `?token_file=FILE`"));
        }

        let token = url.take_supplied_password().or(secret(&mut url, "token")?);
        let scheme = if has_tls { "https" } else { "http" };
        let http_url = format!("{scheme}://{}{}", address(&host, port), url.path().trim_end_matches('/'));
        let timeout = limit(&mut url, "timeout", Duration::from_secs(4))?;
        let tls = has_tls.then(|| Policy::from_url(&mut url)).transpose()?;
        url.finish(&format!("token, token_file, timeout (and for `denokvs` URLs {OPTIONS})"))?;
        if token.as_ref().is_none_or(|token| token.initial().as_deref() == Some("")) {
            return Err(invalid("the URL has no access token").advise("name a file with it: `?token_file=FILE`"));
        }
        Ok(Self { http_url, token, tls, timeout })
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
            (&*config.http_url, &*config.token.as_ref().unwrap().initial().unwrap(), config.timeout.as_millis()),
            ("http://h:4512", "hunter2", 150)
        );
        let hosted = parsed("denokvs://h/databases/1/connect?token=hunter2").unwrap();
        assert_eq!(hosted.http_url, "https://h:443/databases/1/connect");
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
