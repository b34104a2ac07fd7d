//! The settings of a connection, and how they are read from a URL.

mod dialect;
mod encryption;
mod hosts;
mod libpq;
mod password_file;

use std::time::Duration;

use fencepost_core::{
    claim::Claimant,
    cleanup,
    error::Error,
    secret::Secret,
    tls::Policy,
    url::{
        StoreUrl, parse_span,
        settings::{MAX_TIMEOUT, credentials, exactly_one, fences_follow_clock, idle_timeout, invalid, limit},
    },
};

pub(crate) use self::hosts::Host;
use self::{
    hosts::hosts,
    libpq::{Environment, Settings},
};

const KNOWN: &str = "mode, cleanup, fence, user, password_file, host, port, dbname, service, target_session_attrs, schema, \
    timeout, connect_timeout, idle_timeout, sslmode, ca, cert, key, crl, tls_verify, accept_risk, and what libpq calls them";

/// Decides whether a lock ends after a TTL or with the connection of its holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A lock expires after its TTL unless it is renewed, so a holder that is dead or paused eventually loses it.
    Lease,
    /// A lock lasts as long as the client's connection, so a dead holder's lock is free at once, but a paused holder
    /// keeps it. This needs a direct connection, without a pooler.
    Session,
}

/// The settings in a URL.
#[derive(Clone, Debug)]
pub struct PostgresConfig {
    /// At least one server of a cluster. The client looks for the primary among them.
    pub(crate) hosts: Vec<Host>,
    pub(crate) database: String,
    pub(crate) user: String,
    pub(crate) password: Option<Secret>,
    /// `None` with `sslmode=disable`, and if all hosts are sockets.
    pub tls: Option<Policy>,
    /// Whether locks end after a TTL or with the connection.
    pub mode: Mode,
    /// The schema with Fencepost's tables. Its name needs no quotes.
    pub schema: String,
    /// Whether every start of the server raises the fences to its clock, which `fence=clock` asks for.
    pub(crate) fences_follow_clock: bool,
    /// Whether this client removes old rows.
    pub(crate) cleans_up: bool,
    /// How long to wait for the reply to one statement.
    pub timeout: Duration,
    /// How long connecting may take in total, including all hosts and the login.
    pub connect_timeout: Duration,
    /// How long a client keeps a connection that it does not need. `None` keeps it.
    pub(crate) idle_timeout: Option<Duration>,
}

impl PostgresConfig {
    /// Reads `postgres://[USER[:PASSWORD]@]HOST[:PORT][,HOST[:PORT]…][/DATABASE]`. Like libpq, it takes missing settings
    /// from a service file, the environment and a password file.
    pub fn from_url(url: StoreUrl) -> Result<Self, Error> {
        Self::read_with(url, &|variable| std::env::var(variable).ok().filter(|value| !value.is_empty()))
    }

