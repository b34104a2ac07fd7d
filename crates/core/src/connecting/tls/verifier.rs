//! Checks a server's certificate as a [`Policy`] says.
//!
//! rustls verifies the chain and the host name. Databases often have home-made certificates that fail this check, so
//! the verifier makes two exceptions:
//!
//! - A *pinned* certificate, which is itself in the file `ca`, needs no chain.
//! - If a CA from that file has signed the certificate, the host's name can be its common name, or the policy can waive
//!   the name (see [`Trust::excuses_wrong_name`]).
//!
//! Revocation lists turn off the first exception.

use std::sync::{Arc, Once, OnceLock};

use rustls::{
    CertificateError, DigitallySignedStruct,
    Error::InvalidCertificate,
    RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use x509_cert::{
    Certificate, TbsCertificate,
    der::{
        Decode, Encode,
        oid::db::{rfc4519::CN, rfc5280::ID_CE_SUBJECT_ALT_NAME},
    },
};

use super::{Policy, Verify, authorities, provider, revocation_lists, trusted};
use crate::{error::Error, url::settings::invalid};

#[derive(Debug)]
pub(super) struct Verifier {
    /// `None` accepts every certificate.
    trust: Option<Trust>,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
struct Trust {
    chains: Arc<WebPkiServerVerifier>,
    /// The certificates in the file `ca`. A server can show one of these itself.
    pinned: Vec<CertificateDer<'static>>,
    /// The system's CAs, read when they are first needed. They only serve to recognise a public CA in the file `ca`.
    system: OnceLock<Option<Arc<WebPkiServerVerifier>>>,
    policy: Policy,
    name_warning: Once,
}

impl Verifier {
    pub(super) fn new(policy: &Policy) -> Result<Self, Error> {
        let trust = (policy.verify != Verify::None).then(|| Trust::new(policy)).transpose()?;
        Ok(Self { trust, algorithms: provider()?.signature_verification_algorithms })
    }
}

impl Trust {
    fn new(policy: &Policy) -> Result<Self, Error> {
        let ca = policy.ca.as_deref();
        // Only a chain can be checked against a revocation list, so a pin must not be a way around it.
        let pinned = if ca.is_some() && policy.crls.is_empty() { trusted(ca)? } else { Vec::new() };
        let chains = chains(authorities(ca)?, revocation_lists(&policy.crls)?)?;
        Ok(Self { chains, pinned, system: OnceLock::new(), policy: policy.clone(), name_warning: Once::new() })
    }

    fn check(
        &self,
        server: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        if self.pinned.contains(server) {
            return self.check_pinned(server, name, now);
        }

        let verify = |chains: &WebPkiServerVerifier| chains.verify_server_cert(server, intermediates, name, &[], now);
        let Err(error) = verify(&self.chains) else { return Ok(()) };

        if is_wrong_name(&error) && self.policy.ca.is_some() {
            let is_signed_by_system =
                || matches!(self.system_chains().map(verify), Some(Err(error)) if is_wrong_name(&error));
            if self.excuses_wrong_name(&parse(server)?, name, is_signed_by_system) {
                return Ok(());
            }
        }

        Err(error)
    }

    fn system_chains(&self) -> Option<&WebPkiServerVerifier> {
        self.system.get_or_init(|| chains(authorities(None).ok()?, Vec::new()).ok()).as_deref()
    }

    /// Whether to accept a certificate with a sound chain in which rustls has not found the host's name. Either its
    /// common name must match, or the policy must waive the name and the certificate must not look like a public CA's.
    fn excuses_wrong_name(
        &self,
        certificate: &TbsCertificate,
        name: &ServerName<'_>,
        is_signed_by_system: impl Fn() -> bool,
    ) -> bool {
        if is_common_name(certificate, name) {
            return true;
        }
        // The file `ca` can be a copy of a public CA, from which anybody can get a certificate for some other name.
        let is_from_public_ca = || has_alternative_names(certificate) && is_signed_by_system();
        if self.policy.checks_name() || is_from_public_ca() {
            return false;
        }
        if self.policy.warns_of_name {
            self.name_warning.call_once(|| warn_of_name(name));
        }
        true
    }

    fn check_pinned(
        &self,
        server: &CertificateDer<'_>,
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let certificate = parse(server)?;
        let not_before = UnixTime::since_unix_epoch(certificate.validity.not_before.to_unix_duration());
        let not_after = UnixTime::since_unix_epoch(certificate.validity.not_after.to_unix_duration());
        if now < not_before {
            return Err(CertificateError::NotValidYetContext { time: now, not_before }.into());
        }

        if now > not_after {
            return Err(CertificateError::ExpiredContext { time: now, not_after }.into());
        }
        if self.policy.checks_name() && has_alternative_names(&certificate) {
            verify_server_name(&ParsedCertificate::try_from(server)?, name)?;
        }
        Ok(())
    }
}

/// rustls looks at the name last, so the chain is sound then.
fn is_wrong_name(error: &rustls::Error) -> bool {
    use CertificateError::{NotValidForName, NotValidForNameContext};
    matches!(error, InvalidCertificate(NotValidForName | NotValidForNameContext { .. }))
}

fn warn_of_name(name: &ServerName<'_>) {
    tracing::warn!(
        target: "fencepost",
        "the server's certificate is not for {}, and `verify-ca` accepts it, so every owner of a certificate from this \
         CA can pose as the server; connect with `sslmode=verify-full` to a name in the certificate, or add \
         `tls_verify=ca` if that is intended",
        name.to_str()
    );
}

fn chains(
    authorities: RootCertStore,
    lists: Vec<CertificateRevocationListDer<'static>>,
) -> Result<Arc<WebPkiServerVerifier>, Error> {
    let builder = WebPkiServerVerifier::builder_with_provider(authorities.into(), provider()?);
    builder.with_crls(lists).enforce_revocation_expiration().build().map_err(|source| {
        invalid("the CAs or their revocation lists cannot be used")
            .advise("a list must have version 2: set `crlnumber` in the configuration of `openssl ca`")
            .caused_by(source)
    })
}

pub(super) fn parse(certificate: &CertificateDer<'_>) -> Result<TbsCertificate, CertificateError> {
    Certificate::from_der(certificate).map(|parsed| parsed.tbs_certificate).map_err(|_| CertificateError::BadEncoding)
}

fn has_alternative_names(certificate: &TbsCertificate) -> bool {
    certificate.extensions.iter().flatten().any(|extension| extension.extn_id == ID_CE_SUBJECT_ALT_NAME)
}

/// As in libpq and MySQL, the common name counts in a certificate that has no other names.
fn is_common_name(certificate: &TbsCertificate, name: &ServerName<'_>) -> bool {
    let common = certificate.subject.0.iter().flat_map(|part| part.0.iter()).find(|attribute| attribute.oid == CN);
    !has_alternative_names(certificate)
        && common.is_some_and(|common| common.value.value().eq_ignore_ascii_case(name.to_str().as_bytes()))
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        server: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(trust) = &self.trust {
            trust.check(server, intermediates, name, now)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        server: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, server, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        server: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if ParsedCertificate::try_from(server).is_ok() {
            return crypto::verify_tls13_signature(message, server, signed, &self.algorithms);
        }
        // rustls reads no certificate of version 1, which is what `openssl x509 -req` made by default before 3.2.
        let key = parse(server)?.subject_public_key_info.to_der().map_err(|_| CertificateError::BadEncoding)?;
        crypto::verify_tls13_signature_with_raw_key(message, &key.into(), signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
