//! Releasing grants and places in the queue.

use fencepost_core::{
    claim::{Holding, Mode, Release},
    error::{Error, Operation},
    record::records,
};

use self::Step::{Free, HandOver, Leave};
use crate::{client::Client, templates};

/// A statement that can end a claim by itself. The client tries the likeliest first.
enum Step {
    Free,
    HandOver,
    Leave,
}

pub(crate) async fn release(client: &Client, holding: &Holding) -> Result<Release, Error> {
    let outcome = remove_from_row(client, holding).await;
    client.wake_behind(holding);
    outcome
}

async fn remove_from_row(client: &Client, holding: &Holding) -> Result<Release, Error> {
    let name = holding.name();
    let is_waiter = client.waiters.with(name, |lock| lock.is_ours(&holding.owner)) == Some(true);
    let is_wanted = client.waiters.remove(&holding.owner, name) || client.waiters.is_awaited(name);
    client.session_grants.lock().remove(&(holding.owner, name.clone()));
    let steps: &[Step] = match holding.wants()[0].mode {
        Mode::Exclusive if is_waiter => &[Leave, HandOver, Free],
        // A claim that was cancelled on its way may have joined the queue.
        Mode::Exclusive if is_wanted => &[HandOver, Free, Leave],
        Mode::Exclusive => &[Free, HandOver, Leave],
        Mode::Shared if is_waiter => &[Leave],
        _ => &[],
    };
    for step in steps {
        let template = match step {
            Free => templates::release,
            HandOver => templates::hand_over,
            Leave => templates::leave,
        };
        // Not repeated: the next holder may have the lock by then, as if this one had lost it.
        let changed = client.change_once(template(&client.namespace, holding)).await;
        if changed.map_err(|failure| failure.error(Operation::Release, Some(name)))?.is_some() {
            if let HandOver = step {
                client.waiters.note_hand_over(name);
            }
            return Ok(Release::Released);
        }
    }
    records::release(client, holding).await
}
