//! A primary of Oracle's MySQL and its semi-synchronous replica, set up as the manual says.

use fencepost_servers::set_up::{MysqlPair, Servers};

use super::{Deployment, ServerFault, not_possible};
use crate::scenario::Stop;

fn crash(MysqlPair { primary, replica }: &MysqlPair) {
    primary.kill();
    replica.sql("STOP REPLICA IO_THREAD");
    let received = "SELECT received_transaction_set FROM performance_schema.replication_connection_status";
    replica.make_writable(&replica.sql(received).remove(0));
}

impl Deployment for MysqlPair {
    fn servers(&self) -> &dyn Servers {
        self
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        match fault {
            // All commits wait meanwhile.
            ServerFault::Freeze => self.replica.freeze(),
            ServerFault::Thaw => self.replica.thaw(),
            ServerFault::CrashMaster => crash(self),
            ServerFault::Rejoin => self.primary.launch(),
            other => return Err(not_possible(other, "MySQL with a replica")),
        }
        Ok(())
    }
}
