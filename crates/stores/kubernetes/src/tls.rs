//! TLS as a kubeconfig describes it.

use std::{path::PathBuf, sync::Arc};

use base64::{Engine, prelude::BASE64_STANDARD};
use fencepost_core::{
    error::Error,
    files::{Files, read_limited},
    tls::{self, Policy, Verify},
};
use rustls::{
    ClientConfig, RootCertStore,
    client::ResolvesClientCert,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};

use crate::{
    failure,
    kubeconfig::{Access, Cluster, Text, User},
};

/// The client follows the files, since CAs and certificates rotate.
pub(crate) fn follow(access: Access) -> Result<Files<ClientConfig>, Error> {
    let files = [&access.cluster.certificate_authority, &access.user.client_certificate, &access.user.client_key];
    let paths = files.into_iter().filter_map(Text::get).map(PathBuf::from).collect();
    Files::read(paths, move || {
        let mut config = trusting(&access.cluster)?;
        if let Some(identity) = identity(&access.user, config.crypto_provider())? {
            config.client_auth_cert_resolver = identity;
        }
        Ok(config)
    })
}

pub(crate) fn verifies_server(cluster: &Cluster) -> bool {
    cluster.insecure_skip_tls_verify != Some(true) && cluster.server.0.starts_with("https:")
}

/// The cluster's CAs in PEM.
pub(crate) fn ca_pem(cluster: &Cluster) -> Result<Option<Vec<u8>>, Error> {
    pem("certificate-authority", &cluster.certificate_authority_data, &cluster.certificate_authority)
}

fn trusting(cluster: &Cluster) -> Result<ClientConfig, Error> {
    if !verifies_server(cluster) {
        let mut policy = Policy::default();
        policy.verify = Verify::None;
        return policy.client();
    }
    let mut authorities = RootCertStore::empty();
    authorities.add_parsable_certificates(match ca_pem(cluster)? {
        Some(pem) => certificates("certificate-authority", &pem)?,
        None => tls::trusted(None).unwrap_or_default(),
    });
    if authorities.is_empty() {
        return Err(failure::misconfigured("the client has no CA to check the API server with")
            .advise("name a valid one with `certificate-authority` in the kubeconfig"));
    }
    tls::client(authorities, None)
}

fn identity(user: &User, provider: &CryptoProvider) -> Result<Option<Arc<dyn ResolvesClientCert>>, Error> {
    let Some(chain) = pem("client-certificate", &user.client_certificate_data, &user.client_certificate)? else {
        return Ok(None);
    };
    let chain = certificates("client-certificate", &chain)?;
    let key = pem("client-key", &user.client_key_data, &user.client_key)?.unwrap_or_default();
    let key = PrivateKeyDer::from_pem_slice(&key)
        .map_err(|_| failure::field("client-key", "has no PEM key without a passphrase"))?;
    tls::identity(chain, key, provider).map(Some).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => failure::field("client-key", "does not belong to `client-certificate`"),
        rustls::Error::InvalidCertificate(_) => failure::field("client-certificate", "is damaged"),
        _ => failure::field("client-key", "is of an unsupported kind, such as P-521")
            .advise("issue a certificate for a key of RSA with 2,048 to 4,096 bits, P-256, P-384 or Ed25519"),
    })
}

/// The content of the field `NAME-data`, or else of the file that the field `NAME` names.
fn pem(name: &str, data: &Text, file: &Text) -> Result<Option<Vec<u8>>, Error> {
    let decode = |data: &str| {
        let decoded = BASE64_STANDARD.decode(data.split_whitespace().collect::<String>());
        decoded.map_err(|_| failure::field(&format!("{name}-data"), "is not Base64"))
    };
    let read = |path: &str| {
        // The field may have the key itself in place of its path.
        let place = if name == "client-key" { "its file" } else { path.lines().next().unwrap_or_default() };
        read_limited(path.as_ref())
            .map_err(|error| failure::field(name, &format!("cannot be read from {place}: {error}")))
    };
    data.get().map(decode).or_else(|| file.get().map(read)).transpose()
}

fn certificates(name: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    let found = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>().ok();
    found.filter(|found| !found.is_empty()).ok_or_else(|| failure::field(name, "has no PEM certificate"))
}
