//! Takes locks over from processes of this host that have ended, so that a service which starts again after a crash
//! does not wait for the end of its own lease.
//!
//! The claimant of each holder and waiter [names its process](label), and the kernel tells us when that process ends. A
//! client that finds a dead holder [releases](release) it by its owner token, and the lock then passes on as usual. The
//! rest of this file decides who looks for dead holders and when, so that a crowd does not flood the store:
//!
//! | who | notices | and then |
//! |---|---|---|
//! | a single attempt, in [`release_dead`] | that the holder in the store's answer is dead | lists the lock at once |
//! | each waiter, in [`watch_queue`] | the end of a holder, or of a waiter ahead of it | lists the lock after a [pause](pause_before_listing) |
//! | each waiter but the first, in [`watch_holder`] | the end of the holder that it found when it came | releases that one after a [shorter pause](pause_before_release) |
//!
//! Normally the first waiter acts at once. The others stand in for it, since it may be dead too, or on another host.
//!
//! # Design
//!
//! **A client releases the dead process's grant, and then claims like everybody.** So waiters are served in their
//! order, and a grant that is not the dead one's stays (O2). Rejected: a step that takes the lock at once, which would
//! pass the queue.
//!
//! **A lock stays held while a descendant of its holder runs**, since that may still be doing the work. The first
//! waiter then looks again once a second, until the lease expires. Rejected: waiting for the TTL after every crash.
//!
//! **A waiter watches processes, and not the store.** Rejected: asking the store regularly, which costs requests for as
//! long as somebody waits.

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
    FutureExt, StreamExt,
    future::{Shared, WeakShared},
    stream::FuturesUnordered,
};

pub(super) use self::label::EndsWith;
use super::Client;
use crate::os::{self, claim_list};

/// How long a waiter leaves a dead holder to the one ahead of it: enough for a listing and a release.
const HEAD_START: Duration = Duration::from_millis(25);

/// Releases the grants that dead processes of this host have of the claim's lock. Returns whether there were any.
pub(crate) async fn release_dead(client: &Client, claim: &Claim, busy: &Contention) -> bool {
    let lock = busy.lock.as_ref().unwrap_or(claim.name());
    let is_held_by_dead = busy.holder.as_ref().is_some_and(|holder| has_ended(&holder.claimant));
    is_held_by_dead && list_and_release_dead(client, lock).await.is_some_and(|listed| listed.has_released)
}

/// Like [`release_dead`], each time that a process ahead of the waiting claim ends.
pub(crate) async fn release_dead_while_waiting(client: &Client, claim: &Claim, busy: Contention) -> Infallible {
    /// Most waits end sooner than this, and so cost nothing here.
    const WATCH_AFTER: Duration = Duration::from_millis(10);

    if client.store.capabilities().expires && Process::this().is_some() {
        let lock = busy.lock.as_ref().unwrap_or(claim.name());
        clock::sleep(&*client.clock, WATCH_AFTER).await;
        tokio::join!(watch_queue(client, claim, lock, &busy), watch_holder(client, lock, &busy));
    }
    pending().await
}

/// Watches the processes ahead of a waiter. Each time that one of them ends, this lists the lock, releases its dead
/// holders, and learns from the listing which processes to watch next.
async fn watch_queue(client: &Client, claim: &Claim, lock: &LockName, busy: &Contention) {
    /// A client's waiters from this place on would all list the same long queue, so only one of them at a time watches.
    const FAR_BACK: u64 = 8;

    let mut ahead = Ahead::in_answer(busy);
    let _lookout = if ahead.place >= FAR_BACK { Some(client.lookouts.get(lock).lock_owned().await) } else { None };
    loop {
        let watched = client.neighbours.watch(&ahead.processes);
        match ahead.listing_due_in(&watched) {
            Some(span) => _ = clock::within(&*client.clock, span, watched.first_end()).await,
            None => watched.first_end().await,
        }

        clock::sleep(&*client.clock, pause_before_listing(ahead.place)).await;
        match list_and_release_dead(client, lock).await {
            Some(listed) => ahead = Ahead::in_listing(&listed, place_in(&listed.state, claim).unwrap_or(ahead.place)),
            None => ahead.has_listed_in_vain = true,
        }
    }
}

/// Grows with the square of the place. So the first waiter acts at once, and even a thousand waiters list the lock only
/// a few times a second.
fn pause_before_listing(place: u64) -> Duration {
    HEAD_START * saturated(place.saturating_mul(place))
}

