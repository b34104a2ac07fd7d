//! Where the server is and how to talk to it.

mod dialect;

use std::{path::PathBuf, time::Duration};

use fencepost_core::{
    cleanup,
    error::Error,
    secret::Secret,
    tls::{Policy, SslMode},
    url::{
        StoreUrl,
        settings::{self, host_and_port, invalid, limit},
    },
};
use mysql_async::{Opts, OptsBuilder};

/// Waiters poll more often than this.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
const DEFAULT_PORT: u16 = 3306;

const KNOWN: &str = "mode, cleanup, user, password_file, socket, timeout, connect_timeout, idle_timeout, sslmode, ca, \
    cert, key, crl, tls_verify and accept_risk";

/// Decides whether a lock also ends with the connection of its holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// A lock expires after its TTL unless it is renewed, so it survives a broken connection.
    Lease,
    /// A lock also ends with the client's connection, so a dead holder's lock is free at once. The price is that a
    /// restart or a failover frees every lock.
    Session,
}

/// The settings in a URL.
#[derive(Clone, Debug)]
pub struct MysqlConfig {
    /// The host and port of each server, among which the client looks for the primary.
    pub(crate) hosts: Vec<(String, u16)>,
    /// The path of a Unix socket to use instead of `hosts`.
    pub(crate) socket: Option<PathBuf>,
    pub(crate) database: String,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<Secret>,
    /// `None` with `sslmode=disable`, and on a socket.
    pub tls: Option<Policy>,
    pub(crate) mode: Mode,
    /// Whether this client removes old rows.
    pub(crate) cleans_up: bool,
    /// How long to wait for the reply to one statement.
    pub timeout: Duration,
    /// How long connecting may take in total, including all hosts and the login.
    pub connect_timeout: Duration,
    /// How long a client keeps a connection that it does not need.
    pub(crate) idle_timeout: Duration,
}

impl MysqlConfig {
    /// Reads `mysql://[USER[:PASSWORD]@]HOST[:PORT][,HOST[:PORT]…]/DATABASE`.
    pub fn from_url(mut url: StoreUrl) -> Result<Self, Error> {
        let idle_timeout = settings::idle_timeout(&mut url).map_or(Duration::MAX, |span| span.max(MIN_IDLE_TIMEOUT));
        dialect::translate(&mut url)?;
        let hosts: Vec<_> = match url.hosts() {
            [] => vec![("127.0.0.1".to_owned(), DEFAULT_PORT)],
            hosts => hosts.iter().map(|host| host_and_port(host, DEFAULT_PORT)).collect::<Result<_, _>>()?,
        };
        let database = url.path().trim_start_matches('/').to_owned();
        if database.is_empty() {
            return Err(invalid("the URL names no database").advise("write mysql://USER@HOST/DATABASE"));
        }

        let (user, password) = settings::credentials(&mut url)?;
        let mode = match url.take("mode").as_deref() {
            None | Some("lease") => Mode::Lease,
            Some("session") => Mode::Session,
            Some(_) => return Err(invalid("the URL option `mode` must be lease or session")),
        };
        let socket = url.take("socket").map(PathBuf::from);
        let tls =
            Policy::for_mode(SslMode::from_url(&mut url)?, &mut url, hosts.iter().map(|(host, _)| host.as_str()))?;

        let config = Self {
            tls: tls.filter(|_| socket.is_none()),
            hosts,
            socket,
            database,
            user,
            password,
            mode,
            cleans_up: cleanup::take_option(&mut url)?,
            timeout: limit(&mut url, "timeout", Duration::from_secs(3))?,
            connect_timeout: limit(&mut url, "connect_timeout", Duration::from_secs(5))?,
            idle_timeout,
        };
        url.finish(KNOWN)?;
        Ok(config)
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
            (config.user.as_deref(), config.password.as_ref().and_then(Secret::initial), &*config.database),
            (Some("bob"), Some("s@crt".into()), "orders")
        );
        assert_eq!(config.timeout.as_millis(), 150);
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
            "mysql://h/db?cleanup=maybe",
            "mysql://h/db?mode=forever",
        ] {
            assert!(parsed(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn idle_timeout_takes_the_values_of_rails_too() {
        let seconds = |value| {
            let url = StoreUrl::parse(&format!("mysql://h/db?idle_timeout={value}")).unwrap();
            MysqlConfig::from_url(url).unwrap().idle_timeout.as_secs()
        };
        assert_eq!(["2m", "90", "0", "1ms", "nil"].map(seconds), [120, 90, u64::MAX, 1, 300]);
    }

    #[test]
    fn an_encrypted_connection_checks_the_server() {
        for url in ["?ssl-mode=REQUIRED", "?ssl-mode=VERIFY_CA&ca=/a", "?ca=/a"] {
            assert!(!parsed(&format!("mysql://h/db{url}")).unwrap().tls.unwrap().is_optional(), "{url}");
        }
        assert!(parsed("mysql://h/db?ssl-mode=PREFERRED").unwrap().tls.unwrap().is_optional());
    }
}
