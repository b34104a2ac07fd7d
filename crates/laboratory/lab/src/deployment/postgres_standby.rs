//! A PostgreSQL server with Fencepost's tables, and a standby of it.

use std::{sync::Arc, time::Duration};

use fencepost_servers::{
    Lan, Place, PostgresServer, Side,
    set_up::{self, PostgresPair},
};

use super::{
    hardware::{move_away, place, split},
    interface::Deployment,
    postgres,
    server_fault::{ServerFault, not_possible},
};
use crate::stop::Stop;

#[derive(Debug)]
pub(super) struct Pair {
    pair: PostgresPair,
    /// The servers' network and the primary's host, if the laboratory uses network namespaces.
    lan: Option<(Lan, Place)>,
}

impl Pair {
    /// Commits do not wait for the standby.
    pub(super) fn asynchronous(lan: Option<&Lan>) -> Result<Arc<dyn Deployment>, Stop> {
        Ok(Arc::new(Self::start(lan)?))
    }

    /// Commits wait for the standby.
    pub(super) fn synchronous(lan: Option<&Lan>) -> Result<Arc<dyn Deployment>, Stop> {
        let Self { pair, lan } = Self::start(lan)?;
        Ok(Arc::new(Self { pair: pair.synchronous(), lan }))
    }

    fn start(lan: Option<&Lan>) -> Result<Self, Stop> {
        let of_primary = place(lan)?;
        let primary = PostgresServer::start_in(&of_primary);
        postgres::migrate(&primary)?;
        let pair = PostgresPair::of(primary, &place(lan)?);
        move_away(&of_primary)?;
        Ok(Self { pair, lan: lan.cloned().map(|lan| (lan, of_primary)) })
    }

    fn cancel_waits(&self) {
        let waiting = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        self.pair.primary.wait_for(&format!("SELECT count(*) > 0 {waiting}"));
        self.pair.primary.sql(postgres::DATABASE, &format!("SELECT pg_cancel_backend(pid) {waiting}"));
    }

    /// Promotes the standby without the primary's knowledge. Clients still reach the primary.
    fn cut_off(&self) -> Result<(), Stop> {
        let promote = || {
            self.pair.standby.promote();
            Ok(())
        };
        match &self.lan {
            Some((lan, primary)) => split(lan, primary, self.pair.standby.address(), promote),
            None => {
                self.pair.hold_replication();
                promote()
            }
        }
    }
}

impl Deployment for Pair {
    fn servers(&self) -> &dyn set_up::Servers {
        &self.pair
    }

    fn url_of_one(&self) -> String {
        self.pair.primary.url(postgres::DATABASE)
    }

    fn url_of_replica(&self) -> Result<String, Stop> {
        Ok(self.pair.standby.url(postgres::DATABASE))
    }

    /// The far side has only the primary.
    fn url_from(&self, side: Side) -> Result<String, Stop> {
        Ok(match side {
            Side::Far => self.pair.primary.url(postgres::DATABASE),
            Side::Near => self.pair.standby.url(postgres::DATABASE),
        })
    }

    fn shows(&self, fault: ServerFault) -> Result<Option<String>, Stop> {
        let says =
            |server: &PostgresServer, text: &str| Some(format!("{text}: {}", server.value(postgres::DATABASE, text)));

        Ok(match fault {
            ServerFault::HoldReplication => says(&self.pair.standby, "SELECT count(*) FROM pg_stat_wal_receiver"),
            ServerFault::FailOver | ServerFault::CrashMaster | ServerFault::CutOffLeader => {
                says(&self.pair.standby, "SELECT pg_is_in_recovery()")
            }
            // The statement to cancel may begin to wait a moment later.
            ServerFault::CancelWaits => {
                let who = "SELECT coalesce(string_agg(pid || ' since ' || query_start, ', ' ORDER BY pid), '') \
                           FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
                let waits = || self.pair.primary.value(postgres::DATABASE, who);
                let comes = (0..50).map(|_| {
                    std::thread::sleep(Duration::from_millis(10));
                    waits()
                });
                Some(format!(
                    "these wait for the standby: {}",
                    comes.into_iter().find(|who| !who.is_empty()).unwrap_or_default()
                ))
            }
            _ => None,
        })
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        match fault {
            ServerFault::Freeze => self.pair.primary.freeze(),
            ServerFault::Thaw => self.pair.primary.thaw(),
            ServerFault::HoldReplication => self.pair.hold_replication(),
            ServerFault::CancelWaits => self.cancel_waits(),
            ServerFault::FailOver => self.pair.fail_over(),
            ServerFault::CrashMaster => self.pair.crash_primary(),
            ServerFault::Rejoin => self.pair.primary.launch(),
            ServerFault::CutOffLeader => self.cut_off()?,
            other => return Err(not_possible(other, "PostgreSQL with a standby")),
        }
        Ok(())
    }
}
