//! Shards: the parts of a group's work. The member that owns a shard holds its lock.
//!
//! Whenever the member's view changes, [`Shards::next`] works out by hashing which shards belong to it. One background
//! task requests the lock of each such shard, and another watches its lease once the program has it. Both report
//! through channels, and `next` turns their reports into events.
//!
//! # Design
//!
//! **A lost lease is a `Leave`, and then a new request.** A program that only follows the events then stops the old
//! work before it gets the shard again. Rejected: a new kind of event, which would break each `match` on
//! [`ShardEvent`].

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use fencepost_core::{
    claim::{Attempt, Mode},
    error::{Error, ErrorKind, Operation},
    owner::Owner,
    purpose::{Decided, Purpose},
};
use tokio::sync::{mpsc, oneshot};

use super::{
    Member, Members,
    ending::{self, Ending},
    hashing::is_owner,
};
use crate::{
    client::watchdog::{LeaseState, Worker},
    lease::Lease,
    request::LockRequest,
};

impl<P: Decided> Member<P> {
    /// Divides the group's work into `count` shards, numbered from 0, and returns the ones that this member gains and
    /// loses.
    ///
    /// A member holds the lock `GROUP/shard/NUMBER`, with the given `ttl`, for each shard that it owns. All members
    /// must use the same `count`.
    ///
    /// Use many more shards than members, because the hash spreads a few shards unevenly: with 16 shards and 8 members,
    /// one of the members is usually idle.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] for 0 shards, or more than [`MAX_SHARDS`].
    pub fn shards(&self, count: u32, ttl: Duration) -> Result<Shards<'_, P>, Error> {
        if count == 0 || count > MAX_SHARDS {
            let message = format!("the number of shards is {count}, but must be 1 to {MAX_SHARDS}");
            return Err(Error::new(ErrorKind::InvalidInput, Operation::Claim, message).not_applied());
        }

        let (answer_sender, answer_receiver) = mpsc::unbounded_channel();
        let (end_sender, end_receiver) = mpsc::unbounded_channel();
        Ok(Shards {
            member: self,
            count,
            ttl,
            owned: BTreeSet::new(),
            leases: BTreeMap::new(),
            requested: BTreeMap::new(),
            answer_sender,
            answer_receiver,
            end_sender,
            end_receiver,
            recovered: BTreeSet::new(),
            seen: None,
            to_leave: Vec::new(),
            to_ask_for: Vec::new(),
        })
    }
}

/// The outcome of the request for a shard's lock.
type Answer<P> = Result<Attempt<Lease<P>>, Error>;

/// The maximum number of shards in one group.
pub const MAX_SHARDS: u32 = 100_000;

/// Tells a member which shards to start and stop working on. Created by [`Member::shards`].
///
/// Call [`next`](Shards::next) in a loop, as in the [module's example](crate::members).
pub struct Shards<'a, P> {
    member: &'a Member<P>,
    count: u32,
    ttl: Duration,
    /// The shards that `next` has reported as gained, and not as left.
    owned: BTreeSet<u32>,
    /// The newest lease of each shard that has not moved. A late call of `lost` can be about an older one.
    leases: BTreeMap<u32, Granted>,
    /// Dropping a receiver cancels the request for that shard, or releases its lease.
    requested: BTreeMap<u32, oneshot::Receiver<Answer<P>>>,
    /// Each request sends the number of its shard here when it has a result.
    answer_sender: mpsc::UnboundedSender<u32>,
    answer_receiver: mpsc::UnboundedReceiver<u32>,
    /// The watcher of each lease reports its end here.
    end_sender: mpsc::UnboundedSender<(u32, Owner, Ending)>,
    end_receiver: mpsc::UnboundedReceiver<(u32, Owner, Ending)>,
    /// The shards that `next` has asked for again by itself, after a loss or a panic. Only these can have a new lease
    /// before the program calls `lost` for the old one.
    recovered: BTreeSet<u32>,
    /// The view by which all shards were last divided.
    seen: Option<BTreeSet<String>>,
    to_leave: Vec<u32>,
    /// The shards that were lost, or whose request has failed. While the view stays the same, `next` divides only
    /// these, since going through all shards for each of them would take quadratic time.
    to_ask_for: Vec<u32>,
}

/// A lease that the program has got from [`Shards::next`].
struct Granted {
    owner: Owner,
    state: Weak<LeaseState>,
    /// Whether to ask for the shard again, also if the program ends this lease on purpose.
    is_wanted_again: bool,
    /// Dropping it ends the watcher.
    watching: Option<oneshot::Sender<()>>,
}

