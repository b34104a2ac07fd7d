//! Tells the log, systemd and the HTTP probes how this host is doing. It decides nothing, and never writes to the store.

use std::path::Path;

use rustix::process::{Resource, getrlimit};
use tracing::Level;

use super::{crontab::Crontab, host::Host, retired::Departure};
use crate::{
    arguments::Global,
    listing::runs::inherited_pause_hint,
    output::{display, exit, systemd},
};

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

    /// Reports that the store knows this version of the file.
    #[cfg_attr(not(feature = "serve"), expect(unused_variables, reason = "only the probes need the host"))]
    pub(super) fn ready(&self, host: &Host<'_>, crontab: &Crontab) {
        #[cfg(feature = "serve")]
        if let Some((probes, locks)) = self.probes.as_ref().zip(host.locks.get()) {
            probes.set_ready(locks, host.refused.subscribe());
        }
        // A refused job does not hold this back, since systemd would end the other jobs.
        if let Err(error) = systemd::notify("READY=1") {
            self.warn(&format!("cannot notify systemd that this service is ready: {error}"));
        }

        let count = crontab.entries.len();
        let jobs = if count == 1 { "job" } else { "jobs" };
        let store = self.global.store_used().map(|store| format!("; the store is {store}")).unwrap_or_default();
        self.set_status(Level::INFO, &format!("ready: {} has {count} {jobs}{store}", self.file.display()));
    }

    /// Prints a message, and makes it the status line for systemd.
    pub(super) fn set_status(&self, level: Level, message: &str) {
        self.log(level, message);
        systemd::notify_status(message);
    }

    pub(super) fn warn(&self, warning: &str) {
        self.log(Level::WARN, &format!("warning: {warning}"));
    }

    /// Reports that the job `new` is an edit of the job `old`.
    pub(super) fn replaced(&self, old: &str, new: &str) {
        let message = format!(
            "{new} replaces {old}, and `fencepost jobs {old}` shows the earlier runs. Hosts with the old file keep \
             running {old}, so a tick can run twice until all have this one; a line with a --name avoids that. If \
             {old} belongs to another crontab at this path, give each crontab its own --namespace"
        );
        self.log(Level::INFO, &message);
    }

    /// Warns of a job that has left the file.
    pub(super) fn departed(&self, departure: &Departure) {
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
