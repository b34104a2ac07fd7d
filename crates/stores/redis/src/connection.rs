//! The shared connection for commands, and how the client reconnects.
//!
//! The connection manager of the `redis` crate needs many seconds for each command to a dead server. Here, a command
//! drops a broken connection, and the next command connects again.

pub(crate) mod answer;
mod idle;
pub(crate) mod link;
mod probe;
mod replicas;
pub(crate) mod request;
mod retry;
pub(crate) mod route;
pub(crate) mod server;
pub(crate) mod set;

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost_core::{
    answer_limit::AnswerLimit,
    clock::{Clock, Moment},
    future::{boxed, erased},
    mutex::Mutex,
    single_flight::SingleFlight,
};
use redis::{
    AsyncConnectionConfig, Cmd, Pipeline, RedisError, ServerErrorKind, Value,
    aio::{PubSubSink, PubSubStream},
    cmd,
};
use tokio::sync::watch;

use self::{
    answer::{answer_within, answers_within},
    link::Link,
    replicas::Replication,
    request::{Delivery, Reply, Request, SendError},
    route::Route,
    server::Server,
    set::SetIfFree,
};
use crate::{
    config::RedisConfig,
    failure::{self, Failure},
    scripts,
};

/// The client drops the connection after this many timeouts in a row. A firewall that has forgotten a connection drops its
/// packets silently.
const TIMEOUTS_IN_A_ROW: u32 = 2;

/// How many commands the connection buffers. With the `redis` crate's default of 50, 64 tasks would wait for each other.
const PIPELINED: usize = 1024;

#[derive(Debug)]
pub(crate) struct Connection {
    route: Box<dyn Route>,
    clock: Arc<dyn Clock>,
    settings: AsyncConnectionConfig,
    limit: AnswerLimit,
    /// Whether the client has sent a write on the current connection.
    has_sent_write: AtomicBool,
    connect_timeout: Duration,
    current: Mutex<Current>,
    /// Timeouts in a row on the current connection.
    timeouts: AtomicU32,
    connecting: SingleFlight<Failure>,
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

#[derive(Debug, Default)]
struct Current {
    connection: Option<Link>,
    /// Rises with each new connection, so a late failure does not drop the connection that has replaced the failed one.
    generation: u64,
    /// When a request last took the connection.
    used_at: Moment,
    closed: bool,
}

impl Connection {
    /// A connection to the server that `route` finds, with the timeouts of `config`. It connects at its first use.
    pub(crate) fn new(route: impl Route + 'static, config: &RedisConfig, clock: Arc<dyn Clock>) -> Self {
        let settings = AsyncConnectionConfig::new().set_pipeline_buffer_size(PIPELINED).set_response_timeout(None); // see `answer_within`
        Self {
            route: Box::new(route),
            replication: config.replicas.map(|replicas| Replication::new(replicas, &settings, config.timeout)),
            settings,
            limit: AnswerLimit::new(config.timeout),
            has_sent_write: AtomicBool::new(false),
            connect_timeout: config.connect_timeout,
            current: Mutex::default(),
            timeouts: AtomicU32::new(0),
            connecting: SingleFlight::reconnecting(clock.clone()),
            clock,
            // The default is harmless: without random numbers, the client cannot make owner tokens or claim a lock.
            next_tag: getrandom::u64().unwrap_or_default().into(),
            had_a_master: AtomicBool::new(false),
            server: watch::Sender::new(None),
        }
    }

    /// Keeps the timeout from growing. Redlock needs that, since a slow server must lose its vote.
    pub(crate) fn with_fixed_timeout(self) -> Self {
        Self { limit: AnswerLimit::fixed(self.limit.timeout()), ..self }
    }

    /// Sends a request. If the connection turns out to be broken, or to lead to the wrong server, the client sends it once
    /// more on a new one, unless its delivery forbids that. So a restart or a failover makes no claim fail.
    pub(crate) async fn send(&self, request: Request<'_>, delivery: Delivery) -> Result<Reply, Failure> {
        let attempt = || async move { erased(pin!(self.send_once(request, delivery, false))).await };
        match delivery {
            Delivery::Once => attempt().await.map_err(|error| self.failure(error)),
            Delivery::Repeatable | Delivery::Replicated | Delivery::Renewal => self.repeatedly(attempt).await,
        }
    }

