//! Brings the store up to date with each version of the crontab, and decides when the host is ready.
//!
//! Each version goes through three steps:
//!
//! 1. [`edits`] passes the pauses of old jobs on to the lines that have replaced them. A job starts no run before it is
//!    in [`Host::compared`], which gets the version after this step.
//! 2. [`retired`] stores the names of the jobs, and finds those that have left the file. That write proves that the host
//!    can use the store.
//! 3. [`refusals`] finds the jobs that the host refuses. Only the first version needs that, since the host is ready by
//!    the time that a later one comes, and the timers report their own refusals.

use std::{path::Path, rc::Rc, time::Duration};

use fencepost::{
    Error, ErrorKind,
    clock::{self, BootClock},
};
use tokio::sync::watch;

use super::{
    crontab::Crontab,
    edits::{self, Version},
    host::Host,
    refusals,
    report::Report,
    retired,
};

/// The pause before a host tries the store again.
const RETRY_AFTER: Duration = Duration::from_secs(5);

pub(super) struct Registration<'a> {
    host: &'a Host<'a>,
    report: &'a Report<'a>,
    file: &'a Path,
    /// The last version whose edits this host has stored.
    stored: Option<Version>,
    is_ready: bool,
}

impl<'a> Registration<'a> {
    pub(super) fn new(host: &'a Host<'a>, report: &'a Report<'a>, file: &'a Path) -> Self {
        Self { host, report, file, stored: None, is_ready: false }
    }

    /// Registers each version of the file, until the sender is dropped.
    pub(super) async fn follow(mut self, mut crontabs: watch::Receiver<Rc<Crontab>>) {
        while crontabs.changed().await.is_ok() {
            let crontab = crontabs.borrow_and_update().clone();
            match self.register(&crontab).await {
                Ok(()) => {
                    self.is_ready = true;
                    self.report.ready(self.host, &crontab);
                }
                Err(error) => {
                    self.report
                        .warn(&format!("{error}; this host is not ready, and will try again in {RETRY_AFTER:?}"));
                    clock::sleep(&BootClock, RETRY_AFTER).await;
                    crontabs.mark_changed();
                }
            }
        }
    }

    /// Fails only if the host cannot become ready yet.
    async fn register(&mut self, crontab: &Rc<Crontab>) -> Result<(), Error> {
        self.store_edits(crontab).await;
        self.host.compared.send_replace(crontab.clone());

        match retired::sync_names(self.host.locks.wait().await, self.file, crontab).await {
            Ok(departures) => departures.iter().for_each(|departure| self.report.departed(departure)),
            Err(error) if !self.is_ready && stops_all_jobs(&error) => return Err(error),
            Err(error) => {
                self.report.warn(&format!("cannot look for jobs that have left {}: {error}", self.file.display()));
            }
        }

        if self.is_ready {
            return Ok(());
        }
        match refusals::check(self.host, crontab.entries.values()).await {
            Err(error) if stops_all_jobs(&error) => Err(error),
            _ => Ok(()), // the job itself reports a damaged record
        }
    }

    /// Waits out an outage. After any other error, the next version is compared with the same earlier one.
    async fn store_edits(&mut self, crontab: &Crontab) {
        let locks = self.host.locks.wait().await;
        loop {
            match edits::store(locks, self.file, self.stored.as_ref(), crontab).await {
                Ok(edits) => {
                    self.stored = Some(Version::of(crontab));
                    return edits.iter().for_each(|(old, new)| self.report.replaced(old, new));
                }
                Err(error) if error.kind() == ErrorKind::Unavailable => {
                    self.report.warn(&format!("{error}; this host will try again in {RETRY_AFTER:?}"));
                    clock::sleep(&BootClock, RETRY_AFTER).await;
                }
                Err(error) => {
                    let file = self.file.display();
                    return self.report.warn(&format!("cannot look for edited lines in {file}: {error}"));
                }
            }
        }
    }
}

/// Whether the error is about the store, and not about one of its records.
fn stops_all_jobs(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Unavailable | ErrorKind::PermissionDenied | ErrorKind::Misconfigured | ErrorKind::Unsupported
    )
}
