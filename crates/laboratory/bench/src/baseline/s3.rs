//! The baseline of S3 and Azure Blob Storage.

use fencepost::{Error, Namespace, patterns::fenced::Objects, url::StoreUrl};
use fencepost_s3::Bucket;

use crate::baseline::{Baseline, conditional};

pub(super) async fn open(url: StoreUrl, namespace: &Namespace) -> Result<Baseline, Error> {
    Ok(conditional::baseline(namespace, Bucket::open_url(url).await?))
}

impl conditional::Bare for Bucket {
    type Version = String;

    async fn get(&self, key: [&str; 2]) -> Result<Option<String>, Error> {
        Ok(Objects::get(self, &key.join("/")).await?.map(|object| object.tag.0))
    }

    async fn set(&self, key: [&str; 2], version: Option<String>, value: Option<&[u8]>) -> Result<(), Error> {
        match (value, version) {
            (Some(value), etag) => self.write(&key.join("/"), etag.as_deref(), value.to_vec()).await.map(drop),
            (None, Some(etag)) => self.delete(&key.join("/"), &etag).await.map(drop),
            (None, None) => Ok(()),
        }
    }
}
