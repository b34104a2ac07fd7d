//! Renewals while other requests wait for their reads. A layer keeps those reads from ending.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use fencepost::{
    Error, LockName, Locks,
    claim::LockState,
    store::{BoxFuture, Store},
};
use fencepost_core::{capabilities::Capabilities, layer::StoreLayer};
use serde_json::json;

use crate::world::{Kind, World, eventually};

const STORE: &str = "memory:slow-reads";

#[derive(Debug)]
struct Stalling {
    store: Arc<dyn Store>,
    /// Those of a server, since a client paces no reads in its own process.
    capabilities: Capabilities,
    stalled: Arc<AtomicUsize>,
}

impl StoreLayer for Stalling {
    fn inner(&self) -> &dyn Store {
        &*self.store
    }

    fn capabilities(&self) -> &Capabilities {
        &self.capabilities
    }

    fn inspect<'a>(&'a self, only: Option<&'a LockName>) -> BoxFuture<'a, Result<Vec<LockState>, Error>> {
        if !only.is_some_and(|name| name.as_str().starts_with("slow")) {
            return self.store.inspect(only);
        }
        self.stalled.fetch_add(1, SeqCst);
        Box::pin(pending())
    }
}

#[test]
fn r1_the_renewal_of_another_services_permits_passes_the_reads_that_wait() {
    const READS: usize = 20;
    let stalled = Arc::<AtomicUsize>::default();
    let count = stalled.clone();
    let builder = Locks::builder(STORE).layer(move |store| {
        let capabilities = Capabilities { in_process: false, ..store.capabilities().clone() };
        Stalling { store, capabilities, stalled: count }
    });
    let (world, other) = (World::of(STORE, builder, Kind::Shared), World::on(STORE));
    let leases = [(); 2].map(|()| {
        let granted = other.post("/v1/locks/pool/take", r#"{"permits": 1, "of": 2}"#).json();
        json!({ "owner": granted["owner"], "locks": ["pool"] })
    });
    let _reads: Vec<_> = (0..READS).map(|read| world.send("GET", &format!("/v1/locks/slow-{read}"), &[], "")).collect();
    eventually(|| stalled.load(SeqCst) > 2);

    let renewed = world.post("/v1/leases/renew", &json!({ "leases": leases }).to_string());
    assert!(renewed.json()["leases"][1]["remaining_ms"].as_u64() > Some(0), "{renewed:?}");
    assert!(stalled.load(SeqCst) < READS, "the renewal has waited for all earlier reads");
}
