//! One PostgreSQL server with Fencepost's tables, alone or behind a PgBouncer.

use std::{sync::Arc, time::Duration};

use fencepost_core::url::StoreUrl;
use fencepost_servers::{
    PostgresServer,
    set_up::{self, PooledPostgres, SetUp},
};

use super::{
    hardware::Hardware,
    interface::Deployment,
    machine::Machine,
    server_fault::{SLOW_WRITE, ServerFault, not_possible},
};
use crate::{
    lock::{break_by_force, holders},
    stop::{Stop, failed},
};

/// The size of the small disk, with room for a new database cluster and a few writes.
const SMALL: u64 = 96 << 20;

pub(super) const DATABASE: &str = "postgres";

#[derive(Debug)]
pub(super) struct Server {
    server: PostgresServer,
    machine: Machine,
    set_up: &'static SetUp,
}

impl Server {
    pub(super) fn start(set_up: &'static SetUp, hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
        let mut machine = Machine::new("a PostgreSQL server", hardware, SMALL)?;
        let server = machine.start(PostgresServer::start_on_disk, PostgresServer::start_in, PostgresServer::start_on);
        migrate(&server)?;
        Ok(Arc::new(Self { server, machine, set_up }))
    }

    /// Fills the disk, and checks that the server cannot write.
    fn fill(&self) -> Result<(), Stop> {
        self.machine.inflict(self.servers(), ServerFault::Fill)?;
        let more = "CREATE TABLE filling AS SELECT repeat('x', 1000) FROM generate_series(1, 100)";
        match self.server.try_sql(DATABASE, more) {
            Err(why) if why.contains("No space left on device") => Ok(()),
            other => Err(Stop::NotInstalled(format!("the server was to take no more, and said {other:?}"))),
        }
    }
}

/// Creates Fencepost's tables.
pub(super) fn migrate(server: &PostgresServer) -> Result<(), Stop> {
    let url = StoreUrl::parse(&server.url(DATABASE)).map_err(failed)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(fencepost_postgres::migrate_url(url)).map_err(failed)?;
    Ok(())
}

impl Deployment for Server {
    fn servers(&self) -> &dyn set_up::Servers {
        &self.server
    }

    fn with_options(&self, url: String) -> String {
        self.set_up.url(url)
    }

    fn shows(&self, fault: ServerFault) -> Result<Option<String>, Stop> {
        match fault {
            ServerFault::Break => holders(&self.url()).map(Some),
            _ => Ok(self.machine.shows(self.servers(), fault)),
        }
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        match fault {
            ServerFault::RestartEmpty => {
                self.machine.inflict(self.servers(), fault)?;
                migrate(&self.server)?;
            }
            ServerFault::EndSessions => {
                let ends = "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory' AND granted";
                self.server.sql(DATABASE, ends);
            }
            ServerFault::ReadOnly | ServerFault::Writable => {
                let read_only = fault == ServerFault::ReadOnly;
                self.server.sql(DATABASE, &format!("ALTER SYSTEM SET default_transaction_read_only = {read_only}"));
                self.server.sql(DATABASE, "SELECT pg_reload_conf()");
            }
            ServerFault::SlowWrites => self.server.delay_commits(DATABASE, SLOW_WRITE),
            ServerFault::QuickWrites => self.server.delay_commits(DATABASE, Duration::ZERO),
            ServerFault::Fill => return self.fill(),
            ServerFault::Break => return break_by_force(&self.url()),
            _ => return self.machine.inflict(self.servers(), fault),
        }

        Ok(())
    }
}

/// Commits take as long as on a disk, so that a client can die between the replies to two statements.
const SLOW_COMMITS: &[&str] = &["fsync=on", "commit_delay=4000", "commit_siblings=0"];

/// All clients share one connection to the server.
pub(super) fn start_pooled(hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
    let server = set_up::POSTGRES.start_as(if hardware.for_a_storm { SLOW_COMMITS } else { &[] });
    migrate(&server)?;
    Ok(Arc::new(PooledPostgres::of(server, 1)))
}

impl Deployment for PooledPostgres {
    fn servers(&self) -> &dyn set_up::Servers {
        self
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        match fault {
            ServerFault::Freeze => self.server.freeze(),
            ServerFault::Thaw => self.server.thaw(),
            _ => return Err(not_possible(fault, "a pooler")),
        }
        Ok(())
    }
}
