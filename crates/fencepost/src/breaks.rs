//! Who broke a lock, when, and why.
//!
//! `fencepost break` and the service add each break to a short log in the store. A holder finds its own entry with
//! [`Lease::broken_by`](crate::Lease::broken_by).
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), fencepost::Error> {
//! use fencepost::{LockName, Locks, breaks::Note};
//!
//! let locks = Locks::open("memory:breaks").await?.fenced()?;
//! let lease = locks.lock("report").await?;
//!
//! // An operator's program breaks the lock.
//! locks.breaks().force(&LockName::new("report")?, None, &Note::new(Some("hangs on NFS"))?).await?;
//!
//! // The holder learns why.
//! lease.lost().await;
//! let reason = lease.broken_by().await.and_then(|entry| entry.reason);
//! assert_eq!(reason.as_deref(), Some("hangs on NFS"));
//! # Ok(())
//! # }
//! ```
//!
//! # Design
//!
//! **The entry follows the break.** So a store that refuses the entry never delays a break, and a refused break leaves
//! no entry. In return, a holder must wait a moment for it. Rejected: a note in the lock's record, which each store
//! would have to keep after the lock has a new holder.

use std::{fmt, sync::Arc, time::Duration};

use fencepost_core::{
    claim::{Claimant, Forced, Holder},
    clock::{self, wall_unix_ms},
    error::{Error, ErrorKind, Operation, one_line},
    fence::Fence,
    name::LockName,
    owner::Owner,
    secret::masked,
};
use serde::{Deserialize, Serialize};

use crate::{
    cell::{Cell, Edit},
    client::Client,
    grant_id::GrantId,
};

/// How many breaks the store keeps for a namespace.
const MAX_BREAKS: usize = 50;
/// How many holders of one lock can find their break.
const MAX_HOLDERS: usize = 64;
const MAX_REASON_BYTES: usize = 500;

const ADD_WITHIN: Duration = Duration::from_secs(5);
const FIND_WITHIN: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The last breaks in a namespace. Made by [`Locks::breaks`](crate::Locks::breaks).
#[derive(Clone, Debug)]
pub struct Breaks {
    pub(crate) client: Arc<Client>,
}

/// A lock was taken from its holders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Break {
    /// The name of the lock.
    pub name: String,
    /// Who broke it, as that client names itself.
    pub by: String,
    /// When, in milliseconds since 1970, on that client's clock.
    pub at_unix_ms: u64,
    /// Why, if the client gave a reason.
    pub reason: Option<String>,
    grants: Vec<GrantId>,
}

/// Who breaks a lock, and why.
#[derive(Clone, Debug)]
pub struct Note {
    by: String,
    pub(crate) reason: Option<String>,
}

impl Note {
    /// A note by this process.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] for a reason of more than 500 bytes, or with a control character.
    pub fn new(reason: Option<&str>) -> Result<Self, Error> {
        if reason.is_some_and(|reason| reason.len() > MAX_REASON_BYTES || reason.contains(char::is_control)) {
            let message = format!("a reason is one line of up to {MAX_REASON_BYTES} bytes, without control characters");
            return Err(Error::new(ErrorKind::InvalidInput, Operation::Parse, message).not_applied());
        }
        let reason = reason.filter(|reason| !reason.trim().is_empty()).map(str::to_owned);
        Ok(Self { by: Claimant::here().to_string(), reason })
    }

    /// Names somebody else, for whom this process acts.
    pub fn by(self, who: &str) -> Self {
        Self { by: one_line(who), ..self }
    }
}

impl Breaks {
    /// The last 50 breaks, the newest first.
    ///
    /// # Errors
    /// [`ErrorKind::Unsupported`] if the store has no cells; the others as for [`Cell::read`].
    ///
    /// # Cancel safety
    /// Safe: it only reads.
    pub async fn list(&self) -> Result<Vec<Break>, Error> {
        Ok(self.cell()?.read().await?.unwrap_or_default())
    }

