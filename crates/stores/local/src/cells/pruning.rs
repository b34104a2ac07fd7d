//! Removes the files of expired cells.

use std::{path::Path, sync::Arc};

use fencepost_core::{
    error::{Error, Operation},
    pruning::Pruning,
};

use super::{CellRecord, SUFFIX, Stripe, cells_of, content, stripe_of};
use crate::{directory::Directory, failure::Failure, files, record::BootId, retry::retry};

pub(crate) async fn prune(directory: &Arc<Directory>, pruning: &Pruning) -> Result<(), Error> {
    let failed = |failure: Failure| failure.into_error(Operation::Prune, None);
    for entry in files::entries(&cells_of(&directory.path)).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if stripe_at(&path).is_none() {
            continue;
        }
        let removed = match pruning.dry_run {
            true => has_expired(&path, &directory.boot),
            // Runs on this thread. Another thread would hold the stripe's lock while this task awaits.
            false => retry(directory, || remove_if_expired(directory, &path)).await.map_err(failed)?,
        };
        pruning.count_cells(1, removed.into());
        tokio::task::coop::consume_budget().await;
    }
    Ok(())
}

/// Returns whether it has removed the file. [`Failure::Again`] if another client changes a cell of the same stripe.
pub(crate) fn remove_if_expired(directory: &Directory, path: &Path) -> Result<bool, Failure> {
    let Some(stripe) = stripe_at(path).filter(|_| has_expired(path, &directory.boot)) else { return Ok(false) };
    let _locked = Stripe::try_lock(&cells_of(&directory.path), stripe, directory)?;
    Ok(has_expired(path, &directory.boot) && files::remove(path)?)
}

pub(crate) fn has_expired(path: &Path, boot: &BootId) -> bool {
    let Ok(Some(file)) = files::open_to_read(path) else { return false };
    let Ok(bytes) = content(file) else { return false };
    CellRecord::parse(&bytes).is_some_and(|record| record.cell(boot).is_none())
}

/// `None` if the file is no cell.
pub(super) fn stripe_at(path: &Path) -> Option<u8> {
    path.file_name()?.as_encoded_bytes().strip_suffix(SUFFIX.as_bytes()).map(stripe_of)
}
