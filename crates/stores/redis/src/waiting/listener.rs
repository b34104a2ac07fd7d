//! The task that receives messages, connects again when the connection breaks, and sends heartbeats.
//!
//! # Design
//!
//! **After each gap in the messages, the client renews all its leases at once.** It may have missed that a lock was
//! broken, and the new connection may lead to a server that never had a grant. Rejected: waiting for each lease's next
//! renewal. That is up to a third of its TTL, in which two clients may hold the lock.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use fencepost_core::{
    clock,
    diagnosis::{Finding, Severity},
    error::Operation,
    exchange::Trail,
    outage_timer::OutageTimer,
};
use futures_util::StreamExt;
use redis::{aio::PubSubStream, cmd};
use tokio::sync::Notify;

use super::heartbeat::keep_sending_heartbeats;
use crate::{
    claims::{Messages, POLL_EVERY},
    client::Client,
    cluster::ShardMessage,
    connection::{
        Subscriber,
        request::{Delivery, Request},
        server::until_dead,
    },
    failure::{Failure, forbids},
};

/// How often the client checks whether messages are still forbidden. An administrator may allow them at any time.
const TRY_AGAIN: Duration = Duration::from_secs(10);
/// How often the listener looks whether it is still needed. It stops within twice this time.
const LINGER: Duration = Duration::from_secs(5);
/// After a pause, the client connects for messages only if it still has a lease after this time.
const SHORT_HOLD: Duration = Duration::from_millis(300);

/// Runs until the store is closed or idle. The three parts are independent, so a slow connection to one master delays
/// no hand-over and no heartbeat at another.
pub(super) async fn run(client: Arc<Client>) {
    let claims = &client.claims;
    let gap = Notify::new();

    loop {
        tokio::select! {
            () = claims.closed.wait() => return,
            () = client.demand.until_idle(&*client.clock, LINGER, || !claims.need_messages()) => {}
            never = listen(&client, &gap) => never,
            never = receive_from_shards(&client, &gap) => never,
            never = keep_sending_heartbeats(&client, &gap) => never,
        }

        client.servers.end_subscriptions();
        claims.why_disconnected.send_replace(None);
        // A ban on messages stays known, so that the client warns of it only once.
        if *claims.messages.borrow() == Messages::Received {
            claims.messages.send_replace(Messages::Disconnected);
        }
        if client.demand.stop() {
            return;
        }
    }
}

/// A client that takes a short lock now and then would otherwise open a connection for each.
async fn until_worth_connecting(client: &Client) {
    while clock::within(&*client.clock, SHORT_HOLD, client.hurry.notified()).await.is_none() {
        if client.claims.need_messages() {
            return;
        }
    }
}

async fn listen(client: &Client, gap: &Notify) -> ! {
    let claims = &client.claims;
    if client.has_listened.load(Relaxed) {
        until_worth_connecting(client).await;
    }

    let mut outage = OutageTimer::default();
    let mut polls = *claims.messages.borrow() == Messages::Forbidden;

    loop {
        if polls {
            clock::sleep(&*client.clock, TRY_AGAIN).await; // the heartbeats come often enough to replace the messages
        }

        let may_have_missed_a_loss = client.has_listened.swap(true, Relaxed);
        let connected = connect(client).await;
        claims.why_disconnected.send_replace(connected.as_ref().err().cloned());

        match connected {
            Ok(Subscriber { sink, stream, server, .. }) => {
                outage.reset();
                claims.messages.send_replace(Messages::Received);
                if std::mem::take(&mut polls) {
                    claims.wake_queued(); // the queue has them as waiters that poll; a new claim corrects that
                }
                if may_have_missed_a_loss {
                    claims.doubt();
                }

                gap.notify_one(); // without a connection, the client may have missed a message about any lock
                tokio::select! {
                    () = receive(client, stream) => {}
                    () = until_dead(sink, &*client.clock, client.servers.connect_timeout(), || claims.need_messages()) => {}
                    () = client.servers.until_master_replaced(&server, &client.channel) => {}
                }
                claims.messages.send_replace(Messages::Disconnected);
            }
            Err(_) if polls => {}
            Err(failure) if forbids(&failure) => {
                tracing::warn!(
                    reason = %failure.error(Operation::Wait, None),
                    "{}", forbidden()
                );
                claims.messages.send_replace(Messages::Forbidden);
                claims.wake_queued(); // the queue has them as waiters that get messages; a new claim corrects that
                polls = true;
            }
            Err(_) => {
                if outage.note_failure(client.clock.now()) {
                    claims.wake_queued(); // their claims report the failure to the callers
                }
                clock::sleep(&*client.clock, outage.pause()).await;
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

/// Subscribes, and checks that this user may also publish, since its scripts do.
async fn connect(client: &Client) -> Result<Subscriber, Failure> {
    let subscriber = client.servers.open_pubsub(&client.channel).await?;
    // To the same server, since another master of a cluster may be silent.
    let publish = cmd("PUBLISH").arg(&client.channel).arg("hello").to_owned();
    match subscriber.commands.send(Request::Command(&publish), Delivery::Repeatable, &Trail::default()).await {
        Err(failure) if forbids(&failure) => Err(failure),
        _ => Ok(subscriber),
    }
}

/// Receives messages until the connection breaks.
async fn receive(client: &Client, mut stream: PubSubStream) {
    while let Some(message) = stream.next().await {
        client.claims.receive(message.get_payload_bytes());
    }
}

/// Receives the messages that the masters of a cluster send on connections of their own.
async fn receive_from_shards(client: &Client, gap: &Notify) -> ! {
    loop {
        match client.servers.next_shard_message().await {
            ShardMessage::Message(message) => client.claims.receive(&message),
            ShardMessage::Gap => gap.notify_one(),
        }
    }
}
