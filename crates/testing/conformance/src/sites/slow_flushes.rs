//! Servers whose flushes a rule can delay.
//!
//! PostgreSQL has a setting for that. The other servers need `strace`, which costs much processor time, so only loads
//! delay their flushes.

use std::{any::Any, time::Duration};

use fencepost_servers::{
    EtcdCluster, MysqlServer, PostgresServer, RedisServer, SlowDisk, ZooKeeperServer,
    set_up::{self, SetUp},
};

use crate::{
    rules::{
        self,
        list::{Mark, Subject},
    },
    site::{DoesNotApply, Verdict},
};

/// The settings of the servers, if the running rule delays their flushes. It then needs servers of its own.
pub(super) fn settings(set_up: &SetUp) -> Option<&'static [&'static str]> {
    let is_load = rules::running().filter(|rule| rule.is(Mark::SlowFlushes))?.subject == Subject::Load;
    let is = |others: &[&SetUp]| others.iter().any(|other| other.name == set_up.name);
    if is(&[&set_up::POSTGRES]) {
        Some(&["fsync=on", "commit_siblings=0"])
    } else if is(&[&set_up::MARIADB, &set_up::MYSQL]) && is_load {
        Some(&["log-bin=binlog", "server-id=1"])
    } else {
        (is(&[&set_up::REDIS, &set_up::ETCD, &set_up::ZOOKEEPER]) && is_load).then_some(&[])
    }
}

/// Delays the flushes of servers that were started with [`settings`].
pub(super) fn delay(set_up: &SetUp, servers: &dyn Any, delay: Duration) -> Verdict<Box<dyn Any>> {
    settings(set_up).ok_or(DoesNotApply("the site does not delay the flushes of these servers"))?;
    if let Some(postgres) = servers.downcast_ref::<PostgresServer>() {
        postgres.sql("postgres", &format!("ALTER SYSTEM SET commit_delay = {}", delay.as_micros()));
        postgres.sql("postgres", "SELECT pg_reload_conf()");
        return Ok(Box::new(()));
    }
    let pid = (servers.downcast_ref().and_then(MysqlServer::pid))
        .or_else(|| servers.downcast_ref().and_then(RedisServer::pid))
        .or_else(|| servers.downcast_ref().and_then(ZooKeeperServer::pid))
        .or_else(|| servers.downcast_ref::<EtcdCluster>()?.pid(0));
    Ok(Box::new(SlowDisk::of_log(pid, delay).expect("a slow disk")))
}
