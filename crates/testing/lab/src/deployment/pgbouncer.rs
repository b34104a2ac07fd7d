//! A PostgreSQL server with Fencepost's tables, behind a PgBouncer.

use std::sync::Arc;

use fencepost_servers::set_up::{self, PooledPostgres};

use super::{Deployment, Hardware, ServerFault, not_possible, postgres};
use crate::scenario::Stop;

/// Commits take as long as on a disk, so that a client can die between the replies to two statements.
const SLOW_COMMITS: &[&str] = &["fsync=on", "commit_delay=4000", "commit_siblings=0"];

/// All clients share one connection to the server.
pub(super) fn start(hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
    let server = set_up::POSTGRES.start_as(if hardware.for_a_storm { SLOW_COMMITS } else { &[] });
    postgres::migrate(&server)?;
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
