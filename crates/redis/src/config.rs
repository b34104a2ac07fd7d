//! The settings of one Redis server.

use std::{collections::HashSet, fmt, path::PathBuf, time::Duration};

use fencepost_core::{
    error::Error,
    url::{
        StoreUrl,
        settings::{self, client_certificate, exactly_one, host_and_port, invalid, limit},
    },
};
use redis::{
    Client, ConnectionAddr, IntoConnectionInfo, ProtocolVersion, RedisConnectionInfo,
    io::tcp::{TcpSettings, socket2::TcpKeepalive},
};

use crate::tls::Tls;

pub(crate) const DEFAULT_PORT: u16 = 6379;
/// The limit for the acknowledgement of the replicas. One on the same continent needs a fraction of it.
const REPLICAS_WITHIN: Duration = Duration::from_secs(1);

/// How to reach one Redis server. `Debug` shows no secret.
#[derive(Clone, PartialEq, Eq)]
pub struct RedisConfig {
    /// The host's name or address.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The database's number.
    pub database: u32,
    /// The ACL user.
    pub user: Option<String>,
    /// The password.
    pub password: Option<String>,
    /// TLS; `None` for a plain connection.
    pub tls: Option<Tls>,
    /// The limit for the answer to one command.
    pub timeout: Duration,
    /// The limit for one try to connect, login included.
    pub connect_timeout: Duration,
    /// How many replicas must have a grant before it counts; `None` for the master alone.
    pub replicas: Option<Replicas>,
}

/// How many replicas must have a grant, or a renewal, before it counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replicas {
    /// How many.
    pub count: u32,
    /// The limit for their acknowledgement.
    pub within: Duration,
}

impl RedisConfig {
    /// A plain connection to database 0, with limits of 2 s for an answer and 5 s for connecting.
    pub fn new(host: impl Into<String>, port: u16) -> Self {
        Self {
            host: host.into(),
            port,
            database: 0,
            user: None,
            password: None,
            tls: None,
            timeout: Duration::from_secs(2),
            connect_timeout: Duration::from_secs(5),
            replicas: None,
        }
    }

    /// Reads `redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE]` or the same with `rediss:` for TLS. Options: `user`,
    /// `password_file`, `timeout`, `connect_timeout`, `replicas`, `replicas_timeout`, and with TLS `ca`, `cert`, `key`.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`](fencepost_core::error::ErrorKind::InvalidInput) for what cannot be read or is not
    /// known.
    pub fn from_url(mut url: StoreUrl) -> Result<Self, Error> {
        let (host, port) = match url.hosts() {
            [] => ("127.0.0.1".to_owned(), DEFAULT_PORT),
            [host] => host_and_port(host, DEFAULT_PORT)?,
            _ => {
                return Err(invalid(format!("a `{}:` URL names one server, but this one names several", url.scheme()))
                    .advise("use redis+sentinel:, redis+cluster: or redlock: for several servers"));
            }
        };
        let mut config = Self::new(host, port);
        config.database = database(url.take("db"), url.path())?;
        config.take_options(&mut url)?;
        url.finish(&options_of(config.tls.is_some()))?;
        Ok(config)
    }

    /// Reads the login, the limits and TLS, which are the same for a server, sentinels and a cluster.
    pub(crate) fn take_options(&mut self, url: &mut StoreUrl) -> Result<(), Error> {
        refuse_fence(url)?;
        take_options_of_others(url)?;
        (self.user, self.password) = settings::login(url)?;
        if self.password.is_none() {
            self.user.take_if(|user| user == "default"); // a client without a login is this user
        }
        if self.user.is_some() && self.password.is_none() {
            return Err(invalid("the URL gives a user without a password")
                .advise("write redis://USER:PASSWORD@HOST, or name the password's file with `?password_file=/path`"));
        }
        self.timeout = limit(url, "timeout", self.timeout)?;
        self.connect_timeout = limit(url, "connect_timeout", self.connect_timeout)?;
        self.replicas = replicas(url)?;
        if url.scheme().starts_with("rediss") {
            self.tls = Some(tls_options(url)?);
        }
        Ok(())
    }

    /// The same login and limits at another address.
    pub(crate) fn at(&self, host: &str, port: u16) -> Self {
        Self { host: host.to_owned(), port, ..self.clone() }
    }

    /// `HOST:PORT`.
    pub(crate) fn address(&self) -> String {
        settings::address(&self.host, self.port)
    }

