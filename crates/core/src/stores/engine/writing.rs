//! Writes locks through the back end, so that [`records`] can run its operations on a client.
//!
//! To change a lock, [`records`] reads its record (the holders, the waiters and the last fence), computes the next one,
//! and then calls three methods of this file. After a conflict it starts again.
//!
//! 1. `adjust` fits the next record to the server. A waiter that is offered the lock must confirm that in time, so it
//!    gets longer if it has to poll, or if the server limits the rate of writes.
//! 2. `give_way` waits for a holder whose renewal is overdue. All clients race for each write, and a distant holder
//!    would lose every race against busy ones near the server. So these pause after each burst of writes. A write that
//!    changes only the queue doesn't wait for the end of that pause: `adjust` drops it.
//! 3. `replace` writes the record unless the lock has changed since the read, and wakes the waiters that it concerns.
//!
//! The clients share nothing but the lock's value, so each write also leaves metadata for the next writer:
//!
//! | field | what the next writer needs it for |
//! |---|---|
//! | `revision` | to give each value a higher number than the last |
//! | `notifiers` | to wake the right clients: a *notifier* is the address of a waiter's client |
//! | `queue_writes`, `overtakes` | to know whether a burst is over, so that it has to pause |
//! | `clock_skew_ms` | to warn if its own setting differs, since fences could then fall after a deletion |

use std::{collections::BTreeSet, time::Duration};

use super::{
    backend::{Backend, Key, Write},
    client::{Client, Snapshot, Version},
    fences::Lead,
    starvation::{self, Overtaking, Pause},
    value::{LockValue, next_revision},
};
use crate::{
    backoff::Backoff,
    clock::Clock,
    error::{Error, ErrorKind, Operation},
    name::LockName,
    record::{
        CONFIRM_WITHIN, Lines, Record, Records, StoredHolder,
        records::{self, Seen},
    },
};

impl<B: Backend> Records for Client<B> {
    type Version = Version<B::Version>;

    const STORE: &'static str = B::STORE;
    const FENCE_ADVICE: &'static str =
        "set `fence` in the lock's value to a number just above every fence that a resource has seen";

    fn read(&self, name: &LockName) -> impl Future<Output = Result<Snapshot<B>, Error>> + Send {
        self.read_lock(name)
    }

    async fn replace(
        &self,
        name: &LockName,
        seen: &Snapshot<B>,
        next: &Record,
    ) -> Result<Option<Self::Version>, Error> {
        let (write, stored) = self.prepare(name, seen, next.clone())?;
        let concerns_own_waiters = if self.limits.notifies {
            write.notify.contains(&self.notifier)
        } else {
            // Without notifiers, any waiter that has left the queue may be one of ours.
            next.waiters.len() < seen.record.waiters.len()
        };

        let Some(condition) = self.open()?.write(write).await? else {
            // If this write was an overdue renewal, the client asks the others to give way to its next try.
            if let Err(error) = Box::pin(starvation::request_pause(self, name, seen, next)).await {
                tracing::debug!(%error, "the client cannot request a pause for its renewal");
            }
            return Ok(None);
        };

        let version = Some(Self::version(condition, stored.metadata));
        // The client's own waiters need not wait for an event. That includes one whose claim has no reply yet (W1).
        if concerns_own_waiters {
            self.waiters.note_message();
        }
        self.waiters.note(name, &Seen { version: version.clone(), record: stored.record, ..*seen });
        if concerns_own_waiters {
            self.waiters.came.notify_one(); // an offer ends sooner than the lease before it
        }
        Ok(version)
    }

    fn adjust(&self, seen: &Snapshot<B>, next: &mut Record) {
        let is_new_lock = seen.version.is_none();
        if is_new_lock {
            return;
        }
        if self.required_pause(seen, next) == Some(Pause::Skip) {
            // An unchanged record is not written, so the holder's renewal meets no conflict.
            next.clone_from(&seen.record);
            return;
        }

        let is_rate_limited = !self.limits.write_interval.is_zero();
        if is_rate_limited && *next != seen.record {
            self.extend_open_offers(seen, next);
        }
        if !seen.record.waiters.is_empty() {
            self.extend_new_offers(seen, next);
        }
    }

