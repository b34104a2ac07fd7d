//! Reads one holder of a lock, without the others and without the queue.

use std::sync::Arc;

use fencepost_core::{
    claim::{Holder, LockState},
    clock::Sent,
    name::LockName,
    owner::Owner,
    record::{Format, StoredHolder},
};

use crate::{
    client::Client,
    excerpt::REACH,
    failure::Failure,
    listing,
    receipt::column,
    statements::{self, HOLDER_COLUMNS, NOW, OTHERS_COLUMN, at},
};

pub(crate) async fn find(client: &Arc<Client>, name: &LockName, owner: &Owner) -> Result<Option<Holder>, Failure> {
    let alone = async {
        match read_around(client, name, owner).await? {
            Some(state) => Ok(Some(Arc::new(state))),
            None => listing::read_alone(client, name).await,
        }
    };
    let state = listing::read_one(client, name, alone).await?;
    Ok(state.and_then(|state| state.holders.iter().find(|holder| holder.owner == Some(*owner)).cloned()))
}

/// Reads the row with only the bytes around the owner token. `None` unless they show that it holds the lock: its labels
/// may be longer than the reach, and only the whole row tells what is wrong with it.
async fn read_around(client: &Client, name: &LockName, owner: &Owner) -> Result<Option<LockState>, Failure> {
    let query = format!(
        "SELECT {NOW}, {HOLDER_COLUMNS}, LEFT(others, 8), \
         SUBSTRING(others, GREATEST(LOCATE('{owner}', others) - {REACH}, 1), 3 * {REACH}) FROM fencepost_locks WHERE {}",
        at(&client.namespace, name)
    );
    let sent = Sent::now(&*client.clock);
    let Some(mut row) = client.connection.read(query).await?.rows.pop() else { return Ok(None) };
    let around = column::<Option<Vec<u8>>>(&row, OTHERS_COLUMN + 1)?.unwrap_or_default();
    if column::<Option<Vec<u8>>>(&row, OTHERS_COLUMN)?.is_some_and(|start| !has_known_format(&start)) {
        return Ok(None);
    }

    row[OTHERS_COLUMN] = mysql_async::Value::NULL;
    let Ok(mut seen) = statements::seen(&row, sent) else { return Ok(None) };
    // No brace within an entry begins a holder, since JSON escapes the quotes of labels. A waiter lacks `expires`.
    let starts = (0..around.len()).filter(|start| around[*start] == b'{');
    let holder_at = |start| serde_json::Deserializer::from_slice(&around[start..]).into_iter().next()?.ok();
    seen.record.holders.extend(starts.filter_map(holder_at).find(|holder: &StoredHolder| holder.owner == *owner));
    if !seen.record.holds(owner) {
        return Ok(None);
    }
    client.expire_ended(vec![&mut seen.record]).await?;
    Ok(Some(seen.record.shown(seen.now, name.clone())))
}

/// The version is the first field, and the server's functions for JSON put a space before it.
fn has_known_format(start: &[u8]) -> bool {
    String::from_utf8_lossy(start).replace(' ', "").starts_with(&format!("{{\"v\":{},", Format::VERSION))
}
