//! The shared connection for commands, and how the client reconnects.
//!
//! The connection manager of the `redis` crate needs many seconds for each command to a dead server. Here, a command
//! drops a broken connection, and the next command connects again.

mod idle;
pub(crate) mod link;
mod probe;
mod replicas;
pub(crate) mod request;
pub(crate) mod route;
mod sending;
pub(crate) mod server;
pub(crate) mod set;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost_core::{
    answer_limit::AnswerLimit,
    clock::Clock,
    exchange::{Current, Health, LastUse, Trail, Transport},
};
use redis::{
    AsyncConnectionConfig, Value,
    aio::{PubSubSink, PubSubStream},
    cmd,
};
use tokio::sync::watch;

use self::{
    link::{LOOK_AFTER, Link},
    replicas::Replication,
    request::{Delivery, Reply, Request},
    route::Route,
    server::Server,
};
use crate::{
    config::RedisConfig,
    failure::{self, Cause, Failure},
};

/// How many commands the connection buffers. With the `redis` crate's default of 50, 64 tasks would wait for each
/// other.
const PIPELINED: usize = 1024;

#[derive(Debug)]
pub(crate) struct Connection {
    route: Box<dyn Route>,
    clock: Arc<dyn Clock>,
    settings: AsyncConnectionConfig,
    timeout: Duration,
    /// Makes the time limit of a connection from `timeout`.
    new_limit: fn(Duration) -> AnswerLimit,
    connect_timeout: Duration,
    current: Current<Session, Cause>,
    /// The number of connections made so far.
    generation: AtomicU64,
    last_use: LastUse,
    /// Whether the client has given the last connection up after timeouts.
    was_silent: AtomicBool,
    next_tag: AtomicU64,
    /// Whether the client has ever found the server to be a master.
    had_a_master: AtomicBool,
    /// The connections for grants that must reach replicas. `None` without the option `replicas`.
    replication: Option<Replication>,
    /// The server of the last connection. The connection for messages follows it.
    server: watch::Sender<Option<Arc<Server>>>,
}

/// A new connection for messages.
pub(crate) struct Subscriber {
    pub(crate) sink: PubSubSink,
    pub(crate) stream: PubSubStream,
    pub(crate) server: Arc<Server>,
    /// The connection for commands to the same server.
    pub(crate) commands: Arc<Connection>,
}

/// One connection for commands.
#[derive(Debug)]
pub(crate) struct Session {
    link: Link,
    health: Health,
}

impl AsRef<Health> for Session {
    fn as_ref(&self) -> &Health {
        &self.health
    }
}

impl Connection {
    /// A connection to the server that `route` finds, with the timeouts of `config`. It connects at its first use.
    pub(crate) fn new(route: impl Route + 'static, config: &RedisConfig, clock: Arc<dyn Clock>) -> Self {
        // `exchange` limits the time for a response.
        let settings = AsyncConnectionConfig::new().set_pipeline_buffer_size(PIPELINED).set_response_timeout(None);

        Self {
            route: Box::new(route),
            replication: config.replicas.map(|replicas| Replication::new(replicas, &settings, config.timeout)),
            settings,
            timeout: config.timeout,
            new_limit: AnswerLimit::new,
            connect_timeout: config.connect_timeout,
            current: Current::new(clock.clone(), |session| session.link.driver.has_ended()),
            generation: AtomicU64::new(0),
            last_use: LastUse::default(),
            was_silent: AtomicBool::new(false),
            clock,
            // The default is harmless: without random numbers, the client cannot make owner tokens or claim a lock.
            next_tag: getrandom::u64().unwrap_or_default().into(),
            had_a_master: AtomicBool::new(false),
            server: watch::Sender::new(None),
        }
    }

    /// Keeps the timeout from growing. Redlock needs that, since a slow server must lose its vote.
    pub(crate) fn with_fixed_timeout(self) -> Self {
        Self { new_limit: AnswerLimit::fixed, ..self }
    }

    /// A new tag for one call of a script. The script returns the tag, so the client can match the reply to its
    /// request.
    pub(crate) fn next_tag(&self) -> u64 {
        self.next_tag.fetch_add(1, Relaxed)
    }

    fn disconnect_all(&self) {
        self.disconnect();
        self.replication.iter().for_each(Replication::close);
    }

    fn replication_for(&self, delivery: Delivery) -> Option<&Replication> {
        self.replication.as_ref().filter(|_| delivery.is_replicated())
    }

    /// How many replicas must have a grant before it counts.
    pub(crate) fn replicas(&self) -> u32 {
        self.replication.as_ref().map_or(0, Replication::replicas)
    }

    /// The destination, for errors and logs.
    pub(crate) fn destination(&self) -> String {
        self.route.destination()
    }

