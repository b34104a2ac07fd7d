//! Keeps other clients from starving a holder's renewal or confirmation (R1, W3).
//!
//! A write succeeds only if nobody has changed the lock since the writer read it. So a holder that is far from the
//! server loses every race against busy clients near it, and then loses its lease.
//!
//! # The rule
//!
//! **While a holder is [overdue](is_overdue), other clients pause after each burst of writes.** The pause ends when the
//! holder has written, or after [`PAUSE`]. [`Overtaking::pause`] decides what the rule means for one write:
//!
//! | the write | pauses for | by |
//! |---|---|---|
//! | changes only the queue | any overdue holder | [`Pause::Skip`] |
//! | adds or removes a holder or waiter | an overdue holder that has [requested](request_pause) it | [`Pause::Wait`] |
//! | renews, confirms, or saves a waiter's place from expiring | nobody | |
//!
//! If the server limits the rate of writes, a few writes can use up a holder's time. A burst is then shorter, and an
//! offer counts as a request.
//!
//! # Design
//!
//! **A pause of the queue needs no request.** Waiters cannot have the lock yet, so a needless pause costs them only
//! their order. An exclusive holder races only with waiters, and so never sends a request. Rejected: a second key for
//! the queue, which makes a hand-over two steps; a pause until the lease ends, which would close the queue behind each
//! detached lease.
//!
//! **A pause of grants needs a request,** which proves that the holder is alive. The request is a cell, because the
//! holder cannot win a write to the lock. Rejected: pausing without a request, since each dead reader and each detached
//! lease would then stall a lock that has room.
//!
//! **The lock's value counts the bursts of the two kinds apart,** in [`QueueWrites`] and [`Metadata::overtakes`].
//! Both counts and the cell are a stored format, which other clients read. Rejected: one count, with which the hand-overs
//! of a semaphore would close its queue behind a dead holder.

use std::{collections::BTreeSet, time::Duration};

use super::{
    backend::{Backend, Limits},
    cells,
    client::{Client, Snapshot},
    value::{Metadata, QueueWrites},
};
use crate::{
    cells::{Cell, Change, Expected},
    claim::Mode,
    clock,
    error::Error,
    limits::Ttl,
    name::LockName,
    owner::Owner,
    record::{Now, PLACE_LASTS, Record, StoredHolder},
};

/// The longest pause. It is long enough for the read and the write of a distant holder.
const PAUSE: Duration = Duration::from_secs(2);
/// The number of writes between two pauses.
const BURST: u32 = 16;
/// The number of writes between two pauses of the queue, if the server limits the rate of writes.
const RATE_LIMITED_BURST: u32 = 2;
/// The kind of the cell that holds a request. Its content is the holder's owner token.
const REQUEST_CELL: &str = "priority";
const REQUEST_TTL: Duration = Duration::from_secs(5);

/// How a client pauses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pause {
    /// The client does not write. A new waiter polls outside the queue, and the client repeats a cancellation later.
    Skip,
    /// The client calls [`wait_if_requested`], and writes afterwards.
    Wait,
}

/// A planned write to a lock, which may overtake the write of an overdue holder.
pub(super) struct Overtaking<'a> {
    before: &'a Record,
    next: &'a Record,
    now: Now,
    limits: &'a Limits,
    queue_writes: QueueWrites,
    overtakes: u32,
}

impl<'a> Overtaking<'a> {
    pub(super) fn new<B: Backend>(client: &'a Client<B>, seen: &'a Snapshot<B>, next: &'a Record) -> Self {
        let stored = seen.version.as_ref().map(|version| &version.metadata);
        Self {
            before: &seen.record,
            next,
            now: seen.now,
            limits: &client.limits,
            queue_writes: stored.map(|stored| stored.queue_writes).unwrap_or_default(),
            overtakes: stored.map_or(0, |stored| stored.overtakes),
        }
    }

    /// Applies the rule. Returns `None` if the client may write at once.
    pub(super) fn pause(&self) -> Option<Pause> {
        let is_rate_limited = !self.limits.write_interval.is_zero();
        let queue_burst = if is_rate_limited { RATE_LIMITED_BURST } else { BURST };
        let has_overdue_holder =
            || self.before.holders.iter().any(|holder| is_overdue(holder, self.now, self.queue_writes.slack));
        if self.queue_writes_since_pause() >= queue_burst && self.changes_only_queue() && has_overdue_holder() {
            return Some(Pause::Skip);
        }
        ((is_rate_limited || self.overtakes == BURST - 1) && self.joins_or_leaves()).then_some(Pause::Wait)
    }

    /// Adds this write to the counts in the metadata that it stores.
    pub(super) fn count(&self, metadata: &mut Metadata) {
        metadata.queue_writes = if self.next.holders == self.before.holders {
            let writes = self.queue_writes_since_pause().saturating_add(1);
            QueueWrites { writes, at: self.now.likely_ms(), ..self.queue_writes }
        } else {
            QueueWrites { slack: slack(self.now), ..QueueWrites::default() }
        };
        metadata.overtakes = if self.may_have_request() {
            self.overtakes.wrapping_add(self.joins_or_leaves().into()) % BURST
        } else {
            0
        };
    }

