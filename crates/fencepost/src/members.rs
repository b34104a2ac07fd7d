//! Dividing work among a changing group of processes, for when a single leader is not enough.
//!
//! Processes join a group through [`Members`], and split the work into numbered *shards*. Each shard has a lock and
//! therefore one owner, and shards move automatically when members come or go. This member runs one task for each of
//! its shards:
//!
//! ```no_run
//! use std::{collections::HashMap, time::Duration};
//! use fencepost::{Correctness, Error, Fence, Locks, members::ShardEvent};
//! use tokio::sync::oneshot;
//!
//! async fn index(shard: u32, fence: Fence) { std::future::pending().await }
//!
//! async fn run_shards(locks: &Locks<Correctness>, id: &str) -> Result<(), Error> {
//!     let ttl = Duration::from_secs(10);
//!     let member = locks.members("indexers")?.join(id, ttl).await?;
//!     let mut shards = member.shards(64, ttl)?;
//!     let mut running = HashMap::new();
//!     loop {
//!         match shards.next().await? {
//!             ShardEvent::Gained { shard, lease } => {
//!                 let (stop, stopped) = oneshot::channel::<()>();
//!                 running.insert(shard, stop);
//!                 tokio::spawn(async move {
//!                     tokio::select! {
//!                         _ = lease.run(index(shard, lease.fence())) => {}
//!                         _ = stopped => {}
//!                     }
//!                 });
//!             }
//!             // Dropping the sender ends the task, which drops the lease.
//!             ShardEvent::Leave { shard } => drop(running.remove(&shard)),
//!         }
//!     }
//! }
//! ```
//!
//! If a lease is lost or a task panics, the member leaves that shard and then gains it again, so the loop needs no
//! supervisor. A task that returns gives its shard up, however, so handle errors inside the task, or call
//! [`Shards::lost`] to get the shard back.
//!
//! | if you want to | call |
//! |---|---|
//! | own shards, each protected by a lock | [`Member::shards`] |
//! | divide work that can occasionally be done twice | [`Member::owns`] |
//! | see who is in a group | [`Member::present`], [`Locks::members_of`], [`Locks::groups`] |

mod ending;
mod groups;
mod hashing;
mod heartbeat;
mod shards;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use fencepost_core::{
    claim::Claimant,
    clock::{self, Moment},
    error::{Error, ErrorKind, Operation},
    limits::Ttl,
    listing::PageRequest,
    mutex::Mutex,
    name::LockName,
    owner::Owner,
    purpose::Purpose,
};
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};

use crate::{
    cell::{Cell, Edit},
    client::Client,
    locks::Locks,
};
use groups::GroupList;
pub use groups::{Group, GroupMember, MAX_GROUPS};
pub use hashing::owner_of;
use heartbeat::{FailureDetector, Heartbeat};
pub use shards::{MAX_SHARDS, ShardEvent, Shards};

/// The maximum number of members in one group. There is a limit because each member watches all the others.
pub const MAX_MEMBERS: usize = 500;

/// A named group that processes join in order to divide work among themselves. Created by [`Locks::members`].
///
/// Every member sees who else is in the group, and assigns each key to one of them by rendezvous hashing. Members with
/// the same view therefore agree on a key's owner without talking to each other, and when a member comes or goes, only
/// its own keys move.
///
/// Two members' views can briefly differ, so both may think that they own a key. If the work must not be done twice,
/// use [`Member::shards`], which protects each shard with a lock, as in the [module's example](self).
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), fencepost::Error> {
/// # let locks = fencepost::Locks::open("memory:shop").await?.for_efficiency();
/// use std::time::Duration;
///
/// // Each process needs an id of its own, such as its pod name.
/// let member = locks.members("cache-warmers")?.join("web-1", Duration::from_secs(10)).await?;
/// for page in ["/", "/prices", "/about"] {
///     if member.owns(page) {
///         println!("warming {page}");
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Members<P> {
    locks: Locks<P>,
    name: String,
    cell: Cell<Register>,
    group_list: GroupList,
}

/// The members of a group, as its cell has them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Register {
    members: BTreeMap<String, Entry>,
}

