//! How waiters learn that it is their turn, and holders that they lost the lock. Each client has one task and one
//! connection for messages, for any number of locks.
//!
//! The client listens before it sends a claim that may have to wait, so it misses no hand-over (W1). One command, the
//! heartbeat, shows that the waiters at a lock are alive. It also passes on a lock whose lease has ended, and finds a
//! hand-over whose message was lost.
//!
//! # Design
//!
//! **A hand-over counts only after the waiter has confirmed it.** The release writes the owner token of the first
//! waiter for one second and sends it a message. The waiter renews on condition of that owner token, and its lease
//! counts from before that request (T1). A waiter that is dead or out of reach is passed over; a paused one delays the
//! next by that second, and its client then loses its other places unless it answers a roll call (`queue.lua`).
//! Rejected: waking all waiters to race for the key. Also rejected: sending the confirmation of the client's own oldest
//! waiter along with a release. That gains a tenth at best, and nothing among several clients.

mod heartbeat;
mod listener;

use std::sync::Arc;

use fencepost_core::{name::LockName, owner::Owner};

pub(crate) use self::listener::forbidden;
use crate::{
    claims::Messages,
    client::Client,
    failure::{Cause, Failure},
};

/// Starts to listen for messages, unless the client does so already.
pub(crate) fn listen(client: &Arc<Client>) {
    if client.demand.ask() && !client.claims.is_closed() {
        client.home.spawn(listener::run(client.clone()));
    }
}

/// Starts to listen, and waits until the client gets messages or knows that they are forbidden.
pub(crate) async fn messages(client: &Arc<Client>) -> Result<Messages, Failure> {
    listen(client);
    let mut messages = client.claims.messages.subscribe();
    if *messages.borrow() == Messages::Disconnected {
        client.hurry.notify_one();
    }

    let mut why_not = client.claims.why_disconnected.subscribe();
    let known = messages.wait_for(|messages| *messages != Messages::Disconnected);
    let is_full = |failure: &Option<Failure>| failure.as_ref().is_some_and(|failure| failure.cause == Cause::Full);
    tokio::select! {
        biased;
        () = client.claims.closed.wait() => return Err(Failure::closed()),
        known = known => return known.map(|messages| *messages).map_err(|_| Failure::closed()),
        _ = why_not.wait_for(is_full) => {} // a full Redis 8 refuses to subscribe
        () = tokio::time::sleep(client.servers.connect_timeout()) => {}
    }

    let message = "the client could not connect to Redis to receive messages";
    Err(match &*why_not.borrow() {
        Some(why) => Failure::unavailable(format!("{message}: {}", why.message())).advise_as(why),
        None => Failure::unavailable(message),
    })
}

/// Removes a waiter.
pub(crate) fn leave(client: &Client, owner: &Owner) {
    if let Some(name) = client.claims.remove_waiter(owner) {
        unsubscribe_unless_awaited(client, &name);
    }
}

fn unsubscribe_unless_awaited(client: &Client, name: &LockName) {
    client.claims.unless_awaited(name, || client.servers.unsubscribe(&client.keys.lock(name), &client.channel));
}
