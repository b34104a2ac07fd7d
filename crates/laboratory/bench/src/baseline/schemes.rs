//! Chooses the baseline by the scheme of the store's URL.

use fencepost::{Namespace, url::StoreUrl};

use super::{Baseline, Measuring, directory, etcd, postgres, redis, zookeeper};

/// Returns the store's baseline, if it has one, and the namespace that the run works in.
pub(crate) fn open<'a>(url: &'a StoreUrl, namespace: &'a Namespace) -> Measuring<'a, (Option<Baseline>, Namespace)> {
    Box::pin(async move {
        let mut url = url.clone();
        url.take("fence"); // the bare commands have none

        let baseline = match url.scheme() {
            "file" => return directory::open(url.path()).map(|(baseline, namespace)| (Some(baseline), namespace)),
            #[cfg(feature = "kubernetes")]
            "kubernetes" => super::kubernetes::open(url, namespace).await?,
            #[cfg(feature = "denokv")]
            "denokv" | "denokvs" => super::denokv::open(url, namespace).await?,
            "etcd" => etcd::open(url, namespace).await?,
            #[cfg(feature = "mysql")]
            "mysql" | "mariadb" => super::mysql::open(url, namespace).await?,
            "postgres" | "postgresql" | "postgres+session" => postgres::open(url, namespace).await?,
            "redis" | "redis+sentinel" | "redis+cluster" | "redlock" => redis::open(url, namespace).await?,
            #[cfg(feature = "s3")]
            "s3" | "az" => super::s3::open(url, namespace).await?,
            "zookeeper" => zookeeper::open(url, namespace).await?,
            _ => return Ok((None, namespace.clone())),
        };

        Ok((Some(baseline), namespace.clone()))
    })
}
