//! TLS: how the client checks the server's certificate.

use std::{path::PathBuf, sync::Arc};

use fencepost_core::{error::Error, files::Files, tls, url::settings::invalid};
use rustls::{
    CertificateError, DigitallySignedStruct, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use tokio_postgres_rustls::MakeRustlsConnect;

/// The files of a TLS connection, in PEM. Without `ca` the certificates that the system trusts are used.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// The certificates of the authorities to trust, or the server's own, as one that it signed itself.
    pub ca: Option<PathBuf>,
    /// The client's certificate and its key, where the server demands one.
    pub client: Option<(PathBuf, PathBuf)>,
}

impl Tls {
    /// Makes connections with these files by the crate `tokio-postgres`, for your own use.
    ///
    /// # Errors
    /// When a file cannot be read or used, or there is no authority to trust.
    pub fn make_connect(&self) -> Result<MakeRustlsConnect, Error> {
        let authorities = tls::authorities(self.ca.as_deref())?;
        let known = if self.ca.is_some() { tls::trusted(self.ca.as_deref())? } else { Vec::new() };
        let mut config = tls::client(authorities.clone(), self.client.as_ref())?;
        let by_authority =
            WebPkiServerVerifier::builder_with_provider(authorities.into(), config.crypto_provider().clone());
        let by_authority = by_authority.build().map_err(|source| invalid("TLS cannot be set up").caused_by(source))?;
        config.dangerous().set_certificate_verifier(Arc::new(Verifier { by_authority, known }));
        Ok(MakeRustlsConnect::new(config))
    }

    /// The same for the files as they are at each new connection.
    pub(crate) fn followed(self) -> Result<Files<MakeRustlsConnect>, Error> {
        tls::follow(self.ca.clone(), self.client.clone(), move || self.make_connect())
    }
}

/// Checks a server's certificate in the usual way, and also trusts a certificate that is in `ca` itself.
#[derive(Debug)]
struct Verifier {
    by_authority: Arc<WebPkiServerVerifier>,
    known: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        server: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        use CertificateError::{Expired, ExpiredContext, NotValidForNameContext, NotValidYet, NotValidYetContext};
        use rustls::Error::InvalidCertificate;
        let answer = self.by_authority.verify_server_cert(server, others, name, ocsp, now);
        match answer {
            // The usual check looks at the times first. So they are right if it refused the certificate for another
            // reason.
            Err(InvalidCertificate(Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. })) => {
                answer
            }
            Err(_) if self.known.contains(server) => {
                match verify_server_name(&ParsedCertificate::try_from(server)?, name) {
                    // The certificate of PostgreSQL's manual has its name only in the old place. `ca` names it, so it
                    // is trusted.
                    Err(InvalidCertificate(NotValidForNameContext { presented, .. })) if presented.is_empty() => {
                        Ok(ServerCertVerified::assertion())
                    }
                    checked => checked.map(|()| ServerCertVerified::assertion()),
                }
            }
            answer => answer,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        server: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.by_authority.verify_tls12_signature(message, server, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        server: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.by_authority.verify_tls13_signature(message, server, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.by_authority.supported_verify_schemes()
    }
}
