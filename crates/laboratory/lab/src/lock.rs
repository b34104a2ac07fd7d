//! The lock of every scenario, and how the laboratory itself looks at it and breaks it.

use std::{sync::Arc, time::Duration};

use fencepost::{Error, LockName, Namespace, claim::Forced, clock::BootClock, registry, store::Store};

use crate::{
    agent::protocol::LABEL,
    stop::{Stop, failed},
    time::{now, pause},
};

/// The lock of every scenario.
pub const LOCK: &str = "orders/1";

/// The laboratory's own view of the store.
#[derive(Debug)]
pub(crate) struct Observer(Arc<dyn Store>);

impl Observer {
    pub(crate) async fn open(url: &str) -> Result<Self, Stop> {
        let observer =
            Self(registry::open_store(url, Namespace::default(), BootClock::shared()).await.map_err(failed)?);
        // The first listing connects and prepares, so it could miss a short grant.
        observer.holder().await.map_err(failed)?;
        Ok(observer)
    }

    /// Whether the store lists this grant as the holder at any moment within the time `within`.
    pub(crate) async fn sees(&self, grant: &str, within: Duration) -> Result<bool, Stop> {
        let begin = now();
        while u128::from(now() - begin) < within.as_nanos() {
            if self.holder().await.map_err(failed)?.as_deref() == Some(grant) {
                return Ok(true);
            }
            pause(Duration::from_millis(2)).await;
        }
        Ok(false)
    }

    async fn holder(&self) -> Result<Option<String>, Error> {
        let states = self.0.inspect(Some(&LockName::new(LOCK)?)).await?;
        let labels = states.into_iter().flat_map(|state| state.holders).flat_map(|holder| holder.claimant.labels);
        Ok(labels.into_iter().find(|(key, _)| key == LABEL).map(|(_, grant)| grant))
    }
}

/// An administrator breaks a lock, as `fencepost break` does.
pub(crate) fn break_by_force(url: &str) -> Result<(), Stop> {
    match at_the_store(url, async |store, lock| store.force(lock, None).await)? {
        Forced::Broken(_) => Ok(()),
        other => Err(Stop::Failed(format!("the lock could not be broken: {other:?}"))),
    }
}

/// Calls the store once, with a client of its own. Blocks.
fn at_the_store<A>(url: &str, ask: impl AsyncFnOnce(&dyn Store, &LockName) -> Result<A, Error>) -> Result<A, Stop> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let answer = runtime.block_on(async {
        let store = registry::open_store(url, Namespace::default(), BootClock::shared()).await?;
        ask(&*store, &LockName::new(LOCK)?).await
    });
    answer.map_err(failed)
}

/// The holders of a lock, in words.
pub(crate) fn holders(url: &str) -> Result<String, Stop> {
    let states = at_the_store(url, async |store, lock| store.inspect(Some(lock)).await)?;
    let holders = states.into_iter().flat_map(|state| state.holders);
    Ok(format!("held by {:?}", holders.map(|holder| holder.claimant.labels).collect::<Vec<_>>()))
}
