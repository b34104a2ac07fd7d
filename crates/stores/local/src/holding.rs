//! Records grants, and reports to a holder that its lock's file was removed (L1, L4).
//!
//! A grant is a lock on an open file. If somebody removes that file, the next claim creates and locks a new one, so the
//! holder has lost its lock. One watch on the directory reports such removals for all grants of a client. A reader or
//! permit holder also has a file of its own, its *seat*, and each lock's directory of seats has another watch.
//!
//! Setting a watch up costs more than a grant of milliseconds. So a grant only starts a task, the [`Monitor`], which
//! first sleeps for [`SHORT`]. While the client holds any lock, the monitor then keeps the watches in place.
//!
//! A removal can come at any moment, and each moment has somebody who notices it:
//!
//! | the file is removed | who notices |
//! |---|---|
//! | before the watch has begun | the monitor, which checks all files after it has set the watch up |
//! | after the claim has locked it, but before the grant is recorded | [`enter`], by the count of reported removals |
//! | later | the watch, in [`removed`] |
//! | while the kernel has no watch left | the monitor, every [`CHECK_EVERY`] |

use std::{
    sync::{Arc, MutexGuard, Weak},
    time::Duration,
};

use fencepost_core::{
    claim::{Claim, Grant},
    clock::{self, BootClock},
    owner::Owner,
    task,
};

use crate::{
    claims::{HeldBy, HeldFile, State, Taken},
    client::Client,
    keys::{LOCK_SUFFIX, LockPaths},
    watch::DirectoryWatch,
};

/// A grant is watched once it has lasted this long.
const SHORT: Duration = Duration::from_millis(20);

/// How often the client checks for removals that no event reports: if the kernel has no watch left, or the path now
/// leads to another directory.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Records a grant.
pub(crate) fn hold(client: &Arc<Client>, claim: &Claim, paths: &LockPaths, taken: Taken) -> Grant {
    let grant = taken.grant.clone();
    let removals = taken.removals;
    let mut state = client.claims.state();
    enter(client, &mut state, claim, HeldFile::new(paths, taken, None), removals);
    Monitor::start_unless_running(client, state);
    grant
}

/// Records the grant of a waiter. `None` if the waiter has left the queue in the meantime; then the grant ends at once.
pub(crate) fn hold_after_wait(client: &Arc<Client>, claim: &Claim, paths: &LockPaths, taken: Taken) -> Option<Grant> {
    let grant = taken.grant.clone();
    let removals = taken.removals;
    let mut state = client.claims.state();
    let mut ticket = state.waiting.remove(claim.owner())?;
    enter(client, &mut state, claim, HeldFile::new(paths, taken, ticket.take_queue()), removals);
    Monitor::start_unless_running(client, state);
    // This wakes the next waiter, which then watches the lock.
    drop(ticket);
    Some(grant)
}

/// Adds a grant to those that the watches look after. `removals_before` is the count of reported removals from before
/// the claim locked its file.
fn enter(client: &Arc<Client>, state: &mut State, claim: &Claim, mut held: HeldFile, removals_before: u64) {
    // The watch has reported a removal since. If that was this file, it found no holder to notify.
    if client.claims.removals() != removals_before {
        client.claims.check(claim.owner(), &mut held);
    }
    // The monitor watches only the seats that it finds when it sets the directory's watch up.
    if state.watch.is_some() && matches!(held.by, HeldBy::Seat(_)) {
        watch_seats(client, state, &held.paths, *claim.owner());
        client.claims.check(claim.owner(), &mut held);
    }
    state.held.insert(*claim.owner(), Box::new(held));
}

/// The task that sets up a client's watches, and keeps them in place while the client holds a lock.
struct Monitor {
    client: Weak<Client>,
    /// [`State::monitor`] refers to this. If the task is dropped with its runtime, the next grant thus starts another.
    _running: Arc<()>,
}

