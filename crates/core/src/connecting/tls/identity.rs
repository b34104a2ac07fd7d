//! The certificate with which a client logs in.

use std::sync::Arc;

use rustls::{
    CertificateError, InconsistentKeys,
    client::ResolvesClientCert,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer},
    sign::{CertifiedKey, SingleCertAndKey},
};
use x509_cert::der::Encode;

use super::verifier::parse;

/// A client's certificate chain and key, for `with_client_cert_resolver` or `ClientConfig::client_auth_cert_resolver`.
///
/// Unlike `with_client_auth_cert`, it accepts X.509 version 1, which `openssl x509 -req` made by default before 3.2.
/// Only the server judges this certificate.
///
/// # Errors
/// When the chain is empty or damaged, or the key is unsupported or belongs to another certificate.
pub fn identity(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<Arc<dyn ResolvesClientCert>, rustls::Error> {
    let pair = CertifiedKey::new(chain, provider.key_provider.load_private_key(key)?);
    match pair.keys_match() {
        Ok(()) | Err(rustls::Error::InconsistentKeys(InconsistentKeys::Unknown)) => {}
        Err(rustls::Error::InvalidCertificate(_)) => compare_keys(&pair)?,
        Err(error) => return Err(error),
    }
    Ok(Arc::new(SingleCertAndKey::from(pair)))
}

/// Checks that the key belongs to a certificate that rustls cannot read. While the two files are being replaced, the
/// client could otherwise pair the new certificate with the old key.
fn compare_keys(pair: &CertifiedKey) -> Result<(), rustls::Error> {
    let certified = parse(pair.end_entity_cert()?)?.subject_public_key_info;
    let certified = certified.to_der().map_err(|_| CertificateError::BadEncoding)?;
    match pair.key.public_key() {
        Some(own) if *own != *certified => Err(InconsistentKeys::KeyMismatch.into()),
        _ => Ok(()),
    }
}
