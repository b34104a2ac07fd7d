//! A member's background work: its own heartbeat, and a failure detector for the other members.
//!
//! # Design
//!
//! **Each member watches the counters of the others, on its own clock.** So no member compares two clocks. Rejected: a
//! lock for each member, since every look at the group would list all locks.
//!
//! **The view of the members only decides which member asks for the lock of a shard.** Rejected: membership as the only
//! protection, which gives a shard two owners whenever two views differ.

use std::{
    collections::{BTreeSet, HashMap},
    convert::Infallible,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use fencepost_core::{backoff::jitter, clock::Moment, error::Error, mutex::Mutex};
use tokio::sync::{oneshot, watch};

use super::{Entry, GroupList, Register, names};
use crate::{
    cell::{Cell, Edit, Update},
    client::Client,
};

/// After a read of the register, a member waits this long for each member before it reads it again. Otherwise all would
/// read all after each heartbeat of any, and the traffic would grow with the cube of their number.
const PAUSE_FOR_EACH: Duration = Duration::from_millis(2);
/// A group of this size needs no pause. A small group then also works on a clock that stands still, as in a test.
const SMALL_GROUP: usize = 10;
/// After so many heartbeats, a member checks that its group is listed. The store may have refused or lost the name.
const LIST_AGAIN_EVERY: u64 = 16;

/// The heartbeat of one member. It also removes dead members, until this member leaves.
pub(super) struct Heartbeat {
    pub(super) client: Arc<Client>,
    pub(super) cell: Cell<Register>,
    pub(super) group: String,
    pub(super) group_list: GroupList,
    pub(super) id: String,
    pub(super) entry: Entry,
    pub(super) detector: Mutex<FailureDetector>,
    pub(super) view: watch::Sender<BTreeSet<String>>,
    /// From this moment on, the others may take this member for dead: a TTL after it sent its last confirmed heartbeat.
    pub(super) alive_until: watch::Sender<Moment>,
}

impl Heartbeat {
    pub(super) async fn keep(self, gone: oneshot::Receiver<()>) {
        tokio::select! {
            biased;
            never = self.hide_self_when_overdue() => match never {},
            () = self.beat_until(gone) => {}
        }
    }

    /// A member that is cut off from the store reads nothing, so only its own clock shows that the others may take it
    /// for dead.
    async fn hide_self_when_overdue(&self) -> Infallible {
        let mut alive_until = self.alive_until.subscribe();
        loop {
            let until = *alive_until.borrow_and_update();
            self.client.clock.sleep_until(until).await;
            if self.is_overdue() {
                self.hide_self();
            }
            let _ = alive_until.changed().await; // the sender lives in `self`
        }
    }

    fn is_overdue(&self) -> bool {
        self.client.clock.now() >= *self.alive_until.borrow()
    }

    /// Sends heartbeats, and updates the view after each of them and whenever another member changes the register.
    /// Leaves the group when the `Member` is dropped or the client closes.
    async fn beat_until(&self, gone: oneshot::Receiver<()>) {
        let client = self.client.clone();
        let mut over = pin!(async move {
            tokio::select! {
                biased;
                _ = gone => {}
                _ = client.closing() => {}
            }
        });

        let mut version = None;
        let mut beats = 0;
        let mut read_at = self.client.clock.now();
        let mut beat_at = self.client.clock.now().after(self.pause());

        loop {
            let changed = async move {
                self.client.clock.sleep_until(read_at).await;
                self.cell.changed_since(version).await
            };

            tokio::select! {
                biased; // a heartbeat that is due goes before changes by others
                () = &mut over => break,
                () = self.client.clock.sleep_until(beat_at) => {
                    beat_at = self.client.clock.now().after(self.pause());
                    beats += 1;
                    match self.beat(beats).await {
                        Beat::Usual if beats % LIST_AGAIN_EVERY == 0 => self.list_group_again(),
                        Beat::Usual => {}
                        // The others may have left meanwhile, and the last of them has taken the group off the list.
                        Beat::Back => self.list_group(),
                        // The heartbeats go on, so this member is back when the other process is gone.
                        Beat::Replaced => self.hide_self(),
                    }
                }
                changed = changed => if changed.is_err() {
                    tokio::select! {
                        biased;
                        () = &mut over => break,
                        () = self.client.clock.sleep_until(beat_at) => {}
                    }
                },
            }

            match self.cell.fetch().await {
                Ok(found) => {
                    version = found.seen.version();
                    let mut register = found.value.unwrap_or_default();
                    self.remove_dead(&mut register);
                    self.show(&register);
                    let pause = PAUSE_FOR_EACH * register.members.len().saturating_sub(SMALL_GROUP) as u32;
                    read_at = self.client.clock.now().after(pause);
                }
                // Without the version of an unreadable register, such as one in a newer format, `changed_since` would
                // return at once. To avoid a busy loop, wait for the next heartbeat instead.
                Err(_) => tokio::select! {
                    biased;
                    () = &mut over => break,
                    () = self.client.clock.sleep_until(beat_at) => {}
                },
            }
        }

        self.hide_self();
        if let Err(error) = self.leave().await {
            tracing::debug!(%error, "a member could not leave its group; the group drops it after its TTL");
        }
    }

    /// Adds the group to the list of groups, in the background.
    pub(super) fn list_group(&self) {
        let group_list = self.group_list.clone();
        let group = self.group.clone();
        self.client.cleaner.run(async move {
            if let Err(error) = group_list.insert(&group).await {
                tracing::debug!(%error, "a group could not be added to the list of groups");
            }
        });
    }

    /// As `list_group`, but makes no room in a full list, which would read every group.
    fn list_group_again(&self) {
        let group_list = self.group_list.clone();
        let group = self.group.clone();
        self.client.cleaner.run(async move { drop(group_list.add([group].into()).await) }); // the next try comes soon
    }

    /// Removes this member from its own view.
    fn hide_self(&self) {
        self.view.send_if_modified(|view| view.remove(&self.id));
    }

    /// Leaves the group. The last member removes the group from the list of groups.
    async fn leave(&self) -> Result<(), Error> {
        let cell = self.cell.while_closing();
        let left = cell.update(|found| {
            let Some(mut register) = found else { return Edit::Leave };
            match register.members.get(&self.id) {
                Some(entry) if entry.incarnation == self.entry.incarnation => {
                    register.members.remove(&self.id);
                    if register.members.is_empty() { Edit::Remove } else { Edit::Write(register) }
                }
                _ => Edit::Leave,
            }
        });
        match left.await? {
            Update::Removed { .. } => self.group_list.while_closing().remove([self.group.clone()].into()).await,
            left => left.settled("the group"),
        }
    }

    /// Writes a heartbeat, and removes dead members in the same change.
    async fn beat(&self, beat: u64) -> Beat {
        let entry = Entry { beat, ..self.entry.clone() };
        let mut outcome = Beat::Usual;
        let mut sent = self.client.clock.now();

        let beat = self.cell.update(|found| {
            sent = self.client.clock.now(); // the tries before this one have changed nothing
            let mut register = found.unwrap_or_default();
            self.remove_dead(&mut register);
            outcome = match register.members.get(&self.id) {
                Some(there) if there.incarnation == self.entry.incarnation => Beat::Usual,
                Some(_) => Beat::Replaced,
                None => Beat::Back,
            };

            if outcome == Beat::Replaced {
                return Edit::Leave;
            }
            register.members.insert(self.id.clone(), entry.clone());
            Edit::Write(register)
        });

        match beat.await {
            Ok(Update::Written { .. }) => self.alive_until.send_modify(|until| *until = sent.after(self.ttl())),
            Ok(_) => {}
            Err(error) => tracing::debug!(%error, "the store did not answer a member's heartbeat"),
        }
        outcome
    }

    /// Updates the view. This member is in it only while the others see it as alive.
    fn show(&self, register: &Register) {
        let mut names = names(register);
        let own = register.members.get(&self.id);
        if self.is_overdue() || own.is_none_or(|there| there.incarnation != self.entry.incarnation) {
            names.remove(&self.id);
        }
        self.view.send_if_modified(|view| {
            let different = *view != names;
            *view = names;
            different
        });
    }

    fn remove_dead(&self, register: &mut Register) {
        self.detector.lock().remove_dead(self.client.clock.now(), register);
    }

    fn ttl(&self) -> Duration {
        Duration::from_millis(self.entry.ttl_ms)
    }

    fn pause(&self) -> Duration {
        (self.ttl() / 3).mul_f64(1.0 - jitter() / 5.0)
    }
}

/// The outcome of a heartbeat.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Beat {
    /// This member was still in the register, or the register could not be read.
    Usual,
    /// The others took this member for dead, for example during a pause. It has joined again.
    Back,
    /// Another process has joined under the same id, after the others took this member for dead.
    Replaced,
}

