//! The settings of a connection, and how they are read from a URL.

mod dialect;
mod encryption;
mod hosts;
mod libpq;
mod password_file;

use std::{fmt, time::Duration};

use fencepost_core::{
    claim::Claimant,
    cleanup,
    error::Error,
    secret::Secret,
    secured::Secured,
    url::{
        StoreUrl, parse_span,
        settings::{MAX_TIMEOUT, credentials, exactly_one, fences_follow_clock, invalid, limit},
    },
};

pub use self::hosts::Host;
use self::{
    hosts::{DEFAULT_PORT, hosts},
    libpq::{Environment, Settings},
};
use crate::tls::Tls;

const KNOWN: &str = "mode, cleanup, fence, user, password_file, host, port, dbname, service, target_session_attrs, schema, \
    timeout, connect_timeout, idle_timeout, sslmode, ca, cert, key, crl, tls_verify, and what libpq calls them";

/// Decides whether a lock ends after a TTL or with the connection of its holder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// A lock expires after its TTL unless it is renewed, so a holder that is dead or paused eventually loses it.
    #[default]
    Lease,
    /// A lock lasts as long as the client's connection, so a dead holder's lock is free at once, but a paused holder
    /// keeps it. This needs a direct connection, without a pooler.
    Session,
}

/// The settings for a database, which you pass to [`PostgresStore::open`](crate::PostgresStore::open) to configure the
/// store in code rather than by URL. Its `Debug` output leaves out secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct PostgresConfig {
    /// The servers of one cluster, among which the client looks for the primary.
    pub hosts: Vec<Host>,
    /// The database's name.
    pub database: String,
    /// The role to log in as.
    pub user: String,
    /// The role's password, if the server asks for one.
    pub password: Option<String>,
    /// The TLS settings, or `None` to connect without encryption.
    pub tls: Option<Tls>,
    /// Whether locks end after a TTL or with the connection.
    pub mode: Mode,
    /// The schema that holds Fencepost's tables, `fencepost` by default. Use only lower-case letters, digits and `_`.
    pub schema: String,
    /// How long to wait for the reply to one statement.
    pub timeout: Duration,
    /// How long connecting may take in total, including all hosts and the login.
    pub connect_timeout: Duration,
}

/// A configuration with a password that can rotate, and all settings of TLS.
pub(crate) type SecuredConfig = Secured<PostgresConfig>;

impl PostgresConfig {
    /// Creates settings for one server, without TLS, and with timeouts of 3 s for a reply and 5 s for connecting.
    pub fn new(host: Host, user: impl Into<String>, database: impl Into<String>) -> Self {
        Self {
            hosts: vec![host],
            database: database.into(),
            user: user.into(),
            password: None,
            tls: None,
            mode: Mode::Lease,
            schema: "fencepost".to_owned(),
            timeout: Duration::from_secs(3),
            connect_timeout: Duration::from_secs(5),
        }
    }

    /// Reads the settings from `postgres://[USER[:PASSWORD]@]HOST[:PORT][,HOST[:PORT]…][/DATABASE]`.
    ///
    /// `docs/stores/postgres.md` lists the options. Like libpq, this takes missing settings from a service file, the
    /// environment and a password file.
    ///
    /// A config has a fixed password and either verified TLS or none, so `sslmode=prefer` means no TLS here. It also
    /// ignores `idle_timeout` and `fence=clock`. Open the store by its URL if you need any of these, or for the last
    /// one, call [`make_fences_follow_clock`](crate::PostgresStore::make_fences_follow_clock).
    ///
    /// # Errors
    /// Fails with [`InvalidInput`](fencepost_core::error::ErrorKind::InvalidInput) if the URL is malformed, or has an
    /// unknown option or one that a config cannot hold, such as `crl` or `cleanup=no`.
    pub fn from_url(mut url: StoreUrl) -> Result<Self, Error> {
        cleanup::refuse_disabling(&mut url, "PostgresConfig")?;
        let names_crl = ["crl", "sslcrl", "sslcrldir"].iter().any(|option| url.option(option).is_some());
        let mut secured = Self::read(url)?;
        if !names_crl && secured.policy.take().is_some_and(|tls| !tls.crls.is_empty()) {
            tracing::warn!("a `PostgresConfig` does not use libpq's revocation list; open the store by its URL");
        }
        secured.into_config()
    }

