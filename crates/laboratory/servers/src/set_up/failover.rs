//! The failovers of set-ups with a master and replicas, and the replication lag that makes them lose writes.
//!
//! All methods block. Their error says why the servers did not obey.

use std::time::Duration;

use super::groups::{MysqlPair, PostgresPair};
use crate::{ClusterSet, RedisServer, Reply, SentinelSet, happens_within};

impl RedisServer {
    /// Sends a command that the server must accept, and that does no harm twice.
    pub fn execute(&self, words: &[&str]) -> Result<(), String> {
        // A sentinel closes all connections of a server that it promotes.
        match (0..10).find_map(|_| self.try_command(words).ok()).expect("redis-server answers") {
            Reply::Refused(why) => Err(why),
            _ => Ok(()),
        }
    }

    /// Pauses the writes of a replica. The commands from its master then wait unprocessed.
    pub fn hold_replication(&self) -> Result<(), String> {
        self.execute(&["CLIENT", "PAUSE", "60000", "WRITE"])
    }

    /// Kills a master before these replicas continue, so that they lose the commands that were waiting.
    pub fn crash_ahead_of(&self, replicas: &[&Self]) -> Result<(), String> {
        self.kill();
        for replica in replicas {
            // The replica discards those commands when it notices that its master is gone.
            let has_noticed = || {
                let answer = replica.try_command(&["INFO", "replication"]);
                matches!(answer, Ok(Reply::Text(info)) if !info.contains("master_link_status:up"))
            };
            if !happens_within(Duration::from_secs(5), has_noticed) {
                return Err("a replica does not notice that its master is gone".to_owned());
            }
            replica.execute(&["CLIENT", "UNPAUSE"])?;
        }
        Ok(())
    }
}

impl SentinelSet {
    /// Holds back the replication to all replicas.
    pub fn hold_replication(&self) -> Result<(), String> {
        self.replicas().try_for_each(RedisServer::hold_replication)
    }

    /// Holds back the replication to the replica that the sentinels will promote. The other one still confirms writes.
    pub fn hold_the_heir(&self) -> Result<(), String> {
        let [heir, other] = self.replicas().collect::<Vec<_>>()[..] else {
            return Err("there are not two replicas".to_owned());
        };
        heir.execute(&["CONFIG", "SET", "replica-priority", "1"])?;
        other.execute(&["CONFIG", "SET", "replica-priority", "0"])?; // never to be promoted
        heir.hold_replication()
    }

    /// Applies `fault` to the master, and waits until every sentinel names another one.
    pub fn replace_master(&self, fault: impl FnOnce(&RedisServer)) {
        let master = self.master();
        fault(master);
        self.await_other_master(self.known_at(master));
    }

    /// Kills the master, and waits until every sentinel names another one. Held-back writes are lost.
    pub fn crash_master(&self) -> Result<(), String> {
        let master = self.master();
        master.crash_ahead_of(&self.replicas().collect::<Vec<_>>())?;
        self.await_other_master(self.known_at(master));
        Ok(())
    }
}

impl ClusterSet {
    /// Freezes a slot's master, and waits until the slot has another one.
    pub fn freeze_master(&self, slot: u16) {
        let master = self.master_of(slot);
        master.freeze();
        self.await_other_master(slot, master.address());
    }

    /// Kills a slot's master, and waits until the slot has another one. Held-back writes are lost.
    pub fn crash_master(&self, slot: u16) -> Result<(), String> {
        let master = self.master_of(slot);
        master.crash_ahead_of(&[self.replica_of(slot)])?;
        self.await_other_master(slot, master.address());
        Ok(())
    }
}

impl PostgresPair {
    /// Disconnects the standby from the primary.
    pub fn hold_replication(&self) {
        self.standby.sql("postgres", "ALTER SYSTEM SET primary_conninfo = ''");
        self.standby.sql("postgres", "SELECT pg_reload_conf()");
        self.standby.wait_for("SELECT count(*) = 0 FROM pg_stat_wal_receiver");
    }

    /// Kills the primary, and promotes the standby.
    pub fn crash_primary(&self) {
        self.primary.kill();
        self.standby.promote();
    }

    /// The same after the standby has all writes of the primary.
    pub fn fail_over(&self) {
        let written = self.primary.value("postgres", "SELECT pg_current_wal_lsn()");
        self.standby.wait_for(&format!("SELECT pg_last_wal_replay_lsn() >= '{written}'"));
        self.crash_primary();
    }
}

impl MysqlPair {
    /// Kills the primary, and promotes the replica when it has applied all that it has received.
    pub fn crash_primary(&self) {
        self.primary.kill();
        self.replica.sql("STOP REPLICA IO_THREAD");
        let received = "SELECT received_transaction_set FROM performance_schema.replication_connection_status";
        self.replica.make_writable(&self.replica.sql(received).remove(0));
    }
}
