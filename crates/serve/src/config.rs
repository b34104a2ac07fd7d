//! The service's settings.

use std::{
    fmt, io,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    str::FromStr,
    time::Duration,
};

use fencepost::SkippingClock;

/// The default port.
pub(crate) const DEFAULT_PORT: u16 = 7171;

/// How the service is set up. The default serves only its own user and root, on this host.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// Where clients connect.
    pub listen: Listen,
    /// A file with tokens, a line each: `NAME TOKEN read|write [PREFIX]`. With it, each request needs one.
    pub tokens: Option<PathBuf>,
    /// Whether a loopback address without tokens serves every user of this host, and requests that a proxy forwards.
    pub no_auth: bool,
    /// The service's certificate.
    pub tls: Option<Tls>,
    /// Whether to serve other hosts without TLS, for instance behind a proxy that has it.
    pub plaintext: bool,
    /// How long clients have to end their work when the service stops.
    pub grace: Duration,
    /// The most clients that are connected at a time. With more, the service grants no further locks. A quarter of the
    /// files that the system lets this process open is a limit too.
    pub connections: usize,
    /// Names under which browsers may reach the service, beside `localhost` and addresses.
    pub hosts: Vec<String>,
    /// The namespace with which the locks were opened. The live page shows it.
    pub namespace: Option<String>,
    /// Whether the service lists the locks every few seconds while nobody watches, so that it can show earlier changes.
    /// It never does so on a large store.
    pub remembers_changes: bool,
    /// Set by `fencepost serve --private`.
    #[doc(hidden)]
    pub private: Option<Private>,
}

/// The settings of a service whose only client is its parent process.
#[derive(Clone, Debug)]
pub struct Private {
    /// The clock of a store in memory, which the parent's tests may move.
    pub test_clock: Option<SkippingClock>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: Listen::default(),
            tokens: None,
            no_auth: false,
            tls: None,
            plaintext: false,
            grace: Duration::from_secs(10),
            connections: 20_000,
            hosts: Vec::new(),
            namespace: None,
            remembers_changes: true,
            private: None,
        }
    }
}

impl Config {
    /// Whether the user who has opened a connection decides what it may do. For a Unix socket, its permissions do.
    pub(crate) fn serves_only_own_user(&self) -> bool {
        matches!(self.listen, Listen::Tcp(_)) && self.tokens.is_none() && !self.no_auth
    }

    /// Fails if other hosts could use the service without a token, or read the tokens on their way.
    pub(crate) fn check(&self) -> io::Result<()> {
        let refuse = |message: String| Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        match self.listen {
            Listen::Tcp(address) if !address.ip().is_loopback() => {
                if self.tokens.is_none() {
                    return refuse(format!(
                        "other hosts can reach {address}, so clients must authenticate; pass a file of tokens with \
                         --tokens FILE"
                    ));
                }
                if self.tls.is_none() && !self.plaintext {
                    return refuse(format!(
                        "other hosts can reach {address}, so the service needs TLS; pass --tls-cert FILE and --tls-key \
                         FILE, or --plaintext if a proxy in front of it handles TLS"
                    ));
                }
                Ok(())
            }
            _ if self.serves_only_own_user() && !self.hosts.is_empty() => refuse(
                "with --host, other hosts can reach the service through a proxy, so clients must authenticate; pass a \
                 file of tokens with --tokens FILE, or --no-auth if the proxy authenticates them"
                    .into(),
            ),
            _ => Ok(()),
        }
    }
}

/// A certificate and its key, both as PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tls {
    /// The certificate, with the chain to its CA.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

/// Where clients connect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listen {
    /// An address and a port; with port 0, the system chooses one.
    Tcp(SocketAddr),
    /// A Unix socket.
    Unix(PathBuf),
}

impl Default for Listen {
    fn default() -> Self {
        Self::Tcp((Ipv4Addr::LOCALHOST, DEFAULT_PORT).into())
    }
}

impl fmt::Display for Listen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => write!(f, "{address}"),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

impl FromStr for Listen {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.strip_prefix("unix:") {
            Some("") => Err("the path of the Unix socket is missing".into()),
            Some(path) => Ok(Self::Unix(path.into())),
            None => text
                .parse()
                .map(Self::Tcp)
                .map_err(|_| "write an IP address and a port, such as 127.0.0.1:7171, or unix:PATH".into()),
        }
    }
}
