//! `fencepost check`: whether a script still holds its lock.

use crate::{
    acquiring::{
        connection,
        detached::{GrantArguments, held, not_held},
    },
    arguments::Global,
    output::exit::Ending,
    runtime,
};

/// Checks whether a grant is still held.
pub(crate) fn check(global: &Global, grant: &GrantArguments) -> Ending {
    runtime::run(global, async {
        let locks = connection::browse(global).await?;
        let holder = locks.store().holder(&grant.name, &grant.owner).await?;
        match holder {
            Some(holder) => Ok(held(&holder)),
            None => Err(not_held(&locks, grant).await),
        }
    })
}
