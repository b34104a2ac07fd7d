//! The connection to the server that takes writes: finds the server, and connects again after a failure.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost_core::{
    clock::{Clock, Moment},
    error::{Applied, Error, ErrorKind},
    files::Files,
    mutex::Mutex,
    single_flight::SingleFlight,
    store::BoxFuture,
    tls,
};
use mysql_async::Opts;

use crate::{
    config::{Mode, MysqlConfig},
    failure::{self, Cause, Failure},
    session::{Answer, Repeat, Session},
    sign::Sign,
    statements::{TABLES, takes_writes},
};

/// How long a client in `mode=session` keeps a connection that does not answer, since its grants end with it.
const SESSION_SILENCE: Duration = Duration::from_secs(15);
/// How often a client that only reads asks whether the server takes writes.
const CHECK_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Connection {
    /// Each server's address, and the driver's settings for it.
    servers: Files<Vec<(String, Opts)>>,
    pub(crate) mode: Mode,
    timeout: Duration,
    connect_timeout: Duration,
    clock: Arc<dyn Clock>,
    current: Mutex<Current>,
    /// The last server that took writes.
    last: AtomicUsize,
    connecting: SingleFlight<Failure>,
    /// The client could write at least once.
    took_writes: AtomicBool,
    /// When [`read`](Self::read) last asked whether the server takes writes.
    checked: Mutex<Moment>,
}

#[derive(Debug, Default)]
struct Current {
    session: Option<Arc<Session>>,
    closed: bool,
}

impl Connection {
    pub(crate) fn new(config: &MysqlConfig, clock: Arc<dyn Clock>) -> Result<Self, Error> {
        let files = config.tls.clone().unwrap_or_default();
        let settings = config.clone();
        let servers = move || {
            let addresses = settings.addresses().into_iter().enumerate();
            addresses.map(|(place, address)| Ok((address, settings.options(place)?))).collect::<Result<_, Error>>()
        };
        Ok(Self {
            servers: tls::follow(files.ca, files.client, servers)?,
            mode: config.mode,
            timeout: config.timeout,
            connect_timeout: config.connect_timeout,
            current: Mutex::default(),
            checked: Mutex::new(clock.now()),
            last: AtomicUsize::new(0),
            connecting: SingleFlight::reconnecting(clock.clone()),
            clock,
            took_writes: AtomicBool::new(false),
        })
    }

    /// Sends a statement. If the connection breaks, it sends the statement once more on a new one, so that the restart of a
    /// server is no error. Only for statements that can be repeated.
    pub(crate) async fn call(&self, text: String) -> Result<Answer, Failure> {
        match self.send(&text, Repeat::Freely).await {
            Err(first) if first.cause == Cause::Broken => {
                Box::pin(self.send(&text, Repeat::Freely)).await.map_err(|failure| failure.after(&first))
            }
            answer => answer,
        }
    }

    /// The same for a query that no change follows. A client that only reads would stay on a former primary, which refuses none of
    /// its statements. So it asks now and then whether the server still takes writes.
    pub(crate) async fn read(&self, text: String) -> Result<Answer, Failure> {
        let now = self.clock.now();
        if now.since(*self.checked.lock()) >= CHECK_EVERY {
            *self.checked.lock() = now;
            let (session, answer) = (self.session().await?, self.call("SELECT @@global.read_only".to_owned()).await?);
            if !takes_writes(answer.rows.first().ok_or_else(failure::unexpected_answer)?)? {
                self.forget(&session);
            }
        }
        self.call(text).await
    }

    /// Sends a statement that must not be applied twice.
    pub(crate) async fn call_once(&self, text: String) -> Result<Answer, Failure> {
        match self.send(&text, Repeat::Never).await {
            // The server had closed the idle connection.
            Err(first) if first.cause == Cause::Broken && first.applied == Applied::No => {
                Box::pin(self.send(&text, Repeat::Never)).await
            }
            answer => answer,
        }
    }

    /// Creates the tables if they are missing.
    async fn send(&self, text: &str, repeat: Repeat) -> Result<Answer, Failure> {
        let session = self.session().await?;
        match self.send_on(&session, text, repeat).await {
            Err(missing) if missing.cause == Cause::NoTable && text.contains(" fencepost_") => {
                for table in TABLES.split_terminator(";\n") {
                    self.send_on(&session, table, Repeat::Freely).await?;
                }
                self.send_on(&session, text, repeat).await
            }
            answer => answer,
        }
    }

