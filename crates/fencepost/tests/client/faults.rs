//! A memory store whose calls fail as a test says.

use std::{fmt, sync::Arc, time::Duration};

use fencepost::{
    Correctness, Error, ErrorKind, LockName, Locks, Namespace,
    capabilities::Capabilities,
    claim::{Claim, Claimed, Holding, LockState, Patience, Release, Renewal},
    clock::{Clock, ManualClock},
    error::Operation,
    purpose::TypedStore,
    registry::open_store,
    store::{
        BoxFuture, Store,
        cells::{Cell, Cells, Change, Changed, Version},
        layer::StoreLayer,
    },
};

/// A call of the store.
pub(crate) enum Call<'a> {
    Claim(&'a Claim),
    Renew(&'a [Arc<Claim>]),
    Release,
    Downgrade,
    Inspect,
    /// A call for a cell.
    Read,
    /// A call for a cell.
    Change(&'a Change),
    /// Waiting for a change of a cell.
    Changed,
    Close,
}

/// The fault that a test injects into a call.
pub(crate) enum Fate {
    Answered,
    /// The store answers the call when this future completes.
    AnsweredAfter(BoxFuture<'static, ()>),
    /// It changes nothing.
    Refused(ErrorKind),
    /// It takes effect, and its answer is lost.
    Unanswered,
    /// The store has sent a release for it, and fails.
    Undone,
}

/// A client of a memory space. `fate` decides the outcome of its calls. It sees renewals and closing too, but cannot
/// change them.
pub(crate) struct Faulty {
    store: Arc<dyn Store>,
    capabilities: Capabilities,
    fate: Box<dyn Fn(Call<'_>) -> Fate + Send + Sync>,
}

impl Faulty {
    pub(crate) async fn new(
        name: &str,
        clock: Arc<dyn Clock>,
        fate: impl Fn(Call<'_>) -> Fate + Send + Sync + 'static,
    ) -> Self {
        let store = open_store(&format!("memory:{name}"), Namespace::default(), clock).await.unwrap();
        Self { capabilities: store.capabilities().clone(), store, fate: Box::new(fate) }
    }

    /// Tells the client that grants do not expire.
    pub(crate) fn without_expiry(mut self) -> Self {
        self.capabilities.expires = false;
        self
    }

    /// Tells the client that the store cannot grant several locks in one step.
    pub(crate) fn one_lock_at_a_time(mut self) -> Self {
        self.capabilities.several = false;
        self
    }

    pub(crate) fn locks(self, clock: Arc<dyn Clock>) -> Locks<Correctness> {
        Locks::with_store(Arc::new(self), clock).unwrap()
    }

    async fn ended<T>(
        &self,
        operation: Operation,
        call: Call<'_>,
        answer: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        match (self.fate)(call) {
            Fate::Answered => answer.await,
            Fate::AnsweredAfter(done) => {
                done.await;
                answer.await
            }
            Fate::Refused(kind) => Err(Error::new(kind, operation, "the store refuses it").not_applied()),
            Fate::Undone => Err(Error::new(ErrorKind::Unavailable, operation, "it was undone").spending_owner()),
            Fate::Unanswered => {
                answer.await?;
                Err(Error::new(ErrorKind::Unavailable, operation, "the answer was lost"))
            }
        }
    }

    fn inner_cells(&self) -> &dyn Cells {
        self.store.cells().unwrap()
    }
}

impl fmt::Debug for Faulty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.fmt(f)
    }
}

impl TypedStore for Faulty {
    type Serves = Correctness;
}

impl StoreLayer for Faulty {
    fn inner(&self) -> &dyn Store {
        &*self.store
    }

    fn capabilities(&self) -> &Capabilities {
        &self.capabilities
    }

    fn claim<'a>(&'a self, claim: &'a Claim, patience: Patience) -> BoxFuture<'a, Result<Claimed, Error>> {
        Box::pin(self.ended(Operation::Claim, Call::Claim(claim), self.store.claim(claim, patience)))
    }

    fn renew<'a>(&'a self, claims: &'a [Arc<Claim>]) -> BoxFuture<'a, Vec<Result<Renewal, Error>>> {
        (self.fate)(Call::Renew(claims));
        self.store.renew(claims)
    }

    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>> {
        Box::pin(self.ended(Operation::Release, Call::Release, self.store.release(holding)))
    }

    fn downgrade<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Renewal, Error>> {
        Box::pin(self.ended(Operation::Renew, Call::Downgrade, self.store.downgrade(claim)))
    }

    fn inspect<'a>(&'a self, only: Option<&'a LockName>) -> BoxFuture<'a, Result<Vec<LockState>, Error>> {
        Box::pin(self.ended(Operation::Inspect, Call::Inspect, self.store.inspect(only)))
    }

    fn cells(&self) -> Option<&dyn Cells> {
        Some(self)
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        (self.fate)(Call::Close);
        self.store.close()
    }
}

impl Cells for Faulty {
    fn read<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>> {
        Box::pin(self.ended(Operation::Update, Call::Read, self.inner_cells().read(key)))
    }

    fn change<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Changed, Error>> {
        Box::pin(self.ended(Operation::Update, Call::Change(change), self.inner_cells().change(change)))
    }

    fn changed<'a>(&'a self, key: &'a LockName, seen: Option<Version>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.ended(Operation::Update, Call::Changed, self.inner_cells().changed(key, seen)))
    }
}

/// Lets time pass in small steps, and all tasks do their work after each.
pub(crate) async fn pass(clock: &ManualClock, span: Duration) {
    let step = Duration::from_millis(250);
    for _ in 0..span.as_millis() / step.as_millis() {
        clock.advance(step);
        settle().await;
    }
}

/// Lets the tasks run until nothing is left to do.
pub(crate) async fn settle() {
    for _ in 0..50 {
        tokio::task::yield_now().await;
    }
}
