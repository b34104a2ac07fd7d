//! TLS for clients on other hosts.

use std::{io, path::Path};

use fencepost_core::files::read_limited;
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};

/// Reads the certificate chain and its key.
pub(crate) fn read(certificate: &Path, key: &Path) -> io::Result<ServerConfig> {
    let wrong = |path: &Path, message: &dyn std::fmt::Display| {
        io::Error::new(io::ErrorKind::InvalidInput, format!("{}: {message}", path.display()))
    };
    let text = |path| read_limited(path).map_err(|error| wrong(path, &error));
    // Without the parser's errors, which can quote the key.
    let chain: Vec<_> =
        CertificateDer::pem_slice_iter(&text(certificate)?).collect::<Result<_, _>>().unwrap_or_default();
    if chain.is_empty() {
        return Err(wrong(certificate, &"the file has no PEM certificate, or is damaged"));
    }

    let secret = PrivateKeyDer::from_pem_slice(&text(key)?)
        .map_err(|_| wrong(key, &"the file has no PEM key without a passphrase, or is damaged"))?;
    let builder = ServerConfig::builder_with_provider(fencepost_core::tls::provider().map_err(io::Error::other)?);
    let builder = builder.with_safe_default_protocol_versions().map_err(io::Error::other)?;
    let config = builder.with_no_client_auth().with_single_cert(chain, secret);
    let mut config = config.map_err(|error| wrong(certificate, &error))?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_key_without_its_line_breaks_is_not_quoted() {
        let [certificate, key] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
        fs::write(&certificate, "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n").unwrap();
        fs::write(&key, "-----BEGIN PRIVATE KEY----- AAAA -----END PRIVATE KEY-----\n").unwrap();
        for (certificate, key) in [(&certificate, &key), (&key, &key)] {
            assert!(read(certificate.path(), key.path()).unwrap_err().to_string().ends_with("or is damaged"));
        }
    }
}
