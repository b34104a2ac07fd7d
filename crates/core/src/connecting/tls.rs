//! TLS for all stores: a [`Policy`] from the URL, and a client from the files that it names.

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
    client::danger::ServerCertVerifier,
    pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, pem::PemObject},
};
use x509_cert::{crl::CertificateList, der::Decode};

#[cfg(debug_assertions)]
#[doc(hidden)]
pub use self::provider::ignore_built_in_providers;
use self::verifier::Verifier;
pub use self::{
    identity::identity,
    policy::{OPTIONS, Policy, SslMode, Verify},
    provider::{install_fallback_provider, provider},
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
    /// When a file cannot be read or used, or there is no CA to trust.
    pub fn client(&self) -> Result<ClientConfig, Error> {
        let mut config = client(RootCertStore::empty(), self.identity.as_ref())?;
        config.dangerous().set_certificate_verifier(self.verifier()?);
        Ok(config)
    }

    /// The part of the [`client`](Self::client) that checks the server.
    ///
    /// # Errors
    /// As for the client.
    pub fn verifier(&self) -> Result<Arc<dyn ServerCertVerifier>, Error> {
        Ok(Arc::new(Verifier::new(self)?))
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

/// Calls `make` now, and again after a file has changed. It checks the files first, because a driver may accept a new
/// certificate with the old key while the two are being replaced, or quote a damaged key in its error.
///
/// # Errors
/// As for [`trusted`] and [`client`], and those of `make`.
pub fn follow<T>(
    ca: Option<PathBuf>,
    identity: Option<(PathBuf, PathBuf)>,
    make: impl Fn() -> Result<T, Error> + Send + Sync + 'static,
) -> Result<Files<T>, Error> {
    let paths = ca.iter().chain(identity.iter().flat_map(|(cert, key)| [cert, key])).cloned().collect();
    Files::read(paths, move || {
        if let Some(ca) = &ca {
            certificates("ca", ca)?;
        }
        if identity.is_some() {
            client(RootCertStore::empty(), identity.as_ref())?;
        }
        make()
    })
}

/// A client that trusts `authorities`, and shows the certificate with its key if the server asks for one.
///
/// # Errors
/// When a file cannot be read, or the key does not fit the certificate.
pub fn client(authorities: RootCertStore, identity: Option<&(PathBuf, PathBuf)>) -> Result<ClientConfig, Error> {
    // Not the process's default, since there is none if a program has no provider built in, or two.
    let builder = ClientConfig::builder_with_provider(provider().into())
        .with_safe_default_protocol_versions()
        .map_err(|source| invalid("TLS cannot be set up").caused_by(source))?
        .with_root_certificates(authorities);
    let Some((cert, key)) = identity else { return Ok(builder.with_no_client_auth()) };
    let chain = certificates("cert", cert)?;
    // The parser's error is left out, because it can quote a line of the key.
    let key = PrivateKeyDer::from_pem_slice(&read("key", key)?)
        .map_err(|_| unusable("key", key, "contains no PEM key without a passphrase"))?;
    let identity = self::identity(chain, key).map_err(|source| {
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
