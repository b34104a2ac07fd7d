//! Takes locks over from processes of this host that have ended. So a service that starts again after a crash does not
//! wait for the end of its own lease.
//!
//! # Design
//!
//! **A client releases the dead process's grant by its owner token, and then claims like everybody.** So waiters are
//! served in their order, and a grant that is not the dead one's stays (O2). Rejected: a step that takes the lock at
//! once, which would pass the queue.
//!
//! **A lock stays held while a descendant of its holder runs**, since that may still be doing the work. The first
//! waiter then looks again once a second, until the lease expires. Rejected: waiting for the TTL after every crash.
//!
//! **A waiter watches processes, and not the store.** It knows the holder from the store's answer, and asks once who
//! else is before it. After that, it asks again only when one of them has ended. Each waiter pauses by the square of
//! its place before it asks: the first acts at once, and a thousand waiters ask no more than a few times a second.
//! Rejected: asking the store regularly, which costs requests for as long as somebody waits.
//!
//! **Each waiter also watches the holder that it found when it came.** In a queue that is always long, every waiter
//! came far back, and none would ask soon. The latest waiters know the present holder. A release by its owner token
//! lists nothing, so they need only a short pause.
//!
//! **Of a client's waiters far back in one queue, only the first asks.** They would all ask the same, and the answer
//! lists the whole queue.

mod label;

use std::{collections::HashMap, convert::Infallible, future::pending, time::Duration};

use fencepost_core::{
    claim::{Claim, Claimant, Contention, Holder, Holding, LockState, Mode, Release, Want},
    clock,
    mutex::Mutex,
    name::LockName,
    process::{Life, Process},
    store::BoxFuture,
};
use futures_util::{
    FutureExt,
    future::{OptionFuture, Shared, WeakShared, join_all, select_all},
};

pub(super) use self::label::EndsWith;
use super::Client;
use crate::os::{self, claim_list};

/// A waiter starts to watch processes after this time. Most waits end sooner, and so cost nothing here.
const FIRST_LOOK_AFTER: Duration = Duration::from_millis(10);
/// How long the second waiter leaves a dead holder to the first.
const SECOND_AFTER: Duration = Duration::from_millis(25);
/// A waiter pauses this long for each waiter ahead of it, before it releases the dead holder that it found. Many
/// waiters can have found the same holder.
const PAUSE_FOR_EACH: Duration = Duration::from_millis(1);
/// All waiters of a shorter queue may list it.
const CHEAP_TO_LIST: u64 = 100;
/// The pause before a waiter asks who is before it, and before it looks again at a dead one that is still in the queue.
const ASK_AFTER: Duration = Duration::from_secs(1);
/// A waiter with this many others before it is far back.
const FAR_BACK: u64 = 8;
/// The most processes that one waiter watches: the holders, and those right before it in the queue.
const MAX_WATCHED: usize = 16;

/// Releases the grants that dead processes of this host have of the claim's lock. Returns whether there were any.
pub(crate) async fn release_dead(client: &Client, claim: &Claim, busy: &Contention) -> bool {
    let held_by_dead = busy.holder.as_ref().is_some_and(|holder| has_ended(&holder.claimant));
    held_by_dead
        && list_and_release_dead(client, busy.lock.as_ref().unwrap_or(claim.name()))
            .await
            .is_some_and(|listed| listed.has_released)
}

/// Like [`release_dead`], each time that a process ahead of the waiting claim ends.
pub(crate) async fn release_dead_while_waiting(client: &Client, claim: &Claim, busy: Contention) -> Infallible {
    if client.store.capabilities().expires && Process::this().is_some() {
        clock::sleep(&*client.clock, FIRST_LOOK_AFTER).await;
        tokio::join!(watch_queue(client, claim, &busy), watch_holder(client, claim, &busy));
    }
    pending().await
}

