//! Replication between two servers of Oracle's MySQL.

use crate::{MysqlServer, patience::wait_until};

const SETTINGS: &[&str] = &[
    "gtid_mode=ON",
    "enforce_gtid_consistency=ON",
    "innodb_flush_log_at_trx_commit=1",
    "plugin_load=semisync_source.so;semisync_replica.so",
    "rpl_semi_sync_replica_enabled=ON",
    "rpl_semi_sync_source_timeout=100000000",
];

impl MysqlServer {
    /// A primary and its read-only replica, which is asynchronous until you set `rpl_semi_sync_source_enabled`.
    pub fn start_pair(settings: &[&str]) -> [Self; 2] {
        let start = |id| Self::start_oracle(&[SETTINGS, settings, &[id]].concat());
        let [primary, replica] = ["server_id=1", "server_id=2"].map(start);
        replica.follow(&primary);
        [primary, replica]
    }

    /// Makes it a read-only replica, and waits until it has connected.
    pub fn follow(&self, primary: &Self) {
        self.sql(&format!(
            "SET GLOBAL super_read_only = ON; CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', \
             SOURCE_PORT = {}, SOURCE_USER = 'root', SOURCE_AUTO_POSITION = 1; START REPLICA",
            primary.address().port()
        ));
        let clients = || primary.sql("SHOW STATUS LIKE 'Rpl_semi_sync_source_clients'");
        wait_until("the replica connects", || clients()[0].ends_with("\t1"));
    }

    /// Waits until the replica has applied this set of transactions, and lets it take writes.
    pub fn make_writable(&self, transactions: &str) {
        assert_eq!(self.sql(&format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{transactions}', 60)")), ["0"]);
        self.sql("SET GLOBAL read_only = OFF");
    }
}
