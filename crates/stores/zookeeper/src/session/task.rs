//! The task of a session. It owns the connection, and gets requests from the handles by messages.

use std::{
    collections::{HashMap, VecDeque},
    fmt::Debug,
    sync::{Arc, Weak},
    time::Duration,
};

use fencepost_core::{
    answer_limit::AnswerLimit,
    backoff::Backoff,
    clock::{self, Clock, Moment, Sent},
};
use tokio::{
    io::{AsyncWrite, AsyncWriteExt},
    sync::{mpsc, oneshot, watch},
};

use crate::{
    connection::{Connection, Servers, WantedSession},
    failure::{self, Failure},
    session::heartbeat::Heartbeat,
    wire::{AUTH_XID, Code, EventType, NOTIFICATION_XID, Reader, Request, Response, WatcherEvent},
};

/// The task accepts no more requests while so many bytes wait for the socket.
const MAX_UNSENT: usize = 256 * 1024;

/// What is known of a session.
#[derive(Clone, Debug)]
pub(crate) struct State {
    /// The session lasts at least for its timeout from here on (T1).
    pub(crate) proven: Sent,
    /// Rises with each new connection, because watches end with their connection.
    pub(crate) connection: u64,
    /// The reason why the session has ended.
    pub(crate) over: Option<End>,
}

impl State {
    /// The time at which the session may end.
    pub(crate) fn ends(&self, timeout: Duration) -> Moment {
        self.proven.moment().after(timeout)
    }
}

/// How a session ended.
#[derive(Clone, Debug)]
pub(crate) enum End {
    /// The servers reported it as expired, or have shortened its timeout.
    Expired,
    /// The client ended it by its own clock, before the servers could pass on its locks.
    OutOfTime,
    /// The client closed it.
    Closed,
    /// The servers refuse the client.
    Refused(Failure),
}

/// Receives the next change of a watched node. It is dropped without a message if the connection is lost.
pub(crate) type Watcher = oneshot::Sender<EventType>;

/// Receives the changes of all watched nodes.
pub(crate) type Events = Weak<dyn EventHandler>;

pub(crate) trait EventHandler: Debug + Send + Sync {
    /// The session's task calls this before it reads the next reply, so it must not block.
    fn handle(&self, event: WatcherEvent);
}

/// Requests to be sent right after each other.
pub(super) struct Batch(pub(super) Vec<Call>);

/// A request with the place for its answer.
pub(super) struct Call {
    pub(super) request: Request,
    pub(super) watcher: Option<(String, Watcher)>,
    pub(super) answer: oneshot::Sender<Result<Vec<u8>, Failure>>,
    /// Whether the request ends the session.
    pub(super) last: bool,
}

pub(super) struct Task {
    pub(super) servers: Servers,
    pub(super) clock: Arc<dyn Clock>,
    /// The client gives up a connection on which an answer takes longer.
    pub(super) limit: Arc<AnswerLimit>,
    pub(super) id: i64,
    pub(super) session_key: Vec<u8>,
    pub(super) timeout: Duration,
    /// The latest transaction in an answer. The client accepts no server with older data.
    pub(super) last_seen: i64,
    pub(super) last_xid: i32,
    /// The time of the last answer. A connection that makes progress is alive, however slow.
    pub(super) heard: Moment,
    pub(super) heartbeat: Heartbeat,
    pub(super) calls: mpsc::Receiver<Batch>,
    pub(super) state: watch::Sender<State>,
    /// Requests without an answer, in the order in which they were sent.
    pub(super) unanswered: VecDeque<Unanswered>,
    pub(super) watchers: HashMap<String, Vec<Watcher>>,
    pub(super) events: Events,
}

pub(super) struct Unanswered {
    xid: i32,
    sent: Sent,
    receiver: Receiver,
    /// The node that the request watches, if the server sets the watch only on nodes that exist.
    watched: Option<String>,
}

/// The receiver of a request's reply.
enum Receiver {
    Caller(oneshot::Sender<Result<Vec<u8>, Failure>>),
    /// A caller whose request ends the session.
    Closing(oneshot::Sender<Result<Vec<u8>, Failure>>),
    /// The heartbeat, for its `sync`.
    Sync,
    /// The heartbeat, for its transaction.
    Transaction,
}

enum Ended {
    /// The client needs another connection.
    Connection(&'static str),
    /// The session has ended too.
    Session(End),
}

impl From<End> for Ended {
    fn from(end: End) -> Self {
        Ended::Session(end)
    }
}

impl Task {
    pub(super) async fn run(mut self, mut connection: Connection) {
        let end = loop {
            let ended = self.serve(&mut connection).await;
            self.forget_connection();
            match ended {
                Ended::Session(end) => break end,
                Ended::Connection(why) => {
                    tracing::debug!(session = self.id, why, "the client gives up a connection to ZooKeeper");
                    self.servers.pass_over(&connection);
                }
            }

            match self.reconnect().await {
                Ok(made) => connection = made,
                Err(end) => break end,
            }
        };

        tracing::debug!(session = self.id, ?end, "a session in ZooKeeper has ended");
        // Set first, so that a caller whose request comes too late finds the reason.
        self.state.send_modify(|state| state.over = Some(end.clone()));
        self.calls.close();

        if matches!(end, End::OutOfTime) {
            // The servers may keep the session for some time yet, and its nodes would be in the way.
            let close = Request::close_session().numbered(i32::MAX);
            let closing = async {
                connection.writer.write_all(&close).await?;
                connection.writer.flush().await
            };
            let _ = tokio::time::timeout(self.capped(self.limit.timeout()), closing).await;
        }
        while self.calls.recv().await.is_some() {} // their callers learn that nothing will answer
    }