    /// Sends a request one time. With `asking`, it goes to a cluster's node that does not have the key's slot yet.
    pub(crate) async fn send_once(
        &self,
        request: Request<'_>,
        delivery: Delivery,
        asking: bool,
    ) -> Result<Reply, SendError> {
        let (script, keys, arguments) = match request {
            Request::Command(command) => return self.send_command(command, delivery, asking).await,
            Request::Set(set) => return self.set_if_free(set, delivery, asking).await,
            Request::Script { script, keys, arguments } => (script, keys, arguments),
        };
        let tag = self.next_tag();
        // `ASKING` applies only to the next command. A `NOSCRIPT` reply would use it up, so the client sends the script's text.
        let call = if asking { script.by_text(keys, arguments, tag) } else { script.by_hash(keys, arguments, tag) };
        let reply = match self.send_command(&call, delivery, asking).await {
            Err(error) if is_unknown_script(&error) => {
                boxed(self.send_command(&script.by_text(keys, arguments, tag), delivery, asking)).await?
            }
            answer => answer?,
        };
        Ok(Reply { value: self.verify(reply.value, tag)?, ..reply })
    }

    /// A new tag for one call of a script. The script returns the tag, so the client can match the reply to its request.
    pub(crate) fn next_tag(&self) -> u64 {
        self.next_tag.fetch_add(1, Relaxed)
    }

    /// Returns the result of a script. Drops the connections if the tag shows that the reply belongs to another request.
    pub(crate) fn verify(&self, reply: Value, tag: u64) -> Result<Value, SendError> {
        scripts::untag(reply, tag).ok_or_else(|| {
            self.disconnect_all();
            SendError::Failed((redis::ErrorKind::Parse, "the reply to another request").into())
        })
    }

    /// Claims a free lock without a script. The reply is `OK` only if the key now contains the claim's record. After any
    /// other reply, the caller runs a script.
    async fn set_if_free(&self, set: SetIfFree<'_>, delivery: Delivery, asking: bool) -> Result<Reply, SendError> {
        let (mut values, unreplicated) = self.send_all(set.commands(asking), delivery).await?;
        let found = values.pop();
        if let Some(refusal) = values.into_iter().find(|value| *value != Value::Okay) {
            return Ok(refusal.extract_error().map_err(SendError::Failed)?.into());
        }
        if matches!(found, Some(Value::BulkString(record)) if record == set.record.as_bytes()) {
            return Ok(Reply { unreplicated, ..Value::Okay.into() });
        }
        // The replies may belong to other requests, so the client reconnects. It reports no error, since a waiter can also have
        // changed the record between the two commands.
        self.disconnect_all();
        Ok(Reply { repeated: true, ..Value::Nil.into() })
    }

    fn disconnect_all(&self) {
        self.disconnect();
        self.replication.iter().for_each(Replication::close);
    }

    /// Sends a command, with `ASKING` before it or `WAIT` behind it if it needs them.
    async fn send_command(&self, command: &Cmd, delivery: Delivery, asking: bool) -> Result<Reply, SendError> {
        if !asking && self.replication_for(delivery).is_none() {
            return self.query(command, delivery).await.map(Reply::from);
        }
        let commands = asking.then(|| cmd("ASKING")).into_iter().chain([command.clone()]).collect();
        let (values, unreplicated) = boxed(self.send_all(commands, delivery)).await?;
        // If the server refuses `ASKING`, that is the reason why it redirects the command.
        let value = values.into_iter().reduce(|first, last| if first == Value::Okay { last } else { first });
        let value = value.unwrap_or(Value::Nil);
        Ok(Reply { unreplicated, ..value.extract_error().map_err(SendError::Failed)?.into() })
    }

    /// Gives the first write on a connection more time, since the speed of the server's disk is still unknown.
    fn note_request(&self, delivery: Delivery) {
        let is_first_write = delivery.is_write() && !self.has_sent_write.swap(true, Relaxed);
        if is_first_write && self.limit.can_grow() && self.limit.current() == self.limit.timeout() {
            self.limit.note_connection();
            // A timeout of this write counts twice, so the longer limit does not keep the client on a silent server.
            self.timeouts.fetch_add(1, Relaxed);
        }
    }

    fn note_answer_to(&self, delivery: Delivery) {
        if delivery.is_write() {
            self.limit.note_write();
        }
    }

    fn replication_for(&self, delivery: Delivery) -> Option<&Replication> {
        self.replication.as_ref().filter(|_| delivery.is_replicated())
    }

