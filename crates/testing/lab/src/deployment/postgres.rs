//! One PostgreSQL server, with Fencepost's tables.

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use fencepost_core::url::StoreUrl;
use fencepost_postgres::PostgresConfig;
use fencepost_servers::{
    PostgresServer,
    set_up::{self, SetUp},
};

use super::{Deployment, Hardware, Machine, ServerFault, break_by_force, holders, no_snapshot};
use crate::scenario::Stop;

/// The size of the small disk, with room for a new database cluster and a few writes.
const SMALL: u64 = 96 << 20;

pub(super) const DATABASE: &str = "postgres";

#[derive(Debug)]
pub(super) struct Server {
    server: PostgresServer,
    machine: Machine,
    set_up: &'static SetUp,
    snapshot: OnceLock<PathBuf>,
}

impl Server {
    pub(super) fn start(set_up: &'static SetUp, hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
        let mut machine = Machine::new(hardware, SMALL)?;
        let server = machine.start(PostgresServer::start_on_disk, PostgresServer::start_in, PostgresServer::start_on);
        migrate(&server)?;
        Ok(Arc::new(Self { server, machine, set_up, snapshot: OnceLock::new() }))
    }

    /// The time by its wall clock.
    fn seconds(&self) -> Option<i64> {
        self.server.value(DATABASE, "SELECT extract(epoch FROM clock_timestamp())::bigint").parse().ok()
    }

    /// Fills the disk, and checks that the server cannot write.
    fn fill(&self) -> Result<(), Stop> {
        self.machine.inflict(ServerFault::Fill, None, || None, "")?;
        let more = "CREATE TABLE filling AS SELECT repeat('x', 1000) FROM generate_series(1, 100)";
        match self.server.try_sql(DATABASE, more) {
            Err(why) if why.contains("No space left on device") => Ok(()),
            other => Err(Stop::NotInstalled(format!("the server was to take no more, and said {other:?}"))),
        }
    }
}

/// Creates Fencepost's tables.
pub(super) fn migrate(server: &PostgresServer) -> Result<(), Stop> {
    let failed = |error: fencepost::Error| Stop::Failed(error.to_string());
    let config = StoreUrl::parse(&server.url(DATABASE)).and_then(PostgresConfig::from_url).map_err(failed)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(fencepost_postgres::migrate(&config)).map_err(failed)?;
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
            _ => Ok(self.machine.shows(fault, self.server.pid(), || self.seconds())),
        }
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        match fault {
            ServerFault::Freeze => self.server.freeze(),
            ServerFault::Thaw => self.server.thaw(),
            ServerFault::Restart => {
                self.server.kill();
                self.server.launch();
            }
            ServerFault::RestartEmpty => {
                self.server.kill();
                self.server.forget()?;
                self.server.launch();
                migrate(&self.server)?;
            }
            ServerFault::Snapshot => drop(self.snapshot.get_or_init(|| self.server.back_up())),
            ServerFault::Restore => {
                let snapshot = self.snapshot.get().ok_or_else(no_snapshot)?;
                self.server.kill();
                self.server.restore(snapshot)?;
                self.server.launch();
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
            ServerFault::SlowWrites => self.server.delay_commits(DATABASE, super::SLOW_WRITE),
            ServerFault::QuickWrites => self.server.delay_commits(DATABASE, std::time::Duration::ZERO),
            ServerFault::Fill => return self.fill(),
            ServerFault::Break => return break_by_force(&self.url()),
            _ => {
                let pid = self.server.pid();
                let time = || self.seconds();
                return self.machine.inflict(fault, pid, time, "a PostgreSQL server");
            }
        }
        Ok(())
    }
}
