//! Everything that is specific to one store, such as its migrations, fenced tables and transaction guards.
//!
//! You don't need these modules to take locks, since a store is selected and configured by its URL and
//! [`Locks::builder`](crate::Locks::builder).
//!
//! ```no_run
//! # async fn example() -> Result<(), fencepost::Error> {
//! use fencepost::{store::url::StoreUrl, stores::postgres::fenced::FencedTable};
//!
//! // What `fencepost fence-table --strict orders` does.
//! let url = StoreUrl::parse("postgres://admin@10.0.0.5/shop")?;
//! FencedTable::new("orders")?.strict().install(url).await?;
//! # Ok(())
//! # }
//! ```

#[cfg(feature = "denokv")]
pub use fencepost_denokv as denokv;
#[cfg(feature = "etcd")]
pub use fencepost_etcd as etcd;
#[cfg(feature = "kubernetes")]
pub use fencepost_kubernetes as kubernetes;
#[cfg(all(feature = "file", unix))]
pub use fencepost_local as file;
#[cfg(feature = "mysql")]
pub use fencepost_mysql as mysql;
#[cfg(feature = "postgres")]
pub use fencepost_postgres as postgres;
#[cfg(feature = "redis")]
pub use fencepost_redis as redis;
#[cfg(feature = "s3")]
pub use fencepost_s3 as s3;
#[cfg(feature = "zookeeper")]
pub use fencepost_zookeeper as zookeeper;