    fn queue_writes_since_pause(&self) -> u32 {
        let quiet_for = Duration::from_millis(self.now.likely_ms().abs_diff(self.queue_writes.at));
        if quiet_for >= PAUSE + self.limits.write_interval { 0 } else { self.queue_writes.writes }
    }

    /// Whether the write changes only the queue, and saves no place that would expire soon.
    fn changes_only_queue(&self) -> bool {
        let Self { before, next, now, .. } = self;
        let places_at_risk =
            |record: &Record| record.waiters.iter().filter(|waiter| waiter.lasts < now.after(PLACE_LASTS / 2)).count();
        (&next.holders, next.limit, next.fence) == (&before.holders, before.limit, before.fence)
            && places_at_risk(next) == places_at_risk(before)
    }

    /// Whether a holder or waiter joins or leaves. Only these writes may wait, because the others come from tasks that
    /// serve all locks of a client.
    fn joins_or_leaves(&self) -> bool {
        let live = |record: &Record| -> BTreeSet<Owner> {
            let holders = record.holders.iter().map(|holder| (holder.owner, holder.expires));
            let waiters = record.waiters.iter().map(|waiter| (waiter.owner, waiter.lasts));
            holders.chain(waiters).filter(|(_, ends)| *ends > self.now.ms()).map(|(owner, _)| owner).collect()
        };
        live(self.before) != live(self.next)
    }

    /// Whether a holder that remains after this write may have requested a pause.
    fn may_have_request(&self) -> bool {
        self.next.holders.iter().any(|holder| may_request(holder, self.now))
    }
}

/// Requests a pause if the write that has ended in a conflict was an overdue renewal.
pub(super) async fn request_pause<B: Backend>(
    client: &Client<B>,
    name: &LockName,
    seen: &Snapshot<B>,
    next: &Record,
) -> Result<(), Error> {
    let is_starved = |(before, after): &(&StoredHolder, &StoredHolder)| {
        before.owner == after.owner && may_request(before, seen.now) && !may_request(after, seen.now)
    };
    let Some((holder, _)) = seen.record.holders.iter().zip(&next.holders).find(is_starved) else { return Ok(()) };
    let change = Change::write(name.of_kind(REQUEST_CELL), Expected::Absent, *holder.owner.as_bytes())?;
    // If the holder wrote its request again, it would spend the pause on that write and not on its renewal.
    let still_stands = |request: &Cell| is_from(request, holder) && request.expires_in > Some(PAUSE);
    cells::overwrite_unless(client, &change.expiring(Ttl::new(REQUEST_TTL)?), still_stands).await
}

/// Waits until the holders that have requested a pause have written, for one pause at most. Returns whether it waited.
pub(super) async fn wait_if_requested<B: Backend>(
    client: &Client<B>,
    name: &LockName,
    seen: &Snapshot<B>,
    next: &Record,
) -> bool {
    let Client { clock, limits, .. } = client;
    let mut request = None;
    if Overtaking::new(client, seen, next).may_have_request() {
        request = cells::read(client, &name.of_kind(REQUEST_CELL)).await.ok().flatten();
    }

    let goes_first = |holder: &StoredHolder, now: Now| {
        let has_requested =
            request.as_ref().is_some_and(|request| is_from(request, holder)) && may_request(holder, now);
        let counts_as_request = !limits.write_interval.is_zero() && holder.is_offer();
        (has_requested || counts_as_request) && holder.expires > now.ms() && next.holds(&holder.owner)
    };
    let must_wait = |seen: &Snapshot<B>| seen.record.holders.iter().any(|holder| goes_first(holder, seen.now));
    if !must_wait(seen) {
        return false;
    }

    let poll = async {
        loop {
            clock::sleep(&**clock, limits.poll_interval).await;
            if !client.read_lock(name).await.is_ok_and(|seen| must_wait(&seen)) {
                break;
            }
        }
    };
    clock::within(&**clock, PAUSE.max(2 * limits.write_interval), poll).await;
    true
}

/// Whether less than three fifths of the holder's TTL are left. The watchdog renews when two thirds are left, so the
/// renewal should have arrived by then. An offer is overdue from its start, unless the TTL is hardly longer.
///
/// `slack` is the [padding](slack) in the lease's end, which does not count as time left.
fn is_overdue(holder: &StoredHolder, now: Now, slack: u64) -> bool {
    holder.expires.saturating_sub(slack) < now.likely_ms() + holder.ttl / 5 * 3
}

/// The milliseconds that this client adds to each lease, because it knows the server's time only roughly.
fn slack(now: Now) -> u64 {
    now.after(Duration::ZERO).saturating_sub(now.likely_ms())
}

/// Whether the holder is an overdue reader or permit holder. A grant that is too young for its first renewal does not
/// count, or a crowd of readers would all send requests while they confirm their offers.
///
/// The stored slack may be another holder's, so each client uses its own here.
fn may_request(holder: &StoredHolder, now: Now) -> bool {
    holder.mode != Mode::Exclusive
        && holder.since.saturating_add(holder.ttl / 3) < now.likely_ms()
        && is_overdue(holder, now, slack(now))
}

fn is_from(request: &Cell, holder: &StoredHolder) -> bool {
    *request.value == *holder.owner.as_bytes()
}
