//! The settings of one Redis server.

mod dialect;

use std::{collections::HashSet, time::Duration};

use fencepost_core::{
    error::Error,
    secret::Secret,
    tls::{self, Policy},
    url::{
        StoreUrl,
        settings::{self, exactly_one, host_and_port, invalid, limit},
    },
};

pub(crate) const DEFAULT_PORT: u16 = 6379;
/// The limit for the acknowledgement of the replicas. A replica on the same continent needs a fraction of it.
const REPLICAS_WITHIN: Duration = Duration::from_secs(1);

/// The settings for one Redis server.
#[derive(Clone, Debug)]
pub struct RedisConfig {
    /// The host's name or address, or the absolute path of a Unix socket.
    pub host: String,
    /// The TCP port, which is ignored for a Unix socket.
    pub port: u16,
    /// The database's number.
    pub database: u32,
    /// The ACL user to log in as, or `None` for the default user.
    pub user: Option<String>,
    /// The user's password, if the server asks for one.
    pub password: Option<Secret>,
    pub(crate) tls: Option<Policy>,
    /// How long to wait for the reply to one command.
    pub timeout: Duration,
    /// How long one attempt to connect may take, including the login.
    pub connect_timeout: Duration,
    /// The replicas that must confirm each grant, or `None` if the master's reply is enough.
    pub replicas: Option<Replicas>,
}

/// Makes a grant or renewal count only once replicas have confirmed it, as `replicas=N` in a URL does.
///
/// A failover then loses a lock less often, but it still can, because Redis may promote a different replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replicas {
    /// How many replicas must confirm.
    pub count: u32,
    /// How long to wait for their confirmation.
    pub within: Duration,
}

