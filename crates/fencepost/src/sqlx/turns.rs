//! Lets the calls of one process take turns if they have the same lease, and refuses one that would wait for its caller.
//!
//! Such calls have the same fence, so a table would let each overwrite what the other has written. PostgreSQL also makes
//! them take turns, across processes, but MySQL cannot. And a call that waits here needs no connection.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use fencepost_core::{
    clock::{BootClock, within},
    owner::Owner,
};
use sqlx::Pool;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use super::{Database, Error, call::Call};

/// A shorter wait is normal for a leader that writes several batches at once.
const WARN_AFTER: Duration = Duration::from_secs(5);

/// A lease, and how many calls under it are around this one. A nested call on another database has a queue of its own.
type Queue = (Owner, usize);

static QUEUES: Mutex<BTreeMap<Queue, Weak<AsyncMutex<()>>>> = Mutex::new(BTreeMap::new());

tokio::task_local! {
    /// The calls whose work is running the present code.
    static OUTER: Vec<Use>;
}

/// A call's use of one lease.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Use {
    lease: Owner,
    /// The address of the pool's options, which all its clones share.
    pool: usize,
}

/// The right to run a call under its leases.
pub(super) struct Turn {
    uses: Vec<Use>,
    _guards: Vec<OwnedMutexGuard<()>>,
}

pub(super) async fn take<DB: Database>(pool: &Pool<DB>, call: &Call<'_, DB>) -> Result<Turn, Error> {
    let mut uses = OUTER.try_with(Vec::clone).unwrap_or_default();
    let mut guards = Vec::new();
    // One order for all calls, so that they don't deadlock.
    let leases: BTreeSet<_> = call.leases.iter().filter(|_| call.shares_lease).map(|lease| *lease.owner()).collect();
    for lease in leases {
        let own = Use { lease, pool: std::ptr::from_ref(pool.options()).addr() };
        if uses.contains(&own) {
            return Err(Error::Invalid(
                "this call is inside the work of another `fenced` under the same lease, and would wait for it forever, \
                 so its work has not run; name all rows in the outer call, and use that call's connection"
                    .to_owned(),
            ));
        }
        let depth = uses.iter().filter(|outer| outer.lease == lease).count();
        guards.push(wait_for_turn((lease, depth)).await);
        uses.push(own);
    }
    Ok(Turn { uses, _guards: guards })
}

impl Turn {
    /// Runs the work, and then passes the turn on.
    pub(super) async fn run<T>(self, work: impl Future<Output = T>) -> T {
        OUTER.scope(self.uses, work).await
    }
}

/// A task that the work has spawned and awaits looks like any other caller, so we can only warn of that deadlock.
async fn wait_for_turn(queue: Queue) -> OwnedMutexGuard<()> {
    let mut turn = pin!(mutex_of(queue).lock_owned());
    if let Some(guard) = within(&BootClock, WARN_AFTER, &mut turn).await {
        return guard;
    }
    tracing::warn!(
        "`fenced` is waiting for other calls under its lease, which take turns; if the work of one of them waits for this \
         call, both hang forever, so name all rows in that outer call instead"
    );
    turn.await
}

fn mutex_of(queue: Queue) -> Arc<AsyncMutex<()>> {
    let mut queues = QUEUES.lock().unwrap_or_else(PoisonError::into_inner);
    queues.get(&queue).and_then(Weak::upgrade).unwrap_or_else(|| {
        queues.retain(|_, mutex| mutex.strong_count() > 0);
        let mutex = Arc::default();
        queues.insert(queue, Arc::downgrade(&mutex));
        mutex
    })
}
