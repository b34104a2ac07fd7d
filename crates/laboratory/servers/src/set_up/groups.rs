//! Starts the set-ups that combine several servers.

use std::thread;

use crate::{ClusterSet, MysqlServer, PgBouncer, Place, PostgresServer, RedisServer};

/// A PostgreSQL server and its standby.
#[derive(Debug)]
pub struct PostgresPair {
    /// The server that takes writes at first.
    pub primary: PostgresServer,
    /// The standby, with the name `heir`.
    pub standby: PostgresServer,
}

impl PostgresPair {
    /// Starts an asynchronous standby in this place.
    pub fn of(primary: PostgresServer, place: &Place) -> Self {
        Self { standby: primary.standby_in("heir", place), primary }
    }

    /// Makes commits wait for the standby.
    pub fn synchronous(self) -> Self {
        self.primary.sql("postgres", "ALTER SYSTEM SET synchronous_standby_names = 'heir'");
        self.primary.sql("postgres", "SELECT pg_reload_conf()");
        self.primary.wait_for("SELECT count(*) = 1 FROM pg_stat_replication WHERE sync_state = 'sync'");
        self
    }
}

/// A PostgreSQL server behind PgBouncer.
#[derive(Debug)]
pub struct PooledPostgres {
    pub(super) pooler: PgBouncer,
    /// The server.
    pub server: PostgresServer,
}

impl PooledPostgres {
    /// Starts a pooler with so many connections to the server.
    pub fn of(server: PostgresServer, connections: u32) -> Self {
        Self { pooler: PgBouncer::before(server.address(), connections, &[]), server }
    }
}

/// A primary of Oracle's MySQL and its semi-synchronous replica, set up as the manual says.
#[derive(Debug)]
pub struct MysqlPair {
    /// The server that takes writes at first.
    pub primary: MysqlServer,
    /// The replica.
    pub replica: MysqlServer,
}

impl MysqlPair {
    pub(super) fn start() -> Self {
        let [primary, replica] = MysqlServer::start_pair(&["read_only=ON"]);
        primary.sql("SET GLOBAL rpl_semi_sync_source_enabled = ON; SET GLOBAL read_only = OFF");
        Self { primary, replica }
    }
}

/// The nodes announce only their ports, so that a client that connects through a relay keeps using the relay.
pub(super) fn cluster() -> ClusterSet {
    let set = ClusterSet::start();
    set.tell_ports_only();
    set
}

pub(super) fn redlock() -> Vec<RedisServer> {
    // The scope joins all threads, also if one server does not start. Otherwise the others would outlive this call.
    thread::scope(|scope| {
        let starting = [(); 5].map(|()| scope.spawn(RedisServer::start));
        starting.into_iter().map(|server| server.join().expect("a server starts")).collect()
    })
}
