//! The connection to the server that takes writes: finds the server, and connects again after a failure.

mod idle;
mod sending;

use std::{
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost_core::{
    clock::{Clock, Moment},
    diagnosis::Finding,
    error::Error,
    exchange::LastUse,
    files::Files,
    future::boxed,
    mutex::Mutex,
    primary::Primary,
    secret,
    task::Home,
    tls::Policy,
};
use rustls::ClientConfig;
use tokio::{task::JoinSet, time::timeout};
use tokio_postgres::Row;

use crate::{
    abandoned::AbandonedSessions,
    config::{Host, PostgresConfig},
    failure::{self, Failure},
    primaries::{Primaries, Probe},
    record::one_value,
    room::Room,
    schemas::Schemas,
    session::{PATH, Session},
    statements::{Statement, VERSION},
};

/// For how long renewals avoid a connection after a locked row, and a spare connection stays open without work.
const SPARE_LASTS: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Connection {
    me: Weak<Self>,
    /// Runs the sessions, since a caller's runtime can end or stand still.
    pub(crate) home: Arc<Home>,
    config: PostgresConfig,
    tls: Option<Arc<Files<ClientConfig>>>,
    primary: Primary<Session>,
    primaries: Arc<Primaries>,
    clock: Arc<dyn Clock>,
    /// The client has checked whether the database has a second set of locks.
    compared_schemas: AtomicBool,
    /// The result of that check, if it speaks against using our set.
    pub(crate) second_set: OnceLock<Finding>,
    pub(crate) abandoned: AbandonedSessions,
    met_a_locked_row: Mutex<Option<Moment>>,
    /// The client can do without this connection, and must keep nobody else out with it.
    is_spare: bool,
    last_use: LastUse,
    /// The task that tests an idle session holds this lock.
    testing: tokio::sync::Mutex<()>,
    /// `None` keeps an idle session.
    idle_timeout: Option<Duration>,
    /// The timer that closes an idle session. It ends when it is replaced or dropped.
    closer: Mutex<JoinSet<()>>,
}

impl Connection {
    /// The connection opens at its first use.
    pub(crate) fn new(config: &PostgresConfig, clock: Arc<dyn Clock>) -> Result<Arc<Self>, Error> {
        Self::closing_after(config, None, clock)
    }

    /// Like [`new`](Self::new), but it closes after `idle_timeout` without a use, until the next one.
    pub(crate) fn closing_after(
        config: &PostgresConfig,
        idle_timeout: Option<Duration>,
        clock: Arc<dyn Clock>,
    ) -> Result<Arc<Self>, Error> {
        let tls = config.tls.as_ref().map(Policy::follow).transpose()?.map(Arc::new);
        let home = Arc::new(Home::here());
        Ok(Arc::new_cyclic(|me| Self::with(me, home, config, tls, idle_timeout, clock)))
    }

    /// Another connection to the same servers. It opens only if the server has room, and closes soon after its last
    /// use.
    pub(crate) fn spare(&self) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            primaries: self.primaries.clone(),
            compared_schemas: true.into(),
            is_spare: true,
            ..Self::with(me, self.home.clone(), &self.config, self.tls.clone(), Some(SPARE_LASTS), self.clock.clone())
        })
    }

    fn with(
        me: &Weak<Self>,
        home: Arc<Home>,
        config: &PostgresConfig,
        tls: Option<Arc<Files<ClientConfig>>>,
        idle_timeout: Option<Duration>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            me: me.clone(),
            home,
            config: config.clone(),
            tls,
            primary: Primary::new(clock.clone()),
            primaries: Arc::default(),
            clock,
            compared_schemas: AtomicBool::new(false),
            second_set: OnceLock::new(),
            abandoned: AbandonedSessions::default(),
            met_a_locked_row: Mutex::default(),
            is_spare: false,
            last_use: LastUse::default(),
            testing: tokio::sync::Mutex::default(),
            idle_timeout,
            closer: Mutex::default(),
        }
    }

    /// Whether a statement has lately timed out on a locked row. The next one may do so too, and delay a renewal.
    pub(crate) fn can_delay_renewals(&self) -> bool {
        self.met_a_locked_row.lock().is_some_and(|at| self.clock.now().since(at) < self.config.timeout + SPARE_LASTS)
    }

    /// Fails if the server is read-only. The next call connects again, since another server may take writes by then.
    pub(crate) async fn may_write(&self) -> Result<(), Failure> {
        match self.session().await {
            Ok(session) if session.read_only => {
                self.forget(&session);
                Err(failure::read_only())
            }
            _ => Ok(()),
        }
    }

    /// Whether other clients consider a listening session dead, although it still works. That has two causes. A
    /// restore has replaced the tables, so the session's advisory lock has the old table's number. Or its server is
    /// read-only, and another one takes writes.
    pub(crate) async fn is_left_behind(&self, session: &Arc<Session>) -> Result<bool, Failure> {
        let rows = self.send(session, Statement::SessionStatus, &[]).await?;
        let is_true = |column| rows.first().is_some_and(|row| matches!(row.try_get(column), Ok(true)));
        let read_only = is_true(0);
        let restored = is_true(1);
        Ok(restored || read_only && self.primary.took_writes() && self.another_takes_writes().await)
    }

    /// Fails if the server has become read-only and another one takes writes. The next call goes there.
    pub(crate) async fn expect_primary(&self) -> Result<(), Failure> {
        let session = self.session().await?;
        let read_only: bool = one_value(&self.send(&session, Statement::IsReadOnly, &[]).await?)?;
        if read_only && self.another_takes_writes().await {
            self.forget(&session);
            return Err(Failure::unavailable("the server is no longer the primary"));
        }
        Ok(())
    }

    async fn another_takes_writes(&self) -> bool {
        self.unversioned().await.is_ok_and(|other| !other.read_only)
    }

    /// Makes fences follow the server's clock. Each new connection does that, because it can lead to a restored database.
    async fn follow_clock(&self, session: &Session) -> Result<(), Failure> {
        if session.read_only {
            return Ok(()); // a read-only server grants nothing
        }
        let answer = session.health.limit().wait(session.query(Statement::FollowClock, &[])).await;
        answer.unwrap_or_else(|_| Err(failure::no_answer("PostgreSQL"))).map(drop)
    }

    fn forget(&self, session: &Arc<Session>) {
        if !session.carries_grants.load(Relaxed) {
            self.primary.forget(session, |session| {
                session.give_up();
                self.abandoned.add(session);
            });
        }
    }

    /// Gives a session up, also if grants depend on it. They end with it, so it needs no copies of releases.
    pub(crate) fn give_up(&self, session: &Arc<Session>) {
        if session.carries_grants.load(Relaxed) {
            self.primary.forget(session, |session| session.give_up());
        } else {
            self.forget(session);
        }
    }

    /// Waits for anything else that was sent, with the same time limit.
    pub(crate) async fn in_time<T>(&self, sent: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let answer = timeout(self.config.timeout, sent).await;
        answer.unwrap_or_else(|_| Err(failure::no_answer("PostgreSQL")))
    }

    /// Opens another session, to a database that may have no tables of ours yet. Names are looked up in the role's own
    /// `search_path`, for the user's own tables.
    pub(crate) async fn unversioned(&self) -> Result<Session, Failure> {
        self.dial(None).await
    }

    /// The limit for the answer to one statement.
    pub(crate) fn timeout(&self) -> Duration {
        self.config.timeout
    }

    pub(crate) fn connect_timeout(&self) -> Duration {
        self.config.connect_timeout
    }

    pub(crate) fn close(&self) {
        self.primary.close();
    }

    /// The current session, or a new one.
    pub(crate) async fn session(&self) -> Result<Arc<Session>, Failure> {
        let now = self.clock.now();
        match self.primary.current()? {
            Some(session) if !self.is_in_doubt(&session, now) => {
                self.last_use.set(now);
                Ok(session)
            }
            _ => boxed(self.tested_or_new_session()).await,
        }
    }

    /// The current session, if there is one.
    pub(crate) fn current(&self) -> Option<Arc<Session>> {
        self.primary.current().ok().flatten()
    }

    async fn tested_or_new_session(&self) -> Result<Arc<Session>, Failure> {
        let me = self.me.upgrade().ok_or_else(Failure::closed)?;
        let work = async move {
            me.test_if_in_doubt().await;
            me.primary.session(|| boxed(me.connect())).await
        };
        self.home.apart(work).await.unwrap_or_else(|| Err(failure::broken().not_applied()))
    }

    async fn connect(&self) -> Result<Session, Failure> {
        let session = self.dial(Some(PATH)).await?;
        // Behind a pooler, the connection costs the server nothing.
        if self.is_spare && !session.is_pooled() && self.in_time(Room::read(&session)).await?.is_scarce() {
            return Err(Failure::unavailable("PostgreSQL has no room for a second connection"));
        }
        let rows = self.in_time(self.version(&session)).await.map_err(Failure::not_applied)?;
        let row = rows.first().ok_or_else(failure::without_state)?;
        check_version(row)?;
        if self.config.fences_follow_clock && !self.is_spare {
            self.follow_clock(&session).await?;
        }
        self.close_when_idle();
        Ok(session)
    }

    /// Reads the version of the tables. The first time, it also warns of a second set of locks and of older functions.
    async fn version(&self, session: &Session) -> Result<Vec<Row>, Failure> {
        let version = session.query(Statement::Version, &[]);
        if self.compared_schemas.load(Relaxed) {
            return version.await;
        }
        let (schemas, version) = tokio::join!(Schemas::read(session), version);
        let schemas = match schemas {
            Ok(schemas) => schemas,
            Err(failure) if session.wire.is_closed() => return version.and(Err(failure)),
            Err(_) => return version, // this role may not read the catalog
        };
        let version = version.map_err(|failure| schemas.explain(failure))?;
        self.compared_schemas.store(true, Relaxed);
        match schemas.risk() {
            Some(risk) => drop(self.second_set.set(risk)),
            None => schemas.warn(),
        }
        Ok(version)
    }

    async fn dial(&self, path: Option<&str>) -> Result<Session, Failure> {
        let probes = &OnceLock::new();
        let connect = |place: usize, limit| async move {
            let probes = probes.get_or_init(|| self.probe_all_but(place));
            let host = &self.config.hosts[place];
            let session = self.dial_host(host, path, limit).await?;
            self.primaries.admit(&host.to_string(), &session, probes, &*self.clock).await?;
            Ok(session)
        };
        self.primary.dial(self.config.hosts.len(), self.config.connect_timeout, connect).await
    }

    fn probe_all_but(&self, first: usize) -> Vec<Arc<Probe>> {
        let until = self.clock.now().after(self.config.connect_timeout / 10);
        let probe = |place: usize| {
            let other = self.spare();
            let connect = async move { other.visit(&other.hosts()[place]).await };
            self.primaries.probe(self.hosts()[place].to_string(), until, connect)
        };
        (0..self.hosts().len()).filter(|place| *place != first).map(probe).collect()
    }

    async fn dial_host(&self, host: &Host, path: Option<&str>, limit: Duration) -> Result<Session, Failure> {
        let tls = self.tls.as_deref().map(Files::newest);
        let attempt = |password| {
            let dialled = Session::connect(&self.config, host, password, tls.as_deref(), path, limit);
            async move { timeout(limit, dialled).await.unwrap_or_else(|_| Err(failure::no_answer(&host.to_string()))) }
        };
        secret::log_in(self.config.password.as_ref(), attempt).await
    }

    pub(crate) fn hosts(&self) -> &[Host] {
        &self.config.hosts
    }

    /// Opens another session to this host, even if it is a former primary.
    pub(crate) async fn visit(&self, host: &Host) -> Result<Session, Failure> {
        self.dial_host(host, None, self.config.connect_timeout).await
    }
}

/// Refuses tables and functions that this client cannot use. `row` is the reply to [`Statement::Version`].
fn check_version(row: &Row) -> Result<(), Failure> {
    let number = |column| row.try_get::<_, i32>(column).map_err(|_| failure::unexpected_answer());
    let version = number(0)?;
    let oldest = number(1)?;
    if oldest > VERSION {
        let message =
            format!("Fencepost's tables have version {version}, but this program supports only version {VERSION}");
        return Err(Failure::misconfigured(message).advise("install a newer version of Fencepost"));
    }
    if version < VERSION {
        let message =
            format!("Fencepost's tables have the old version {version}, but this program needs version {VERSION}");
        return Err(Failure::misconfigured(message).advise("run `fencepost migrate --store URL` to upgrade them"));
    }
    let has_functions = row.try_get(2).unwrap_or(false);
    if !has_functions {
        let failure = Failure::misconfigured("Fencepost's functions in this database are too old for this program");
        return Err(failure.advise("run `fencepost migrate --store URL` to upgrade them"));
    }
    Ok(())
}