    async fn send_on(&self, session: &Arc<Session>, text: &str, repeat: Repeat) -> Result<Answer, Failure> {
        session.send_within(self.timeout, text.to_owned(), repeat).await.map_err(|failure| {
            if failure.cause == Cause::ReadOnly {
                self.forget(session); // another server may take writes by now
            }
            self.in_context(failure)
        })
    }

    /// For a client that could write before, a server that is read-only now is only unavailable for a while.
    fn in_context(&self, mut failure: Failure) -> Failure {
        if failure.cause == Cause::ReadOnly && self.took_writes.load(Relaxed) {
            failure.kind = ErrorKind::Unavailable;
        }
        failure
    }

    fn forget(&self, session: &Arc<Session>) {
        let mut current = self.current.lock();
        if current.session.as_ref().is_some_and(|known| Arc::ptr_eq(known, session)) {
            current.session = None;
        }
    }

    pub(crate) fn close(&self) {
        let mut current = self.current.lock();
        current.closed = true;
        current.session = None;
    }

    /// Connects unless there is a connection.
    pub(crate) async fn session(&self) -> Result<Arc<Session>, Failure> {
        match self.current()? {
            Some(session) => Ok(session),
            None => Box::pin(self.connecting.run(|| self.current(), self.new_session())).await,
        }
    }

    /// The sign of the connection, while it lives.
    pub(crate) fn sign(&self) -> Option<Sign> {
        self.current().ok()??.sign
    }

    /// Finds out whether the connection has ended, and ends one that has lost its sign. Makes no new one.
    pub(crate) async fn check_sign(&self) {
        if let Ok(Some(session)) = self.current()
            && let Some(sign) = session.sign
            && let Ok(false) = session.holds(sign).await
        {
            self.forget(&session);
        }
    }

    fn current(&self) -> Result<Option<Arc<Session>>, Failure> {
        let mut current = self.current.lock();
        if current.closed {
            return Err(Failure::closed());
        }
        current.session.take_if(|session| session.is_closed());
        Ok(current.session.clone())
    }

    fn new_session(&self) -> BoxFuture<'_, Result<Arc<Session>, Failure>> {
        Box::pin(async move {
            let session = Arc::new(self.dial().await.map_err(|failure| self.in_context(failure))?);
            let mut current = self.current.lock();
            if current.closed {
                return Err(Failure::closed());
            }
            current.session = Some(session.clone());
            Ok(session)
        })
    }

    /// Connects to the first server that takes writes, and begins with the last one that did. Each gets a part of the time
    /// limit.
    async fn dial(&self) -> Result<Session, Failure> {
        let servers = self.servers.newest();
        let (count, first) = (servers.len(), self.last.load(Relaxed));
        let mut worst = None::<Failure>;
        for place in (0..count).map(|step| (first + step) % count) {
            let (address, options) = &servers[place];
            let connected = self.connect(address, options);
            let connected = tokio::time::timeout(self.connect_timeout / count as u32, connected).await;
            let failure = match connected {
                Ok(Ok(session)) => {
                    self.last.store(place, Relaxed);
                    self.took_writes.store(true, Relaxed);
                    return Ok(session);
                }
                Ok(Err(failure)) => failure,
                Err(_) => Failure::unavailable(format!("{address} did not answer in time")),
            };
            if worst.as_ref().is_none_or(|known| weight(&failure) > weight(known)) {
                worst = Some(failure);
            }
        }
        Err(worst.unwrap_or_else(failure::unexpected_answer))
    }

    async fn connect(&self, address: &str, options: &Opts) -> Result<Session, Failure> {
        let connect = |timeout| Session::connect(options.clone(), address, timeout, self.clock.clone());
        match self.mode {
            Mode::Lease => connect(self.timeout).await,
            Mode::Session => connect(self.timeout.max(SESSION_SILENCE)).await?.signed().await,
        }
    }
}

/// Which failure to report if there are several servers: first a wrong password; then a server out of reach, which may be the
/// primary, so that a retry can help; then a replica.
fn weight(failure: &Failure) -> u8 {
    match failure.kind {
        ErrorKind::PermissionDenied => 2,
        ErrorKind::Unavailable => 1,
        _ => 0,
    }
}
