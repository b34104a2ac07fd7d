//! The baseline of Deno KV.

use std::sync::Arc;

use fencepost::{Error, Namespace, url::StoreUrl};
use fencepost_denokv::internal::{Database, Stamp};

use crate::baseline::{Baseline, conditional};

pub(super) async fn open(url: StoreUrl, namespace: &Namespace) -> Result<Baseline, Error> {
    Ok(conditional::baseline(namespace, Database::open_url(url).await?))
}

impl conditional::Bare for Arc<Database> {
    type Version = Stamp;

    async fn get(&self, key: [&str; 2]) -> Result<Option<Stamp>, Error> {
        Ok(Database::get(self, &key).await?.map(|(_, version)| version))
    }

    async fn set(&self, key: [&str; 2], version: Option<Stamp>, value: Option<&[u8]>) -> Result<(), Error> {
        Database::set(self, &key, version, value).await.map(drop)
    }
}
