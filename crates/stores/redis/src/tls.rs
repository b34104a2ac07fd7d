//! TLS: the files of a typed configuration.

use std::path::PathBuf;

/// The certificates for TLS connections, as paths of PEM files. The client always verifies the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// The CA certificates to trust, or `None` to trust the system's.
    pub ca: Option<PathBuf>,
    /// The client's certificate and private key, for servers that require one.
    pub client: Option<(PathBuf, PathBuf)>,
}
