//! Messages within a slot ([`SSUBSCRIBE`](https://redis.io/docs/latest/commands/ssubscribe/), since Redis 7). Only the
//! master of the slot gets them, so it can count the receivers. Plain messages go to every node of a cluster, and each
//! node counts only its own receivers.
//!
//! A subscription ends with its connection, and when its slot gets another master. The client notices both, and
//! subscribes again.
//!
//! # Design
//!
//! **Each lock has a channel in its own slot.** A script may publish there, and the master of the slot counts the
//! receivers. The queue needs that number to pass over waiters that are out of reach. The subscription has a connection
//! of its own, because the `redis` crate takes some pushes for the answer to a command, and its versions differ in
//! which. Rejected: plain `PUBLISH`, since no node knows the receivers at the others (Fencepost uses it only if the
//! server allows nothing else); the connection for commands, since a wrong answer breaks a lock.

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU8, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost_core::{error::ErrorKind, exchange::Trail, mutex::Mutex, task};
use futures_util::TryFutureExt;
use redis::{
    AsyncConnectionConfig, ProtocolVersion, PushInfo, PushKind, ServerErrorKind, Value,
    aio::{ConnectionLike, SendError},
    cmd,
};
use tokio::sync::{OwnedMutexGuard, mpsc, oneshot};

use super::{nodes::Cluster, slots::slot};
use crate::{
    connection::{
        Connection,
        link::Link,
        request::{Delivery, Request},
        server::{PING_EVERY, Server},
    },
    failure::Failure,
};

/// The client keeps a subscription this long after its last waiter left: the next waiter for the same lock often comes
/// at once.
const LINGER: Duration = Duration::from_secs(1);
/// How often the client tries to subscribe. The slot may be moving.
const TRIES: usize = 4;

/// Whether the cluster knows `SSUBSCRIBE` and `SPUBLISH`, and allows them to this user.
const UNKNOWN: u8 = 0;
const ALLOWED: u8 = 1;
const REFUSED: u8 = 2;

/// What arrives on the subscriptions.
#[derive(Debug)]
pub(crate) enum ShardMessage {
    Message(Vec<u8>),
    /// A subscription ended, so messages may have been lost.
    Gap,
}

/// The subscriptions to channels within slots.
#[derive(Debug)]
pub(crate) struct Subscriptions {
    this: Weak<Self>,
    state: Mutex<State>,
    support: AtomicU8,
    /// Unbounded, since there is at most one message for each hand-over to this client.
    sender: mpsc::UnboundedSender<ShardMessage>,
    receiver: tokio::sync::Mutex<mpsc::UnboundedReceiver<ShardMessage>>,
}

#[derive(Debug, Default)]
struct State {
    /// A connection for messages to each master that has a slot with waiters, by its address.
    connections: HashMap<String, PushConnection>,
    /// A mutex for each master. A task holds it while it subscribes or unsubscribes, so that an `SUNSUBSCRIBE` cannot
    /// overtake the next `SSUBSCRIBE`.
    changing: HashMap<String, Arc<tokio::sync::Mutex<()>>>,
    /// The channels, and the number of the connection that is subscribed.
    channels: HashMap<String, u64>,
    /// Channels that no waiter needs any more, each with the task that will unsubscribe.
    unused: HashMap<String, Linger>,
    last_number: u64,
}

/// Dropping it cancels the task that would unsubscribe, so that a hot lock keeps its subscription.
type Linger = oneshot::Sender<()>;

impl State {
    /// Forgets a channel that no waiter needs, unless another connection has it by now. Returns whether it was
    /// subscribed.
    fn remove_unused(&mut self, channel: &str, number: u64) -> bool {
        self.channels.get(channel).is_none_or(|subscribed| *subscribed == number)
            && self.unused.remove(channel).is_some()
            && self.channels.remove(channel).is_some()
    }

    /// The connection that is subscribed to a channel, with its address.
    fn connection_of(&self, channel: &str) -> Option<(String, PushConnection)> {
        let number = self.channels.get(channel)?;
        let (address, connection) = self.connections.iter().find(|(_, connection)| connection.number == *number)?;
        Some((address.clone(), connection.clone()))
    }
}

/// A connection on which messages arrive between answers (RESP3).
#[derive(Clone, Debug)]
struct PushConnection {
    number: u64,
    connection: Link,
}

