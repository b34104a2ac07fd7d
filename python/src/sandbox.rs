//! A memory store that takes the place of all stores of this process during a user's test.

use std::{
    any::Any,
    collections::HashMap,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use fencepost::{
    Efficiency, Error, Fence, LockName, Locks, Namespace, SkippingClock,
    fork::PerProcess,
    memory::{MemorySpace, MemoryStore},
    purpose::TypedStore,
    store::{Store, layer::StoreLayer},
};
use futures_util::FutureExt;
use pyo3::prelude::*;

use crate::{call::Call, errors, locked, spans::Span};

static ACTIVE: PerProcess<Mutex<Option<Sandbox>>> =
    PerProcess::new(|| Mutex::new(IN_TEST.load(Relaxed).then(Sandbox::default)));

/// The child of a fork inherits this, and so begins with an empty sandbox instead of the real stores.
static IN_TEST: AtomicBool = AtomicBool::new(false);

#[derive(Default)]
struct Sandbox {
    clock: SkippingClock,
    fences_above: Option<Fence>,
    /// By namespace.
    spaces: HashMap<String, MemorySpace>,
    clients: Vec<(Weak<dyn Any + Send + Sync>, Locks<Efficiency>)>,
}

/// The client that stands in for `store`; `None` outside a test.
pub(crate) fn stand_in(
    store: &Arc<impl Any + Send + Sync>,
    namespace: &Namespace,
) -> Result<Option<Locks<Efficiency>>, Error> {
    let Some(sandbox) = &mut *locked(ACTIVE.get()) else { return Ok(None) };
    let store = Arc::downgrade(store) as Weak<dyn Any + Send + Sync>;
    if let Some((_, locks)) = sandbox.clients.iter().find(|(known, _)| known.ptr_eq(&store)) {
        return Ok(Some(locks.clone()));
    }
    let clock = Arc::new(sandbox.clock.clone());
    let space = sandbox.spaces.entry(namespace.as_str().to_owned());
    let client = space.or_insert_with(|| MemorySpace::with_clock(clock.clone())).client();
    if let Some(above) = sandbox.fences_above {
        client.raise_fences(above).now_or_never().transpose()?; // the memory store never waits
    }
    let locks = Locks::with_observed_store(Arc::new(StandIn(client)), clock)?;
    sandbox.clients.push((store, locks.clone()));
    Ok(Some(locks))
}

#[pyfunction]
pub(crate) fn begin_sandbox(py: Python<'_>, fences_above: u64) -> PyResult<()> {
    if let free @ None = &mut *locked(ACTIVE.get()) {
        *free = Some(Sandbox { fences_above: Fence::new(fences_above), ..Sandbox::default() });
        IN_TEST.store(true, Relaxed);
        return Ok(());
    }
    Err(errors::invalid(py, "another MemoryStore is active in this process; end it first".to_owned()))
}

#[pyfunction]
pub(crate) fn end_sandbox() -> Call {
    IN_TEST.store(false, Relaxed);
    let clients = locked(ACTIVE.get()).take().unwrap_or_default().clients;
    Call::new(async move {
        for (_, locks) in clients {
            locks.close_as(None, None).await;
        }
        Ok(())
    })
}

#[pyfunction]
pub(crate) fn advance_sandbox(py: Python<'_>, span: Span) -> PyResult<Call> {
    let clock = from_active(py, |sandbox| sandbox.clock.clone())?;
    Ok(Call::new(async move {
        clock.skip(span.0);
        settle().await;
        Ok(())
    }))
}

/// Returns whether the lock had a holder.
#[pyfunction]
pub(crate) fn break_in_sandbox(py: Python<'_>, name: String) -> PyResult<Call> {
    let spaces: Vec<_> = from_active(py, |sandbox| sandbox.spaces.values().cloned().collect())?;
    Ok(Call::new(async move {
        let name = LockName::new(name)?;
        let mut was_held = false;
        for space in spaces {
            let states = Store::inspect(&space.client(), Some(&name)).await?;
            was_held |= states.iter().any(|state| !state.holders.is_empty());
            space.delete(&name);
        }
        settle().await;
        Ok(was_held)
    }))
}

fn from_active<T>(py: Python<'_>, read: impl FnOnce(&Sandbox) -> T) -> PyResult<T> {
    let found = locked(ACTIVE.get()).as_ref().map(read);
    found.ok_or_else(|| errors::invalid(py, "the MemoryStore is not active; use it in a `with` block".to_owned()))
}

/// Lets the clients renew and report losses, so that the test's next line sees the outcome. The runtime has one thread
/// and the store does no I/O, so this takes a few rounds of the scheduler however busy the machine is.
async fn settle() {
    let rounds = tokio::spawn(async {
        for _ in 0..32 {
            tokio::task::yield_now().await;
        }
    });
    let _ = rounds.await; // it fails only if the runtime ends
}

/// The memory store with the type of all other stores here. Python asks for fences at run time.
#[derive(Debug)]
struct StandIn(MemoryStore);

impl StoreLayer for StandIn {
    fn inner(&self) -> &dyn Store {
        &self.0
    }
}

impl TypedStore for StandIn {
    type Serves = Efficiency;
}