    /// Sends, receives and keeps alive until the connection or the session ends.
    async fn serve(&mut self, connection: &mut Connection) -> Ended {
        let mut unsent = Vec::new();
        let mut unflushed = false;
        if self.state.borrow().connection > 0 {
            self.send(Request::empty_transaction(), Receiver::Transaction, &mut unsent);
        }

        let rhythm = (self.timeout / 16).min(Duration::from_millis(250)).max(Duration::from_millis(1));
        let mut tick = clock::sleep(&*self.clock, rhythm);
        loop {
            tokio::select! {
                // After a pause of this process, the answers that have arrived count before the time that has passed.
                biased;
                read = connection.frames.read() => {
                    if read.is_err() {
                        return Ended::Connection("it was closed");
                    }
                    loop {
                        match connection.frames.next() {
                            Ok(None) => break,
                            Ok(Some(frame)) => {
                                if let Err(ended) = self.received(&frame, &mut unsent) {
                                    return ended;
                                }
                            }
                            Err(_) => return Ended::Connection("it carried garbage"),
                        }
                    }
                }
                pushed = push(&mut connection.writer, &unsent), if unflushed || !unsent.is_empty() => match pushed {
                    Ok(0) if unsent.is_empty() => unflushed = false,
                    Ok(count @ 1..) => {
                        unsent.drain(..count);
                        unflushed = true;
                    }
                    _ => return Ended::Connection("it was closed"),
                },
                batch = self.calls.recv(), if unsent.len() < MAX_UNSENT => match batch {
                    Some(batch) => {
                        self.send_batch(batch, &mut unsent);
                        while unsent.len() < MAX_UNSENT && let Ok(batch) = self.calls.try_recv() {
                            self.send_batch(batch, &mut unsent);
                        }
                    }
                    // All handles were dropped. The grants end with the session, a timeout later.
                    None => return End::Closed.into(),
                },
                () = &mut tick => {
                    if let Err(ended) = self.check_time(&mut unsent) {
                        return ended;
                    }
                    tick = self.clock.sleep_until(self.clock.now().after(rhythm).min(self.heartbeat.due_at()));
                }
            }
        }
    }

    fn send_batch(&mut self, batch: Batch, unsent: &mut Vec<u8>) {
        for call in batch.0 {
            // The server must create no node for a caller that has given up.
            if call.answer.is_closed() {
                continue;
            }

            let watched = call.watcher.map(|(path, watcher)| {
                let watchers = self.watchers.entry(path.clone()).or_insert_with(|| Vec::with_capacity(1));
                watchers.retain(|watcher| !watcher.is_closed());
                watchers.push(watcher);
                path
            });

            let watched = watched.filter(|_| !call.request.watches_what_is_absent());
            let receiver = if call.last { Receiver::Closing(call.answer) } else { Receiver::Caller(call.answer) };
            self.send(call.request, receiver, unsent);
            if let Some(sent) = self.unanswered.back_mut() {
                sent.watched = watched;
            }
        }
    }

    fn send(&mut self, request: Request, receiver: Receiver, unsent: &mut Vec<u8>) {
        self.last_xid = if self.last_xid == i32::MAX - 1 { 1 } else { self.last_xid + 1 };
        let xid = self.last_xid;
        let sent = Sent::now(&*self.clock);
        self.unanswered.push_back(Unanswered { xid, sent, receiver, watched: None });
        unsent.extend(request.numbered(xid));
    }

