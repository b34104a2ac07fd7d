//! One connection to one server: opens it, checks the server, and sends statements.
//!
//! # Design
//!
//! **The client prepares a statement together with its second use.** One message has the statement, the next one
//! prepares it, and the server answers both in one round trip. A short run never pays for a preparation that it does
//! not use. Rejected: preparing first, which costs a round trip more; and if its answer was lost, the operation was not
//! carried out at all.
//!
//! **A random value in a setting reveals a pooler.** The client sends the setting when the connection starts. A pooler
//! refuses it, drops it, or hands out a connection that was started with another value. Rejected: comparing process
//! ids, since a pooler may hand out the same one twice.

use std::{
    net::IpAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use fencepost_core::{
    addresses::first_to_answer, answer_limit::AnswerLimit, backoff::Backoff, error::ErrorKind, exchange::Health,
    future::boxed, mutex::Mutex, owner::Owner, store::BoxFuture, tls::Policy,
};
use rustls::ClientConfig;
use tokio::sync::{OnceCell, SetOnce};
use tokio_postgres::{
    Config, NoTls, Row, Socket,
    config::SslMode,
    error::SqlState,
    tls::{MakeTlsConnect, TlsConnect},
    types::Type,
};
use tokio_postgres_rustls::MakeRustlsConnect;

pub(crate) use crate::wire::{Message, Parameter};
use crate::{
    config::{Host, PostgresConfig},
    failure::{self, Failure},
    os,
    pooled::{Handling, Pooled},
    statements::{self, STATEMENTS, Statement},
    tls::or_plain,
    wire::{ON_PRIMARY, QueryError, Reply, Wire, tagged},
};

/// The `search_path` of our own statements. With the role's own path, every user who may create objects there could
/// change what they do.
pub(crate) const PATH: &str = "pg_catalog,pg_temp";

/// How often the client sends a statement that the server rolls back in favour of other transactions. Each time one of
/// those succeeds.
const MAX_CONFLICTS: u32 = 20;

/// A connection. It ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) wire: Arc<Wire>,
    /// Behind a pooler, all statements go through this queue.
    queue: Option<Pooled>,
    /// Identifies the server. `None` if this role may not call the functions for that.
    pub(crate) server: Option<ServerId>,
    /// The schema with Fencepost's tables.
    pub(crate) schema: String,
    /// The settings of the role, the database or the server forbid writes.
    pub(crate) read_only: bool,
    prepared: [Prepared; STATEMENTS],
    pub(crate) health: Health,
    /// The client's number, once the session holds its advisory lock.
    pub(crate) number: OnceLock<i32>,
    /// Grants of `mode=session` may depend on it, so only the listener gives it up.
    pub(crate) carries_grants: AtomicBool,
    /// The client sends its statements on another session from now on.
    pub(crate) given_up: SetOnce<()>,
    /// Set while the session receives messages about cells.
    listens_for_cells: Mutex<Arc<OnceCell<()>>>,
}

/// Distinguishes a primary from other servers, including those that it has replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ServerId {
    /// The same for a primary and its standbys.
    pub(crate) cluster: i64,
    /// Rises with each promotion.
    pub(crate) timeline: u32,
    started: SystemTime,
}

#[derive(Debug, Default)]
struct Prepared {
    text: OnceLock<String>,
    used: AtomicUsize,
    statement: OnceCell<tokio_postgres::Statement>,
}

