//! Finds the jobs that have left a crontab without a successor, before they raise an alarm.
//!
//! # Design
//!
//! **The store remembers the names of each crontab, by its path.** A new container knows nothing of the file before it.
//! Rejected: forgetting such a job at once, since other hosts can still have it, and its removal can be a mistake.

use std::{collections::BTreeSet, path::Path};

use fencepost::{Efficiency, Error, LockName, Locks, cell::Edit, clock::wall_unix_ms, jobs::Pause};
use sha2::{Digest, Sha256};

use super::crontab::Crontab;

/// What the operator has to know about a job that has left the file.
pub(super) enum Departure {
    /// Its record expects runs that will not come.
    Removed { name: String, is_paused: bool },
    /// Its successor, which is in the file, has its pause.
    PassedOnPause { name: String, successor: String, pause: Box<Pause> },
}

/// Stores the names of the file's jobs. The host's readiness depends on this write.
pub(super) async fn sync_names(
    locks: &Locks<Efficiency>,
    file: &Path,
    crontab: &Crontab,
) -> Result<Vec<Departure>, Error> {
    let current: &BTreeSet<String> = &crontab.entries.keys().cloned().collect();
    let cell = locks.cell::<BTreeSet<String>>(cell_name(file))?;

    let (mut departures, mut forgotten) = (Vec::new(), BTreeSet::new());
    for name in cell.read().await?.unwrap_or_default().difference(current).cloned() {
        let job = locks.jobs().get(&name).await?;
        let now = wall_unix_ms(&**locks.clock());
        match job.successor() {
            // Otherwise frequent edits would fill the namespace's list of jobs.
            Some(successor) if !current.contains(successor) && job.is_retired(now) => {
                locks.jobs().unlist(&LockName::new(&name)?).await?;
                forgotten.insert(name);
            }
            Some(successor) if current.contains(successor) => {
                if let Some(pause) = locks.jobs().inherited_pause(&job).await?.map(Box::new) {
                    departures.push(Departure::PassedOnPause { name, successor: successor.to_owned(), pause });
                }
            }
            Some(_) => {}
            None if job.runs.is_empty() && job.schedule.is_none() => _ = forgotten.insert(name),
            None => departures.push(Departure::Removed { name, is_paused: job.health(now).pause.is_some() }),
        }
    }

    // The host also writes unchanged names, so that it does not become ready on a store that it can only read.
    let note = |known: Option<BTreeSet<String>>| Edit::Write(&(&known.unwrap_or_default() - &forgotten) | current);
    let _ = cell.update(note).await?; // after too many conflicts, another host has noted the names
    Ok(departures)
}

/// The name of the cell with the names of this file's jobs.
pub(super) fn cell_name(file: &Path) -> String {
    let path = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
    format!("fencepost.crontab/{}", hex::encode(&Sha256::digest(path.as_os_str().as_encoded_bytes())[..16]))
}