impl Granted {
    fn lasts(&self) -> bool {
        self.state.upgrade().is_some_and(|state| state.loss().is_none())
    }
}

/// An instruction from [`Shards::next`] to start or stop working on a shard.
#[derive(Debug)]
pub enum ShardEvent<P> {
    /// This member now owns the shard, so start its work. The lease's fence is higher than that of every earlier owner.
    Gained {
        /// The number of the shard.
        shard: u32,
        /// The lease on the shard's lock. Like any lease it can be lost, so do the work inside [`Lease::run`].
        lease: Lease<P>,
    },
    /// Stop working on this shard and release its lease promptly, because the next owner may be waiting for it.
    ///
    /// You get this when the shard has moved to another member, this member is cut off from the store, or the lease is
    /// gone. If the shard still belongs to this member, you will gain it again.
    Leave {
        /// The number of the shard.
        shard: u32,
    },
}

impl<P: Purpose> Shards<'_, P> {
    /// Waits until this member gains a shard or has to leave one.
    ///
    /// Shards only move while you are calling this, so do their work in other tasks and keep calling it. If a shard's
    /// lease is lost, you get [`ShardEvent::Leave`], and the next call asks for the shard again. The same happens one
    /// second after a panic drops the lease.
    ///
    /// # Errors
    /// The same as for [`LockRequest::attempt`] on one of the shards, and the next call asks for that shard again. Once
    /// the client is closed, you get a [`ShardEvent::Leave`] for each shard that you have not reported as
    /// [lost](Shards::lost), and then [`ErrorKind::Closed`].
    ///
    /// # Cancel safety
    /// This call is cancel safe, so no event is lost if you use it in `select!`.
    pub async fn next(&mut self) -> Result<ShardEvent<P>, Error> {
        loop {
            // Before any request, so that the program stops the old work on a shard first.
            if let Some(shard) = self.to_leave.pop() {
                return Ok(ShardEvent::Leave { shard });
            }

            let view = self.member.present();
            let lost = std::mem::take(&mut self.to_ask_for);
            if self.seen.as_ref() == Some(&view) {
                self.divide(lost, &view);
            } else {
                self.divide(0..self.count, &view);
                self.seen = Some(view);
            }

            if !self.to_leave.is_empty() {
                continue;
            }

            let seen = self.seen.clone().unwrap_or_default();
            let client = self.member.members.locks.client();

            let error = tokio::select! {
                biased;
                Some((shard, owner, ending)) = self.end_receiver.recv() => {
                    self.note_end(shard, owner, ending);
                    continue;
                }
                Some(shard) = self.answer_receiver.recv() => {
                    let Some(Ok(answer)) = self.requested.get_mut(&shard).map(|receiver| receiver.try_recv()) else { continue };
                    self.requested.remove(&shard);
                    match answer {
                        Ok(Attempt::Acquired(lease)) => {
                            self.owned.insert(shard);
                            self.watch(shard, lease.state());
                            return Ok(ShardEvent::Gained { shard, lease });
                        }
                        failed => {
                            self.to_ask_for.push(shard);
                            failed.err()
                        }
                    }
                }
                () = self.member.changed(&seen) => continue,
                error = client.closing() => Some(error),
            };

            match error {
                Some(error) if error.kind() != ErrorKind::Closed || self.owned.is_empty() => return Err(error),
                // The client is closed, but the program must first be told to leave its shards.
                Some(_) => self.to_leave.extend(std::mem::take(&mut self.owned)),
                None => {}
            }
        }
    }

    /// Makes [`next`](Shards::next) ask for a shard again, if it still belongs to this member.
    ///
    /// Call this if you have released or dropped the shard's lease and want the shard back. Otherwise it has no owner
    /// until it moves to another member, and if you dropped the lease without a `release`, the client warns you of that
    /// after one TTL. You don't need to call it for a lease that was lost, although that does no harm.
    pub fn lost(&mut self, shard: u32) {
        if let Some(granted) = self.leases.get_mut(&shard) {
            // The program may mean the previous lease of a recovered shard. A request would wait behind the new lease
            // for ever, so it is put off until that one ends.
            if self.recovered.contains(&shard) && granted.lasts() {
                granted.is_wanted_again = true;
                return;
            }
            granted.watching = None;
        }
        self.ask_again(shard);
    }

    fn ask_again(&mut self, shard: u32) {
        self.owned.remove(&shard);
        self.to_ask_for.extend((shard < self.count).then_some(shard));
    }

    fn watch(&mut self, shard: u32, state: Arc<LeaseState>) {
        let owner = *state.claim.owner();
        let (watching, unwanted) = oneshot::channel::<()>();
        let granted =
            Granted { owner, state: Arc::downgrade(&state), is_wanted_again: false, watching: Some(watching) };
        self.leases.insert(shard, granted);

        let end_sender = self.end_sender.clone();
        let report = move |ending| _ = end_sender.send((shard, owner, ending)); // the `Shards` may be gone
        let client = self.member.members.locks.client().clone();
        self.member.members.locks.client().cleaner.run(async move {
            tokio::select! {
                biased;
                _ = unwanted => {}
                _ = client.closing() => client.watchdog.stop(&owner), // the work on a shard has no end
                () = ending::watch(&client, &state, report) => {}
            }
        });
    }

    /// Handles a watcher's report: asks for the shard again, unless the program has given it up on purpose.
    fn note_end(&mut self, shard: u32, owner: Owner, ending: Ending) {
        let is_watched = |granted: &&mut Granted| granted.owner == owner && granted.watching.is_some();
        let Some(granted) = self.leases.get_mut(&shard).filter(is_watched) else { return };
        if ending == Ending::Deliberate && !granted.is_wanted_again {
            return;
        }

        granted.watching = None;
        if ending == Ending::Accident && self.owned.contains(&shard) {
            self.recovered.insert(shard);
            self.to_leave.push(shard);
        }
        self.ask_again(shard);
    }

    /// Requests those of `shards` that belong to this member now, and leaves the others.
    fn divide(&mut self, shards: impl IntoIterator<Item = u32>, view: &BTreeSet<String>) {
        for shard in shards {
            if !is_owner(self.member.id(), view, &shard.to_string()) {
                self.requested.remove(&shard); // this cancels the request
                let lease = self.leases.remove(&shard);
                if self.owned.remove(&shard) || lease.is_some_and(|lease| lease.lasts()) {
                    self.to_leave.push(shard);
                }
            } else if !self.owned.contains(&shard) && !self.requested.contains_key(&shard) {
                self.request(shard);
            }
        }
    }

    fn request(&mut self, shard: u32) {
        let Members { locks, name, .. } = &self.member.members;
        let request = LockRequest::new(locks.client().clone(), &format!("{name}/shard/{shard}"), Mode::Exclusive);
        let request = request.ttl(self.ttl).label("shard", shard.to_string());
        let (mut sender, receiver) = oneshot::channel();
        let answer_sender = self.answer_sender.clone();
        self.requested.insert(shard, receiver);
        let worker = Worker::current();
        // The request needs a task, because nobody polls it between two calls of `next`, and it could then block a
        // connection that the renewals need.
        locks.client().cleaner.run(async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                answer = request.attempt() => {
                    if let Ok(Attempt::Acquired(lease)) = &answer {
                        lease.state().assign(worker);
                    }
                    // The member may not want it any more.
                    let _ = sender.send(answer).map(|()| answer_sender.send(shard));
                }
            }
        });
    }
}