impl Monitor {
    fn start_unless_running(client: &Arc<Client>, mut state: MutexGuard<'_, State>) {
        if state.monitor.strong_count() > 0 {
            return;
        }
        let running = Arc::new(());
        state.monitor = Arc::downgrade(&running);
        drop(state);

        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => {
                drop(task::spawn_on(&runtime, Self { client: Arc::downgrade(client), _running: running }.run()))
            }
            Err(_) => watch_directory(client), // nothing can wait without a runtime
        }
    }

    async fn run(self) {
        clock::sleep(&BootClock, SHORT).await;
        while let Some(client) = self.client.upgrade() {
            let misplaced = {
                let mut state = client.claims.state();
                if state.held.is_empty() {
                    // Under the mutex, or the next grant could rely on a monitor that is about to end.
                    state.monitor = Weak::new();
                    return;
                }
                check_unwatched_seats(&client, &mut state);
                state.watch.take_if(|watch| !watch.is_in_place())
            };
            watch_directory(&client);
            drop((misplaced, client));
            clock::sleep(&BootClock, CHECK_EVERY).await;
        }
    }
}

/// Unless the directory has a watch, tries to set up that one and those of the seats, and then checks all files.
fn watch_directory(client: &Arc<Client>) {
    let mut state = client.claims.state();
    if state.watch.is_some() || state.held.is_empty() || client.claims.is_closed() {
        return;
    }
    let watcher = Arc::downgrade(client);
    state.watch = DirectoryWatch::new(&client.directory.path, move |file_name| {
        if let Some(client) = watcher.upgrade() {
            removed(&client, file_name);
        }
    });
    let with_seats = state.held.iter().filter(|(_, held)| matches!(held.by, HeldBy::Seat(_)));
    let seats: Vec<_> = with_seats.map(|(owner, held)| (*owner, held.paths.clone())).collect();
    seats.iter().for_each(|(owner, paths)| watch_seats(client, &mut state, paths, *owner));
    drop(state);
    removed(client, None);
}

/// Checks the grants after a removal from the directory; without a name, all of them.
fn removed(client: &Client, file_name: Option<&[u8]>) {
    // Before the search, so that a grant that is recorded too late for it sees the higher count.
    client.claims.count_removal();
    // Every queue is removed sooner or later. That must not cause a check of all grants.
    if file_name.is_some_and(|name| !name.ends_with(LOCK_SUFFIX.as_bytes())) {
        return;
    }
    let mut state = client.claims.state();
    for (owner, held) in &mut state.held {
        if file_name.is_none_or(|name| name == held.paths.file_name().as_encoded_bytes()) {
            client.claims.check(owner, held);
        }
    }
}

/// Watches the directory of seats of a lock in which this client has a seat.
pub(crate) fn watch_seats(client: &Arc<Client>, state: &mut State, paths: &LockPaths, owner: Owner) {
    let seats = paths.seats();
    let watched = state.seat_watches.entry(seats.clone()).or_default();
    watched.owners.insert(owner);
    if watched.watch.is_some() {
        return;
    }

    let client = Arc::downgrade(client);
    let path = seats.clone();
    watched.watch = DirectoryWatch::of_seats(&seats, move |file_name| {
        let Some(client) = client.upgrade() else { return };
        let State { held, seat_watches, .. } = &mut *client.claims.state();
        // A seat has the name of its owner token.
        let owners: Vec<Owner> = match file_name {
            Some(name) => String::from_utf8_lossy(name).parse().into_iter().collect(),
            None => seat_watches.get(&path).into_iter().flat_map(|watched| &watched.owners).copied().collect(),
        };

        for owner in &owners {
            if let Some(held) = held.get_mut(owner) {
                client.claims.check(owner, held);
            }
        }
    });
}

/// Checks the seats for which the kernel had no watch left.
fn check_unwatched_seats(client: &Client, State { held, seat_watches, .. }: &mut State) {
    for owner in seat_watches.values().filter(|seats| seats.watch.is_none()).flat_map(|seats| &seats.owners) {
        if let Some(held) = held.get_mut(owner) {
            client.claims.check(owner, held);
        }
    }
}

/// Ends the watch of a lock's seats, unless the client still has a seat there.
pub(crate) fn forget_seat(client: &Client, paths: &LockPaths, owner: &Owner) {
    let seats = paths.seats();
    let _watch = {
        let mut state = client.claims.state();
        let Some(watched) = state.seat_watches.get_mut(&seats) else { return };
        watched.owners.remove(owner);
        if watched.owners.is_empty() { state.seat_watches.remove(&seats) } else { None }
    };
}