    pub(crate) fn client(&self, protocol: ProtocolVersion) -> Result<Client, Error> {
        let mut login = RedisConnectionInfo::default().set_db(self.database.into()).set_protocol(protocol);
        login = match self.tls {
            None => login.set_skip_set_lib_name(),
            // A server refuses a missing client certificate only after the first command. With a name, the first command is a
            // part of connecting, and the error there has the reason. A user without the right to set a name can connect too.
            Some(_) => login.set_lib_name("fencepost", env!("CARGO_PKG_VERSION")),
        };
        if let Some(user) = &self.user {
            login = login.set_username(user);
        }
        if let Some(password) = &self.password {
            login = login.set_password(password);
        }
        let (host, port) = (self.host.clone(), self.port);
        let address = match self.tls {
            None => ConnectionAddr::Tcp(host, port),
            Some(_) => ConnectionAddr::TcpTls { host, port, insecure: false, tls_params: None },
        };
        let refused = |source: redis::RedisError| {
            invalid("the connection cannot be set up with these settings").caused_by(source)
        };
        // With Nagle's algorithm, the request of one task would wait a round trip for that of another.
        // A load balancer or firewall forgets a connection that is silent for some minutes, and tells neither end.
        let keep_alive = TcpKeepalive::new().with_time(Duration::from_secs(10));
        let tcp = TcpSettings::default().set_nodelay(true).set_keepalive(keep_alive);
        let info = address.into_connection_info().map_err(refused)?.set_redis_settings(login).set_tcp_settings(tcp);
        match &self.tls {
            None => Client::open(info).map_err(refused),
            Some(tls) => Client::build_with_tls(info, tls.certificates()?).map_err(refused),
        }
    }
}

/// A configuration does not say whether there are fences, so that no program expects them from a store that has none.
pub(crate) fn refuse_fence(url: &mut StoreUrl) -> Result<(), Error> {
    match url.take("fence") {
        None => Ok(()),
        Some(_) => Err(invalid("the URL option `fence` has no effect on a store that is opened by its type")
            .advise("remove it from the URL, and call `with_clock_fences()` on the store")),
    }
}

/// Takes the options of other clients. URLs from hosting services have them.
fn take_options_of_others(url: &mut StoreUrl) -> Result<(), Error> {
    // This client finds out both by itself.
    let _ = (url.take("family"), url.take("protocol"));
    match url.take("ssl_cert_reqs").as_deref() {
        Some(_) if !url.scheme().starts_with("rediss") => {
            Err(invalid("the URL option `ssl_cert_reqs` needs TLS").advise("begin the URL with `rediss`"))
        }
        None | Some("required" | "CERT_REQUIRED") => Ok(()),
        Some(_) => Err(invalid(
            "the URL option `ssl_cert_reqs` can only be `required`, because a connection without this check can be \
             intercepted",
        )
        .advise("remove it, and name the authority that signed the server's certificate with `ca`")),
    }
}

/// The names of these options, for messages.
pub(crate) fn options_of(tls: bool) -> String {
    let tls = if tls { ", ca, cert, key" } else { " (and for `rediss` URLs ca, cert, key)" };
    format!("user, password_file, timeout, connect_timeout, replicas, replicas_timeout, fence{tls}")
}

/// Fails if the URL names a server twice.
pub(crate) fn refuse_twice<'a>(servers: impl Iterator<Item = &'a RedisConfig>) -> Result<(), Error> {
    let mut seen = HashSet::new();
    for address in servers.map(RedisConfig::address) {
        if !seen.insert(address.clone()) {
            return Err(invalid(format!("the URL names {address} twice")));
        }
    }
    Ok(())
}

/// The number of the database, from the option `db` or the end of the path.
pub(crate) fn database(option: Option<String>, path: &str) -> Result<u32, Error> {
    let path = Some(path.trim_start_matches('/').to_owned()).filter(|path| !path.is_empty());
    match exactly_one("database", path, option)?.unwrap_or_default().as_str() {
        "" => Ok(0),
        number => number.parse().map_err(|_| {
            invalid("the path of the URL must be a database number")
                .advise("write two slashes before the host and one before the number, as in redis://HOST:PORT/0")
        }),
    }
}

fn replicas(url: &mut StoreUrl) -> Result<Option<Replicas>, Error> {
    let count = url.take("replicas").map(|count| count.parse::<u32>().ok().filter(|count| *count <= 100));
    let within = url.take_span("replicas_timeout")?.map(|within| within.min(settings::MAX_TIMEOUT));
    match (count, within) {
        (None | Some(Some(0)), None) => Ok(None),
        (Some(None), _) => Err(invalid("the URL option `replicas` must be a number up to 100")),
        (None | Some(Some(0)), Some(_)) => Err(invalid("the URL gives `replicas_timeout` without `replicas`")),
        // Zero would mean no limit at all.
        (_, Some(within)) if within < Duration::from_millis(1) => {
            Err(invalid("the URL option `replicas_timeout` must be at least 1ms"))
        }
        (Some(Some(count)), within) => Ok(Some(Replicas { count, within: within.unwrap_or(REPLICAS_WITHIN) })),
    }
}

