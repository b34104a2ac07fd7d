//! Reports the state of this host: on stderr, to systemd, and over HTTP.

use std::{path::Path, rc::Rc, time::Duration};

use fencepost::{
    Efficiency, Error, ErrorKind, Locks,
    clock::{self, BootClock},
};
use rustix::process::{Resource, getrlimit};
use tokio::sync::watch;
use tracing::Level;

use super::{
    crontab::Crontab,
    edits::{self, Version},
    retired::{self, Departure},
};
use crate::{
    arguments::Global,
    listing::runs::inherited_pause_hint,
    output::{display, exit, systemd},
};

/// The pause before a host that is not ready tries the store again.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The open files of this process for each run, and for all else.
const FILES_PER_RUN: u64 = 6;
const OTHER_FILES: u64 = 32;

pub(super) struct Report<'a> {
    global: &'a Global,
    file: &'a Path,
    #[cfg(feature = "serve")]
    probes: Option<fencepost_serve::CronProbes>,
}

impl<'a> Report<'a> {
    pub(super) fn new(global: &'a Global, file: &'a Path) -> Self {
        Self {
            global,
            file,
            #[cfg(feature = "serve")]
            probes: None,
        }
    }

    #[cfg(feature = "serve")]
    pub(super) async fn listen(self, address: Option<std::net::SocketAddr>) -> Result<Self, exit::Ending> {
        let Some(address) = address else { return Ok(self) };
        let probes = fencepost_serve::CronProbes::open(address).await;
        let probes =
            probes.map_err(|error| exit::Ending::usage(format!("{error}; choose another address for --http")))?;
        self.log(Level::INFO, &format!("http://{}/readyz says whether this host is ready", probes.address()));
        Ok(Self { probes: Some(probes), ..self })
    }

    /// Reports a version of the file, without the store.
    pub(super) fn announce(&self, crontab: &Crontab) {
        for (name, line) in &crontab.unnamed {
            self.log(Level::INFO, &format!("line {line} is the job {name}"));
        }
        let runs: usize = crontab.entries.values().map(|entry| entry.options.runs_at_once()).sum();
        let needed = runs as u64 * FILES_PER_RUN + OTHER_FILES;
        if let Some(limit) = getrlimit(Resource::Nofile).current.filter(|limit| *limit < needed) {
            self.warn(&format!(
                "this process may open only {limit} files, so jobs can fail if all run at once; raise `ulimit -Hn` to \
                 {needed}"
            ));
        }
    }

    /// Compares each version of the file with the store. The host is ready when that has worked once.
    ///
    /// It sets `compared` when the edited lines of a version have the pauses of their old jobs.
    pub(super) async fn follow(
        &self,
        locks: &Locks<Efficiency>,
        mut crontabs: watch::Receiver<Rc<Crontab>>,
        compared: &watch::Sender<Rc<Crontab>>,
    ) {
        let file = self.file.display();
        let mut is_ready = false;
        let mut before = None;
        while crontabs.changed().await.is_ok() {
            let current = crontabs.borrow_and_update().clone();
            if self.store_edits(locks, before.as_ref(), &current).await {
                before = Some(Version::of(&current));
            }
            compared.send_replace(current.clone());

            match retired::sync_names(locks, self.file, &current).await {
                Ok(departures) => departures.iter().for_each(|departure| self.warn_of(departure)),
                Err(error) if !is_ready && stops_all_jobs(&error) => {
                    self.warn(&format!("{error}; this host is not ready, and will try again in {RETRY_AFTER:?}"));
                    clock::sleep(&BootClock, RETRY_AFTER).await;
                    crontabs.mark_changed();
                    continue;
                }
                Err(error) => self.warn(&format!("cannot look for jobs that have left {file}: {error}")),
            }
            is_ready = true;
            #[cfg(feature = "serve")]
            if let Some(probes) = &self.probes {
                probes.set_ready(locks);
            }
            if let Err(error) = systemd::notify("READY=1") {
                self.warn(&format!("cannot notify systemd that this service is ready: {error}"));
            }
            let jobs = if current.entries.len() == 1 { "job" } else { "jobs" };
            let store = self.global.store_used().map(|store| format!("; the store is {store}")).unwrap_or_default();
            self.set_status(Level::INFO, &format!("ready: {file} has {} {jobs}{store}", current.entries.len()));
        }
    }

    /// Prints a message, and makes it the status line for systemd.
    pub(super) fn set_status(&self, level: Level, message: &str) {
        self.log(level, message);
        systemd::notify_status(message);
    }

    pub(super) fn warn(&self, warning: &str) {
        self.log(Level::WARN, &format!("warning: {warning}"));
    }

    /// Waits out an outage, and returns whether the store has the edits.
    async fn store_edits(&self, locks: &Locks<Efficiency>, before: Option<&Version>, crontab: &Crontab) -> bool {
        loop {
            match edits::store(locks, self.file, before, crontab).await {
                Ok(edits) => {
                    for (old, new) in edits {
                        let message = format!(
                            "{new} replaces {old}, and `fencepost jobs {old}` shows the earlier runs. Hosts with the \
                             old file keep running {old}, so a tick can run twice until all have this one; a line \
                             with a --name avoids that. If {old} belongs to another crontab at this path, give each \
                             crontab its own --namespace"
                        );
                        self.log(Level::INFO, &message);
                    }
                    return true;
                }
                Err(error) if error.kind() == ErrorKind::Unavailable => {
                    self.warn(&format!("{error}; this host will try again in {RETRY_AFTER:?}"));
                    clock::sleep(&BootClock, RETRY_AFTER).await;
                }
                Err(error) => {
                    self.warn(&format!("cannot look for edited lines in {}: {error}", self.file.display()));
                    return false;
                }
            }
        }
    }

    fn warn_of(&self, departure: &Departure) {
        self.warn(&match departure {
            Departure::Removed { name, is_paused } => format!(
                "{} no longer has the job {name}, which will count as overdue{}; when no host has it any more, run \
                 `fencepost forget-job {}`",
                self.file.display(),
                if *is_paused { " after its pause, and that pause applies to no other line" } else { "" },
                shlex::try_quote(name).unwrap_or_default()
            ),
            Departure::PassedOnPause { name, successor, pause } => format!(
                "{successor} is paused until {}: {}",
                display::instant(pause.until_unix_ms),
                inherited_pause_hint(successor, name)
            ),
        });
    }

    fn log(&self, level: Level, message: &str) {
        if !self.global.quiet {
            exit::log(level, None, message);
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
