//! Who holds and who waits.
//!
//! # Design
//!
//! **A listing walks the names in short steps, and a client sends one step at a time.** So a lock waits for one step at
//! most, however many unused names the table has. Rejected: an index of the rows in use, which each free lock would
//! have to write twice; a connection for listings, which a full server refuses.

use std::sync::Arc;

use fencepost_core::{
    claim::LockState,
    clock::Sent,
    error::ErrorKind,
    listing::{Page, PageRequest},
    name::{LockName, Namespace},
};

use crate::{
    client::Client,
    failure::{self, Failure},
    receipt::column,
    statements::{self, COLUMNS, NOW, among, bytes},
};

/// The most rows that one statement examines.
const STEP: usize = 1000;
/// A page with a limit ends after so many steps, also if it is not full.
const STEPS_FOR_A_PAGE: usize = 10;

pub(crate) async fn inspect(client: &Arc<Client>, only: Option<&LockName>) -> Result<Vec<LockState>, Failure> {
    let Some(name) = only else { return Ok(list(client, &PageRequest::default()).await?.locks) };
    let state = read_one(client, name, read_alone(client, name)).await?;
    Ok(state.filter(|state| state.is_in_use()).map(Arc::unwrap_or_clone).into_iter().collect())
}

/// Reads a lock together with those that other tasks want now, or else by `alone`.
pub(crate) async fn read_one(
    client: &Arc<Client>,
    name: &LockName,
    alone: impl Future<Output = Result<Option<Arc<LockState>>, Failure>>,
) -> Result<Option<Arc<LockState>>, Failure> {
    let shared = client.clone();
    let together = move |names: Vec<LockName>| {
        let client = shared.clone();
        async move {
            let states = read_named(&client, &names).await?;
            Ok(states.into_iter().map(|state| (state.name.clone(), Arc::new(state))).collect())
        }
    };
    client.lock_reads.read(&client.home, name, alone, together).await
}

pub(crate) async fn read_alone(client: &Client, name: &LockName) -> Result<Option<Arc<LockState>>, Failure> {
    Ok(read_named(client, std::slice::from_ref(name)).await?.pop().map(Arc::new))
}

async fn read_named(client: &Client, names: &[LockName]) -> Result<Vec<LockState>, Failure> {
    let rows = among(&client.namespace, names);
    read(client, format!("SELECT {NOW}, {COLUMNS}, name FROM fencepost_locks WHERE {rows}")).await
}

/// Fails unless the server takes writes.
pub(crate) async fn expect_primary(client: &Arc<Client>) -> Result<(), Failure> {
    let any = LockName::new("primary").map_err(|_| failure::unexpected_answer())?;
    let alone = async { Ok(Some(client.connection.stays_on_primary().await?)) };
    let shared = client.clone();
    let together = move |names: Vec<LockName>| {
        let client = shared.clone();
        async move {
            let stays = client.connection.stays_on_primary().await?;
            Ok(names.into_iter().map(|name| (name, stays)).collect())
        }
    };
    let stays = client.primary_checks.read(&client.home, &any, alone, together).await?;
    if stays == Some(true) { Ok(()) } else { Err(Failure::unavailable("the server is no longer the primary")) }
}

pub(crate) async fn list(client: &Client, request: &PageRequest) -> Result<Page, Failure> {
    let mut page = walk(client, request).await?;
    page.locks.retain(LockState::is_in_use);
    Ok(page)
}

async fn walk(client: &Client, request: &PageRequest) -> Result<Page, Failure> {
    let line = LockName::new("listings").map_err(|_| failure::unexpected_answer())?;
    let mut states = Vec::new();
    let mut after = request.after.clone();
    let mut steps = 0;
    loop {
        // One more row shows whether there is a next page.
        let wanted = (request.limit - states.len()).saturating_add(1);
        let next = step(client, &request.prefix, after.as_ref(), wanted);
        let (found, end) = client.listings.in_turn(&line, &*client.clock, next).await?;
        states.extend(found);
        steps += 1;
        let is_long = steps >= STEPS_FOR_A_PAGE && request.limit < usize::MAX;
        if end.is_none() || is_long || states.len() > request.limit {
            return Ok(request.page_of(states, end));
        }
        after = end;
    }
}

/// Examines the next names. Returns up to `wanted` that are in use, and the last name of the step if more can follow.
async fn step(
    client: &Client,
    prefix: &str,
    after: Option<&LockName>,
    wanted: usize,
) -> Result<(Vec<LockState>, Option<LockName>), Failure> {
    let rows = rows_after(&client.namespace, prefix, after);
    let last = client.connection.read(format!("SELECT name {rows} ORDER BY name LIMIT {}, 1", STEP - 1)).await?.rows;
    let kept = |name: String| LockName::kept(name).map_err(|_| failure::unexpected_answer());
    let end = last.first().map(|row| kept(column(row, 0)?)).transpose()?;
    let up_to_end = end.as_ref().map(|end| format!(" AND name <= {}", bytes(end.as_str()))).unwrap_or_default();
    let used = format!(
        "SELECT {NOW}, {COLUMNS}, name {rows}{up_to_end} AND (owner IS NOT NULL OR others IS NOT NULL) \
         ORDER BY name LIMIT {wanted}"
    );
    Ok((read(client, used).await?, end))
}

fn rows_after(namespace: &Namespace, prefix: &str, after: Option<&LockName>) -> String {
    format!(
        "FROM fencepost_locks WHERE namespace = {} AND name >= {} AND name < {} AND name > {}",
        bytes(namespace.as_str()),
        bytes(prefix),
        bytes([prefix.as_bytes(), &[u8::MAX]].concat()), // no UTF-8 has this byte
        bytes(after.map_or("", LockName::as_str)),
    )
}

/// One state for each row. A foreign row is no lock that somebody has.
async fn read(client: &Client, query: String) -> Result<Vec<LockState>, Failure> {
    let sent = Sent::now(&*client.clock);
    let mut locks = Vec::new();
    for row in client.connection.read(query).await?.rows {
        let name = statements::name(&row).ok_or_else(failure::unexpected_answer)?;
        let (record, now) = match statements::seen(&row, sent) {
            Ok(seen) => (seen.record, seen.now),
            Err(failure) if failure.kind == ErrorKind::ForeignValue => Default::default(),
            Err(failure) => return Err(failure),
        };
        locks.push((name, record, now));
    }
    client.expire_ended(locks.iter_mut().map(|(_, record, _)| record).collect()).await?;
    Ok(locks.into_iter().map(|(name, record, now)| record.shown(now, name)).collect())
}