pub(crate) fn tls_options(url: &mut StoreUrl) -> Result<Tls, Error> {
    let client = client_certificate(url)?;
    Ok(Tls { ca: url.take("ca").map(PathBuf::from), client })
}

impl fmt::Debug for RedisConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisConfig")
            .field("host", &self.host)
            .field("port", &self.port)
            .field("database", &self.database)
            .field("user", &self.user)
            .field("tls", &self.tls)
            .field("timeout", &self.timeout)
            .field("connect_timeout", &self.connect_timeout)
            .field("replicas", &self.replicas)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use fencepost_core::error::ErrorKind;

    use super::*;

    fn read(url: &str) -> Result<RedisConfig, Error> {
        RedisConfig::from_url(StoreUrl::parse(url).unwrap())
    }

    #[test]
    fn a_request_does_not_wait_for_the_acknowledgement_of_another() {
        for url in ["redis://db.example", "rediss://db.example"] {
            let client = read(url).unwrap().client(ProtocolVersion::RESP2).unwrap();
            assert!(client.get_connection_info().tcp_settings().nodelay(), "{url}");
        }
    }

    #[test]
    fn a_url_names_one_server() {
        let config = read("redis://bob:s%40crt@db.example:7000/3?timeout=150ms&connect_timeout=1s").unwrap();
        assert_eq!((&*config.host, config.port, config.database), ("db.example", 7000, 3));
        assert_eq!((config.user.as_deref(), config.password.as_deref()), (Some("bob"), Some("s@crt")));
        assert_eq!((config.timeout.as_millis(), config.connect_timeout.as_millis()), (150, 1000));
        assert_eq!(read("redis://").unwrap(), RedisConfig::new("127.0.0.1", 6379));
        assert_eq!(read("redis://[::1]:7000").unwrap(), RedisConfig::new("::1", 7000));
        assert_eq!(read("rediss://h?ca=/a&cert=/b&key=/c").unwrap().tls.unwrap().ca, Some("/a".into()));
    }

    #[test]
    fn urls_of_hosting_services_are_taken_as_they_are() {
        for (url, user, database) in [
            ("rediss://default:AVNS_pw@db-fra1-1.b.db.example.com:25061/0", Some("default"), 0),
            ("rediss://:pw@ec2-1-2-3-4.compute-1.example.com:6380", None, 0),
            ("redis://default:pw@redis.railway.example:6379/?family=0", Some("default"), 0),
            ("rediss://default:pw@cache.example.com:6379?ssl_cert_reqs=required&protocol=3&db=2", Some("default"), 2),
            ("redis://default@red-1:6379", None, 0),
        ] {
            let config = read(url).unwrap();
            assert_eq!((config.user.as_deref(), config.database), (user, database), "{url}");
            assert_eq!(config.tls.is_some(), url.starts_with("rediss:"), "{url}");
        }
        read("rediss://h?ssl_cert_reqs=CERT_REQUIRED").unwrap();
        read("redis://h?ssl_cert_reqs=required").unwrap_err();
        let error = read("rediss://:hunter2@h?ssl_cert_reqs=none").unwrap_err().to_string();
        assert!(error.contains("ssl_cert_reqs") && !error.contains("hunter2"), "{error}");
    }

    #[test]
    fn what_is_not_known_is_refused_without_repeating_a_secret() {
        for bad in [
            "redis://a,b",
            "redis://h:x",
            "redis://h:0",
            "redis://[::1",
            "redis://h/x",
            "redis://h/1?db=2",
            "redis://h?tiemout=1s",
            "redis://h?timeout=0",
            "redis://h?replicas=x",
            "redis://h?replicas_timeout=1s",
            "redis://h?replicas=1&replicas_timeout=0",
            "redis://h?fence=clock",
            "redis://h?ca=/x",
            "rediss://h?cert=/x",
            "redis://bob@h",
            "redis://bob:hunter2@h?user=alice",
            "redis://bob:hunter2@h?password_file=/nowhere",
        ] {
            let error = read(bad).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{bad}");
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
        assert!(!format!("{:?}", read("redis://bob:hunter2@h").unwrap()).contains("hunter2"));
    }
}