/// Releases the holder that a waiter found when it came, if that one ends. The first in the queue does so by
/// [`watch_queue`].
async fn watch_holder(client: &Client, claim: &Claim, busy: &Contention) {
    let Some(place @ 1..) = busy.ahead else { return };
    let Some(holder) = &busy.holder else { return };
    let (ends, is_dead) = client.neighbours.ends_of(process_of(&holder.claimant).as_slice());
    if join_all(ends).await.is_empty() && !is_dead {
        return;
    }
    clock::sleep(&*client.clock, SECOND_AFTER + PAUSE_FOR_EACH * saturated(place)).await;
    let lock = busy.lock.as_ref().unwrap_or(claim.name());
    let must_list = match holder.owner {
        _ if !has_ended(&holder.claimant) => false,
        // The dead process may also have been next in the queue, which only a listing shows.
        Some(_) => release(client, lock, holder).await == Outcome::Released,
        // Some stores return the owner token only in a listing.
        None => place < CHEAP_TO_LIST,
    };
    while must_list && list_and_release_dead(client, lock).await.is_some_and(|listed| listed.has_released) {}
}

/// Watches the processes ahead of a waiter. Each time that one of them ends, this lists the lock, releases its dead
/// holders, and learns from the listing which processes to watch next.
async fn watch_queue(client: &Client, claim: &Claim, busy: &Contention) {
    let lock = busy.lock.as_ref().unwrap_or(claim.name());
    let mut place = busy.ahead.unwrap_or_default();
    // The store's answer names only one holder, so any other holders and waiters are unknown until the first listing.
    let mut knows_all = place == 0 && busy.holder.as_ref().is_some_and(|holder| holder.mode == Mode::Exclusive);
    let mut before: Vec<Process> = busy.holder.iter().filter_map(|holder| process_of(&holder.claimant)).collect();
    // A dead process is worth an immediate listing at the start, and after a release, since the next in the queue can
    // be dead too. If a listing has released nothing, repeating it at once would be a busy loop.
    let mut may_list_at_once = true;
    // Of this client's waiters far back, only the one that holds this mutex goes on.
    let _lookout = match place {
        FAR_BACK.. => Some(client.lookouts.get(lock).lock_owned().await),
        _ => None,
    };

    loop {
        let (ends, some_dead) = client.neighbours.ends_of(&before);
        let listing_due = (some_dead || !knows_all).then(|| {
            clock::sleep(&*client.clock, if some_dead && may_list_at_once { Duration::ZERO } else { ASK_AFTER })
        });
        tokio::select! {
            biased;
            Some(_) = OptionFuture::from((!ends.is_empty()).then(|| select_all(ends))) => {}
            Some(()) = OptionFuture::from(listing_due) => {}
            else => pending().await,
        }

        clock::sleep(&*client.clock, SECOND_AFTER * saturated(place.saturating_mul(place))).await;
        may_list_at_once = false;
        if let Some(Listed { state, has_released }) = list_and_release_dead(client, lock).await {
            (may_list_at_once, knows_all) = (has_released, true);
            place = place_in(&state, claim).unwrap_or(place);
            before = right_before(&state, place);
        }
    }
}

/// A lock's listing, which still includes a dead holder only if a later attempt may release it.
struct Listed {
    state: LockState,
    has_released: bool,
}

/// Lists a lock and releases it for each holder that has ended. `None` if the listing fails or the lock is not in use.
async fn list_and_release_dead(client: &Client, lock: &LockName) -> Option<Listed> {
    let mut state = client.store.inspect(Some(lock)).await.ok()?.pop()?;
    let (dead, alive): (Vec<_>, _) =
        std::mem::take(&mut state.holders).into_iter().partition(|holder| has_ended(&holder.claimant));
    state.holders = alive;
    let mut has_released = false;
    for holder in dead {
        match release(client, lock, &holder).await {
            Outcome::Released => has_released = true,
            Outcome::Skipped => {}
            Outcome::NotYet => state.holders.push(holder),
        }
    }
    Some(Listed { state, has_released })
}

#[derive(PartialEq, Eq)]
enum Outcome {
    Released,
    /// This client may not release the grant, or somebody else was faster.
    Skipped,
    /// A descendant of the holder may still work, or the release has failed.
    NotYet,
}

