//! TLS for all stores: a [`Policy`] from the URL, and a client from the files that it names.

mod diagnosed;
mod identity;
mod policy;
mod provider;
mod stream;
mod verifier;

use std::{
    cmp::Reverse,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, pem::PemObject},
};
use x509_cert::{crl::CertificateList, der::Decode};

#[cfg(debug_assertions)]
#[doc(hidden)]
pub use self::provider::HIDES_PROVIDERS;
use self::verifier::Verifier;
pub use self::{
    diagnosed::diagnosed,
    identity::identity,
    policy::{OPTIONS, Policy, SslMode, Verify},
    provider::provider,
    stream::{dial, handshake},
};
use crate::{
    error::Error,
    files::Files,
    url::settings::{invalid, read},
};

impl Policy {
    /// A client with the files as they are now.
    ///
    /// # Errors
    /// When a file cannot be read or used, there is no CA to trust, or the program has no [`provider`].
    pub fn client(&self) -> Result<ClientConfig, Error> {
        if self.is_optional() {
            // This URL doesn't mention TLS, so its author may want none.
            let advice =
                || format!("{}; to connect without encryption, add `sslmode=disable` to the URL", provider::ENABLE_ONE);
            provider().map_err(|error| error.advise(advice()))?;
        }
        let mut config = client(RootCertStore::empty(), self.identity.as_ref())?;
        config.dangerous().set_certificate_verifier(Arc::new(Verifier::new(self)?));
        Ok(config)
    }

    /// A client that is made again when one of its files has changed.
    ///
    /// # Errors
    /// As for [`client`](Self::client).
    pub fn follow(&self) -> Result<Files<ClientConfig>, Error> {
        let policy = self.clone();
        Files::read(self.paths(), move || policy.client())
    }

    /// The files and directories that a client depends on.
    pub fn paths(&self) -> Vec<PathBuf> {
        let identity = self.identity.iter().flat_map(|(cert, key)| [cert, key]);
        let named = self.ca.iter().chain(identity).chain(&self.crls).cloned();
        named.chain(self.crls.iter().flat_map(|path| list_files(path))).collect()
    }
}

/// A client that trusts `authorities`, and shows the certificate with its key if the server asks for one.
///
/// # Errors
/// When a file cannot be read, the key does not fit the certificate, or the program has no [`provider`].
pub fn client(authorities: RootCertStore, identity: Option<&(PathBuf, PathBuf)>) -> Result<ClientConfig, Error> {
    let provider = provider()?;
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|source| invalid("TLS cannot be set up").caused_by(source))?
        .with_root_certificates(authorities);
    let Some((cert, key)) = identity else { return Ok(builder.with_no_client_auth()) };
    let chain = certificates("cert", cert)?;
    // The parser's error is left out, because it can quote a line of the key.
    let key = PrivateKeyDer::from_pem_slice(&read("key", key)?)
        .map_err(|_| unusable("key", key, "contains no PEM key without a passphrase"))?;
    let identity = self::identity(chain, key, &provider).map_err(|source| {
        invalid("the certificate and key from `cert` and `key` cannot be used")
            .advise("name a certificate and the key that belongs to it: RSA, P-256, P-384 or Ed25519")
            .caused_by(source)
    })?;
    Ok(builder.with_client_cert_resolver(identity))
}

/// The CAs in the file `ca`, or else those that the system trusts.
///
/// # Errors
/// As for [`trusted`], and when a certificate in `ca` is not valid.
pub fn authorities(ca: Option<&Path>) -> Result<RootCertStore, Error> {
    let mut authorities = RootCertStore::empty();
    let (_, not_valid) = authorities.add_parsable_certificates(trusted(ca)?);
    match ca {
        Some(ca) if not_valid > 0 => Err(unusable("ca", ca, "contains a certificate that is not valid")),
        _ => Ok(authorities),
    }
}

/// The certificates in the file `ca`, or else those that the system trusts.
///
/// # Errors
/// When the file cannot be read or is damaged, or there is no certificate.
pub fn trusted(ca: Option<&Path>) -> Result<Vec<CertificateDer<'static>>, Error> {
    if let Some(ca) = ca {
        return certificates("ca", ca);
    }
    let system = rustls_native_certs::load_native_certs();
    if !system.certs.is_empty() {
        return Ok(system.certs);
    }
    let error = invalid("the client has no CA to check the server with").advise(
        "name the server's CA with `ca`, install the package ca-certificates, or correct SSL_CERT_FILE and \
         SSL_CERT_DIR; `tls_verify=none` encrypts without a check",
    );
    Err(match system.errors.into_iter().next() {
        Some(source) => error.caused_by(source),
        None => error,
    })
}

/// Logs that a client with `sslmode=prefer` goes on in plain text, although the server offers TLS.
pub fn warn_of_fallback(store: &str, cause: &str) {
    tracing::warn!(
        "TLS to {store} failed, so this connection is not encrypted: {cause}; write `sslmode=verify-full` to demand \
         TLS, or `sslmode=disable` to go without"
    );
}

fn certificates(option: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    match CertificateDer::pem_slice_iter(&read(option, path)?).collect::<Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => Err(unusable(option, path, "contains no PEM certificate")),
        Ok(found) => Ok(found),
        // The parser's error is left out, because it can quote the file, which may also contain the key.
        Err(_) => Err(unusable(option, path, "is damaged")),
    }
}

fn revocation_lists(paths: &[PathBuf]) -> Result<Vec<CertificateRevocationListDer<'static>>, Error> {
    let mut lists = Vec::new();
    for path in paths {
        let before = lists.len();
        for file in list_files(path) {
            for list in CertificateRevocationListDer::pem_slice_iter(&read("crl", &file)?) {
                lists.push(list.map_err(|_| unusable("crl", &file, "is damaged"))?);
            }
        }
        if lists.len() == before {
            return Err(unusable("crl", path, "contains no revocation list in PEM"));
        }
    }
    // rustls consults only the first list of each CA, so the newest must come first.
    lists.sort_by_cached_key(|list| {
        Reverse(CertificateList::from_der(list).ok().map(|list| list.tbs_cert_list.this_update.to_unix_duration()))
    });
    Ok(lists)
}

/// The files in a directory, or else the path itself.
fn list_files(path: &Path) -> Vec<PathBuf> {
    match path.read_dir() {
        Ok(entries) => entries.flatten().map(|entry| entry.path()).filter(|path| path.is_file()).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

/// The message names no URL, because PostgreSQL also finds these files by libpq's variables and defaults.
fn unusable(option: &str, path: &Path, why: &str) -> Error {
    invalid(format!("the `{option}` file {} {why}", path.display()))
}