    fn received(&mut self, frame: &[u8], unsent: &mut Vec<u8>) -> Result<(), Ended> {
        self.heard = self.clock.now();
        const GARBAGE: Ended = Ended::Connection("it carried garbage");
        let mut reader = Reader::new(frame);
        let (Some(xid), Some(zxid), Some(code)) = (reader.int(), reader.long(), reader.int()) else {
            return Err(GARBAGE);
        };
        let code = Code(code);

        match xid {
            NOTIFICATION_XID => {
                let event = WatcherEvent::read(&mut reader).ok_or(GARBAGE)?;
                for watcher in self.watchers.remove(&event.path).unwrap_or_default() {
                    let _ = watcher.send(event.change); // the waiter may be gone
                }
                if let Some(handler) = self.events.upgrade() {
                    handler.handle(event);
                }
                return Ok(());
            }
            AUTH_XID if code == Code(0) => return Ok(()),
            AUTH_XID => return Err(End::Refused(failure::answered(Code::AUTH_FAILED)).into()),
            _ => {}
        }

        let Some(answered) = self.unanswered.pop_front().filter(|first| first.xid == xid) else {
            return Err(Ended::Connection("a reply arrived out of order"));
        };

        self.last_seen = self.last_seen.max(zxid);
        if self.heard.since(answered.sent.moment()) >= self.limit.timeout() {
            self.limit.note_slowness();
        }
        if code == Code::NO_NODE
            && let Some(path) = answered.watched
        {
            self.watchers.remove(&path); // the server has set no watch
        }

        let body = || if code == Code(0) { Ok(reader.rest().to_vec()) } else { Err(failure::answered(code)) };
        match answered.receiver {
            // The caller may have been dropped.
            Receiver::Caller(caller) => drop(caller.send(body())),
            Receiver::Closing(caller) => {
                let _ = caller.send(body());
                return Err(End::Closed.into());
            }
            _ if code != Code(0) => return Err(Ended::Connection("a heartbeat was refused")),
            Receiver::Sync => {
                self.heartbeat.synchronized(Sent::now(&*self.clock));
                self.send(Request::empty_transaction(), Receiver::Transaction, unsent);
            }
            Receiver::Transaction => {
                self.limit.note_write();
                if let Some(proven) = self.heartbeat.committed(self.clock.now()) {
                    self.state.send_modify(|state| state.proven = state.proven.max(proven));
                }
            }
        }

        match code {
            Code::SESSION_EXPIRED => Err(End::Expired.into()),
            Code::SESSION_MOVED => Err(Ended::Connection("the session has another one")),
            Code::AUTH_FAILED | Code::SASL_REQUIRED => Err(End::Refused(failure::answered(code)).into()),
            _ => Ok(()),
        }
    }

    fn check_time(&mut self, unsent: &mut Vec<u8>) -> Result<(), Ended> {
        let now = self.clock.now();
        if now >= self.state.borrow().ends(self.timeout) {
            return Err(End::OutOfTime.into());
        }
        let oldest = self.unanswered.front().map(|oldest| oldest.sent.moment().max(self.heard));
        if oldest.is_some_and(|oldest| now.since(oldest) >= self.capped(self.limit.current())) {
            return Err(Ended::Connection("no answer came"));
        }
        if self.heartbeat.begin(now) {
            self.send(Request::sync("/"), Receiver::Sync, unsent);
        }
        Ok(())
    }

    /// Shortens a time limit to a third of the session's timeout, which leaves time to try another server.
    fn capped(&self, limit: Duration) -> Duration {
        limit.min(self.timeout / 3)
    }

    /// Fails the requests without a reply, whose outcome is unknown. Drops the watchers, which then read their nodes
    /// again.
    fn forget_connection(&mut self) {
        for lost in self.unanswered.drain(..) {
            if let Receiver::Caller(caller) | Receiver::Closing(caller) = lost.receiver {
                let _ = caller.send(Err(failure::broken()));
            }
        }
        self.watchers.clear();
    }

    /// Tries until a server continues the session, or the session ends.
    async fn reconnect(&mut self) -> Result<Connection, End> {
        let mut backoff = Backoff::new(Duration::from_millis(10), (self.timeout / 8).min(Duration::from_secs(1)));
        loop {
            let ends = self.state.borrow().ends(self.timeout);
            if self.calls.is_closed() {
                return Err(End::Closed);
            }

            let wanted = WantedSession {
                timeout_ms: i32::try_from(self.timeout.as_millis()).unwrap_or(i32::MAX),
                last_seen: self.last_seen,
                session: self.id,
                session_key: &self.session_key,
            };
            let handshake = tokio::select! {
                handshake = self.servers.connect(wanted, self.capped(self.limit.timeout()), &*self.clock) => handshake,
                () = self.clock.sleep_until(ends) => return Err(End::OutOfTime),
            };

            match handshake {
                Ok(handshake) if handshake.response.session != self.id => return Err(End::Expired),
                // The server has other limits, so the client has promised its holders too much.
                Ok(handshake) if i128::from(handshake.response.timeout_ms) < self.timeout.as_millis() as i128 => {
                    return Err(End::Expired);
                }
                Ok(handshake) => {
                    self.limit.note_connection();
                    self.heartbeat.reconnected(handshake.sent, Sent::now(&*self.clock));
                    self.state.send_modify(|state| state.connection += 1);
                    return Ok(handshake.connection);
                }
                Err(failure) => {
                    tracing::debug!(session = self.id, ?failure, "no connection to ZooKeeper yet");
                    let pause = self.clock.now().after(backoff.pause()).min(ends);
                    self.clock.sleep_until(pause).await;
                    if self.clock.now() >= ends {
                        return Err(End::OutOfTime);
                    }
                }
            }
        }
    }
}

/// Writes bytes, or flushes if there are none. Returns how many it wrote. Cancel safe.
async fn push(writer: &mut (impl AsyncWrite + Unpin), unsent: &[u8]) -> std::io::Result<usize> {
    if unsent.is_empty() {
        return writer.flush().await.map(|()| 0);
    }
    writer.write(unsent).await
}
