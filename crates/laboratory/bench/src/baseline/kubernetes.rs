//! The baseline of Kubernetes: GET and PUT of a Lease with one annotation for the value.

use fencepost::{Error, ErrorKind, LockName, Namespace, clock::BootClock, url::StoreUrl};
use fencepost_core::{
    engine::{Backend, Key},
    scheme::Opening,
};
use fencepost_kubernetes::Leases;

use crate::baseline::{Baseline, conditional};

pub(super) async fn open(url: StoreUrl, namespace: &Namespace) -> Result<Baseline, Error> {
    let opening = Opening { url, namespace: Namespace::new("floor")?, clock: BootClock::shared() };
    Ok(conditional::baseline(namespace, Leases::open(opening).await?))
}

impl conditional::Bare for Leases {
    type Version = <Self as Backend>::Version;

    async fn get(&self, key: [&str; 2]) -> Result<Option<Self::Version>, Error> {
        Ok(self.read(&cell(key)?).await?.map(|entry| entry.version))
    }

    async fn set(&self, key: [&str; 2], version: Option<Self::Version>, value: Option<&[u8]>) -> Result<(), Error> {
        match (value, version) {
            (Some(value), version) => self.put(&cell(key)?, version, value.to_vec()).await.map(drop),
            (None, Some(version)) => match self.delete(&cell(key)?, &version).await {
                Err(error) if error.kind() != ErrorKind::PermissionDenied => Err(error),
                _ => Ok(()), // the smallest Role cannot clean up
            },
            (None, None) => Ok(()),
        }
    }
}

fn cell(key: [&str; 2]) -> Result<Key, Error> {
    Ok(Key::cell(&LockName::new(key.join("/"))?))
}
