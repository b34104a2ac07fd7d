//! Releasing grants and places in the queue.

use std::sync::Arc;

use fencepost_core::{
    claim::{Holding, Mode, Release},
    error::{Error, Operation},
    exchange::{Delivery, Trail},
    future::boxed,
    presence::Presence,
    record::records,
};

use self::Step::{Free, HandOver, HandOverInLongQueue, Leave, LeaveIfJoined, LeaveReaders};
use crate::{
    batch,
    client::Client,
    crowd::{Reply, Request},
    excerpt::Excerpts,
    failure::Failure,
    prepared::Statement,
    signal_lock::{Signal, SignalLock},
    statements, templates,
};

/// With so many waiters, a hand-over that cuts bytes costs the server less than one that parses the queue. The client
/// counts only its own, since it does not learn who joins behind them.
const LONG_QUEUE: usize = 16;

/// A statement that can end a claim by itself. The client tries the likeliest first.
enum Step {
    Free,
    HandOver,
    HandOverInLongQueue,
    Leave,
    /// As `Leave`, for a claim that was cancelled on its way. It may also be a holder, who must not stand behind
    /// waiters.
    LeaveIfJoined,
    LeaveReaders,
}

pub(crate) async fn release(client: &Arc<Client>, holding: &Holding) -> Result<Release, Error> {
    let name = holding.name();
    let is_waiter = client.waiters.with(name, |lock| lock.is_ours(&holding.owner)) == Some(true);
    let has_waited = client.waiters.remove(&holding.owner, name);
    client.session_grants.lock().remove(&(holding.owner, name.clone()));
    let _forgets = Presence::until(|| client.connection.idle.forget(holding));

    // A hand-over does not wait for the crowd that it serves.
    let signal_lock = SignalLock::of(holding);
    let reply = if !is_waiter && client.holds_signal(signal_lock) {
        Ok(Reply::Alone(client.gates.get(name).pass()))
    } else {
        batch::enter(client, name, Operation::Release, || Request::Release(holding.clone())).await
    };
    let outcome = match reply {
        Ok(Reply::Alone(_pass)) => remove_from_row(client, holding, Known { is_waiter, has_waited }).await,
        Ok(Reply::Released(release)) => {
            client.signal(Signal::Release(signal_lock)); // the batch has woken this client's own waiters
            return Ok(release);
        }
        Ok(Reply::InLine | Reply::Claimed(..)) => {
            remove_from_row(client, holding, Known { is_waiter: true, has_waited }).await
        }
        Err(error) => Err(error),
    };
    client.wake_behind(holding);
    outcome
}

/// What the client knows of a claim that it releases.
struct Known {
    is_waiter: bool,
    /// Whether the claim, or another one behind it, has waited for the lock.
    has_waited: bool,
}

async fn remove_from_row(client: &Client, holding: &Holding, known: Known) -> Result<Release, Error> {
    let name = holding.name();
    let Known { is_waiter, has_waited } = known;
    let steps: &[Step] = match holding.wants()[0].mode {
        Mode::Exclusive if is_waiter => &[Leave, HandOver, Free],
        Mode::Exclusive if client.waiters.count(name) >= LONG_QUEUE => {
            &[HandOverInLongQueue, HandOver, Free, LeaveIfJoined]
        }
        Mode::Exclusive if has_waited || client.waiters.is_awaited(name) => &[HandOver, Free, LeaveIfJoined],
        Mode::Exclusive => &[Free, HandOver, LeaveIfJoined],
        _ if is_waiter => &[Leave],
        // A long queue of readers gets the lock at once.
        Mode::Shared if has_waited => &[LeaveReaders],
        _ => &[],
    };

    for step in steps {
        if apply(client, holding, step).await? {
            if let HandOver | HandOverInLongQueue = step {
                client.waiters.note_hand_over(name);
            }
            return Ok(Release::Released);
        }
    }
    let by_record = async { records::release(&Excerpts::for_holder(client, &holding.owner), holding).await };
    client.in_line(name, boxed(by_record)).await
}

/// Sends the statement only once: by a second time, the next holder may have the lock, as if this one had lost it.
async fn apply(client: &Client, holding: &Holding, step: &Step) -> Result<bool, Error> {
    let namespace = &client.namespace;
    let name = holding.name();
    let failed = |failure: Failure| failure.error(Operation::Release, Some(name));
    let in_line = |statement: Statement| {
        client.in_line(name, boxed(async move { client.change_once(statement).await.map_err(failed) }))
    };

    let changed = match step {
        Free => client.change_once(templates::release(namespace, holding)).await.map_err(failed),
        HandOver => client.change_once(templates::hand_over(namespace, holding)).await.map_err(failed),
        HandOverInLongQueue => {
            client.change_once(templates::hand_over_in_long_queue(namespace, holding)).await.map_err(failed)
        }
        Leave => {
            let statement = templates::leave(namespace, holding).into();
            let leaving =
                async { client.change_as_waiter(statement, Delivery::Once, &Trail::default()).await.map_err(failed) };
            return client.in_last_line(name, boxed(leaving)).await;
        }
        LeaveIfJoined => in_line(templates::leave(namespace, holding).into()).await,
        LeaveReaders => in_line(statements::release_among_readers(namespace, holding).into()).await,
    };
    Ok(changed?.is_some())
}
