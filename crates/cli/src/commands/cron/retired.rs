//! Finds the jobs that have left a crontab, before they raise an alarm.
//!
//! # Design
//!
//! **The store remembers the names of each crontab, by its path.** A new container knows nothing of the file before it.
//! Rejected: forgetting such a job at once, since other hosts can still have it, and its removal can be a mistake.

use std::{collections::BTreeSet, path::Path};

use fencepost::{Efficiency, Error, Locks, cell::Edit};
use sha2::{Digest, Sha256};

/// Notes the `current` names of the file's jobs. Returns its earlier ones that still have a record.
pub(super) async fn find(
    locks: &Locks<Efficiency>,
    file: &Path,
    current: &BTreeSet<String>,
) -> Result<Vec<String>, Error> {
    let path = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
    let hash: String =
        Sha256::digest(path.as_os_str().as_encoded_bytes())[..16].iter().map(|byte| format!("{byte:02x}")).collect();
    let cell = locks.cell::<BTreeSet<String>>(format!("fencepost.crontab/{hash}"))?;
    let (mut retired, mut forgotten) = (Vec::new(), BTreeSet::new());
    for name in cell.read().await?.unwrap_or_default().difference(current).cloned() {
        if locks.jobs().get(&name).await?.runs.is_empty() {
            forgotten.insert(name);
        } else {
            retired.push(name);
        }
    }
    let note = |known: Option<BTreeSet<String>>| {
        let known = known.unwrap_or_default();
        let names = &(&known - &forgotten) | current;
        if names == known { Edit::Leave } else { Edit::Write(names) }
    };
    let _ = cell.update(note).await?; // after too many conflicts, another host has noted the names
    Ok(retired)
}
