//! Where the server is and how to talk to it.

mod dialect;

use std::{fmt, ops::Deref, path::PathBuf, time::Duration};

use fencepost_core::{
    cleanup,
    error::Error,
    secret::Secret,
    secured::Secured,
    tls::{Policy, SslMode},
    url::{
        StoreUrl,
        settings::{self, IDLE_TIMEOUT, host_and_port, invalid, limit},
    },
};
use mysql_async::{Opts, OptsBuilder};

/// Waiters poll more often than this.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
const DEFAULT_PORT: u16 = 3306;

const KNOWN: &str = "mode, cleanup, user, password_file, socket, timeout, connect_timeout, idle_timeout, sslmode, ca, \
    cert, key, crl and tls_verify";

/// Decides whether a lock also ends with the connection of its holder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// A lock expires after its TTL unless it is renewed, so it survives a broken connection.
    #[default]
    Lease,
    /// A lock also ends with the client's connection, so a dead holder's lock is free at once. The price is that a
    /// restart or a failover frees every lock.
    Session,
}

/// The settings for a database, which you pass to [`MysqlStore::open`](crate::MysqlStore::open) to configure the store
/// in code rather than by URL. Its `Debug` output leaves out secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct MysqlConfig {
    /// The host and port of each server, among which the client looks for the primary.
    pub hosts: Vec<(String, u16)>,
    /// The path of a Unix socket to use instead of `hosts`.
    pub socket: Option<PathBuf>,
    /// The database's name.
    pub database: String,
    /// The user to log in as.
    pub user: Option<String>,
    /// The user's password, if the server asks for one.
    pub password: Option<String>,
    /// The TLS settings, or `None` to connect without encryption.
    pub tls: Option<Tls>,
    /// Whether locks also end with the connection.
    pub mode: Mode,
    /// How long to wait for the reply to one statement.
    pub timeout: Duration,
    /// How long connecting may take in total, including all hosts and the login.
    pub connect_timeout: Duration,
}

/// The certificates for TLS connections, as paths of PEM files. The client always verifies the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// The CA certificates to trust, or `None` to trust the system's.
    pub ca: Option<PathBuf>,
    /// The client's certificate and private key, for servers that require one.
    pub client: Option<(PathBuf, PathBuf)>,
}

/// A configuration with the settings that only a URL has: a password that can rotate, all those of TLS, and these.
#[derive(Clone, Debug)]
pub(crate) struct SecuredConfig {
    secured: Secured<MysqlConfig>,
    /// How long a client keeps a connection that it does not need.
    pub(crate) idle_timeout: Duration,
}

impl Deref for SecuredConfig {
    type Target = Secured<MysqlConfig>;

    fn deref(&self) -> &Self::Target {
        &self.secured
    }
}

impl MysqlConfig {
    /// Creates settings for one server, without TLS, and with timeouts of 3 s for a reply and 5 s for connecting.
    pub fn new(host: impl Into<String>, port: u16, database: impl Into<String>) -> Self {
        Self {
            hosts: vec![(host.into(), port)],
            socket: None,
            database: database.into(),
            user: None,
            password: None,
            tls: None,
            mode: Mode::Lease,
            timeout: Duration::from_secs(3),
            connect_timeout: Duration::from_secs(5),
        }
    }

    /// Reads the settings from `mysql://[USER[:PASSWORD]@]HOST[:PORT][,HOST[:PORT]…]/DATABASE`.
    ///
    /// `docs/stores/mysql.md` lists the options. A config has a fixed password, ignores `idle_timeout`, and uses either
    /// verified TLS or none, so optional TLS is turned off. Open the store by its URL if you need more than that.
    ///
    /// # Errors
    /// Fails with [`InvalidInput`](fencepost_core::error::ErrorKind::InvalidInput) if the URL is malformed, or has an
    /// unknown option or one that a config cannot hold, such as `crl` or `cleanup=no`.
    pub fn from_url(mut url: StoreUrl) -> Result<Self, Error> {
        cleanup::refuse_disabling(&mut url, "MysqlConfig")?;
        Self::read(url)?.secured.into_config()
    }

    pub(crate) fn secured(&self) -> SecuredConfig {
        let tls = self.tls.clone().map(|tls| Policy::verified(tls.ca, tls.client));
        let secured = Secured::new(self.clone(), self.password.clone().map(Secret::from), tls);
        SecuredConfig { secured, idle_timeout: IDLE_TIMEOUT }
    }