impl Subscriptions {
    pub(crate) fn new() -> Arc<Self> {
        let (sender, receiver) = mpsc::unbounded_channel();
        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            state: Mutex::default(),
            support: AtomicU8::new(UNKNOWN),
            sender,
            receiver: tokio::sync::Mutex::new(receiver),
        })
    }

    /// Subscribes to a channel, unless the client has done that. `false` if the cluster does not know such channels or
    /// does not allow them.
    pub(crate) async fn subscribe(&self, cluster: &Cluster, channel: &str) -> Result<bool, Failure> {
        if self.support.load(Relaxed) == REFUSED {
            return Ok(false);
        }

        for _ in 0..TRIES {
            let master = cluster.master_of(slot(channel)).await?;
            let address = master.destination();
            if self.is_subscribed(channel, &address) {
                return Ok(true);
            }

            let _changing = self.turn_at(address.clone()).await;
            if self.is_subscribed(channel, &address) {
                return Ok(true); // another waiter for the same lock was quicker
            }
            let is_replaced = || cluster.master_of(slot(channel)).map_ok(|now| !Arc::ptr_eq(&now, &master));
            if is_replaced().await? {
                continue;
            }

            let PushConnection { number, mut connection } = match self.connection_to(cluster, &master).await {
                Ok(connection) => connection,
                // Waiters subscribe before they send anything, so nothing else would find the master's successor.
                Err(_) if cluster.update_map(None).await.is_ok() && is_replaced().await? => continue,
                Err(failure) => return Err(failure),
            };

            match cmd("SSUBSCRIBE").arg(channel).query_async::<Value>(&mut connection).await {
                Ok(Value::Push { kind: PushKind::SSubscribe, .. }) => {
                    if self.note(channel, number) {
                        return self.may_publish(cluster, channel).await;
                    }
                }
                Err(error) if is_refused(&error) => {
                    self.refused(&error);
                    return Ok(false);
                }
                Err(error) if error.kind() == redis::ErrorKind::Server(ServerErrorKind::Moved) => {
                    cluster.update_map(None).await?;
                }
                // The answer belongs to another command, so the client can no longer match answers on this connection.
                Ok(_) | Err(_) => self.lose(number),
            }
        }

        Err(Failure::unavailable("the cluster is moving the lock's slot to another node"))
    }

    /// Unsubscribes from a channel, unless another waiter needs it soon.
    pub(crate) fn unsubscribe(&self, channel: &str) {
        let (linger, needed_again) = oneshot::channel();
        self.state.lock().unused.insert(channel.to_owned(), linger);
        let this = self.this.clone();
        let channel = channel.to_owned();
        // Without a runtime the client is ending, and its connections with it.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            task::spawn_on(&runtime, async move {
                if tokio::time::timeout(LINGER, needed_again).await.is_err()
                    && let Some(subscriptions) = this.upgrade()
                {
                    subscriptions.unsubscribe_if_unused(&channel).await;
                }
            });
        }
    }

    async fn unsubscribe_if_unused(&self, channel: &str) {
        let subscribed = self.state.lock().connection_of(channel);
        let Some((address, PushConnection { number, mut connection })) = subscribed else {
            self.state.lock().unused.remove(channel);
            return;
        };
        let _changing = self.turn_at(address).await;
        if !self.state.lock().remove_unused(channel, number) {
            return;
        }
        // Redis confirms `SUNSUBSCRIBE` only with a push, which the `redis` crate never takes for an answer, so the
        // `PING` supplies one. Any other answer is a refusal, after which the `PONG` would reach the wrong request.
        let mut commands = redis::pipe();
        commands.cmd("SUNSUBSCRIBE").arg(channel).cmd("PING");
        let answers = connection.req_packed_commands(&commands, 0, 1).await;
        if !matches!(answers.as_deref(), Ok([Value::SimpleString(pong)]) if pong == "PONG") {
            self.lose(number);
        }
    }

    async fn turn_at(&self, address: String) -> OwnedMutexGuard<()> {
        let changing = self.state.lock().changing.entry(address).or_default().clone();
        changing.lock_owned().await
    }

    /// A subscription at a former master does not count. If that one is silent, nothing has ended the connection.
    fn is_subscribed(&self, channel: &str, master: &str) -> bool {
        let mut state = self.state.lock();
        state.unused.remove(channel);
        state.connections.get(master).is_some_and(|connection| state.channels.get(channel) == Some(&connection.number))
    }

    /// Waits for the next message. Cancel safe.
    pub(crate) async fn next(&self) -> ShardMessage {
        // The sender lives in `self`.
        self.receiver.lock().await.recv().await.unwrap_or(ShardMessage::Gap)
    }

    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.connections.clear();
        state.channels.clear();
    }

    async fn connection_to(&self, cluster: &Cluster, master: &Connection) -> Result<PushConnection, Failure> {
        let address = master.destination();
        if let Some(connection) = self.state.lock().connections.get(&address) {
            return Ok(connection.clone());
        }

        let number = {
            let mut state = self.state.lock();
            state.last_number += 1;
            state.last_number
        };

        let this = self.this.clone();
        let settings = AsyncConnectionConfig::new().set_response_timeout(Some(cluster.node.timeout)).set_push_sender(
            move |push: PushInfo| match this.upgrade() {
                Some(subscriptions) => subscriptions.receive(number, push),
                None => Err(SendError),
            },
        );
        let server = Server::speaking(ProtocolVersion::RESP3, &cluster.node_at(&address)?)
            .map_err(|error| Failure::unavailable(error.to_string()))?;
        let connection = server.connect(&settings).await?;
        let guard = PingGuard { subscriptions: self.this.clone(), address: address.clone(), number };

        // If two tasks connected at once, both use the first connection.
        let connection =
            self.state.lock().connections.entry(address).or_insert(PushConnection { number, connection }).clone();
        task::spawn(guard.until_lost());
        Ok(connection)
    }

    /// Notes that a connection is subscribed to a channel; `false` if the connection has been lost since.
    fn note(&self, channel: &str, number: u64) -> bool {
        let mut state = self.state.lock();
        let alive = state.connections.values().any(|connection| connection.number == number);
        if alive {
            state.channels.insert(channel.to_owned(), number);
        }
        alive
    }

    /// Whether this user's scripts may send such messages. Without that permission, every waiter would seem out of
    /// reach.
    async fn may_publish(&self, cluster: &Cluster, channel: &str) -> Result<bool, Failure> {
        if self.support.load(Relaxed) == ALLOWED {
            return Ok(true);
        }
        let mut hello = cmd("SPUBLISH");
        hello.arg(channel).arg("hello");
        match cluster.send(channel, Request::Command(&hello), Delivery::Repeatable, &Trail::default()).await {
            Ok(_) => {
                self.support.store(ALLOWED, Relaxed);
                Ok(true)
            }
            Err(failure) if failure.kind == ErrorKind::PermissionDenied => {
                self.support.store(REFUSED, Relaxed);
                self.unsubscribe(channel);
                Ok(false)
            }
            Err(failure) => Err(failure),
        }
    }

    fn refused(&self, error: &redis::RedisError) {
        if self.support.swap(REFUSED, Relaxed) != REFUSED {
            let reason = error.code().unwrap_or_default().to_owned();
            tracing::debug!(%reason, "this cluster refuses SSUBSCRIBE, so messages for waiters go to every node");
        }
    }

    /// The connection calls this for each push message.
    fn receive(&self, number: u64, push: PushInfo) -> Result<(), SendError> {
        match (push.kind, &push.data[..]) {
            (PushKind::SMessage, [_, Value::BulkString(message)]) => {
                let _ = self.sender.send(ShardMessage::Message(message.clone()));
            }
            // The waiter may have been cancelled meanwhile. The client must still record its subscription, or nobody
            // would end it.
            (PushKind::SSubscribe, [Value::BulkString(channel), ..]) => {
                _ = self.note(&String::from_utf8_lossy(channel), number)
            }
            (PushKind::Disconnection, _) => self.lose(number),
            (PushKind::SUnsubscribe, [Value::BulkString(channel), ..]) => {
                let channel = String::from_utf8_lossy(channel).into_owned();
                // The client did not ask for this, so the slot has moved, and the waiters must subscribe anew.
                if self.state.lock().channels.get(&channel) == Some(&number) {
                    self.lose(number);
                }
            }
            _ => {}
        }

        Ok(())
    }

    fn lose(&self, number: u64) {
        let mut state = self.state.lock();
        let before = state.channels.len();
        state.connections.retain(|_, connection| connection.number != number);
        state.channels.retain(|_, subscribed| *subscribed != number);
        if state.channels.len() < before {
            let _ = self.sender.send(ShardMessage::Gap);
        }
    }
}

