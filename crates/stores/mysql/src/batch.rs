//! Serves a crowd of claims and releases for one lock by one read and one replacement of its row.
//!
//! # Design
//!
//! **A batch applies the rules of the record,** so it serves every mode, and writes only what single requests would
//! have written. Its cost in round trips does not depend on its size. Rejected: a fair queue for the connection, which
//! protects the other locks but leaves most of the crowd without an answer; more connections, which a server limits.
//!
//! **A batch gives up after a few conflicts,** because other clients can change a hot lock faster than a distant client
//! can read and replace it. Its first few requests then use the single statements, which never conflict, and the others
//! wait for the next batch. Each further failure doubles that number. Rejected: single statements for all at once,
//! which make the batches of every other client fail too.
//!
//! **A waiter that joins in a batch takes no signal lock,** since each would cost two more round trips. Another client's
//! waiter directly behind it polls.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost_core::{
    clock,
    error::{Error, Operation},
    future::boxed,
    name::LockName,
    presence::Presence,
    record::{Record, records},
};
use tokio::sync::oneshot;

use crate::{
    client::Client,
    crowd::{Entry, Outcome, Reply, Request},
    failure::{self, STORE},
    gate::{Entered, Gate},
};

/// Fewer requests send their own statements, which cannot conflict.
const MIN_BATCH: usize = 4;
/// A batch moves the whole queue, and a single request about so many places. A batch that would move more than its
/// requests together is not worth it.
const PLACES_PER_REQUEST: usize = 32;
/// How often a batch tries to replace the row.
const TRIES: u32 = 4;
/// How many requests send their own statements after the first failed batch.
const SINGLY_AT_FIRST: usize = 2;
/// How long a batch waits for the requests before it. Their callers may have stopped polling them.
const STALLED: Duration = Duration::from_millis(250);

/// Lets a request go alone at once, unless this client has a crowd at the lock. It then waits for the next batch.
pub(crate) async fn enter(
    client: &Arc<Client>,
    name: &LockName,
    operation: Operation,
    request: impl FnOnce() -> Request,
) -> Result<Reply, Error> {
    let gate = client.gates.get(name);
    let mut replied = None;
    let entered = gate.enter(|| {
        let (caller, reply) = oneshot::channel();
        replied = Some(reply);
        Entry { request: request(), caller }
    });
    match entered {
        Entered::Alone(pass) => return Ok(Reply::Alone(pass)),
        Entered::WaitsFirst => start(client.clone(), name.clone(), gate),
        Entered::Waits => {}
    }

    let reply = if let Some(replied) = replied { replied.await.ok() } else { None };
    // Without a reply, the task has ended with its runtime, perhaps after its write.
    let reply = reply.unwrap_or_else(|| Err(failure::broken().error(operation, Some(name))));
    reply.map_err(|error| error.during(operation).on_lock(name).in_store(STORE))
}

/// Starts the task that serves the batches of a lock until no request waits.
fn start(client: Arc<Client>, name: LockName, gate: Arc<Gate<Entry>>) {
    let abandoned = gate.clone();
    let unfinished = Presence::until(move || abandoned.abandon());
    client.clone().home.spawn(async move {
        let mut singly = SINGLY_AT_FIRST;
        loop {
            clock::within(&*client.clock, STALLED, gate.passes_returned()).await;
            let Some(entries) = gate.next_batch() else { return unfinished.stay() };
            let queued = client.waiters.joined(&name).map_or(0, |joined| joined.waiters as usize);
            if entries.len() >= MIN_BATCH.max(queued / PLACES_PER_REQUEST) {
                let mut unserved = serve(&client, &name, &gate, entries).await;
                gate.put_back(unserved.split_off(singly.min(unserved.len())));
                singly = if unserved.is_empty() { SINGLY_AT_FIRST } else { singly.saturating_mul(2) };
                unserved.into_iter().for_each(|entry| drop(entry.caller.send(Ok(Reply::InLine))));
            } else {
                entries.into_iter().for_each(|entry| drop(entry.caller.send(Ok(Reply::Alone(gate.pass())))));
            }
        }
    });
}

/// Returns the requests that it could not serve because of conflicts.
async fn serve(client: &Client, name: &LockName, gate: &Arc<Gate<Entry>>, entries: Vec<Entry>) -> Vec<Entry> {
    let tries = AtomicU32::new(0);
    let apply_all = |record: &mut Record, now| {
        let apply = if tries.fetch_add(1, Relaxed) < TRIES { Entry::apply } else { Entry::without_change };
        entries.iter().map(|entry| apply(entry, record, now)).collect::<Result<Vec<_>, _>>()
    };
    // A release must not be repeated after a lost reply: by then, the next holder may have the lock.
    let changed = client.in_line(name, boxed(records::change_once(client, name, apply_all))).await;
    let (outcomes, seen) = match changed {
        Ok((outcomes, seen)) => (outcomes, Arc::new(seen)),
        Err(error) => {
            entries.into_iter().for_each(|entry| drop(entry.caller.send(Err(error.copied()))));
            return Vec::new();
        }
    };

    client.waiters.note(name, &seen, None);
    let mut unserved = Vec::new();
    for (entry, outcome) in entries.into_iter().zip(outcomes) {
        let reply = match outcome {
            Outcome::Claimed(outcome) => Reply::Claimed(outcome, seen.clone()),
            Outcome::Released(release) => Reply::Released(release),
            Outcome::Alone => Reply::Alone(gate.pass()),
            Outcome::InLine => Reply::InLine,
            Outcome::Unserved => {
                unserved.push(entry);
                continue;
            }
        };
        let _ = entry.caller.send(Ok(reply)); // the caller may have gone
    }
    unserved
}