impl RedisConfig {
    /// The defaults for a server.
    pub(crate) fn new(host: impl Into<String>, port: u16) -> Self {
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

    /// Reads `redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE]`, or a `rediss:` URL for TLS.
    pub fn from_url(mut url: StoreUrl) -> Result<Self, Error> {
        let (host, port) = match (url.take("socket"), url.hosts()) {
            (None, []) => ("127.0.0.1".to_owned(), DEFAULT_PORT),
            (None, [host]) => host_and_port(host, DEFAULT_PORT)?,
            (Some(path), []) if path.starts_with('/') && url.scheme() != "rediss" => (path, DEFAULT_PORT),
            (Some(_), _) => {
                return Err(invalid("a URL with a socket has an absolute path, no host and no TLS")
                    .advise("write unix:///run/redis/redis.sock"));
            }
            _ => {
                return Err(invalid(format!("a `{}:` URL names one server, but this one names several", url.scheme()))
                    .advise("use redis+sentinel:, redis+cluster: or redlock: for several servers"));
            }
        };

        let mut config = Self::new(host, port);
        config.database = database(url.take("db"), url.path())?;
        let config = config.take_options(&mut url)?;
        url.finish(&options_of(config.tls.is_some()))?;
        Ok(config)
    }

    /// Reads the login, the limits and TLS, which are the same for a server, sentinels and a cluster.
    pub(crate) fn take_options(mut self, url: &mut StoreUrl) -> Result<RedisConfig, Error> {
        self.tls = take_tls(url)?;
        let is_before_host = url.user().is_some();

        let (user, password) = match settings::credentials(url)? {
            (Some(user), None) if user == "default" => (None, None), // a client without a login is this user
            (Some(word), None) if is_before_host => (None, Some(word.into())), // as `redis-cli` and Symfony read it
            (Some(_), None) => {
                return Err(invalid("the URL gives a user without a password").advise(
                    "write redis://USER:PASSWORD@HOST, or name the password's file with `?password_file=/path`",
                ));
            }
            login => login,
        };

        self.user = user;
        self.password = password;
        self.timeout = limit(url, "timeout", self.timeout)?;
        self.connect_timeout = limit(url, "connect_timeout", self.connect_timeout)?;
        self.replicas = replicas(url)?;
        Ok(self)
    }

    /// Copies login, TLS and limits to an address that a server has announced. It escapes slashes, so that the address
    /// cannot lead to a local socket.
    pub fn at(&self, host: &str, port: u16) -> Self {
        Self { host: host.replace('/', "%2F"), port, ..self.clone() }
    }

    /// `HOST:PORT`, or the socket's path.
    pub(crate) fn address(&self) -> String {
        if self.is_socket() { self.host.clone() } else { settings::address(&self.host, self.port) }
    }

    /// Whether `host` is the path of a Unix socket.
    pub fn is_socket(&self) -> bool {
        self.host.starts_with('/')
    }
}

/// Translates the options of other clients, and reads those of TLS.
pub(crate) fn take_tls(url: &mut StoreUrl) -> Result<Option<Policy>, Error> {
    let has_tls = url.scheme().starts_with("rediss") || url.scheme() == "redlocks";
    let mut of_tls = ["ssl_cert_reqs", "ssl[verify_peer]", "verifyPeer"].into_iter();
    if !has_tls && let Some(option) = of_tls.find(|option| url.option(option).is_some()) {
        return Err(invalid(format!("the URL option `{option}` needs TLS")).advise("begin the URL with `rediss`"));
    }
    url.translate(dialect::OPTIONS)?;
    has_tls.then(|| Policy::from_url(url)).transpose()
}

/// The names of the known options, for error messages.
pub(crate) fn options_of(tls: bool) -> String {
    let tls = if tls { format!(", {}", tls::OPTIONS) } else { format!(" (and for `rediss` URLs {})", tls::OPTIONS) };
    format!("user, password_file, timeout, connect_timeout, replicas, replicas_timeout, fence, accept_risk{tls}")
}

/// Fails if the URL names a server twice.
pub(crate) fn refuse_twice(servers: &[RedisConfig]) -> Result<(), Error> {
    let mut seen = HashSet::new();
    for address in servers.iter().map(|server| server.address()) {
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

#[cfg(test)]
mod tests {
    use fencepost_core::error::ErrorKind;

    use super::*;

    fn read(url: &str) -> Result<RedisConfig, Error> {
        RedisConfig::from_url(StoreUrl::parse(url).unwrap())
    }

    #[test]
    fn a_url_names_one_server() {
        let config = read("redis://bob:s%40crt@db.example:7000/3?timeout=150ms&connect_timeout=1s").unwrap();
        assert_eq!((&*config.host, config.port, config.database), ("db.example", 7000, 3));
        assert_eq!((config.user, config.password.unwrap().initial()), (Some("bob".into()), Some("s@crt".into())));
        assert_eq!((config.timeout.as_millis(), config.connect_timeout.as_millis()), (150, 1000));
        assert_eq!(read("redis://").unwrap().address(), "127.0.0.1:6379");
        assert_eq!(read("redis://[::1]:7000").unwrap().host, "::1");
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
        let error = read("rediss://:hunter2@h?ssl_cert_reqs=nome").unwrap_err().to_string();
        assert!(error.contains("ssl_cert_reqs") && !error.contains("hunter2"), "{error}");
    }

    #[test]
    fn options_that_only_tune_another_client_are_ignored() {
        for options in [
            "pool=5&pool_timeout=5&reconnect_attempts=2&driver=hiredis&id=web", // Rails
            "retry_on_error=1&socket_read_size=65536&lib_name=shop",            // redis-py
            "keepAlive=30000&noDelay=true&commandTimeout=5000&connectionName=web&enableOfflineQueue=false", // ioredis
            "max_idle_conns=4&conn_max_lifetime=1h&min_retry_backoff=8ms&pool_fifo=true", // go-redis
            "clientName=web&libraryName=shop",                                  // Lettuce
            "tcp_nodelay=1&async_connect=1&alias=first",                        // Predis
        ] {
            let config = read(&format!("redis://h/2?{options}")).unwrap();
            assert_eq!((config.database, config.timeout), (2, RedisConfig::new("h", 1).timeout), "{options}");
        }
    }

    #[test]
    fn lettuce_gets_the_check_of_the_certificate_that_it_names() {
        let policy = |options: &str| format!("{:?}", read(&format!("rediss://h?{options}")).unwrap().tls);
        for (theirs, ours) in [("FULL", "full"), ("CA", "ca"), ("NONE", "none")] {
            assert_eq!(policy(&format!("verifyPeer={theirs}")), policy(&format!("tls_verify={ours}")));
        }
        for bad in ["redis://h?verifyPeer=FULL", "rediss://h?verifyPeer=FULL&tls_verify=none"] {
            read(bad).unwrap_err();
        }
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
            "redis://h?ca=/x",
            "rediss://h?cert=/x",
            "redis://h?user=bob",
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
