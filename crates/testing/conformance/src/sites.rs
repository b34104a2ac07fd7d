//! The places of the stores in this workspace.

mod denokv;
mod described;
mod etcd;
mod exemptions;
mod file;
mod hosted;
mod kubernetes;
mod memory;
mod moving;
mod mysql;
mod objects;
mod plan;
mod postgres;
mod redis;
mod slow_flushes;
mod tenancy;
mod zookeeper;

pub use denokv::denokv;
pub use described::DescribedSite;
pub use etcd::{EtcdSite, etcd, etcd_trio};
pub use file::{FileSite, file};
pub use kubernetes::kubernetes;
pub use memory::{MemorySite, memory};
pub use moving::{MovingSite, moving};
pub use mysql::{MysqlSite, mysql, mysql_session, oracle_mysql};
pub use objects::{azure, s3};
#[doc(hidden)] // for `tests/suite.rs`
pub use plan::run_suite;
pub use postgres::{PostgresSite, postgres, postgres_session};
pub use redis::{
    ClusterSite, Fenced, RedisSite, RedlockSite, SentinelSite, cluster, cluster_fenced, cluster_of_its_own, redis,
    redis_fenced, redlock, sentinel,
};
pub use tenancy::Tenancy;
pub use zookeeper::{ZooKeeperSite, ZooKeeperTrio, zookeeper, zookeeper_trio};