    /// Breaks the lock as [`Store::force`](crate::store::Store::force) does, and [records](Breaks::record) that.
    ///
    /// # Errors
    /// Those of the store.
    ///
    /// # Cancel safety
    /// If you drop the future, the lock may be broken without a record.
    pub async fn force(&self, name: &LockName, if_fence: Option<Fence>, note: &Note) -> Result<Forced, Error> {
        // The store's reply names only one of several readers. A lock that cannot be listed must still be broken.
        let before = self.client.store.inspect(Some(name)).await.unwrap_or_default();
        let forced = self.client.store.force(name, if_fence).await?;
        if let Forced::Broken(holder) = &forced {
            let holders: Vec<_> =
                holder.iter().cloned().chain(before.into_iter().flat_map(|lock| lock.holders)).collect();
            self.record(name, &holders, note).await;
        }
        Ok(forced)
    }

    /// Records that the caller has taken the lock `name` from `holders`. It waits up to 5 s for the store,
    /// and logs a warning if that fails.
    ///
    /// # Cancel safety
    /// If you drop the future, the break may be recorded or not.
    pub async fn record(&self, name: &LockName, holders: &[Holder], note: &Note) {
        let entry = Break {
            name: name.to_string(),
            by: note.by.clone(),
            at_unix_ms: wall_unix_ms(&*self.client.clock),
            reason: note.reason.clone(),
            grants: holders.iter().take(MAX_HOLDERS).map(GrantId::of_holder).collect(),
        };
        match clock::within(&*self.client.clock, ADD_WITHIN, self.add(&entry)).await {
            Some(Ok(())) => {}
            Some(Err(error)) => tracing::warn!("cannot record who broke {name:?}: {error}"),
            None => tracing::warn!("cannot record who broke {name:?}: the store did not take the record in time"),
        }
    }

    /// The break that ended the grant of `owner`. `None` if there is none, or if the store does not say so within a
    /// second.
    ///
    /// # Cancel safety
    /// Safe: it only reads.
    pub async fn of(&self, owner: &Owner) -> Option<Break> {
        clock::within(&*self.client.clock, FIND_WITHIN, self.find(owner)).await?.ok()?
    }

    /// Like [`of`](Breaks::of), right after a loss. It looks again for that second, since the entry follows the break.
    ///
    /// # Cancel safety
    /// Safe: it only reads.
    pub async fn wait_for(&self, owner: &Owner) -> Option<Break> {
        let search = async {
            loop {
                match self.find(owner).await.ok()? {
                    None => clock::sleep(&*self.client.clock, LOOK_EVERY).await,
                    found => return found,
                }
            }
        };
        clock::within(&*self.client.clock, FIND_WITHIN, search).await?
    }

    async fn find(&self, owner: &Owner) -> Result<Option<Break>, Error> {
        let grant = GrantId::of_owner(owner);
        Ok(self.list().await?.into_iter().find(|entry| entry.grants.contains(&grant)))
    }

    async fn add(&self, entry: &Break) -> Result<(), Error> {
        let add = |earlier: Option<Vec<Break>>| {
            Edit::Write([entry.clone()].into_iter().chain(earlier.unwrap_or_default()).take(MAX_BREAKS).collect())
        };
        self.cell()?.update(add).await?.settled("the list of breaks")
    }

    fn cell(&self) -> Result<Cell<Vec<Break>>, Error> {
        Cell::new(self.client.clone(), "breaks", &LockName::new("all")?)
    }
}

impl Break {
    /// Whether this break took the lock from `holder`, as a listing showed it before.
    pub fn has_hit(&self, holder: &Holder) -> bool {
        // Without an owner token, all grants of a process look the same.
        let is_later = holder.owner.is_none() && holder.since_unix_ms > Some(self.at_unix_ms);
        !is_later && self.grants.contains(&GrantId::of_holder(holder))
    }
}

/// One line. It quotes the name and the reason, so that neither can pass for a part of a log.
impl fmt::Display for Break {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} broke {:?} at {}", one_line(&self.by), masked(&self.name), clock::instant(self.at_unix_ms))?;
        self.reason.iter().try_for_each(|reason| write!(f, ", with the reason {reason:?}"))
    }
}
