//! Runs the listener while the client holds, awaits or watches something, and stops it afterwards.

use std::{
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use fencepost_core::presence::Presence;

use super::{listener, subscription};
use crate::client::{Client, Messages};

/// The client does not listen for a lock that it holds for less than this time.
const WORTH_LISTENING: Duration = Duration::from_millis(300);
/// How often the listener looks whether it is still needed. It stops within twice this time.
const LINGER: Duration = Duration::from_secs(3);

/// Starts to listen for messages, unless the client does so already.
pub(crate) fn listen(client: &Arc<Client>) {
    client.will_listen.store(true, SeqCst);
    if client.demand.ask() && !client.claims.is_closed() {
        client.home.spawn(run(client.clone()));
    }
}

/// Listens at least until the result is dropped.
pub(crate) fn keep_listening(client: &Arc<Client>) -> Presence<impl FnOnce()> {
    client.listening_callers.fetch_add(1, SeqCst);
    listen(client);
    Presence::until(|| _ = client.listening_callers.fetch_sub(1, SeqCst))
}

/// Starts to listen if the client still holds a lock after [`WORTH_LISTENING`].
pub(crate) fn listen_if_it_lasts(client: &Arc<Client>) {
    if client.will_listen.swap(true, SeqCst) {
        return;
    }
    let home = &client.home;
    let client = client.clone();
    home.spawn(async move {
        client.sleep(WORTH_LISTENING).await;
        // First, so that a new grant is either seen below or starts another timer.
        client.will_listen.store(false, SeqCst);
        if client.claims.holds_anything() {
            listen(&client);
        }
    });
}

/// Runs until the store is closed or idle.
async fn run(client: Arc<Client>) {
    tokio::select! {
        () = client.claims.closed.wait() => listener::disconnected(&client),
        () = listen_while_needed(&client) => {}
    }
}

async fn listen_while_needed(client: &Arc<Client>) {
    loop {
        tokio::select! {
            biased;
            never = listener::listen(client) => never,
            () = client.demand.until_idle(&*client.clock, LINGER, || end_messages_if_idle(client)) => {}
        }
        // Before the look below, so that a new grant is either seen there or starts a timer.
        client.will_listen.store(false, SeqCst);
        subscription::unsubscribe(client).await;
        if !is_needed(client) && client.demand.stop() {
            return;
        }
    }
}

/// A caller notes its need before it reads `messages`. So it is either seen here, or sees that no messages come.
fn end_messages_if_idle(client: &Client) -> bool {
    client.messages.send_if_modified(|messages| {
        let is_idle = !is_needed(client);
        if is_idle {
            *messages = Messages::Disconnected(None);
        }
        is_idle
    })
}

fn is_needed(client: &Client) -> bool {
    // In this order: a claim becomes a grant before its guard is dropped.
    client.listening_callers.load(SeqCst) > 0 || !client.claims.is_empty() || !client.uncollected.is_empty()
}