    pub(crate) fn read(mut url: StoreUrl) -> Result<SecuredConfig, Error> {
        let idle_timeout = settings::idle_timeout(&mut url).map_or(Duration::MAX, |span| span.max(MIN_IDLE_TIMEOUT));
        dialect::translate(&mut url)?;
        // Only removes the option. It is no setting of the connection, but the URLs that `fence-table` gets have it
        // too.
        cleanup::take_option(&mut url)?;
        let hosts = url.hosts().iter().map(|host| host_and_port(host, DEFAULT_PORT));
        let hosts = hosts.collect::<Result<Vec<_>, _>>()?;
        let database = url.path().trim_start_matches('/').to_owned();
        if database.is_empty() {
            return Err(invalid("the URL names no database").advise("write mysql://USER@HOST/DATABASE"));
        }

        let mut config = Self::new("127.0.0.1", DEFAULT_PORT, database);
        if !hosts.is_empty() {
            config.hosts = hosts;
        }

        let (user, password) = settings::credentials(&mut url)?;
        config.user = user;
        config.password = password.as_ref().and_then(Secret::initial);
        config.mode = match url.take("mode").as_deref() {
            None | Some("lease") => Mode::Lease,
            Some("session") => Mode::Session,
            Some(_) => return Err(invalid("the URL option `mode` must be lease or session")),
        };

        config.socket = url.take("socket").map(PathBuf::from);
        config.timeout = limit(&mut url, "timeout", config.timeout)?;
        config.connect_timeout = limit(&mut url, "connect_timeout", config.connect_timeout)?;
        let hosts = config.hosts.iter().map(|(host, _)| host.as_str());
        let tls = Policy::for_mode(SslMode::from_url(&mut url)?, &mut url, hosts)?;
        config.tls = tls.clone().filter(|tls| !tls.is_optional()).map(|tls| Tls { ca: tls.ca, client: tls.identity });
        url.finish(KNOWN)?;
        let tls = tls.filter(|_| config.socket.is_none());
        Ok(SecuredConfig { secured: Secured::new(config, password, tls), idle_timeout })
    }

    /// The addresses, for messages; a socket is one.
    pub(crate) fn addresses(&self) -> Vec<String> {
        match &self.socket {
            Some(path) => vec![path.display().to_string()],
            None => self.hosts.iter().map(|(host, port)| settings::address(host, *port)).collect(),
        }
    }

    /// The driver's settings for one of the addresses, without the password and TLS.
    pub(crate) fn options(&self, place: usize) -> Opts {
        let mut options = OptsBuilder::default()
            .user(self.user.clone())
            .db_name(Some(self.database.clone()))
            .prefer_socket(false)
            .stmt_cache_size(0)
            .tcp_keepalive(Some(Duration::from_secs(10)))
            // The client needs neither, and would otherwise ask the server for them.
            .max_allowed_packet(Some(1 << 30))
            .wait_timeout(Some(0));
        match &self.socket {
            Some(path) => options = options.socket(path.to_str()),
            None => {
                let (host, port) = &self.hosts[place];
                options = options.ip_or_hostname(host).tcp_port(*port);
            }
        }
        options.into()
    }
}

impl fmt::Debug for MysqlConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MysqlConfig")
            .field("addresses", &self.addresses())
            .field("database", &self.database)
            .field("user", &self.user)
            .field("tls", &self.tls)
            .field("mode", &self.mode)
            .field("timeout", &self.timeout)
            .field("connect_timeout", &self.connect_timeout)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(url: &str) -> Result<MysqlConfig, Error> {
        MysqlConfig::from_url(StoreUrl::parse(url).unwrap())
    }

    #[test]
    fn a_url_names_the_servers_and_the_database() {
        let config = parsed("mysql://bob:s%40crt@h1,[::1]:7001/orders?timeout=150ms").unwrap();
        assert_eq!(config.addresses(), ["h1:3306", "[::1]:7001"]);
        assert_eq!(
            (config.user.as_deref(), config.password.as_deref(), &*config.database),
            (Some("bob"), Some("s@crt"), "orders")
        );
        assert_eq!((config.timeout.as_millis(), &config.tls), (150, &None));
        assert!(!format!("{config:?}").contains("s@crt"));
        assert_eq!(
            parsed("mariadb:///shop?socket=/run/mysqld/mysqld.sock").unwrap().addresses(),
            ["/run/mysqld/mysqld.sock"]
        );

        for bad in [
            "mysql://h",
            "mysql://h:x/db",
            "mysql://h/db?sslmode=maybe",
            "mysql://h/db?ca=/a&sslmode=disable",
            "mysql://h/db?x=1",
            "mysql://h/db?cleanup=no",
            "mysql://h/db?mode=forever",
        ] {
            assert!(parsed(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn idle_timeout_takes_the_values_of_rails_too() {
        let seconds = |value| {
            let url = StoreUrl::parse(&format!("mysql://h/db?idle_timeout={value}")).unwrap();
            MysqlConfig::read(url).unwrap().idle_timeout.as_secs()
        };
        assert_eq!(["2m", "90", "0", "1ms", "nil"].map(seconds), [120, 90, u64::MAX, 1, 300]);
    }

    #[test]
    fn an_encrypted_connection_checks_the_server() {
        for url in ["?ssl-mode=REQUIRED", "?ssl-mode=VERIFY_CA&ca=/a", "?ca=/a"] {
            assert!(parsed(&format!("mysql://h/db{url}")).unwrap().tls.is_some(), "{url}");
        }
        assert_eq!(parsed("mysql://h/db?ssl-mode=PREFERRED").unwrap().tls, None);
    }
}
