//! TLS for the driver, and when the client goes without it.

use std::path::PathBuf;

use fencepost_core::{
    error::{Error, chain},
    tls::{self, Policy},
};
use tokio_postgres::error::SqlState;
use tokio_postgres_rustls::MakeRustlsConnect;

/// The certificates for TLS connections, as paths of PEM files. The client always verifies the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// The CA certificates to trust, or the server's own if it is self-signed. `None` trusts the system's CAs.
    pub ca: Option<PathBuf>,
    /// The client's certificate and private key, for servers that require one.
    pub client: Option<(PathBuf, PathBuf)>,
}

impl Tls {
    /// Returns a connector for `tokio_postgres::connect`, so that your own connections can use the same certificates.
    ///
    /// # Errors
    /// Fails if a file cannot be read or used, or if there is no CA to trust.
    pub fn make_connect(&self) -> Result<MakeRustlsConnect, Error> {
        self.policy().client().map(MakeRustlsConnect::new)
    }

    pub(crate) fn policy(&self) -> Policy {
        Policy::verified(self.ca.clone(), self.client.clone())
    }

    pub(crate) fn demanded_by(policy: &Policy) -> Option<Self> {
        let ca = policy.ca.clone().filter(|_| !policy.ca_is_default);
        (!policy.is_optional()).then(|| Self { ca, client: policy.identity.clone() })
    }
}

/// For `sslmode=prefer`: connects again without TLS if `first` may have failed because of it, as libpq does.
pub(crate) async fn or_plain<T>(
    first: tokio_postgres::Error,
    plain: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, tokio_postgres::Error> {
    let by_hba_rule =
        |error: &tokio_postgres::Error| error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION);
    let text = chain(&first);
    if !by_hba_rule(&first) && !["TLS handshake", "received fatal alert"].iter().any(|part| text.contains(part)) {
        return Err(first);
    }
    if !by_hba_rule(&first) {
        tls::warn_of_fallback("PostgreSQL", &text);
    }
    plain.await.map_err(|second| if by_hba_rule(&second) { first } else { second })
}
