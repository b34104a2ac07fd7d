//! Deletes the rows of unused names and ended cells, with the functions in `sql/prune.sql`.
//!
//! # Design
//!
//! **The functions decide whether pruning is safe.** Each step of `prune_locks` checks that, in every release that has
//! it. So the client works with the functions of all of them. Rejected: comparing the functions with the client's own,
//! which refuses those of earlier and of later releases.

use std::time::Duration;

use fencepost_core::{error::ErrorKind, pruning::Pruning};
use tokio_postgres::Row;

use crate::{
    client::Client,
    failure::{self, Failure},
    session::Parameter,
    statements::Statement,
};

/// The cap for `older_than`. No row is older, and the server can still subtract it from its time.
const MAX_AGE: Duration = Duration::from_secs(1000 * 365 * 24 * 3600);

pub(crate) async fn prune(client: &Client, pruning: &Pruning) -> Result<(), Failure> {
    let age_ms = pruning.older_than.min(MAX_AGE).as_millis() as i64;
    let count_locks = |examined, removed| pruning.count_locks(examined, removed);
    in_steps(client, Statement::PruneLocks, &[&pruning.dry_run, &age_ms], count_locks).await?;
    let count_cells = |examined, removed| pruning.count_cells(examined, removed);
    in_steps(client, Statement::PruneCells, &[&pruning.dry_run], count_cells).await
}

async fn in_steps(
    client: &Client,
    step: Statement,
    options: &[Parameter<'_>],
    count: impl Fn(u64, u64),
) -> Result<(), Failure> {
    let mut next = Some(String::new());
    while let Some(after) = next {
        let position: [Parameter<'_>; 2] = [&client.namespace.as_str(), &after];
        let rows = client.connection.call(step, &[&position[..], options].concat()).await.map_err(explain)?;
        let (last, examined, removed) = read_step(&rows)?;
        count(examined, removed);
        next = last;
    }
    Ok(())
}

/// The text in the reply to a step, and how many rows it has examined and removed.
pub(crate) fn read_step(rows: &[Row]) -> Result<(Option<String>, u64, u64), Failure> {
    let count = |row: &Row, column| row.try_get(column).ok().map(i64::unsigned_abs);
    let read = |row: &Row| Some((row.try_get(0).ok()?, count(row, 1_usize)?, count(row, 2)?));
    rows.first().and_then(read).ok_or_else(failure::unexpected_answer)
}

fn explain(failure: Failure) -> Failure {
    match failure.kind {
        ErrorKind::PermissionDenied => {
            failure.advise("prune as the owner of the tables, or also grant DELETE on the tables `locks` and `cells`")
        }
        _ => failure,
    }
}