    pub(crate) fn secured(&self) -> SecuredConfig {
        Secured::new(self.clone(), self.password.clone().map(Secret::from), self.tls.as_ref().map(Tls::policy))
    }

    pub(crate) fn read(url: StoreUrl) -> Result<SecuredConfig, Error> {
        Self::read_with(url, &|variable| std::env::var(variable).ok().filter(|value| !value.is_empty()))
    }

    fn read_with(mut url: StoreUrl, environment: Environment<'_>) -> Result<SecuredConfig, Error> {
        dialect::translate(&mut url)?;
        let mut settings = Settings::new(url, environment)?;
        let url = &mut settings.url;
        // Only removes the options `fence` and `cleanup`. They are no settings of the connection, but the URLs that
        // `migrate` gets have them too.
        fences_follow_clock(url)?;
        cleanup::take_option(url)?;

        let mode = match url.take("mode").as_deref() {
            None | Some("lease") => Mode::Lease,
            Some("session") => Mode::Session,
            Some(_) => {
                return Err(invalid("the URL option `mode` must be lease or session")
                    .advise("for locks inside your own transaction, see docs/stores/postgres.md"));
            }
        };

        let (user, password) = credentials(url)?;
        let path = url.path().trim_start_matches('/').to_owned();
        let database = exactly_one("database", Some(path).filter(|path| !path.is_empty()), url.take("dbname"))?;
        let user = user.or_else(|| settings.outside_url("user")).or_else(|| environment("USER")).or_else(this_user);
        let user =
            user.ok_or_else(|| invalid("the URL gives no user").advise("write postgres://USER@HOST/DATABASE"))?;
        let database = database.or_else(|| settings.outside_url("dbname")).unwrap_or_else(|| user.clone());
        let mut config = Self::new(Host::Tcp("127.0.0.1".into(), DEFAULT_PORT), user, database);
        config.mode = mode;
        config.hosts = hosts(&mut settings)?;
        if settings.requires("gssencmode")? {
            return Err(
                invalid("Fencepost encrypts connections with TLS, not with GSSAPI").advise("write sslmode=verify-full&gssencmode=disable in the URL, which also overrides a service and PGGSSENCMODE")
            );
        }

        let passwords = settings.take("passfile");
        let password = password
            .or_else(|| settings.outside_url("password").map(Secret::from))
            .or_else(|| password_file::password(passwords, environment, &config.hosts, &config.database, &config.user));
        config.password = password.as_ref().and_then(Secret::initial);
        config.timeout = limit(&mut settings.url, "timeout", config.timeout)?;
        if let Some(text) = settings.take("connect_timeout") {
            config.connect_timeout = connect_timeout(&text)?.unwrap_or(config.connect_timeout);
        }

        if let Some(schema) = settings.url.take("schema") {
            config.schema = checked_schema(schema)?;
        }

        let tls = encryption::policy(&mut settings, &config.hosts)?;
        config.tls = tls.as_ref().and_then(Tls::demanded_by);
        settings.url.finish(KNOWN)?;
        let uses_tcp = config.hosts.iter().any(|host| matches!(host, Host::Tcp(..)));
        Ok(Secured::new(config, password, tls.filter(|_| uses_tcp)))
    }

    /// Refuses a schema's name that would need quotes, since statements contain it without them.
    pub(crate) fn check(&self) -> Result<(), Error> {
        checked_schema(self.schema.clone())?;
        if self.hosts.is_empty() { Err(invalid("the URL names no host")) } else { Ok(()) }
    }
}

/// The name of the user that this process runs as; `None` if the user has only a number.
fn this_user() -> Option<String> {
    Some(Claimant::here().user).filter(|user| user.parse::<u32>().is_err())
}