/// Releases the grant of a holder that has ended, if it ran on this machine and has left no descendant.
async fn release(client: &Client, lock: &LockName, holder: &Holder) -> Outcome {
    let Some((owner, ends_with)) = holder.owner.zip(EndsWith::of(&holder.claimant)) else { return Outcome::Skipped };
    if !claim_list::has_entry(&ends_with.process, &owner) {
        tracing::debug!(lock = %lock.masked(), holder = %holder.claimant, "nothing proves that the holder ran on this machine");
        return Outcome::Skipped;
    }
    if ends_with.may_have_left_work() {
        tracing::debug!(lock = %lock.masked(), holder = %holder.claimant, "the holder has ended, but a child may still run");
        return Outcome::NotYet;
    }
    let holding = Holding::one(Want { name: lock.clone(), mode: holder.mode }, owner);
    match client.store.release(&holding).await {
        Ok(Release::Released) => {
            tracing::info!(lock = %lock.masked(), holder = %holder.claimant, "the client released a lock whose holder has ended");
            Outcome::Released
        }
        Ok(_) => Outcome::Skipped,
        Err(error) => {
            tracing::debug!(lock = %lock.masked(), %error, "the client could not release a lock whose holder has ended");
            Outcome::NotYet
        }
    }
}

fn saturated(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

fn process_of(claimant: &Claimant) -> Option<Process> {
    EndsWith::of(claimant).map(|ends_with| ends_with.process)
}

fn has_ended(claimant: &Claimant) -> bool {
    matches!(process_of(claimant).as_ref().map(Process::life), Some(Life::Ended))
}

/// How many wait before a claim. `None` if the listing does not tell it from other claims of this client.
pub(crate) fn place_in(state: &LockState, claim: &Claim) -> Option<u64> {
    let mut places = (0..).zip(&state.waiters).filter(|(_, waiter)| waiter.claimant == *claim.claimant);
    let (place, _) = places.next()?;
    places.next().is_none().then_some(place)
}

/// The processes of the holders, and of those that are next before `place`.
fn right_before(state: &LockState, place: u64) -> Vec<Process> {
    let waiters = state.waiters.iter().take(usize::try_from(place).unwrap_or(usize::MAX)).rev();
    let claimants = state.holders.iter().map(|holder| &holder.claimant).chain(waiters.map(|waiter| &waiter.claimant));
    let mut processes = Vec::new();
    for process in claimants.filter_map(process_of) {
        if processes.len() < MAX_WATCHED && !processes.contains(&process) {
            processes.push(process);
        }
    }
    processes
}

type End = Shared<BoxFuture<'static, ()>>;

/// Other processes of this host. There is one descriptor for each, however many claims wait for its end.
#[derive(Debug, Default)]
pub(crate) struct Neighbours(Mutex<HashMap<Process, WeakShared<BoxFuture<'static, ()>>>>);

impl Neighbours {
    /// Returns a future for the end of each running process, and whether a process has ended already. A process that
    /// this one cannot see counts as neither.
    fn ends_of(&self, processes: &[Process]) -> (Vec<End>, bool) {
        let mut ends = Vec::new();
        let mut some_dead = false;
        let mut watched = self.0.lock();

        for process in processes.iter().filter(|process| Process::this() != Some(process)) {
            if let Some(end) = watched.get(process).and_then(WeakShared::upgrade).filter(|end| end.peek().is_none()) {
                ends.push(end);
                continue;
            }
            match process.life() {
                Life::Runs(descriptor) => {
                    let Some(end) = os::end_of(descriptor).map(FutureExt::shared) else { continue };
                    watched.retain(|_, end| end.upgrade().is_some());
                    let Some(weak) = end.downgrade() else { continue };
                    watched.insert(process.clone(), weak);
                    ends.push(end);
                }
                Life::Ended => some_dead = true,
                Life::Unknown => {}
            }
        }

        (ends, some_dead)
    }
}