/// Releases the holder that a waiter found when it came, if that one ends.
///
/// In a queue that is always long, each waiter has come far back and still pauses for that place, so [`watch_queue`]
/// would take minutes. But the latest waiters know the present holder, and can release it without a listing.
async fn watch_holder(client: &Client, lock: &LockName, busy: &Contention) {
    /// A queue is short enough for all its waiters to list it if it has fewer than this.
    const CHEAP_TO_LIST: u64 = 100;

    let (Some(place @ 1..), Some(holder)) = (busy.ahead, &busy.holder) else { return };
    let watched = client.neighbours.watch(process_of(&holder.claimant).as_slice());
    if !watched.has_dead {
        watched.first_end().await;
    }
    clock::sleep(&*client.clock, pause_before_release(place)).await;
    if !has_ended(&holder.claimant) {
        return;
    }

    let needs_listing = match holder.owner {
        // The dead process may also have been next in the queue, which only a listing shows.
        Some(_) => release(client, lock, holder).await == Outcome::Released,
        // Some stores return the owner token only in a listing.
        None => place < CHEAP_TO_LIST,
    };
    if needs_listing {
        while list_and_release_dead(client, lock).await.is_some_and(|listed| listed.has_released) {}
    }
}

/// Many waiters can have found the same holder, so their releases are a millisecond apart.
fn pause_before_release(place: u64) -> Duration {
    HEAD_START + Duration::from_millis(place)
}

/// What a waiter knows of those ahead of it.
struct Ahead {
    /// How many wait before it.
    place: u64,
    /// The processes to watch.
    processes: Vec<Process>,
    /// Whether there may be other holders or waiters than those that `processes` was chosen from.
    has_unknown: bool,
    /// Whether the last listing has failed or released nothing, so that repeating it at once would be a busy loop.
    has_listed_in_vain: bool,
}

impl Ahead {
    /// The store's answer to a claim names only one holder, and no waiter.
    fn in_answer(busy: &Contention) -> Self {
        let place = busy.ahead.unwrap_or_default();
        let is_only_holder = busy.holder.as_ref().is_some_and(|holder| holder.mode == Mode::Exclusive);
        let processes = busy.holder.iter().filter_map(|holder| process_of(&holder.claimant)).collect();
        Self { place, processes, has_unknown: place > 0 || !is_only_holder, has_listed_in_vain: false }
    }

    /// Chooses the holders, and the waiters right before `place`.
    fn in_listing(Listed { state, has_released }: &Listed, place: u64) -> Self {
        /// Each watched process costs a file descriptor.
        const MAX_WATCHED: usize = 16;

        let holders = state.holders.iter().map(|holder| &holder.claimant);
        let waiters = state.waiters.iter().take(usize::try_from(place).unwrap_or(usize::MAX)).rev();
        let mut processes = Vec::new();
        for process in holders.chain(waiters.map(|waiter| &waiter.claimant)).filter_map(process_of) {
            if processes.len() < MAX_WATCHED && !processes.contains(&process) {
                processes.push(process);
            }
        }
        Self { place, processes, has_unknown: false, has_listed_in_vain: !has_released }
    }

    /// When to list the lock even if no further process ends. `None` if there is no need.
    fn listing_due_in(&self, watched: &Watched) -> Option<Duration> {
        if watched.has_dead && !self.has_listed_in_vain {
            Some(Duration::ZERO)
        } else if watched.has_dead || self.has_unknown {
            Some(Duration::from_secs(1))
        } else {
            None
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

/// Other processes of this host. There is one descriptor for each, however many claims wait for its end.
#[derive(Debug, Default)]
pub(crate) struct Neighbours(Mutex<HashMap<Process, WeakShared<BoxFuture<'static, ()>>>>);

/// Some processes that a waiter watches. Those that this process cannot see count neither as running nor as dead.
#[derive(Default)]
struct Watched {
    /// Has a future for the end of each running process.
    ends: FuturesUnordered<Shared<BoxFuture<'static, ()>>>,
    /// Whether one had already ended when the watch began.
    has_dead: bool,
}

impl Neighbours {
    fn watch(&self, processes: &[Process]) -> Watched {
        let mut watched = Watched::default();
        let mut known = self.0.lock();

        for process in processes.iter().filter(|process| Process::this() != Some(process)) {
            if let Some(end) = known.get(process).and_then(WeakShared::upgrade).filter(|end| end.peek().is_none()) {
                watched.ends.push(end);
                continue;
            }
            match process.life() {
                Life::Runs(descriptor) => {
                    let Some(end) = os::end_of(descriptor).map(FutureExt::shared) else { continue };
                    known.retain(|_, end| end.upgrade().is_some());
                    let Some(weak) = end.downgrade() else { continue };
                    known.insert(process.clone(), weak);
                    watched.ends.push(end);
                }
                Life::Ended => watched.has_dead = true,
                Life::Unknown => {}
            }
        }

        watched
    }
}

impl Watched {
    /// Completes when one of the running processes ends, and never if there is none.
    async fn first_end(mut self) {
        if self.ends.next().await.is_none() {
            pending::<()>().await;
        }
    }
}
