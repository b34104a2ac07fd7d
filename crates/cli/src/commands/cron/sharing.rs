//! Notes this crontab in the records of its unnamed jobs, so that the hosts notice if another crontab has one of them.
//!
//! A host renews its notes only after a tick, so that it doesn't wake an idle store, and removes them when it stops.

use std::{cell::RefCell, convert::Infallible, future::pending, path::Path, rc::Rc, time::Duration};

use fencepost::{
    Error, LockName,
    clock::{self, BootClock, wall_unix_ms},
    jobs::{CrontabNote, Jobs},
};
use futures_util::{StreamExt, stream};
use sha2::{Digest, Sha256};
use tracing::Level;

use super::{
    crontab::{Crontab, Entry},
    host::Host,
};
use crate::output::display;

/// The shortest time between two renewals. A note also outlasts its next renewal by this much.
const RENEWAL_MS: u64 = 10 * 60_000;
/// Keeps the renewals from competing with the records of the tick's runs.
const AFTER_TICK_MS: u64 = 20_000;
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// How long a host that stops waits for the store. The notes that are left expire.
const REMOVE_WITHIN: Duration = Duration::from_secs(3);
const WRITES_AT_ONCE: usize = 32;
const MAX_PATH_CHARS: usize = 200;

pub(super) struct Sharing<'a> {
    host: &'a Host<'a>,
    path: String,
    /// The name and the digest of each note that this host may have stored.
    noted: RefCell<Vec<(LockName, String)>>,
}

impl<'a> Sharing<'a> {
    pub(super) fn new(host: &'a Host<'a>, file: &Path) -> Self {
        let path = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
        Self { host, path: path.to_string_lossy().chars().take(MAX_PATH_CHARS).collect(), noted: RefCell::default() }
    }

    /// Keeps the notes up to date with the versions of the file.
    pub(super) async fn follow(&self) -> Infallible {
        let jobs = self.host.locks.wait().await.jobs();
        let mut crontabs = self.host.compared.subscribe();
        loop {
            let crontab = Rc::clone(&crontabs.borrow_and_update());
            let pause = self.note(&jobs, &crontab).await;
            let renewal = async {
                match pause {
                    Some(pause) => clock::sleep(&BootClock, pause).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                _ = crontabs.changed() => {} // the host has the sender
                () = renewal => {}
            }
        }
    }

    /// Removes the notes, since this host takes no more ticks.
    pub(super) async fn leave(&self) {
        if let Some(locks) = self.host.locks.get() {
            clock::within(&BootClock, REMOVE_WITHIN, remove(&locks.jobs(), &self.noted.take())).await;
        }
    }

    /// Returns the time until the next renewal, or `None` if all jobs have names.
    async fn note(&self, jobs: &Jobs, crontab: &Crontab) -> Option<Duration> {
        let unnamed = || crontab.entries.values().filter(|entry| crontab.is_unnamed(entry));
        let notes =
            unnamed().filter_map(|entry| Some((LockName::new(&entry.launch.name).ok()?, digest(crontab, entry))));
        let notes = Vec::from_iter(notes);
        let mut outdated = self.noted.replace(notes.clone());
        outdated.retain(|note| !notes.contains(note));
        remove(jobs, &outdated).await;

        let now = wall_unix_ms(&BootClock);
        let renewal = unnamed().filter_map(|entry| entry.schedule.next_tick(now + RENEWAL_MS)).min()? + AFTER_TICK_MS;
        let writes = stream::iter(notes).map(async |(name, digest)| {
            let note = CrontabNote { digest, path: self.path.clone(), until_unix_ms: renewal + RENEWAL_MS };
            let noted = jobs.note_crontab(&name, &note).await;
            let warning = match &noted {
                Ok(warning) => warning.as_deref().map(display::harmless),
                Err(error) if error.is_worth_waiting_out() => None,
                Err(error) => Some(format!("cannot check whether another crontab has this job: {error}")),
            };
            if let Some(warning) = warning {
                self.host.log(name.as_str(), Level::WARN, &format!("warning: {warning}"));
            }
            noted.err()
        });
        let errors: Vec<_> = writes.buffer_unordered(WRITES_AT_ONCE).collect().await;
        let is_outage = errors.iter().flatten().any(Error::is_worth_waiting_out);
        Some(if is_outage { RETRY_AFTER } else { Duration::from_millis(renewal - now) })
    }
}

async fn remove(jobs: &Jobs, notes: &[(LockName, String)]) {
    let remove = async |(name, digest): &(LockName, String)| {
        let _ = jobs.remove_crontab(name, digest).await; // the note expires anyway
    };
    stream::iter(notes).for_each_concurrent(WRITES_AT_ONCE, remove).await;
}

/// A hash of the job's directory and variables, and of the names of the file's jobs. It is short, since a variable can
/// be a password and every client can read the store.
fn digest(crontab: &Crontab, entry: &Entry) -> String {
    let directory =
        entry.launch.directory.clone().map_or_else(|| std::env::current_dir().unwrap_or_default(), Into::into);
    let names = Vec::from_iter(crontab.entries.keys());
    let text = serde_json::json!([directory.to_string_lossy(), entry.variables, names]).to_string();
    hex::encode(&Sha256::digest(text)[..3])
}
