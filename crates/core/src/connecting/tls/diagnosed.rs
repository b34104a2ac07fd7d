//! Adds what `doctor` says about TLS to the diagnosis of any store.

use std::sync::Arc;

use super::Policy;
use crate::{
    claim::Holder,
    diagnosis::Finding,
    error::Error,
    layer::StoreLayer,
    name::LockName,
    owner::Owner,
    store::{BoxFuture, Store},
};

/// Wraps a store that connects as `tls` says, so that its diagnosis also reports how well the server is verified.
pub fn diagnosed(store: impl Store, tls: Option<&Policy>) -> Arc<dyn Store> {
    let store = Arc::new(store);
    match tls.and_then(Policy::finding) {
        Some(finding) => Arc::new(WithFinding { store, finding }),
        None => store,
    }
}

#[derive(Debug)]
struct WithFinding {
    store: Arc<dyn Store>,
    finding: Finding,
}

impl StoreLayer for WithFinding {
    fn inner(&self) -> &dyn Store {
        &*self.store
    }

    fn find_holder<'a>(&'a self, name: &'a LockName, owner: &'a Owner) -> BoxFuture<'a, Result<Option<Holder>, Error>> {
        self.store.find_holder(name, owner)
    }

    fn diagnose(&self) -> BoxFuture<'_, Result<Vec<Finding>, Error>> {
        Box::pin(async {
            let mut findings = self.store.diagnose().await?;
            findings.push(self.finding.clone());
            Ok(findings)
        })
    }
}
