//! The task that receives messages, connects again when the connection breaks, and sends heartbeats.
//!
//! # Design
//!
//! **After each gap in the messages, the client renews all its leases at once.** It may have missed that a lock was
//! broken, and the new connection may lead to a server that never had a grant. Rejected: waiting for each lease's next
//! renewal. That is up to a third of its TTL, in which two clients may hold the lock.

use std::{pin::pin, sync::Arc, time::Duration};

use fencepost_core::{
    backoff::Backoff,
    clock,
    diagnosis::{Finding, Severity},
    error::{ErrorKind, Operation},
};
use futures_util::{Stream, StreamExt};
use redis::{
    Msg,
    aio::{PubSubSink, PubSubStream},
    cmd,
};
use tokio::{sync::Notify, task::JoinSet};

use super::heartbeat::heartbeat;
use crate::{
    claims::{Messages, POLL_EVERY},
    client::Client,
    cluster::ShardMessage,
    connection::server::{Server, until_dead},
    failure::Failure,
};

/// How often the client tries whether messages are still forbidden. An administrator may allow them at any time.
const TRY_AGAIN: Duration = Duration::from_secs(10);
/// Waiters ignore an outage as short as this.
const SHORT_OUTAGE: Duration = Duration::from_secs(1);
/// Heartbeats under way at once.
const HEARTBEATS: usize = 64;

/// Runs until the store is closed, whatever it awaits.
pub(super) async fn run(client: Arc<Client>) {
    tokio::select! {
        () = client.claims.until_closed() => {}
        () = listen(&client) => {}
    }
}

async fn listen(client: &Arc<Client>) {
    let claims = &client.claims;
    let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
    let mut disconnected_since = None;
    let mut connected_before = false;
    let mut polls = false;
    loop {
        let connected = match polls {
            false => connect(client).await,
            true => tokio::select! {
                connected = connect_later(client) => connected,
                never = poll(client) => never,
            },
        };
        match connected {
            Ok((sink, stream, server)) => {
                disconnected_since = None;
                backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
                claims.messages.send_replace(Messages::Received);
                if std::mem::take(&mut polls) {
                    claims.wake_queued(); // the queue has them as waiters that poll; a new claim corrects that
                }
                if std::mem::replace(&mut connected_before, true) {
                    claims.doubt();
                }
                tokio::select! {
                    () = receive(client, stream) => {}
                    () = until_dead(sink, &*client.clock, client.servers.connect_timeout()) => {}
                    () = client.servers.until_master_replaced(&server) => {}
                }
                claims.messages.send_replace(Messages::Disconnected);
            }
            Err(_) if polls => {}
            Err(failure) if failure.kind == ErrorKind::PermissionDenied => {
                tracing::warn!(
                    reason = %failure.error(Operation::Wait, None),
                    "{}", forbidden()
                );
                claims.messages.send_replace(Messages::Forbidden);
                claims.wake_queued(); // the queue has them as waiters that get messages; a new claim corrects that
                polls = true;
            }
            Err(_) => {
                let now = client.clock.now();
                if now.since(*disconnected_since.get_or_insert(now)) >= SHORT_OUTAGE {
                    claims.wake_queued(); // their claims report the failure to the callers
                }
                clock::sleep(&*client.clock, backoff.pause()).await;
            }
        }
    }
}

/// The finding that the server forbids messages.
pub(crate) fn forbidden() -> Finding {
    Finding::ok("messages", "Redis does not allow this user to use messages")
        .matters(Severity::Risk, format!("waiters poll every {POLL_EVERY:?}"))
        .change("allow SUBSCRIBE, PUBLISH and the channels of the namespace")
}

async fn connect_later(client: &Client) -> Result<(PubSubSink, PubSubStream, Arc<Server>), Failure> {
    clock::sleep(&*client.clock, TRY_AGAIN).await;
    connect(client).await
}

/// Subscribes, and checks that this user may also publish: its scripts do.
async fn connect(client: &Client) -> Result<(PubSubSink, PubSubStream, Arc<Server>), Failure> {
    let (pubsub, server) = client.servers.open_pubsub().await?;
    let (mut sink, stream) = pubsub.split();
    match tokio::time::timeout(client.servers.connect_timeout(), sink.subscribe(&client.channel)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => return Err(Failure::answered(&error)),
        Err(_) => return Err(Failure::unavailable("Redis did not answer in time")),
    }
    match client.servers.ask(&client.channel, cmd("PUBLISH").arg(&client.channel).arg("hello")).await {
        Err(failure) if failure.kind == ErrorKind::PermissionDenied => Err(failure),
        _ => Ok((sink, stream, server)),
    }
}

/// Receives messages and sends heartbeats until the connection breaks. A message does not wait for the heartbeats: those of
/// thousands of locks can take longer than a waiter has to confirm a hand-over.
async fn receive(client: &Arc<Client>, mut stream: impl Stream<Item = Msg> + Unpin) {
    let (claims, gap) = (&client.claims, Notify::new());
    // While there was no connection, the client may have missed a message about any lock.
    gap.notify_one();
    let mut heartbeats = pin!(keep_sending_heartbeats(client, &gap));
    loop {
        tokio::select! {
            never = &mut heartbeats => never,
            message = stream.next() => match message {
                Some(message) => claims.receive(message.get_payload_bytes()),
                None => return,
            },
            message = client.servers.next_shard_message() => match message {
                ShardMessage::Message(message) => claims.receive(&message),
                ShardMessage::Gap => gap.notify_one(),
            },
        }
    }
}

/// Sends heartbeats only. They come often enough to replace the messages.
async fn poll(client: &Arc<Client>) -> ! {
    keep_sending_heartbeats(client, &Notify::new()).await
}

/// Sends each heartbeat when it is due, and all of them after a gap in the messages.
async fn keep_sending_heartbeats(client: &Arc<Client>, gap: &Notify) -> ! {
    let mut heartbeats = JoinSet::new();
    loop {
        let all = tokio::select! {
            biased;
            () = gap.notified() => true,
            () = client.claims.changed.notified() => false,
            () = client.clock.sleep_until(client.claims.next_heartbeat()) => false,
        };
        send_heartbeats(client, &mut heartbeats, all).await;
    }
}

/// Sends the heartbeats that are due, or all.
async fn send_heartbeats(client: &Arc<Client>, under_way: &mut JoinSet<()>, all: bool) {
    while under_way.try_join_next().is_some() {}
    for name in client.claims.take_due(all) {
        if under_way.len() >= HEARTBEATS {
            under_way.join_next().await;
        }
        under_way.spawn(heartbeat(client.clone(), name));
    }
}