impl Register {
    /// Twice the longest TTL. Each member writes the register three times in its own TTL.
    fn kept_for(&self) -> Ttl {
        let longest = self.members.values().map(|entry| entry.ttl_ms).max().unwrap_or_default();
        let kept = Duration::from_millis(longest).saturating_mul(2).clamp(Ttl::MIN, Ttl::MAX);
        Ttl::new(kept).expect("between the limits")
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    claimant: Claimant,
    /// Distinguishes this process from an earlier one with the same id.
    incarnation: String,
    /// The number of heartbeats so far.
    beat: u64,
    ttl_ms: u64,
}

/// The cell of a group's register. It expires when all members are dead, since nobody writes it then.
fn register(client: &Arc<Client>, name: &LockName) -> Result<Cell<Register>, Error> {
    Ok(Cell::new(client.clone(), "members", name)?.expiring_by(Register::kept_for))
}

/// The groups that have members, and that `request` asks for.
pub(crate) async fn groups(client: &Arc<Client>, request: &PageRequest) -> Result<Vec<Group>, Error> {
    GroupList::new(client)?.page(request).await
}

/// The members of the group `name`.
pub(crate) async fn members_of(client: &Arc<Client>, name: &str) -> Result<Vec<GroupMember>, Error> {
    GroupList::new(client)?.members_of(&LockName::new(name)?).await
}

impl<P: Purpose> Members<P> {
    pub(crate) fn new(locks: Locks<P>, name: &str) -> Result<Self, Error> {
        let cell = register(locks.client(), &LockName::new(name)?)?;
        let group_list = GroupList::new(locks.client())?;
        Ok(Self { locks, name: name.to_owned(), cell, group_list })
    }

    /// Joins the group under `id`, and stays in it until you drop the returned [`Member`].
    ///
    /// If the group already has a member with this id, as it may after a crash, the call waits to see whether that
    /// member is alive. It fails at that member's next heartbeat, or succeeds once its TTL has passed without one.
    ///
    /// `ttl` determines how soon the others notice if this process dies. Another member takes up to `ttl`, plus a third
    /// of its own TTL, plus 2 ms per member. If it cannot read the group for a while, it counts at most half of its own
    /// TTL for that gap. After an outage of twice the longest TTL, the group is empty, so the first member to return
    /// briefly owns all keys and asks for all shards.
    ///
    /// # Errors
    ///
    /// | error | reason |
    /// |---|---|
    /// | [`ErrorKind::InvalidInput`] | the id is empty or has more than 100 bytes, or the TTL is outside its limits |
    /// | [`ErrorKind::Mismatch`] | another process is alive under this id |
    /// | [`ErrorKind::Unsupported`] | the group has [`MAX_MEMBERS`] members |
    ///
    /// Other errors are the same as for [`Cell::update`].
    ///
    /// # Cancel safety
    /// If you drop the future, this process may have joined, in which case it disappears again after `ttl`.
    pub async fn join(&self, id: &str, ttl: Duration) -> Result<Member<P>, Error> {
        let ttl = Ttl::new(ttl)?;
        if id.is_empty() || id.len() > 100 {
            let message = format!("the member id has {} bytes, but must have 1 to 100", id.len());
            return Err(Error::new(ErrorKind::InvalidInput, Operation::Update, message).not_applied());
        }

        let client = self.locks.client();
        let entry = Entry {
            claimant: (*client.claimant).clone(),
            incarnation: Owner::random()?.to_string(),
            beat: 0,
            ttl_ms: ttl.millis(),
        };

        let mut detector = FailureDetector::new(ttl.get());
        let mut taken_by: Option<Entry> = None;
        loop {
            let alive_until = client.clock.now().after(ttl.get());
            match self.try_join(id, &entry, &mut detector).await? {
                JoinOutcome::Joined(register) => return Ok(self.joined(id, entry, register, detector, alive_until)),
                JoinOutcome::Full => {
                    let message = format!("the group already has {MAX_MEMBERS} members, which is the limit");
                    return Err(Error::new(ErrorKind::Unsupported, Operation::Update, message).not_applied());
                }
                // That member may have died a moment ago. If it lives, it sends a heartbeat within its TTL.
                JoinOutcome::Taken(there) if taken_by.as_ref().is_none_or(|before| *before == there) => {
                    let pause = Duration::from_millis(there.ttl_ms).min(ttl.get()) / 8;
                    tokio::select! {
                        biased;
                        error = client.closing() => return Err(error),
                        () = clock::sleep(&*client.clock, pause) => taken_by = Some(there),
                    }
                }
                JoinOutcome::Taken(_) => {
                    let message = format!("the group already has a live member {id:?}");
                    return Err(Error::new(ErrorKind::Mismatch, Operation::Update, message)
                        .not_applied()
                        .advise("give each process its own id, for example its host name and process id"));
                }
            }
        }
    }