impl Session {
    /// Connects to one host, and checks that it is PostgreSQL and no standby. `path` becomes the `search_path`. Without
    /// it, and behind a pooler, the role's own counts.
    #[inline(never)]
    pub(crate) fn connect<'a>(
        config: &'a PostgresConfig,
        host: &'a Host,
        password: Option<String>,
        tls: Option<&'a ClientConfig>,
        path: Option<&'a str>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Self, Failure>> {
        Box::pin(async move {
            let random = Owner::random().map_err(|_| Failure::closed())?;
            let mark = random.to_string();
            let password = password.as_deref();

            let dial = |mut settings: Config| async move {
                if let Some(password) = password {
                    settings.password(password);
                }
                let plain = dial(&settings, NoTls, random);
                let Some(tls) = tls.cloned().map(MakeRustlsConnect::new) else { return plain.await };
                match dial(&settings, tls, random).await {
                    Err(error) if settings.get_ssl_mode() == SslMode::Prefer => or_plain(error, plain).await,
                    outcome => outcome,
                }
            };

            let ours = Some((mark.as_str(), path));
            let log_in = |address| async move {
                match dial(settings(config, host, address, ours)).await {
                    Err(error) if refuses_settings(&error) => dial(settings(config, host, address, None)).await,
                    outcome => outcome,
                }
            };

            let wire = match host {
                Host::Tcp(name, _) => first_to_answer(name, limit, log_in).await,
                Host::Socket(..) => log_in(None).await,
            };
            let wire = wire.map_err(|error| failure::connecting(&error, &host.to_string()))?;

            let mut session = Self {
                wire,
                queue: None,
                server: None,
                schema: config.schema.clone(),
                read_only: false,
                prepared: std::array::from_fn(|_| Prepared::default()),
                health: Health::pipelined(AnswerLimit::new(config.timeout)),
                number: OnceLock::new(),
                carries_grants: AtomicBool::new(false),
                given_up: SetOnce::new(),
                listens_for_cells: Mutex::default(),
            };

            session.check_server(config, &mark, &host.to_string()).await.map_err(Failure::not_applied)?;
            Ok(session)
        })
    }

    /// Checks which server answers, and overrides settings of the role that would break locks.
    async fn check_server(&mut self, config: &PostgresConfig, mark: &str, address: &str) -> Result<(), Failure> {
        // All names are qualified, since the role's own `search_path` applies behind a pooler.
        const SERVER_FACTS: &str = "SELECT pg_catalog.version(), pg_catalog.current_setting('server_version_num'), \
            pg_catalog.pg_is_in_recovery(), pg_catalog.current_setting('transaction_read_only'), \
            pg_catalog.current_setting('fencepost.connection', true), \
            (SELECT pg_catalog.bool_and(pg_catalog.has_function_privilege(pg_catalog.to_regproc(name), 'EXECUTE')) \
            FROM (VALUES ('pg_catalog.pg_control_system'), ('pg_catalog.pg_current_wal_lsn'), \
            ('pg_catalog.pg_walfile_name')) AS needed (name))";

        let rows = self.query_text(SERVER_FACTS, &[]).await?;
        let row = rows.first().ok_or_else(failure::stray_reply)?;
        let column = |place: usize| row.try_get::<_, Option<String>>(place).map_err(|_| failure::unexpected_answer());
        let version = column(0)?.unwrap_or_default();
        let number: u32 = column(1)?.and_then(|number| number.parse().ok()).unwrap_or_default();
        is_postgres(&version, number, address)?;
        let recovers = row.try_get::<_, bool>(2).map_err(|_| failure::unexpected_answer())?;
        if recovers {
            return Err(failure::standby(address));
        }

        self.read_only = column(3)?.as_deref() == Some("on");
        let is_pooled = column(4)?.as_deref() != Some(mark);
        self.queue = is_pooled.then(|| Pooled::start(self.wire.clone(), row_wait_ms(config)));
        let may_ask = row.try_get(5).unwrap_or(false);
        let identify = async { if may_ask { self.identify().await } else { Ok(None) } };
        self.server = tokio::try_join!(identify, self.override_settings(address))?.0;
        Ok(())
    }

    async fn identify(&self) -> Result<Option<ServerId>, Failure> {
        const ID: &str = "SELECT system_identifier, pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), \
            pg_catalog.pg_postmaster_start_time() FROM pg_catalog.pg_control_system()";
        let rows = match self.query_text(ID, &[]).await {
            // A service with a storage of its own may have no files for the log.
            Err(failure) if failure.kind == ErrorKind::Misconfigured && !self.wire.is_closed() => return Ok(None),
            rows => rows?,
        };
        Ok(rows.first().and_then(|row| {
            let timeline = u32::from_str_radix(row.try_get::<_, &str>(1).ok()?.get(..8)?, 16).ok()?;
            Some(ServerId { cluster: row.try_get(0).ok()?, timeline, started: row.try_get(2).ok()? })
        }))
    }

    async fn override_settings(&self, address: &str) -> Result<(), Failure> {
        let failed = |error: tokio_postgres::Error| failure::connecting(&error, address);
        if !self.is_pooled() {
            // Sets the time limits that this server knows. Also pins `synchronous_commit`, with `on` for `off`, so that
            // a reload cannot turn it off. `local` is not pinned, so that a raise still counts.
            const SET_LIMITS: &str = "SELECT pg_catalog.set_config(s.name, s.value, false) FROM (VALUES \
                ('idle_session_timeout', '0'), ('transaction_timeout', '0'), ('tcp_user_timeout', '35s')) \
                AS s (name, value) WHERE pg_catalog.current_setting(s.name, true) IS NOT NULL \
                UNION ALL SELECT pg_catalog.set_config('synchronous_commit', pg_catalog.replace(now, 'off', 'on'), false) \
                FROM pg_catalog.current_setting('synchronous_commit') AS now WHERE now OPERATOR(pg_catalog.<>) 'local'";
            // Separate, since some servers refuse any value (on Windows, or version 14 on other systems than Linux).
            const SET_CHECK_INTERVAL: &str = "SELECT pg_catalog.set_config('client_connection_check_interval', '10s', false) \
                WHERE pg_catalog.current_setting('client_connection_check_interval', true) IS NOT NULL";

            let [limits, interval] = [SET_LIMITS, SET_CHECK_INTERVAL].map(|text| format!("{ON_PRIMARY}{text}"));
            let client = &self.wire.client;
            let (ours, checked) = tokio::join!(client.query_typed(&limits, &[]), client.query_typed(&interval, &[]));
            ours.map_err(failed)?;
            match checked {
                Err(error) if error.code() != Some(&SqlState::INVALID_PARAMETER_VALUE) => return Err(failed(error)),
                _ => {}
            }
        }

        Ok(())
    }

    /// Sends a statement, and sends it again if the server rolled it back in favour of another transaction. On our own
    /// connections that hardly ever happens. Behind a pooler the role's isolation level counts, and can cause it each
    /// time that two clients want the same lock.
    pub(crate) async fn query(&self, statement: Statement, with: &[Parameter<'_>]) -> Result<Vec<Row>, Failure> {
        let unconfirmed = self.wire.unconfirmed();
        let mut backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(100));
        // The callers of a batch repeat their requests themselves, unless they have left (C1).
        let mut tries = 1;
        let most = if matches!(statement, Statement::Batch) { 1 } else { MAX_CONFLICTS };

        let rows = loop {
            match self.query_once(statement, with).await {
                Err(QueryError::Refused(error)) if was_rolled_back(&error) && tries < most => tries += 1,
                Err(QueryError::Refused(error)) if error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) => {
                    // The client does not connect to a standby, but a pooler can.
                    let is_standby = error.as_db_error().is_some_and(|answer| answer.message() == "standby");
                    return Err(if is_standby {
                        failure::standby("the pooler's server")
                    } else {
                        failure::read_only().quoting(error.as_db_error().map_or("", |answer| answer.message()))
                    });
                }
                // Without a row there is no tag to compare, but this reply cannot be ours (O2).
                Ok(rows) if rows.is_empty() && !statement.may_return_no_rows() => {
                    return Err(self.wire.end_with(failure::stray_reply()).into());
                }
                outcome => break outcome?,
            }

            tokio::time::sleep(backoff.pause()).await;
        };

        // The server's warning of an unconfirmed commit does not name the commit, so it fails every statement in
        // flight.
        if self.wire.unconfirmed() == unconfirmed { Ok(rows) } else { Err(failure::unconfirmed()) }
    }

    /// Sends the text at first, and from the second use on prepares it, except behind a pooler.
    async fn query_once(&self, statement: Statement, with: &[Parameter<'_>]) -> Reply {
        match self.prepared[statement as usize].statement.get() {
            Some(known) => self.wire.query_prepared(known, with).await,
            None => boxed(self.query_unprepared(statement, with)).await,
        }
    }

    async fn query_unprepared(&self, statement: Statement, with: &[Parameter<'_>]) -> Reply {
        let prepared = &self.prepared[statement as usize];
        let typed: Vec<(Parameter<'_>, Type)> = with.iter().copied().zip(statement.types().iter().cloned()).collect();
        let text = prepared.text.get_or_init(|| statement.text(&self.schema));
        if let Some(queue) = &self.queue {
            return queue.query(text, &typed, Handling::of(statement)).await;
        }
        let text = tagged(text, typed.len());
        let unprepared = self.wire.query(&text, &typed);
        if prepared.used.fetch_add(1, Relaxed) == 0 {
            return unprepared.await;
        }
        let prepare = || self.wire.prepare(&text, statement.types());
        // If preparing fails, the statement fails too, or its next use prepares it.
        tokio::join!(unprepared, prepared.statement.get_or_try_init(prepare)).0
    }

    /// Sends several statements without parameters, as one transaction.
    pub(crate) async fn script(&self, text: &str) -> Result<(), Failure> {
        match &self.queue {
            Some(queue) => Ok(queue.script(text).await?),
            None => Ok(self.wire.script(text).await?),
        }
    }

    /// Sends one `SELECT` that is never prepared.
    pub(crate) async fn query_text(&self, text: &str, with: &[(Parameter<'_>, Type)]) -> Result<Vec<Row>, Failure> {
        match &self.queue {
            Some(queue) => Ok(queue.query(text, with, Handling::Usual).await?),
            None => Ok(self.wire.query(&tagged(text, with.len()), with).await?),
        }
    }

    /// Whether the connection goes through a pooler: other clients share the session, and no messages come.
    pub(crate) fn is_pooled(&self) -> bool {
        self.queue.is_some()
    }

    /// Subscribes this session to messages about cells, unless it has done so.
    pub(crate) async fn listen_for_cells(&self) -> Result<(), Failure> {
        let subscribe = async || self.script(&statements::listen_for_cells(&self.schema)).await;
        let subscription = self.listens_for_cells.lock().clone();
        subscription.get_or_try_init(subscribe).await.copied()
    }

    /// Ends all subscriptions. The server wakes the process of each listening session for every `NOTIFY`.
    pub(crate) async fn unlisten(&self) -> Result<(), Failure> {
        let had_cells = std::mem::take(&mut *self.listens_for_cells.lock()).initialized();
        let cells = if had_cells { statements::unlock_cells(&self.schema) } else { String::new() };
        self.script(&format!("UNLISTEN *; {cells}")).await
    }

    pub(crate) fn give_up(&self) {
        let _ = self.given_up.set(()); // fails if it is set already
    }
}

impl AsRef<Health> for Session {
    fn as_ref(&self) -> &Health {
        &self.health
    }
}

impl fencepost_core::primary::Session for Session {
    type Cause = failure::Cause;

    const READ_ONLY: Self::Cause = failure::Cause::ReadOnly;

    fn is_closed(&self) -> bool {
        self.wire.is_closed()
    }

    fn is_read_only(&self) -> bool {
        self.read_only
    }
}

async fn dial<T>(settings: &Config, tls: T, random: Owner) -> Result<Arc<Wire>, tokio_postgres::Error>
where
    T: MakeTlsConnect<Socket, Stream: Send + 'static, TlsConnect: Send + TlsConnect<Socket, Future: Send>> + Send,
{
    Ok(Wire::start(boxed(settings.connect(tls)).await?, random))
}

pub(crate) fn settings(
    config: &PostgresConfig,
    host: &Host,
    address: Option<IpAddr>,
    ours: Option<(&str, Option<&str>)>,
) -> Config {
    let mut settings = Config::new();
    match host {
        Host::Tcp(host, port) => settings.host(host).port(*port),
        Host::Socket(directory, port) => os::use_socket(&mut settings, directory).port(*port),
    };
    settings
        .dbname(&config.database)
        .user(&config.user)
        .application_name(application_name())
        .ssl_mode(match host {
            Host::Tcp(..) if config.tls.as_ref().is_some_and(Policy::is_optional) => SslMode::Prefer,
            Host::Tcp(..) if config.tls.is_some() => SslMode::Require,
            _ => SslMode::Disable, // nobody can intercept a local socket, and no server encrypts there
        })
        .connect_timeout(config.connect_timeout)
        .keepalives(true)
        .keepalives_idle(Duration::from_secs(10))
        .keepalives_interval(Duration::from_secs(5))
        .keepalives_retries(3)
        .tcp_user_timeout(Duration::from_secs(20));
    if let Some(address) = address {
        settings.hostaddr(address);
    }

    if let Some((mark, path)) = ours {
        // The role's own settings must not end our statements, or make them wait for ever. The plan always uses the
        // primary key, also if the table was small when the server made it.
        let wait = row_wait_ms(config);
        let path = path.map(|path| format!(" -c search_path={path}")).unwrap_or_default();
        settings.options(format!(
            "-c fencepost.connection={mark} -c client_min_messages=warning -c statement_timeout=0 -c lock_timeout={wait} \
             -c idle_in_transaction_session_timeout=0 -c default_transaction_isolation=read\\ committed \
             -c enable_seqscan=off -c plan_cache_mode=force_generic_plan -c jit=off -c tcp_keepalives_idle=20 \
             -c tcp_keepalives_interval=5 -c tcp_keepalives_count=3{path}"
        ));
    }
    settings
}

/// A statement waits for a row for less time than the client waits for its answer.
fn row_wait_ms(config: &PostgresConfig) -> u128 {
    config.timeout.as_millis() * 3 / 4
}

/// Shows the client to administrators in `pg_stat_activity`. The server cuts it off after 63 bytes.
fn application_name() -> String {
    let claimant = fencepost_core::claim::Claimant::here();
    format!("fencepost {}@{} {}", claimant.user, claimant.host, claimant.pid)
}

/// Whether a pooler refused the settings of the startup message: the first is PgBouncer, the second Amazon's RDS Proxy.
fn refuses_settings(error: &tokio_postgres::Error) -> bool {
    error.as_db_error().is_some_and(|answer| match answer.code().code() {
        "08P01" => answer.message().contains("startup parameter"),
        "0A000" => true,
        _ => false,
    })
}

fn was_rolled_back(error: &tokio_postgres::Error) -> bool {
    error
        .code()
        .is_some_and(|code| [SqlState::T_R_SERIALIZATION_FAILURE, SqlState::T_R_DEADLOCK_DETECTED].contains(code))
}

fn is_postgres(version: &str, number: u32, address: &str) -> Result<(), Failure> {
    let wrong = |message: String| Err(Failure::misconfigured(message));
    let relatives = ["-YB-", "CockroachDB", "Redshift", "Greenplum", "Materialize"];
    if !version.starts_with("PostgreSQL ") || relatives.iter().any(|name| version.contains(name)) {
        let shown: String = version.chars().take(60).collect();
        return wrong(format!("{address} is not PostgreSQL but {shown:?}, which gives weaker guarantees for locks"));
    }
    if number < 120_000 {
        return wrong(format!("{address} is older than PostgreSQL 12"));
    }
    Ok(())
}