impl<P> std::fmt::Debug for Shards<'_, P> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shards").field("count", &self.count).field("owned", &self.owned).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use fencepost_core::clock::Moment;
    use tokio::sync::watch;

    use super::*;
    use crate::locks::Locks;

    /// The lock is granted at the moment in which the shard passes to another member.
    #[tokio::test]
    async fn a_shard_that_has_passed_to_another_member_is_never_gained() {
        let locks = Locks::open("memory:unwanted").await.unwrap().fenced().unwrap();
        let view = |id: &str| BTreeSet::from([id.to_owned()]);

        for _ in 0..40 {
            let member = Member {
                members: locks.members("group").unwrap(),
                id: "me".to_owned(),
                view: watch::channel(view("me")).0,
                alive_until: watch::channel(Moment::END).1,
                _alive: oneshot::channel().0,
            };

            let mut before = locks.lock("group/shard/0").attempt().await.unwrap().acquired().unwrap();
            let mut shards = member.shards(1, Duration::from_secs(30)).unwrap();
            let queued = async {
                while locks.store().inspect(None).await.unwrap()[0].waiters.is_empty() {
                    tokio::task::yield_now().await;
                }
            };

            tokio::select! {
                event = shards.next() => panic!("it is held: {event:?}"),
                () = queued => {}
            }

            member.view.send_replace(view("another"));
            _ = before.release().await.unwrap();
            let given_back = async {
                while !locks.store().inspect(None).await.unwrap().is_empty() {
                    tokio::task::yield_now().await;
                }
            };

            tokio::select! {
                event = shards.next() => panic!("it is another's: {event:?}"),
                () = given_back => {}
            }
        }
    }
}
