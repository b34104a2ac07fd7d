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
    let demand = &client.demand;
    demand.is_planned.store(true, SeqCst);
    if !demand.was_asked.swap(true, SeqCst) {
        demand.asked.notify_one();
    }
    if !client.claims.is_closed() && !demand.is_started.swap(true, SeqCst) {
        client.home.spawn(run(client.clone()));
    }
}

/// Listens at least until the result is dropped.
pub(crate) fn keep_listening(client: &Arc<Client>) -> Presence<impl FnOnce()> {
    client.demand.guards.fetch_add(1, SeqCst);
    listen(client);
    Presence::until(|| _ = client.demand.guards.fetch_sub(1, SeqCst))
}

/// Starts to listen if the client still holds a lock after [`WORTH_LISTENING`].
pub(crate) fn listen_if_it_lasts(client: &Arc<Client>) {
    if client.demand.is_planned.swap(true, SeqCst) {
        return;
    }
    let home = &client.home;
    let client = client.clone();
    home.spawn(async move {
        client.sleep(WORTH_LISTENING).await;
        // First, so that a new grant is either seen below or starts another timer.
        client.demand.is_planned.store(false, SeqCst);
        if client.claims.holds_anything() {
            listen(&client);
        }
    });
}

/// Runs until the store is closed, whatever it awaits.
async fn run(client: Arc<Client>) {
    tokio::select! {
        () = client.claims.closed.wait() => listener::disconnected(&client),
        never = listen_on_demand(&client) => never,
    }
}

async fn listen_on_demand(client: &Arc<Client>) -> ! {
    let demand = &client.demand;
    loop {
        tokio::select! {
            biased;
            never = listener::listen(client) => never,
            () = stop_when_idle(client) => {}
        }
        // Before the look below, so that a new grant is either seen there or starts a timer.
        demand.is_planned.store(false, SeqCst);
        subscription::unsubscribe(client).await;
        while !demand.was_asked.load(SeqCst) && !is_needed(client) {
            demand.asked.notified().await;
        }
    }
}

/// Returns once nobody needs messages, and nobody can count on them any more.
async fn stop_when_idle(client: &Client) {
    // A caller notes its need before it reads `messages`. So it is either seen here, or sees that no messages come.
    let stop = |messages: &mut Messages| {
        let is_idle = !client.demand.was_asked.swap(false, SeqCst) && !is_needed(client);
        if is_idle {
            *messages = Messages::Disconnected(None);
        }
        is_idle
    };
    loop {
        client.sleep(LINGER).await;
        if client.messages.send_if_modified(stop) {
            return;
        }
    }
}

fn is_needed(client: &Client) -> bool {
    // In this order: a claim becomes a grant before its guard is dropped.
    client.demand.guards.load(SeqCst) > 0 || !client.claims.is_empty() || !client.uncollected.is_empty()
}