/// Marks a connection for messages as lost when its ping task ends. That also happens when the runtime of both ends.
struct PingGuard {
    subscriptions: Weak<Subscriptions>,
    address: String,
    number: u64,
}

impl PingGuard {
    /// Pings the connection until it fails. A firewall can forget an idle connection. The server would then pass over
    /// the waiters, and the client would not know.
    async fn until_lost(self) {
        loop {
            tokio::time::sleep(PING_EVERY).await;
            let Some(subscriptions) = self.subscriptions.upgrade() else { return };
            let known = subscriptions.state.lock().connections.get(&self.address).cloned();
            let Some(mut push) = known.filter(|known| known.number == self.number) else { return };
            // A refusal is an answer too.
            if push.connection.req_packed_command(&cmd("PING")).await.is_err() {
                return;
            }
        }
    }
}

impl Drop for PingGuard {
    fn drop(&mut self) {
        if let Some(subscriptions) = self.subscriptions.upgrade() {
            subscriptions.lose(self.number);
        }
    }
}

/// Whether the server is older than Redis 7, or the user lacks the permission.
fn is_refused(error: &redis::RedisError) -> bool {
    error.kind() == redis::ErrorKind::Server(ServerErrorKind::NoPerm) || error.to_string().contains("unknown command")
}