    /// Subscribes to a channel on a new connection, to the server that commands go to.
    pub(crate) async fn open_pubsub(self: &Arc<Self>, channel: &str) -> Result<Subscriber, Failure> {
        self.session().await?;
        let server = self.server.borrow().clone().ok_or_else(Failure::closed)?;
        let subscribing = async {
            let (mut sink, stream) = server.open_pubsub().await?.split();
            sink.subscribe(channel).await.map_err(|error| failure::answered(&error))?;
            Ok(Subscriber { sink, stream, server: server.clone(), commands: self.clone() })
        };
        tokio::time::timeout(self.connect_timeout, subscribing).await.unwrap_or_else(|_| Err(self.no_answer()))
    }

    /// Completes when commands no longer go to `server`, on which the client has subscribed to `channel`. Cancel safe.
    pub(crate) async fn until_moved_from(&self, server: &Server, channel: &str) {
        let mut now = self.server.subscribe();
        let is_elsewhere = |now: &Option<Arc<Server>>| now.as_ref().is_some_and(|now| now.address != server.address);
        // The same address can lead a new connection to a new master, while the former one keeps the subscription.
        let mut hello = cmd("PUBLISH");
        hello.arg(channel).arg("hello");
        let has_no_subscriber = async || {
            let reply = self.send_once(Request::Command(&hello), Delivery::Repeatable, &Trail::default(), false).await;
            matches!(reply, Ok(Reply { value: Value::Int(0), .. }))
        };
        while !is_elsewhere(&now.borrow_and_update()) {
            let _ = now.changed().await; // the sender lives in `self`
            if !is_elsewhere(&now.borrow()) && has_no_subscriber().await {
                return;
            }
        }
    }

    /// Drops the connection unless it leads to `address`, and connects again at once, so that the connection for
    /// messages follows.
    pub(crate) async fn move_to(&self, address: &str) {
        // Twice, because the first `open` can join an attempt that has asked for the master before the announcement.
        for _ in 0..2 {
            if self.server.borrow().as_ref().is_none_or(|server| server.address == address) {
                return;
            }
            self.disconnect();
            self.open().await;
        }
    }

    /// Notes that the server is a master. If it refuses writes later, it is being replaced.
    pub(crate) fn note_master(&self) {
        self.had_a_master.store(true, Relaxed);
    }

    /// Drops the connection. The next command makes a new one.
    pub(crate) fn disconnect(&self) {
        self.current.clear();
    }

    pub(crate) fn had_a_master(&self) -> bool {
        self.had_a_master.load(Relaxed)
    }

    /// Connects, unless the connection is open. If that fails, the next command reports it.
    pub(crate) async fn open(&self) {
        let _ = self.session().await;
    }

    /// Whether a request would leave at once, without waiting for a new connection.
    pub(crate) fn is_open(&self) -> bool {
        self.current.last().is_some()
    }

    /// The number of connections made so far. If it has changed, the server may have restarted.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Relaxed)
    }

    pub(crate) fn connect_timeout(&self) -> Duration {
        self.connect_timeout
    }

    pub(crate) fn close(&self) {
        self.current.close();
        self.replication.iter().for_each(Replication::close);
    }

    async fn connect(&self) -> Result<Arc<Session>, Failure> {
        match self.current.last() {
            Some(idle) => self.keep_or_replace(idle.link.clone()).await,
            None => self.dial().await.and_then(|(link, server)| self.adopt(link, server)),
        }
    }

    async fn dial(&self) -> Result<(Link, Arc<Server>), Failure> {
        // The limit of the `redis` crate does not cover the look-up of the host name.
        let connecting = tokio::time::timeout(self.connect_timeout, self.route.connect(&self.settings));
        let (mut connection, server) = connecting.await.unwrap_or_else(|_| Err(self.no_answer()))?;
        if (self.new_limit)(self.timeout).can_grow() && self.was_silent.load(Relaxed) {
            // The host of a frozen server still accepts connections. So after timeouts, the server must answer a `PING`
            // before it gets the longer limit. An error reply counts as an answer.
            let ping = cmd("PING");
            let is_answered = tokio::time::timeout(self.timeout, ping.exec_async(&mut connection)).await.is_ok();
            if !is_answered {
                return Err(failure::timeout(self.timeout).not_applied());
            }
        }
        Ok((connection, server))
    }

    /// Makes a new connection the current one.
    fn adopt(&self, link: Link, server: Arc<Server>) -> Result<Arc<Session>, Failure> {
        // These come first, since another task can use the connection at once.
        self.generation.fetch_add(1, Relaxed);
        self.last_use.set(self.clock.now());
        self.was_silent.store(false, Relaxed);
        self.replication.iter().for_each(|replication| replication.limit.note_connection());
        self.server.send_replace(Some(server));
        let health =
            Health::pipelined((self.new_limit)(self.timeout)).longer_for_first_write().with_first_wait(LOOK_AFTER);
        self.current.set(Session { link, health })
    }

    fn note_silence(&self, session: &Session) {
        self.was_silent.store(session.health.is_silent(), Relaxed);
    }

    fn no_answer(&self) -> Failure {
        let message = format!("{} did not answer within {:?}", self.route.destination(), self.connect_timeout);
        Failure::unavailable(message)
    }
}
