//! Operations of administrators: list holders and waiters, break a lock, resize a semaphore, and raise the minimum
//! fence.

mod names;

use fencepost_core::{
    claim::{Forced, Holder, LockState},
    error::{Error, Operation},
    fence::Fence,
    listing::{Page, PageRequest},
    name::LockName,
    owner::Owner,
    refusal::Refusal,
    store::holder_among,
};
use tokio_postgres::Row;

use crate::{
    client::Client,
    failure::{self, Failure},
    record::{ListedClaim, forced, permits},
    session::Parameter,
    statements::Statement,
};

/// How many names one page reads. Some of them may have only dead holders, and more would make a long statement.
const MIN_NAMES: usize = 100;
const MAX_NAMES: usize = 1000;
/// How many locks one statement describes. Claims and renewals wait behind it.
const DESCRIBED_TOGETHER: usize = 200;

pub(crate) async fn inspect(client: &Client, only: Option<&LockName>) -> Result<Vec<LockState>, Failure> {
    if only.is_none() {
        let names = names::find(client, &PageRequest::default(), usize::MAX).await?;
        if !names.took_one_step {
            return describe(client, names.in_use).await;
        }
    }
    // One lock, or all of a small table.
    let name = only.map(LockName::as_str);
    states(&client.connection.call(Statement::Inspect, &[&client.namespace.as_str(), &name]).await?)
}

pub(crate) async fn find_holder(client: &Client, name: &LockName, owner: &Owner) -> Result<Option<Holder>, Failure> {
    let with: [Parameter<'_>; 3] = [&client.namespace.as_str(), &name.as_str(), &owner.as_bytes().as_slice()];
    let mut rows = client.connection.call(Statement::InspectOwner, &with).await?;
    rows.retain(|row| !matches!(row.try_get::<_, Option<&str>>(0), Ok(None))); // without a name, nobody was found
    Ok(holder_among(states(&rows)?, owner))
}

pub(crate) async fn list(client: &Client, request: &PageRequest) -> Result<Page, Failure> {
    if request.prefix.contains('\0') {
        return Ok(Page::default()); // no name contains a zero byte, and the server refuses one
    }
    let most = request.limit.clamp(MIN_NAMES, MAX_NAMES) + 1;
    let names::Names { in_use, cut_at, .. } = names::find(client, request, most).await?;
    let end = in_use.get(most - 1).or(cut_at.as_ref());
    let end = end.map(LockName::kept).transpose().map_err(|_| failure::unexpected_answer())?;
    Ok(request.page_of(describe(client, in_use).await?, end))
}

async fn describe(client: &Client, mut names: Vec<String>) -> Result<Vec<LockState>, Failure> {
    names.push(String::new()); // so that `inspect` refuses a standby also if it shows no lock
    let mut all = Vec::new();
    for some in names.chunks(DESCRIBED_TOGETHER) {
        let rows = client.connection.call(Statement::InspectSeveral, &[&client.namespace.as_str(), &some]).await?;
        all.extend(states(&rows)?);
    }
    Ok(all)
}

fn states(rows: &[Row]) -> Result<Vec<LockState>, Failure> {
    let mut states: Vec<LockState> = Vec::new();
    for row in rows {
        let claim = ListedClaim::read(row).ok_or_else(failure::unexpected_answer)?;
        if states.last().is_none_or(|state| state.name != claim.name) {
            states.push(LockState { name: claim.name.clone(), holders: Vec::new(), waiters: Vec::new() });
        }
        if let Some(state) = states.last_mut() {
            claim.add_to(state);
        }
    }
    Ok(states)
}

pub(crate) async fn force(client: &Client, name: &LockName, if_fence: Option<Fence>) -> Result<Forced, Failure> {
    let connection = &client.connection;
    let fence = if_fence.map(|fence| fence.get() as i64); // 63 bits
    // Not repeated: by then a waiter may hold the lock, and would lose it too.
    let with: [Parameter<'_>; 3] = [&client.namespace.as_str(), &name.as_str(), &fence];
    let rows = connection.call_once(Statement::Force, &with).await?;
    rows.first().and_then(forced).ok_or_else(failure::unexpected_answer)
}

/// Raises the epoch, the lower bound of all fences. Each grant reads it.
pub(crate) async fn raise_fences(client: &Client, above: Fence) -> Result<(), Failure> {
    client.connection.call(Statement::RaiseFences, &[&(above.get() as i64)]).await.map(drop) // 63 bits
}

pub(crate) async fn resize(client: &Client, name: &LockName, of: u32) -> Result<Option<u32>, Error> {
    if of == 0 {
        return Err(Failure::refused(Refusal::NoPermits).error(Operation::Resize, Some(name)));
    }

    let connection = &client.connection;
    let of = permits(Operation::Resize, of, name)?;
    // Not repeated: by then the old limit would be the new one.
    let with: [Parameter<'_>; 3] = [&client.namespace.as_str(), &name.as_str(), &of];
    let answer = connection.call_once(Statement::Resize, &with).await;
    let failed = |failure: Failure| failure.error(Operation::Resize, Some(name));
    let rows = answer.map_err(failed)?;
    let row = rows.first().ok_or_else(failure::unexpected_answer).map_err(failed)?;
    let former: Option<i32> = row.try_get(1).unwrap_or_default();
    match (row.try_get(0).ok(), former.and_then(|former| u32::try_from(former).ok())) {
        (Some("free"), _) => Ok(None),
        (Some("lock"), _) => Err(Failure::refused(Refusal::LockInUse).error(Operation::Resize, Some(name))),
        (Some("resized"), Some(former)) => Ok(Some(former)),
        _ => Err(failed(failure::unexpected_answer())),
    }
}