    async fn give_way(&self, name: &LockName, seen: &Snapshot<B>, next: &Record) -> bool {
        self.required_pause(seen, next) == Some(Pause::Wait)
            && Box::pin(starvation::wait_if_requested(self, name, seen, next)).await
    }

    fn repeats_writes(&self) -> bool {
        self.limits.repeats_writes
    }

    fn conflict_backoff(&self) -> Backoff {
        records::conflict_backoff(self.limits.write_interval)
    }

    fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    fn lines(&self) -> &Lines {
        &self.lines
    }
}

impl<B: Backend> Client<B> {
    /// Returns the write that replaces the record that was `seen`, and the value in it, which has the next metadata.
    pub(super) fn prepare(
        &self,
        name: &LockName,
        seen: &Snapshot<B>,
        next: Record,
    ) -> Result<(Write<B::Version>, LockValue), Error> {
        let (expected, before) = seen.version.clone().map(|version| (version.condition, version.metadata)).unzip();
        let mut metadata = before.unwrap_or_default();
        let mut notify = Vec::new();

        metadata.revision = next_revision(metadata.revision, seen.now);
        if self.limits.notifies {
            (metadata.notifiers, notify) = metadata.notifiers_after(&seen.record, &next, self.notifier);
        } else {
            metadata.notifiers.clear();
        }
        Overtaking::new(self, seen, &next).count(&mut metadata);
        // A client that knows the server's time exactly has no such setting.
        metadata.clock_skew_ms = self.lead.as_ref().map(Lead::clock_skew_ms);

        let stored = LockValue::new(next, metadata);
        let value = stored.encode();
        self.check_size(value.len(), &seen.record, &stored.record)?;
        Ok((Write { key: Key::lock(name), expected, value, notify }, stored))
    }

    /// Refuses a value that is too long for the server. A new claim may fill only three quarters of it, which leaves
    /// room for waiters that become holders, whose entries are longer.
    fn check_size(&self, bytes: usize, before: &Record, next: &Record) -> Result<(), Error> {
        let claims = |record: &Record| record.holders.len() + record.waiters.len();
        let has_newcomer = claims(next) > claims(before);
        let limit = if has_newcomer { self.limits.max_value / 4 * 3 } else { self.limits.max_value };
        if bytes > limit {
            let message = format!("its holders and waiters need more than {} KiB, which is the limit", limit / 1024);
            return Err(Error::new(ErrorKind::Unavailable, Operation::Claim, message).not_applied());
        }
        Ok(())
    }

    /// How the write of `next` has to pause for an overdue holder (R1). `None` if it may go at once.
    fn required_pause(&self, seen: &Snapshot<B>, next: &Record) -> Option<Pause> {
        Overtaking::new(self, seen, next).pause()
    }

    /// Extends the earlier offers by the time for which this write blocks the key, since no waiter can confirm its
    /// offer in that time (W3).
    fn extend_open_offers(&self, seen: &Snapshot<B>, next: &mut Record) {
        let blocked = self.limits.write_interval.as_millis() as u64;
        let is_open = |holder: &&mut StoredHolder| holder.is_offer() && seen.record.holds(&holder.owner);
        for holder in next.holders.iter_mut().filter(is_open) {
            holder.expires = holder.expires.saturating_add(blocked).min(holder.since.saturating_add(holder.ttl));
        }
    }

    /// Gives the waiters that were just served the time to poll, and to confirm one after the other.
    fn extend_new_offers(&self, seen: &Snapshot<B>, next: &mut Record) {
        let for_polling = (2 * self.limits.poll_interval).saturating_sub(CONFIRM_WITHIN);
        let held: BTreeSet<_> = seen.record.holders.iter().map(|holder| holder.owner).collect();
        let served: Vec<_> = next.holders.iter_mut().filter(|holder| !held.contains(&holder.owner)).collect();
        let extension = for_polling + self.limits.write_interval * 2 * served.len() as u32;
        for holder in served {
            let full_lease = seen.now.after(Duration::from_millis(holder.ttl));
            holder.expires = full_lease.min(holder.expires + extension.as_millis() as u64);
        }
    }
}