    async fn try_join(&self, id: &str, entry: &Entry, detector: &mut FailureDetector) -> Result<JoinOutcome, Error> {
        let clock = &*self.locks.client().clock;
        let mut outcome = JoinOutcome::Full; // each call of the closure sets it

        let update = self.cell.update(|found| {
            let mut register = found.unwrap_or_default();
            // The clock is read here, because the read of the cell can take long.
            detector.remove_dead(clock.now(), &mut register);
            if let Some(there) = register.members.get(id).filter(|there| there.incarnation != entry.incarnation) {
                outcome = JoinOutcome::Taken(there.clone());
                return Edit::Leave;
            }

            if register.members.len() >= MAX_MEMBERS {
                outcome = JoinOutcome::Full;
                return Edit::Leave;
            }

            register.members.insert(id.to_owned(), entry.clone());
            outcome = JoinOutcome::Joined(register.clone());
            Edit::Write(register)
        });

        update.await?.settled("the group")?;
        Ok(outcome)
    }

    fn joined(
        &self,
        id: &str,
        entry: Entry,
        register: Register,
        detector: FailureDetector,
        alive_until: Moment,
    ) -> Member<P> {
        let (view, _) = watch::channel(names(&register));
        let (alive, gone) = oneshot::channel();
        let (confirmed_until, alive_until) = watch::channel(alive_until);

        let heartbeat = Heartbeat {
            client: self.locks.client().clone(),
            cell: self.cell.clone(),
            group: self.name.clone(),
            group_list: self.group_list.clone(),
            id: id.to_owned(),
            entry,
            detector: Mutex::new(detector),
            view: view.clone(),
            alive_until: confirmed_until,
        };

        heartbeat.list_group();
        self.locks.client().cleaner.run(heartbeat.keep(gone));
        Member { members: self.clone(), id: id.to_owned(), view, alive_until, _alive: alive }
    }
}

enum JoinOutcome {
    Joined(Register),
    /// Another process has the id. This is its last heartbeat.
    Taken(Entry),
    Full,
}

/// This process's membership in a group, returned by [`Members::join`].
///
/// The client sends heartbeats for as long as you keep it. When you drop it, it leaves the group in the background.
#[derive(Debug)]
#[must_use = "a member that is dropped leaves the group"]
pub struct Member<P> {
    members: Members<P>,
    id: String,
    view: watch::Sender<BTreeSet<String>>,
    alive_until: watch::Receiver<Moment>,
    _alive: oneshot::Sender<()>,
}

impl<P: Purpose> Member<P> {
    /// Returns the id under which this member joined.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the ids of all members, as this member currently sees them.
    ///
    /// Its own id is missing whenever the others may consider it dead, because the store has not confirmed a heartbeat
    /// for a whole TTL. It is also missing if another process has since joined under this id, and after the client is
    /// closed.
    pub fn present(&self) -> BTreeSet<String> {
        self.view.borrow().clone()
    }

    /// Waits until the set of members differs from `seen`, which is your last result of [`present`](Member::present).
    ///
    /// # Cancel safety
    /// This call is cancel safe.
    pub async fn changed(&self, seen: &BTreeSet<String>) {
        // The sender lives in `self`, so that the wait cannot fail.
        let _ = self.view.subscribe().wait_for(|view| view != seen).await;
    }

    /// Returns whether `key` belongs to this member, according to its current view of the group.
    ///
    /// This takes no lock, so two members can briefly both own a key. Use it for caches and other work that can
    /// occasionally be done twice.
    pub fn owns(&self, key: &str) -> bool {
        // After a pause, the view is old until the heartbeat has run.
        let is_alive = self.members.locks.client().clock.now() < *self.alive_until.borrow();
        is_alive && hashing::is_owner(&self.id, &self.view.borrow(), key)
    }
}

fn names(register: &Register) -> BTreeSet<String> {
    register.members.keys().cloned().collect()
}
