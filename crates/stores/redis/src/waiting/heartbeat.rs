//! The heartbeats of the waiters: one for each lock, at regular times.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use fencepost_core::{error::ErrorKind, future::boxed, mutex::Mutex, name::LockName, owner::Owner, task};
use redis::{FromRedisValue, cmd};
use tokio::{
    sync::{Notify, Semaphore},
    task::JoinSet,
};

use crate::{
    claims::{HeartbeatReply, Messages, Notice},
    client::Client,
    connection::request::{Delivery, text},
    failure::{self, Failure},
    scripts,
};

/// How many heartbeats can be in flight to one master. So a silent master of a cluster delays only its own.
const AT_ONCE: usize = 64;

/// Sends each heartbeat when it is due, and all of them after a gap in the messages.
pub(super) async fn keep_sending_heartbeats(client: &Arc<Client>, gap: &Notify) -> ! {
    let mut heartbeats = Heartbeats::default();
    loop {
        let all = tokio::select! {
            biased;
            () = gap.notified() => true,
            () = client.claims.changed.notified() => false,
            () = client.clock.sleep_until(client.claims.set_alarm()) => false,
        };
        if all {
            heartbeats = Heartbeats::default(); // the earlier ones may hang at a master that was replaced
        }
        while heartbeats.tasks.try_join_next().is_some() {}
        client.claims.take_due(all).into_iter().for_each(|name| heartbeats.start(client, name));
    }
}

/// The heartbeats that are under way or wait for a slot. They end when this is dropped.
#[derive(Default)]
struct Heartbeats {
    tasks: JoinSet<()>,
    /// The limit of each master, by its address.
    slots: HashMap<Option<String>, Arc<Semaphore>>,
    /// The locks whose heartbeats wait for a slot. They need no second one.
    pending: Arc<Mutex<HashSet<LockName>>>,
}

impl Heartbeats {
    fn start(&mut self, client: &Arc<Client>, name: LockName) {
        if !self.pending.lock().insert(name.clone()) {
            return;
        }
        let key = client.keys.lock(&name);
        let slots =
            self.slots.entry(client.servers.master_of(&key)).or_insert_with(|| Arc::new(Semaphore::new(AT_ONCE)));
        let client = client.clone();
        let slots = slots.clone();
        let pending = self.pending.clone();
        task::spawn_in(&mut self.tasks, async move {
            let _slot = slots.acquire().await;
            pending.lock().remove(&name);
            boxed(heartbeat(&client, &name)).await; // boxed, so that a task that waits stays small
            // The heartbeat may have subscribed again after the last waiter left.
            super::unsubscribe_unless_awaited(&client, &name);
        });
    }
}

/// Shows that the waiters at a lock are alive, and wakes those that have missed a message.
async fn heartbeat(client: &Client, name: &LockName) {
    let claims = &client.claims;
    let before = claims.queued_at(name);

    match send(client, name).await {
        Ok(reply) => {
            claims.note_answered(name);
            let waiting = claims.compare(name, &before, &reply);
            if waiting.len() > reply.queued {
                match without_a_place(client, name, &waiting, reply.queued).await {
                    Some(missing) => {
                        missing.iter().for_each(|owner| claims.wake_by_fallback(owner, Notice::ClaimAgain))
                    }
                    None => waiting.iter().for_each(|owner| claims.wake(owner, Notice::ClaimAgain)),
                }
            }
        }
        Err(failure) if failure.kind == ErrorKind::Unavailable && !claims.note_unanswered(name) => {}
        // Their claims report the failure to the callers.
        Err(_) => before.iter().for_each(|owner| claims.wake(owner, Notice::ClaimAgain)),
    }
}

/// Finds the waiters that the queue lacks, so that thousands need not claim again because one got a permit (W2). `None`
/// if the queue cannot be read, or has more of them than the heartbeat has `counted`.
async fn without_a_place(
    client: &Client,
    name: &LockName,
    waiting: &HashSet<Owner>,
    counted: usize,
) -> Option<HashSet<Owner>> {
    let [_, queue, _] = client.keys.all(name);
    let owners = client.servers.ask(&queue, cmd("ZRANGE").arg(&queue).arg(0).arg(-1)).await.ok()?;
    let queued: HashSet<Owner> = owners.as_sequence()?.iter().filter_map(|owner| text(owner)?.parse().ok()).collect();
    let missing = waiting - &queued;
    (waiting.len() - missing.len() <= counted).then_some(missing)
}

async fn send(client: &Client, name: &LockName) -> Result<HeartbeatReply, Failure> {
    if *client.claims.messages.borrow() != Messages::Forbidden {
        // Subscribes first. The heartbeat's reply then covers all that the client has missed (W1).
        client.servers.subscribe(&client.keys.lock(name), &client.channel).await?;
    }
    let reply = client.call(&scripts::HEARTBEAT, name, &[&client.channel], Delivery::Repeatable).await?;
    let (queued, holder, left) =
        <(usize, String, u64)>::from_redis_value(reply.value).map_err(|_| failure::unexpected_answer())?;
    let left = (!holder.is_empty()).then_some(Duration::from_millis(left));
    Ok(HeartbeatReply { queued, holder: holder.parse().ok(), left })
}
