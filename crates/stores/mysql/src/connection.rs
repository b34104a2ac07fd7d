//! The connection to the server that takes writes: finds the server, and connects again after a failure.

use std::{
    iter,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use fencepost_core::{
    clock::{Clock, Moment},
    diagnosis::Finding,
    error::{Error, ErrorKind},
    exchange::{self, Delivery, Fault, Outcome, Silence, Terms, Trail, Transport},
    future::boxed,
    mutex::Mutex,
    primary::Primary,
    store::BoxFuture,
};
use futures_util::future::join_all;
use mysql_async::{Conn, Opts};

use crate::{
    config::{Mode, MysqlConfig},
    epoch::{self, Epoch},
    failure::{self, Cause, Failure},
    idle::Idle,
    liveness_lock::LivenessLock,
    login::Login,
    prepared::Statement,
    primaries::Survey,
    receipt::{self, Answer},
    room::{Connections, Room},
    session::Session,
};

/// How long a client in `mode=session` keeps a connection that does not answer, since its grants end with it.
const SESSION_SILENCE: Duration = Duration::from_secs(15);
/// The longest that a client with leases keeps one. Its server may be gone for good.
const MAX_SILENCE: Duration = Duration::from_secs(60);
/// How often a client that only reads asks whether the server takes writes.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How long a client that has found a primary waits for the other servers, plus four times as long as that took.
const RIVALS_WITHIN: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct Connection {
    /// Each server's address, and the driver's settings for it.
    servers: Vec<(String, Opts)>,
    login: Login,
    pub(crate) mode: Mode,
    pub(crate) timeout: Duration,
    connect_timeout: Duration,
    silence: Arc<Silence>,
    pub(crate) idle: Arc<Idle>,
    pub(crate) room: Room,
    clock: Arc<dyn Clock>,
    primary: Primary<Session>,
    /// The latest epoch of a server that this client has used.
    epoch: Mutex<Epoch>,
    /// When [`read`](Self::read) last asked whether the server takes writes.
    checked: Mutex<Moment>,
}

impl Connection {
    pub(crate) fn new(config: &MysqlConfig, clock: Arc<dyn Clock>) -> Result<Self, Error> {
        let addresses = config.addresses().into_iter().enumerate();
        let (usual, longest) = match config.mode {
            Mode::Lease => (config.timeout, MAX_SILENCE),
            Mode::Session => (config.timeout.max(SESSION_SILENCE), SESSION_SILENCE),
        };

        Ok(Self {
            servers: addresses.map(|(place, address)| (address, config.options(place))).collect(),
            login: Login::new(config)?,
            mode: config.mode,
            timeout: config.timeout,
            connect_timeout: config.connect_timeout,
            silence: Arc::new(Silence::new(usual, longest.max(usual))),
            idle: Arc::new(Idle::new(config.idle_timeout, config.mode)),
            room: Room::default(),
            primary: Primary::new(clock.clone()),
            epoch: Mutex::default(),
            checked: Mutex::new(clock.now()),
            clock,
        })
    }

    /// Sends a statement, and repeats it as [`exchange::call`] does.
    pub(crate) async fn send(
        &self,
        statement: impl Into<Statement>,
        delivery: Delivery,
        trail: &Trail,
    ) -> Result<Answer, Failure> {
        let statement = &statement.into();
        let attempt = |session: Arc<Session>| async move {
            if !session.is_established.load(Relaxed) && receipt::is_change(statement.text()) {
                boxed(self.establish(&session)).await.map_err(Failure::not_applied)?;
            }
            self.send_on(&session, statement, delivery, trail).await
        };
        exchange::call(self, None, delivery, trail, attempt).await
    }

    /// Sends a statement that can be repeated.
    pub(crate) async fn call(&self, statement: impl Into<Statement>) -> Result<Answer, Failure> {
        self.send(statement, Delivery::Repeatable, &Trail::default()).await
    }

    /// Sends a query that no change follows. A reply without rows does not show whether the server still takes writes,
    /// so the client asks that now and then.
    pub(crate) async fn read(&self, text: String) -> Result<Answer, Failure> {
        let now = self.clock.now();
        if now.since(*self.checked.lock()) >= CHECK_EVERY {
            *self.checked.lock() = now;
            self.stays_on_primary().await?;
        }
        self.call(text).await
    }

    /// Whether the server takes writes. If not, the next statement looks for one that does.
    pub(crate) async fn stays_on_primary(&self) -> Result<bool, Failure> {
        let before = self.session().await?;
        match self.call("SELECT 1").await {
            Err(failure) if failure.cause == Cause::ReadOnly => Ok(false),
            Err(failure) => Err(failure),
            Ok(_) => Ok(self.session().await?.server.instance() == before.server.instance()),
        }
    }

    /// Sends a statement that must not be applied twice.
    pub(crate) async fn call_once(&self, statement: impl Into<Statement>) -> Result<Answer, Failure> {
        self.send(statement, Delivery::Once, &Trail::default()).await
    }

    /// Begins an epoch on a server that has become the primary. Several tasks and clients can do so at once.
    async fn establish(&self, session: &Arc<Session>) -> Result<(), Failure> {
        let begin = self.epoch.lock().begin_next(&session.server.identity);
        match self.send_on(session, &begin.into(), Delivery::Repeatable, &Trail::default()).await {
            // A user may take locks without permissions for cells.
            Err(failure) if failure.kind != ErrorKind::PermissionDenied => return Err(failure),
            _ => self.remember(&Epoch::of(self.set_up(session, epoch::READ).await)?),
        }
        session.is_established.store(true, Relaxed);
        Ok(())
    }

    fn remember(&self, found: &Epoch) {
        let mut known = self.epoch.lock();
        if found.number > known.number || found.primary == known.primary {
            known.clone_from(found);
        }
    }

    /// Sends a statement that prepares the server for the caller's own.
    async fn set_up(&self, session: &Arc<Session>, text: &'static str) -> Result<Answer, Failure> {
        self.send_on(session, &text.into(), Delivery::Repeatable, &Trail::default()).await
    }

    async fn send_on(
        &self,
        session: &Arc<Session>,
        statement: &Statement,
        delivery: Delivery,
        trail: &Trail,
    ) -> Result<Answer, Failure> {
        // The session's task notes how long a write takes, without its wait in the queue.
        let terms = Terms::new(trail, false);
        let answer = exchange::send(self, session, terms, pin!(session.send(statement.clone(), delivery))).await;
        answer.map_err(|failure| self.primary.in_context(failure))
    }

    fn forget(&self, session: &Arc<Session>) {
        self.primary.forget(session, drop);
    }

    pub(crate) fn close(&self) {
        self.primary.close();
    }

    /// Connects unless there is a connection.
    pub(crate) async fn session(&self) -> Result<Arc<Session>, Failure> {
        self.primary.session(|| boxed(self.dial())).await.inspect_err(|_| self.room.note_outage(self.clock.now()))
    }

    /// The liveness lock of the connection, while it lives.
    pub(crate) fn liveness(&self) -> Option<LivenessLock> {
        self.current()?.liveness
    }

    /// The connection, if there is one.
    pub(crate) fn current(&self) -> Option<Arc<Session>> {
        self.primary.current().ok()?
    }

    /// Counts the server's connections.
    pub(crate) async fn count(&self) -> Result<Connections, Failure> {
        Connections::of(self.call(Connections::USED).await?, self.call(Connections::ALLOWED).await?)
    }

    /// Opens another connection to one of the servers, unless the client knows that there is no room.
    pub(crate) fn open_second<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Conn, Failure>> {
        Box::pin(async move {
            self.room.check(self.clock.now())?;
            let (_, options) = self.servers.iter().find(|(known, _)| known == address).ok_or_else(failure::broken)?;
            let login = self.login.connect(options, address, self.connect_timeout);
            tokio::time::timeout(self.connect_timeout, login).await.map_err(|_| failure::no_answer())?
        })
    }

    /// Finds out whether the connection has ended, and ends one that has lost its liveness lock. Makes no new one.
    pub(crate) async fn check_liveness(&self) {
        if let Ok(Some(session)) = self.primary.current()
            && let Some(liveness) = session.liveness
            && let Ok(false) = session.holds(liveness).await
        {
            self.forget(&session);
        }
    }

    /// Connects to all servers of the URL, and reports if several of them take writes, or might.
    pub(crate) async fn find_several_primaries(&self) -> Option<Finding> {
        let [_, _, ..] = self.servers[..] else { return None };
        let survey = Survey::default();
        survey.finding(&self.connect_to_others(&survey, self.connect_timeout).await)
    }

    /// New connections to the servers that take writes, among those that `survey` lacks.
    async fn connect_to_others(&self, survey: &Survey, limit: Duration) -> Vec<Session> {
        let others = self.servers.iter().filter(|(address, _)| !survey.has(address));
        let outcomes = join_all(others.map(|server| self.connect(server, survey, limit))).await;
        outcomes.into_iter().flatten().filter(|session| !session.server.only_reads).collect()
    }

    /// Finds a server that takes writes, and then asks the others whether one of them has replaced it.
    fn dial(&self) -> BoxFuture<'_, Result<Session, Failure>> {
        Box::pin(async move {
            let servers = &self.servers;
            let survey = &Survey::default();
            let began = self.clock.now();
            let connect = |server: usize, limit| async move {
                self.unless_deposed(self.connect(&servers[server], survey, limit).await?)
            };
            let first = self.primary.dial(servers.len(), self.connect_timeout, connect).await?;

            let limit =
                (RIVALS_WITHIN + 4 * self.clock.now().since(began)).min(self.connect_timeout / servers.len() as u32);
            let rivals = self.connect_to_others(survey, limit).await;
            let finding = survey.finding(iter::once(&first).chain(&rivals));
            let rank = |session: &Session| (session.server.epoch.number, session.server.is_established());
            let rivals = rivals.into_iter().filter_map(|rival| self.unless_deposed(rival).ok());
            let newest = rivals.fold(first, |best, rival| if rank(&rival) > rank(&best) { rival } else { best });
            if let Some(finding) = finding {
                tracing::warn!("{finding}; this client uses {}", newest.server.address);
            }
            self.remember(&newest.server.epoch);
            Ok(newest)
        })
    }

    fn unless_deposed(&self, session: Session) -> Result<Session, Failure> {
        let server = &session.server;
        if self.epoch.lock().deposes(&server.identity, &server.epoch) {
            return Err(failure::deposed(&server.address));
        }
        Ok(session)
    }

    async fn connect(
        &self,
        (address, options): &(String, Opts),
        survey: &Survey,
        limit: Duration,
    ) -> Result<Session, Failure> {
        let connected = tokio::time::timeout(limit, self.log_in(address, options, limit)).await;
        let outcome =
            connected.unwrap_or_else(|_| Err(Failure::unavailable(format!("{address} did not answer in time"))));
        survey.record(address, outcome.as_ref().err());
        outcome
    }

    async fn log_in(&self, address: &str, options: &Opts, limit: Duration) -> Result<Session, Failure> {
        let connection = self.login.connect(options, address, limit).await?;
        let (silence, idle) = (self.silence.clone(), self.idle.clone());
        let session = Session::start(connection, address, self.timeout, silence, idle, self.clock.clone()).await?;
        match self.mode {
            Mode::Lease => Ok(session),
            Mode::Session => session.with_liveness_lock().await,
        }
    }
}

impl Transport for Connection {
    type Session = Session;
    type Cause = Cause;
    type Error = Failure;

    fn session(&self) -> impl Future<Output = Result<Arc<Session>, Failure>> + Send {
        Connection::session(self)
    }

    fn timed_out(&self) -> Failure {
        failure::no_answer()
    }

    /// A timeout counts as a broken connection, since the session's task ends a silent one.
    fn classify(&self, _: &Session, failure: &Failure) -> (Fault, Outcome) {
        let fault = match failure.cause {
            Cause::Broken => Fault::Broken,
            Cause::ReadOnly => Fault::WrongServer,
            Cause::Mismatch => Fault::Unfit,
            _ => Fault::Refused,
        };
        (fault, failure.into())
    }

    /// Only the session's task ends a connection that has failed, since grants of `mode=session` end with it.
    fn give_up(&self, session: &Arc<Session>, fault: Fault) {
        if fault != Fault::Unfit {
            self.room.note_outage(self.clock.now());
        }
        if fault == Fault::WrongServer {
            self.primary.move_on(session); // another server may take writes by now
        }
    }

    async fn explain(&self, failure: Failure) -> Failure {
        failure
    }
}