    fn read_with(mut url: StoreUrl, environment: Environment<'_>) -> Result<PostgresConfig, Error> {
        let idle_timeout = idle_timeout(&mut url);
        dialect::translate(&mut url)?;
        let mut settings = Settings::new(url, environment)?;
        let url = &mut settings.url;
        let fences_follow_clock = fences_follow_clock(url)?;
        let cleans_up = cleanup::take_option(url)?;
        let mode = match url.take("mode").as_deref() {
            None | Some("lease") if url.scheme() == "postgres+session" => Mode::Session,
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
        let hosts = hosts(&mut settings)?;
        if settings.requires("gssencmode")? {
            return Err(
                invalid("Fencepost encrypts connections with TLS, not with GSSAPI").advise("write sslmode=verify-full&gssencmode=disable in the URL, which also overrides a service and PGGSSENCMODE")
            );
        }

        let passwords = settings.take("passfile");
        let password = password
            .or_else(|| settings.outside_url("password").map(Secret::from))
            .or_else(|| password_file::password(passwords, environment, &hosts, &database, &user));
        let timeout = limit(&mut settings.url, "timeout", Duration::from_secs(3))?;
        let connect_timeout = settings.take("connect_timeout").map(|text| connect_timeout(&text)).transpose()?;
        let schema = checked_schema(settings.url.take("schema").unwrap_or_else(|| "fencepost".to_owned()))?;
        let tls = encryption::policy(&mut settings, &hosts)?;
        settings.url.finish(KNOWN)?;

        Ok(Self {
            tls: tls.filter(|_| hosts.iter().any(|host| matches!(host, Host::Tcp(..)))),
            hosts,
            database,
            user,
            password,
            mode,
            schema,
            fences_follow_clock,
            cleans_up,
            timeout,
            connect_timeout: connect_timeout.flatten().unwrap_or(Duration::from_secs(5)),
            idle_timeout,
        })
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

/// Refuses a name that would need quotes, since statements contain it without them.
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
        PostgresConfig::read_with(StoreUrl::parse(url).unwrap(), &found)
    }

    fn password(config: &PostgresConfig) -> Option<String> {
        config.password.as_ref()?.initial()
    }

    /// The policy, if it demands TLS.
    fn demanded(config: PostgresConfig) -> Option<Policy> {
        config.tls.filter(|tls| !tls.is_optional())
    }

    fn shown(config: &PostgresConfig) -> String {
        config.hosts.iter().map(Host::to_string).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_url_names_the_servers_of_one_cluster() {
        let config = read("postgres://bob:s%40crt@h1:7000,[::1]:7001,h3/orders?timeout=150ms&schema=locks_2").unwrap();
        let shown: Vec<_> = config.hosts.iter().map(Host::to_string).collect();
        assert_eq!(shown, ["h1:7000", "[::1]:7001", "h3:5432"]);
        assert_eq!((&*config.user, password(&config).as_deref(), &*config.database), ("bob", Some("s@crt"), "orders"));
        assert_eq!((config.timeout.as_millis(), &*config.schema), (150, "locks_2"));
        let pasted = read("postgres://bob@h1,h2/orders?target_session_attrs=read-write").unwrap();
        assert_eq!(pasted.hosts.len(), 2);
        assert_eq!(read("postgres://bob@h").unwrap().database, "bob");
        assert_eq!(read("postgres://bob@h?mode=session").unwrap().mode, Mode::Session);
        assert_eq!(read("postgres+session://bob@h").unwrap().mode, Mode::Session);
        assert!(demanded(read("postgres://bob@h?sslmode=verify-full").unwrap()).is_some());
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
        assert_eq!((hosted.tls, hosted.connect_timeout), (Some(Policy::default()), Duration::from_secs(3)));
        assert_eq!(read("postgres://h?connect_timeout=0").unwrap().connect_timeout, Duration::from_secs(5));

        let patient = read("postgres://h?timeout=365d&connect_timeout=9999999999").unwrap();
        assert_eq!((patient.timeout, patient.connect_timeout), (MAX_TIMEOUT, MAX_TIMEOUT));
        assert!(demanded(read("postgres://h?sslmode=verify-ca").unwrap()).is_some());
        assert_eq!(demanded(read("postgres://h?sslmode=prefer").unwrap()), None);
        let named = read("postgres://h?sslrootcert=/a&sslcert=/b&sslkey=/c").unwrap().tls.unwrap();
        assert_eq!(named, Policy::verified(Some("/a".into()), Some(("/b".into(), "/c".into()))));
        let apart = read("postgres:///?dbname=shop&user=bob&password=hunter2").unwrap();
        assert_eq!((&*apart.database, &*apart.user, password(&apart).as_deref()), ("shop", "bob", Some("hunter2")));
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
        assert_eq!((&*config.database, &*config.user, password(&config).as_deref()), ("shop", "bob", Some("hunter2")));
        assert_eq!(config.connect_timeout, Duration::from_secs(7));

        let config = read_with("postgres://eve:x@h:1/db", &variables).unwrap();
        assert_eq!((&*shown(&config), &*config.database, &*config.user), ("h:1", "db", "eve"), "the URL comes first");
        assert_eq!(password(&config).as_deref(), Some("x"));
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
        assert_eq!(password(&open), None, "what others can read is no secret");
        std::fs::set_permissions(at(".pgpass"), std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();

        let config = read_with("postgres:?service=shop").unwrap();
        assert_eq!((&*shown(&config), &*config.database, &*config.user), ("h1:5433", "orders", "bob"));
        assert_eq!(password(&config).as_deref(), Some("hun:ter:2"));
        assert!(demanded(config).is_some());
        assert_eq!(password(&read_with("postgres://h/db").unwrap()).as_deref(), Some("last"));
        assert_eq!(password(&read_with("postgres://eve:x@h/db").unwrap()).as_deref(), Some("x"));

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
            assert_eq!(read_with("postgres://bob@h/db", &[demand]).unwrap().tls, Some(Policy::default()));
        }
        let undecided = read_with("postgres://bob@h/db?sslmode=prefer", &[("PGSSLMODE", "verify-full")]).unwrap();
        assert_eq!(undecided.tls, Some(Policy::default()));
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