/// In libpq, a bare number is in seconds, and zero means that the user sets no limit:
/// <https://www.postgresql.org/docs/current/libpq-connect.html#LIBPQ-CONNECT-CONNECT-TIMEOUT>
fn connect_timeout(text: &str) -> Result<Option<Duration>, Error> {
    let span = text.parse().ok().map(Duration::from_secs).or_else(|| parse_span(text));
    let span = span.ok_or_else(|| {
        invalid("the URL option `connect_timeout` must be a number of seconds, or a time span such as 2s or 150ms")
    })?;
    Ok(Some(span.min(MAX_TIMEOUT)).filter(|span| !span.is_zero()))
}

fn checked_schema(schema: String) -> Result<String, Error> {
    let mut bytes = schema.bytes();
    let begins = bytes.next().is_some_and(|b| b.is_ascii_lowercase() || b == b'_');
    if begins && schema.len() <= 63 && bytes.all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_') {
        Ok(schema)
    } else {
        Err(invalid(
            "the URL option `schema` must have at most 63 lower-case letters, digits and `_`, and must not start with \
             a digit",
        ))
    }
}

impl fmt::Debug for PostgresConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresConfig")
            .field("hosts", &self.hosts)
            .field("database", &self.database)
            .field("user", &self.user)
            .field("tls", &self.tls)
            .field("mode", &self.mode)
            .field("schema", &self.schema)
            .field("timeout", &self.timeout)
            .field("connect_timeout", &self.connect_timeout)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use fencepost_core::error::ErrorKind;

    use super::*;

    fn read(url: &str) -> Result<PostgresConfig, Error> {
        read_with(url, &[])
    }

    fn read_with(url: &str, variables: &[(&str, &str)]) -> Result<PostgresConfig, Error> {
        let found =
            |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
        PostgresConfig::read_with(StoreUrl::parse(url).unwrap(), &found)?.into_config()
    }

    fn shown(config: &PostgresConfig) -> String {
        config.hosts.iter().map(Host::to_string).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_url_names_the_servers_of_one_cluster() {
        let config = read("postgres://bob:s%40crt@h1:7000,[::1]:7001,h3/orders?timeout=150ms&schema=locks_2").unwrap();
        let shown: Vec<_> = config.hosts.iter().map(Host::to_string).collect();
        assert_eq!(shown, ["h1:7000", "[::1]:7001", "h3:5432"]);
        assert_eq!((&*config.user, config.password.as_deref(), &*config.database), ("bob", Some("s@crt"), "orders"));
        assert_eq!((config.timeout.as_millis(), &*config.schema, config.tls), (150, "locks_2", None));
        let pasted = read("postgres://bob@h1,h2/orders?target_session_attrs=read-write").unwrap();
        assert_eq!(pasted.hosts.len(), 2);
        assert_eq!(read("postgres://bob@h").unwrap().database, "bob");
        assert_eq!(read("postgres://bob@h?mode=session").unwrap().mode, Mode::Session);
        assert!(read("postgres://bob@h?sslmode=verify-full").unwrap().tls.is_some());
        assert_eq!(read("postgres://bob@h?ca=/a").unwrap().tls.unwrap().ca, Some("/a".into()));
        let socket = read("postgres://bob@/orders?host=/run/postgresql").unwrap();
        assert_eq!(socket.hosts, [Host::Socket("/run/postgresql".into(), 5432)]);
    }

    /// The examples of PostgreSQL's manual (34.1.1.2), and what hosting services hand out.
    #[test]
    fn what_psql_takes_is_taken() {
        let socket = "/run/postgresql/.s.PGSQL.5433";
        for (url, hosts) in [
            ("postgresql://", "127.0.0.1:5432"),
            ("postgresql://localhost", "localhost:5432"),
            ("postgresql://localhost:5433", "localhost:5433"),
            ("postgresql:///mydb?host=localhost&port=5433", "localhost:5433"),
            ("postgresql://host1:123,host2:456/somedb?application_name=myapp", "host1:123 host2:456"),
            ("postgresql://[2001:db8::1234]/database", "[2001:db8::1234]:5432"),
            ("postgresql:///db?host=2001:db8::1234", "[2001:db8::1234]:5432"),
            ("postgresql:///dbname?host=/run/postgresql&port=5433", socket),
            ("postgresql://%2Frun%2Fpostgresql:5433/dbname", socket),
            ("postgresql://app@:5433/dbname?host=/run/postgresql", socket),
            ("postgresql:///db?host=h1,h2&port=1,2", "h1:1 h2:2"),
            ("postgresql://h1,h2/db?port=5", "h1:5 h2:5"),
        ] {
            assert_eq!(self::shown(&read(url).unwrap()), hosts, "{url}");
        }

        let hosted = "postgres://u:p@h/db?sslmode=require&channel_binding=require&gssencmode=prefer&keepalives=1&\
            connect_timeout=3&application_name=x&sslrootcert=system";
        let hosted = read(hosted).unwrap();
        assert_eq!((hosted.tls, hosted.connect_timeout), (Some(Tls::default()), Duration::from_secs(3)));
        assert_eq!(read("postgres://h?connect_timeout=0").unwrap().connect_timeout, Duration::from_secs(5));

        let patient = read("postgres://h?timeout=365d&connect_timeout=9999999999").unwrap();
        assert_eq!((patient.timeout, patient.connect_timeout), (MAX_TIMEOUT, MAX_TIMEOUT));
        assert!(read("postgres://h?sslmode=verify-ca").unwrap().tls.is_some());
        assert_eq!(read("postgres://h?sslmode=prefer").unwrap().tls, None);
        let named = read("postgres://h?sslrootcert=/a&sslcert=/b&sslkey=/c").unwrap().tls.unwrap();
        assert_eq!(named, Tls { ca: Some("/a".into()), client: Some(("/b".into(), "/c".into())) });
        let apart = read("postgres:///?dbname=shop&user=bob&password=hunter2").unwrap();
        assert_eq!((&*apart.database, &*apart.user, apart.password.as_deref()), ("shop", "bob", Some("hunter2")));
    }

    #[test]
    fn what_the_url_leaves_out_is_found_where_libpq_finds_it() {
        // Without `USER` in the environment, as under cron.
        let user = read("postgres://h/db").unwrap().user;
        assert_eq!(user, Claimant::here().user);

        let variables = [
            ("PGHOST", "/run/postgresql"),
            ("PGPORT", "5433"),
            ("PGDATABASE", "shop\r"),
            ("PGUSER", "bob"),
            ("PGPASSWORD", "hunter2"),
            ("PGCONNECT_TIMEOUT", "7"),
        ];
        let config = read_with("postgres:", &variables).unwrap();
        assert_eq!(shown(&config), "/run/postgresql/.s.PGSQL.5433");
        assert_eq!((&*config.database, &*config.user, config.password.as_deref()), ("shop", "bob", Some("hunter2")));
        assert_eq!(config.connect_timeout, Duration::from_secs(7));

        let config = read_with("postgres://eve:x@h:1/db", &variables).unwrap();
        assert_eq!((&*shown(&config), &*config.database, &*config.user), ("h:1", "db", "eve"), "the URL comes first");
        assert_eq!(config.password.as_deref(), Some("x"));
    }

    #[test]
    fn a_config_refuses_to_lose_the_option_that_keeps_old_rows() {
        let error = PostgresConfig::from_url(StoreUrl::parse("postgres://bob@h?cleanup=no").unwrap()).unwrap_err();
        assert!(error.to_string().contains("disable_cleanup"), "{error}");
    }

    #[test]
    fn a_service_and_a_password_file_are_read() {
        let home = tempfile::tempdir().unwrap();
        let at = |file: &str| home.path().join(file);
        std::fs::write(
            at(".pg_service.conf"),
            "# ours\n[other]\nhost=h9\n\n[shop]\nhost=h1\nport=5433\ndbname=orders\nuser=bob\nsslmode=require\nsslmode=disable\n\n\
             [last]\nsslmode = require\n",
        )
        .unwrap();
        std::fs::write(at(".pgpass"), "h1:5433:other:*:no\n# a note\n*:5433:orders:bob:hun\\:ter:2\n*:*:*:*:last\n")
            .unwrap();

        let home = home.path().to_str().unwrap();
        let read_with = |url: &str| read_with(url, &[("HOME", home), ("USER", "eve")]);
        let open = read_with("postgres:?service=shop").unwrap();
        assert_eq!(open.password, None, "what others can read is no secret");
        std::fs::set_permissions(at(".pgpass"), std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();

        let config = read_with("postgres:?service=shop").unwrap();
        assert_eq!((&*shown(&config), &*config.database, &*config.user), ("h1:5433", "orders", "bob"));
        assert_eq!(config.password.as_deref(), Some("hun:ter:2"));
        assert!(config.tls.is_some());
        assert_eq!(read_with("postgres://h/db").unwrap().password.as_deref(), Some("last"));
        assert_eq!(read_with("postgres://eve:x@h/db").unwrap().password.as_deref(), Some("x"));

        let error = read_with("postgres:?service=nowhere").unwrap_err();
        assert!(error.to_string().contains("nowhere"), "{error}");
        let error = read_with("postgres:?service=last").unwrap_err();
        assert!(error.to_string().contains("KEY=VALUE"), "{error}");
    }

    #[test]
    fn a_setting_outside_the_url_leads_to_no_other_server_and_to_no_plain_connection() {
        assert_eq!(shown(&read_with("postgres://bob@/db", &[("PGHOSTADDR", "10.0.0.5")]).unwrap()), "10.0.0.5:5432");
        for variable in ["PGCHANNELBINDING", "PGGSSENCMODE"] {
            read_with("postgres://bob@h/db?sslmode=disable", &[(variable, "require")]).unwrap_err();
        }
        for demand in [("PGSSLROOTCERT", "system"), ("PGREQUIRESSL", "1"), ("PGCHANNELBINDING", "require")] {
            assert_eq!(read_with("postgres://bob@h/db", &[demand]).unwrap().tls, Some(Tls::default()));
        }
        let undecided = read_with("postgres://bob@h/db?sslmode=prefer", &[("PGSSLMODE", "verify-full")]).unwrap();
        assert_eq!(undecided.tls, Some(Tls::default()));
    }

    #[test]
    fn what_is_not_known_is_refused_without_repeating_a_secret() {
        for bad in [
            "postgres://b:hunter2@h:x",
            "postgres://b:hunter2@h:0",
            "postgres:/b:hunter2@h/db",
            "postgres:///b:hunter2@h/db",
            "postgres://b:12?hunter2=x@h/db",
            "postgres://b:12?hunter2@h/db?sslmode=require",
            "postgres://b@h?password=x&hunter2==",
            "postgres://b@[::1",
            "postgres://b@h?tiemout=1s",
            "postgres://b@h?timeout=0",
            "postgres://b@h?mode=none",
            "postgres://b@h?schema=a-b",
            "postgres://b@h?schema=x;drop",
            "postgres://b@h?cert=/x",
            "postgres://b@h?sslmode=maybe",
            "postgres://b@h?gssencmode=require",
            "postgres://b@h?channel_binding=require&tls_verify=none",
            "postgres://b@h?channel_binding=required",
            "postgres://b@h1,h2,h3?port=1,2",
            "postgres://b@h?port=x",
            "postgres://b@h:1?port=2",
            "postgres://b@h?connect_timeout=soon",
            "postgres://b:hunter2@h?password=hunter2",
            "postgres://b@h?sslmode=disable&ca=/x",
            "postgres://b:hunter2@h?user=alice",
            "postgres://b:hunter2@h?password_file=/nowhere",
            "postgres://b@h?host=h2",
            "postgres://b@h?target_session_attrs=standby",
        ] {
            let error = read(bad).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{bad}");
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
        assert!(!format!("{:?}", read("postgres://bob:hunter2@h").unwrap()).contains("hunter2"));
    }
}