    /// Sends commands in one pipeline. If one fails, its error is among the answers.
    pub(crate) async fn send_all(
        &self,
        commands: Vec<Cmd>,
        delivery: Delivery,
    ) -> Result<(Vec<Value>, Option<Failure>), SendError> {
        if let Some(replication) = self.replication_for(delivery) {
            // The request takes its turn before it chooses the server, because the master can change while it waits.
            let _turn = replication.turn(delivery).await;
            let (_, generation) = self.connection().await.map_err(SendError::Unsent)?;
            let server = self.server.borrow().clone().ok_or_else(|| SendError::Unsent(Failure::closed()))?;
            return match boxed(replication.send(&server, commands)).await {
                Err(SendError::Failed(error)) => self.judge(Err(error), generation).map_err(SendError::Failed),
                answer => answer,
            };
        }
        let (mut connection, generation) = self.connection().await.map_err(SendError::Unsent)?;
        let mut all = Pipeline::with_capacity(commands.len());
        for command in commands {
            all.add_command(command);
        }
        self.note_request(delivery);
        let answer =
            answers_within(&self.limit, &mut connection, &all).await.inspect(|_| self.note_answer_to(delivery));
        // A refusal can show that the connection leads to a former master.
        let answer = answer.and_then(|values| match values.first() {
            Some(Value::ServerError(error)) if self.route.leads_elsewhere(&error.clone().into()).is_some() => {
                Err(error.clone().into())
            }
            _ => Ok(values),
        });
        Ok((self.judge(answer, generation).map_err(SendError::Failed)?, None))
    }

    /// How many replicas must have a grant before it counts.
    pub(crate) fn replicas(&self) -> u32 {
        self.replication.as_ref().map_or(0, Replication::replicas)
    }

    /// The destination, for errors and logs.
    pub(crate) fn destination(&self) -> String {
        self.route.destination()
    }

    /// Sends reads in one pipeline. If one fails, its error is among the answers.
    pub(crate) async fn read(&self, reads: &Pipeline) -> Result<Vec<Value>, Failure> {
        let attempt = || async move {
            let (mut connection, generation) = self.connection().await.map_err(SendError::Unsent)?;
            let answer = answers_within(&self.limit, &mut connection, reads).await;
            self.judge(answer, generation).map(|all| Value::Array(all).into()).map_err(SendError::Failed)
        };
        let reply = boxed(self.repeatedly(attempt)).await.map_err(Failure::not_applied)?;
        reply.value.into_sequence().map_err(|_| failure::unexpected_answer())
    }

    /// Subscribes to a channel on a new connection, to the server that commands go to.
    pub(crate) async fn open_pubsub(self: &Arc<Self>, channel: &str) -> Result<Subscriber, Failure> {
        self.connection().await?;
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
        let has_no_subscriber = async || {
            matches!(
                self.query(cmd("PUBLISH").arg(channel).arg("hello"), Delivery::Repeatable).await,
                Ok(Value::Int(0))
            )
        };
        while !is_elsewhere(&now.borrow_and_update()) {
            let _ = now.changed().await; // the sender lives in `self`
            if !is_elsewhere(&now.borrow()) && has_no_subscriber().await {
                return;
            }
        }
    }

    /// Drops the connection unless it leads to `address`, and connects again at once, so that the connection for messages
    /// follows.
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
        self.current.lock().connection = None;
    }

    pub(crate) fn had_a_master(&self) -> bool {
        self.had_a_master.load(Relaxed)
    }

    /// Connects, unless the connection is open. If that fails, the next command reports it.
    pub(crate) async fn open(&self) {
        let _ = self.connection().await;
    }

    /// Whether a request would leave at once, without waiting for a new connection.
    pub(crate) fn is_open(&self) -> bool {
        self.current.lock().connection.is_some()
    }

    /// The number of connections made so far. If it has changed, the server may have restarted.
    pub(crate) fn generation(&self) -> u64 {
        self.current.lock().generation
    }

    pub(crate) fn connect_timeout(&self) -> Duration {
        self.connect_timeout
    }

    pub(crate) fn close(&self) {
        let mut current = self.current.lock();
        current.closed = true;
        current.connection = None;
        if let Some(replication) = &self.replication {
            replication.close();
        }
    }