/// Finds dead members: those whose counter did not change for their TTL, on this process's clock.
#[derive(Debug)]
pub(super) struct FailureDetector {
    /// The TTL of this member, which reads the register three times in each TTL.
    ttl: Duration,
    last: HashMap<String, LastBeat>,
    looked_at: Option<Moment>,
}

#[derive(Debug)]
struct LastBeat {
    incarnation: String,
    beat: u64,
    seen_at: Moment,
}

impl FailureDetector {
    pub(super) fn new(ttl: Duration) -> Self {
        Self { ttl, last: HashMap::new(), looked_at: None }
    }

    /// Removes dead members from the register.
    pub(super) fn remove_dead(&mut self, now: Moment, register: &mut Register) {
        // A long gap since the last look suggests an outage, in which the others could not send heartbeats either. So
        // such a gap counts only as the usual third of a TTL, or the first member back would take all their shards.
        let gap = self.looked_at.replace(now).map_or(Duration::ZERO, |at| now.since(at));
        if gap > self.ttl / 2 {
            self.last.values_mut().for_each(|last| last.seen_at = last.seen_at.after(gap - self.ttl / 3));
        }

        self.last.retain(|id, _| register.members.contains_key(id));
        register.members.retain(|id, entry| match self.last.get(id) {
            Some(last) if last.incarnation == entry.incarnation && last.beat == entry.beat => {
                now.since(last.seen_at) < Duration::from_millis(entry.ttl_ms)
            }
            _ => {
                let incarnation = entry.incarnation.clone();
                let beat = entry.beat;
                self.last.insert(id.clone(), LastBeat { incarnation, beat, seen_at: now });
                true
            }
        });
    }
}
