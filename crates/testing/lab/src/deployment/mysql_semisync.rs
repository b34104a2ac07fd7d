//! A primary of Oracle's MySQL and its semi-synchronous replica, set up as the manual says.

use std::sync::Arc;

use fencepost_servers::MysqlServer;

use super::{Deployment, ServerFault, mysql, needs, not_possible};
use crate::scenario::Stop;

#[derive(Debug)]
pub(super) struct Pair {
    primary: MysqlServer,
    replica: MysqlServer,
}

impl Pair {
    pub(super) fn start() -> Result<Arc<dyn Deployment>, Stop> {
        mysql::require_feature()?;
        needs("mariadb", "mariadb-client")?;
        if !std::env::var_os("ORACLE_MYSQLD").is_some_and(|program| std::path::Path::new(&program).is_file()) {
            return Err(Stop::Missing("MySQL is missing: set ORACLE_MYSQLD to the path of its mysqld".into()));
        }
        let [primary, replica] = MysqlServer::start_pair(&["read_only=ON"]);
        primary.sql("SET GLOBAL rpl_semi_sync_source_enabled = ON; SET GLOBAL read_only = OFF");
        Ok(Arc::new(Self { primary, replica }))
    }

    fn crash(&self) {
        self.primary.kill();
        self.replica.sql("STOP REPLICA IO_THREAD");
        let received = "SELECT received_transaction_set FROM performance_schema.replication_connection_status";
        self.replica.make_writable(&self.replica.sql(received).remove(0));
    }
}

impl Deployment for Pair {
    fn url(&self) -> String {
        format!("mysql://root@{},{}/test", self.primary.address(), self.replica.address())
    }

    fn logs(&self) -> Vec<(String, String)> {
        vec![("primary".to_owned(), self.primary.log()), ("replica".to_owned(), self.replica.log())]
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        match fault {
            // All commits wait meanwhile.
            ServerFault::Freeze => self.replica.freeze(),
            ServerFault::Thaw => self.replica.thaw(),
            ServerFault::CrashMaster => self.crash(),
            ServerFault::Rejoin => self.primary.launch(),
            other => return Err(not_possible(other, "MySQL with a replica")),
        }
        Ok(())
    }
}