    async fn query(&self, command: &Cmd, delivery: Delivery) -> Result<Value, SendError> {
        let (mut connection, generation) = self.connection().await.map_err(SendError::Unsent)?;
        self.note_request(delivery);
        let answer =
            answer_within(&self.limit, &mut connection, command).await.inspect(|_| self.note_answer_to(delivery));
        self.judge(answer, generation).map_err(SendError::Failed)
    }

    async fn connection(&self) -> Result<(Link, u64), Failure> {
        match self.current()? {
            Some(current) => Ok(current),
            // Boxed, like the other rare paths: otherwise the future of every command would have room for a TLS handshake,
            // and copying it would cost more than the command.
            None => boxed(self.connecting.run(|| self.current(), self.connect())).await,
        }
    }

    async fn connect(&self) -> Result<(Link, u64), Failure> {
        let idle = self.current.lock().connection.clone();
        match idle {
            Some(link) => self.keep_or_replace(link).await,
            None => self.dial().await.and_then(|(link, server)| self.adopt(link, server)),
        }
    }

    async fn dial(&self) -> Result<(Link, Arc<Server>), Failure> {
        // The limit of the `redis` crate does not cover the look-up of the host name.
        let connecting = tokio::time::timeout(self.connect_timeout, self.route.connect(&self.settings));
        let (mut connection, server) = connecting.await.unwrap_or_else(|_| Err(self.no_answer()))?;
        if self.limit.can_grow() && self.timeouts.load(Relaxed) >= TIMEOUTS_IN_A_ROW {
            // The host of a frozen server still accepts connections. So after timeouts, the server must answer a `PING` before
            // it gets the longer limit. An error reply counts as an answer.
            let timeout = self.limit.timeout();
            let ping = cmd("PING");
            let is_answered = tokio::time::timeout(timeout, ping.exec_async(&mut connection)).await.is_ok();
            if !is_answered {
                return Err(failure::timeout(timeout).not_applied());
            }
        }
        Ok((connection, server))
    }

    /// Makes a new connection the current one.
    fn adopt(&self, connection: Link, server: Arc<Server>) -> Result<(Link, u64), Failure> {
        let mut current = self.current.lock();
        if current.closed {
            return Err(Failure::closed());
        }
        current.generation += 1;
        current.used_at = self.clock.now();
        // These two calls reset the limit to the timeout. `note_request` raises it for the first write.
        self.limit.note_connection();
        self.limit.note_write();
        self.has_sent_write.store(false, Relaxed);
        self.replication.iter().for_each(|replication| replication.limit.note_connection());
        self.timeouts.store(0, Relaxed);
        current.connection = Some(connection.clone());
        self.server.send_replace(Some(server));
        Ok((connection, current.generation))
    }

    /// The connection, unless there is none or it needs a check.
    fn current(&self) -> Result<Option<(Link, u64)>, Failure> {
        let now = self.clock.now();
        let mut current = self.current.lock();
        if current.closed {
            return Err(Failure::closed());
        }
        // A request on an ended connection is never sent, but its failure would look like a lost reply.
        current.connection.take_if(|link| link.driver.has_ended());
        if current.is_idle(now) {
            return Ok(None);
        }
        current.used_at = now;
        Ok(current.connection.clone().map(|connection| (connection, current.generation)))
    }

    /// Drops the connection if the error shows that it is of no more use.
    fn judge<T>(&self, answer: Result<T, RedisError>, generation: u64) -> Result<T, RedisError> {
        let error = match answer {
            Ok(answer) => {
                self.timeouts.store(0, Relaxed);
                return Ok(answer);
            }
            Err(error) => error,
        };
        let mut current = self.current.lock();
        if current.generation == generation {
            let useless = if error.is_timeout() {
                self.timeouts.fetch_add(1, Relaxed) + 1 >= TIMEOUTS_IN_A_ROW
            } else {
                matches!(error.kind(), redis::ErrorKind::Io | redis::ErrorKind::Parse)
                    || self.route.leads_elsewhere(&error).is_some()
            };
            if useless {
                current.connection = None;
            }
        }
        Err(error)
    }

    fn no_answer(&self) -> Failure {
        let message = format!("{} did not answer within {:?}", self.route.destination(), self.connect_timeout);
        Failure::unavailable(message)
    }
}

fn is_unknown_script(error: &SendError) -> bool {
    matches!(error, SendError::Failed(error) if error.kind() == redis::ErrorKind::Server(ServerErrorKind::NoScript))
}
