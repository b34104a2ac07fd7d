//! The statements, and how rows are read. Those that each turn needs are in `templates.rs`.
//!
//! # Design
//!
//! **Each statement is a transaction of its own, and changes rows by their primary key.** So no isolation level
//! matters, no gap is locked, no two clients wait for each other in a circle, and a client that stops between two
//! statements blocks nobody. Rejected: `SELECT … FOR UPDATE` and a transaction over several round trips, whose row
//! stays locked while its client is paused, since MySQL has no time limit for idle transactions; stored procedures,
//! which need permissions of their own and differ between MariaDB and MySQL.
//!
//! **Bytes are sent as hexadecimal digits**, so nothing depends on `sql_mode`, character sets or quoting. Values travel
//! as literals at first, which costs one round trip and works through any proxy. `prepared.rs` binds them as parameters
//! once a direct connection repeats a statement.
//!
//! **The time is that of the statement's start,** `UTC_TIMESTAMP`. It depends on no time zone, and a statement that
//! waited for a row sees a time that lies in the past: a lease then seems to last a little longer, which harms nobody.
//! A late renewal does not undo a later one. Rejected: `SYSDATE()`, which replicas that repeat statements would
//! evaluate again; `NOW()`, which jumps with daylight saving time.

use fencepost_core::{
    claim::{Claim, Holding, Mode},
    clock::Sent,
    fence::Fence,
    name::{LockName, Namespace},
    owner::{OWNER_BYTES, Owner},
    record::{Format, Now, Record, StoredHolder, StoredWaiter, records::Seen},
};
use serde::{Deserialize, Serialize};

use crate::{
    failure::{self, Failure},
    liveness_lock::LivenessLock,
    receipt::{self, Row, column},
};

/// Microseconds since 1970.
pub(crate) const NOW: &str = "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))";

/// Changes nothing, and waits only if the whole table is locked.
pub(crate) const TOUCH_TABLE: &str = "UPDATE fencepost_locks SET version = version WHERE 1 = 0";

pub(crate) const COLUMNS: &str = "version, served, fence, owner, ttl, since, expires_at, claimant, others";
pub(crate) const HOLDER_COLUMNS: &str = "version, served, fence, owner, ttl, since, expires_at, claimant";
/// The place of the column `others` in a row that begins with the time.
pub(crate) const OTHERS_COLUMN: usize = 9;
/// Where the queue begins in the column `others`; zero if there is none. A label cannot have these bytes.
pub(crate) const QUEUE_START: &str = "LOCATE('\"waiters\":', others)";
/// The bytes with which the queue begins.
pub(crate) const QUEUE_KEY: &str = "\"waiters\":";
/// The column `others` as the functions for JSON need it.
pub(crate) const OTHERS: &str = "CONVERT(others USING utf8mb4)";

/// Two numbers of a row. Both begin with the time.
#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd)]
pub(crate) struct Version {
    /// How often the row was changed.
    pub(crate) number: u64,
    /// How many waiters have left the queue.
    pub(crate) served: u64,
}

impl Version {
    /// The version after the record has changed from `before` to `next`.
    pub(crate) fn after(self, before: &Record, next: &Record) -> Self {
        // The remaining waiters keep their order.
        let mut now = next.waiters.iter().peekable();
        let before = before.waiters.iter();
        let left = before.filter(|before| now.next_if(|waiter| waiter.owner == before.owner).is_none()).count();
        Self { number: self.number + 1, served: self.served + left as u64 }
    }
}

/// The column `others`. It has the format version of the whole row; a row without it has format 1.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Others {
    v: Format,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) limit: Option<u32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) holders: Vec<StoredHolder>,
    /// The last field, so that a change of the front can leave the rest of the column as it is.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) waiters: Vec<StoredWaiter>,
}

impl Others {
    fn is_empty(&self) -> bool {
        self.limit.is_none() && self.holders.is_empty() && self.waiters.is_empty()
    }
}

/// Bytes as a literal.
pub(crate) fn bytes(value: impl AsRef<[u8]>) -> String {
    format!("x'{}'", hex::encode(value))
}

pub(crate) fn or_null(value: Option<String>) -> String {
    value.unwrap_or_else(|| "NULL".to_owned())
}

/// The condition for one row.
pub(crate) fn at(namespace: &Namespace, name: &LockName) -> String {
    format!("namespace = {} AND name = {}", bytes(namespace.as_str()), bytes(name.as_str()))
}

/// The condition for the rows of these names.
pub(crate) fn among(namespace: &Namespace, names: &[LockName]) -> String {
    let names = list(names.iter().map(|name| bytes(name.as_str())));
    format!("namespace = {} AND name IN ({names})", bytes(namespace.as_str()))
}

fn list(values: impl Iterator<Item = String>) -> String {
    values.collect::<Vec<_>>().join(", ")
}

/// Reads one row, with the expression `others` for that column. The reply has the time also if there is no row.
pub(crate) fn read(namespace: &Namespace, name: &LockName, others: &str) -> String {
    let row = at(namespace, name);
    format!("SELECT {NOW}, {HOLDER_COLUMNS}, {others} FROM (SELECT 1) AS one LEFT JOIN fencepost_locks ON {row}")
}

/// The fence of a lock that this claim has just got, if it still holds it.
pub(crate) fn read_fence(namespace: &Namespace, claim: &Claim) -> String {
    format!(
        "SELECT fence FROM fencepost_locks WHERE {} AND (owner = {} OR {} IS NOT NULL)",
        at(namespace, claim.name()),
        bytes(claim.owner().as_bytes()),
        path_among_others(claim.owner(), "owner"),
    )
}

/// Extends exclusive grants that have not ended. No other claim has the same owner token.
pub(crate) fn renew<'a>(namespace: &Namespace, claims: impl Iterator<Item = &'a Claim> + Clone, ttl: u64) -> String {
    let version = receipt::applied("version + 1");
    format!(
        "UPDATE fencepost_locks SET version = {version}, {} \
         WHERE namespace = {} AND name IN ({}) AND owner IN ({}) AND ttl = {ttl} AND expires_at > {NOW} DIV 1000",
        extend(),
        bytes(namespace.as_str()),
        list(claims.clone().map(|claim| bytes(claim.name().as_str()))),
        list(claims.map(|claim| bytes(claim.owner().as_bytes()))),
    )
}

/// Extends the grant of a reader or of permits that has not ended.
pub(crate) fn renew_among_others(namespace: &Namespace, claim: &Claim) -> String {
    let ttl = claim.ttl.millis();
    let now_ms = format!("{NOW} DIV 1000");
    let path = |field| path_among_others(claim.owner(), field);
    let number = |field| format!("CAST(JSON_EXTRACT({OTHERS}, {}) AS SIGNED)", path(field));
    let expires = number("expires");
    let version = receipt::applied("version + 1");
    format!(
        "UPDATE fencepost_locks SET version = {version}, \
         others = JSON_SET({OTHERS}, {}, GREATEST({expires}, {now_ms} + {ttl})) \
         WHERE {} AND {} = {ttl} AND {expires} > {now_ms} AND {}",
        path("expires"),
        at(namespace, claim.name()),
        number("ttl"),
        has_known_format(),
    )
}

/// Confirms an offer of permits that the client has read, unless the claim has another grant by now.
pub(crate) fn confirm_permits(namespace: &Namespace, claim: &Claim, fence: Fence) -> String {
    let found = format!("CAST(JSON_EXTRACT({OTHERS}, {}) AS SIGNED)", path_among_others(claim.owner(), "fence"));
    format!("{} AND {found} = {}", renew_among_others(namespace, claim), fence.get())
}

/// Removes a reader whose lease has not ended, if other readers stay. So no waiter gets the lock.
pub(crate) fn release_among_readers(namespace: &Namespace, holding: &Holding) -> String {
    let path = |field| path_among_others(&holding.owner, field);
    format!(
        "UPDATE fencepost_locks SET version = {}, others = JSON_REMOVE({OTHERS}, REPLACE({}, '.owner', '')) \
         WHERE {} AND JSON_CONTAINS_PATH({OTHERS}, 'one', '$.holders[1]') AND LOCATE('\"limit\":', others) = 0 \
         AND CAST(JSON_EXTRACT({OTHERS}, {}) AS SIGNED) > {NOW} DIV 1000 AND {}",
        receipt::applied("version + 1"),
        path("owner"),
        at(namespace, holding.name()),
        path("expires"),
        has_known_format(),
    )
}

/// The condition for a statement that edits the column `others`.
pub(crate) fn has_known_format() -> String {
    format!("COALESCE(CAST(JSON_EXTRACT({OTHERS}, '$.v') AS SIGNED), 1) = {}", Format::VERSION)
}

/// Where a field of this holder is in the column `others`; null if it is not there.
fn path_among_others(owner: &Owner, field: &str) -> String {
    let found = format!("JSON_UNQUOTE(JSON_SEARCH({OTHERS}, 'one', '{owner}', NULL, '$.holders[*].owner'))");
    format!("REPLACE({found}, 'owner', '{field}')")
}

/// One more condition for a renewal of claims like this one: the holder's record names no session.
pub(crate) fn in_no_session(claim: &Claim) -> String {
    let claimant = match claim.holding.wants()[0].mode {
        Mode::Exclusive => "claimant".to_owned(),
        _ => format!("JSON_EXTRACT({OTHERS}, {})", path_among_others(claim.owner(), "claimant")),
    };
    format!(" AND LOCATE('fencepost.session', {claimant}) = 0")
}

/// Lets a lease last for its TTL from now. A statement that comes late must not undo a later one (T1). So it never
/// shortens the lease, and a change of the TTL has the row's version as its condition.
pub(crate) fn extend() -> String {
    format!("expires_at = GREATEST(expires_at, {NOW} DIV 1000 + ttl)")
}

/// For each liveness lock, whether it is free.
pub(crate) fn read_liveness_locks(liveness_locks: &[LivenessLock]) -> String {
    format!("SELECT {}", list(liveness_locks.iter().map(|liveness| format!("IS_FREE_LOCK({liveness}) <=> 1"))))
}

/// Stores the next state of a lock. `versions` has the version that was read and the next one, and the statement
/// changes the row only if it still has the former. Without `versions`, it inserts a new row.
///
/// `others` is an expression for [that column](others_of).
pub(crate) fn write(
    namespace: &Namespace,
    name: &LockName,
    versions: Option<[Version; 2]>,
    record: &Record,
    others: &str,
) -> String {
    let exclusive = exclusive_holder(record);
    let number = |part: fn(&StoredHolder) -> u64| or_null(exclusive.map(|holder| part(holder).to_string()));
    let owner = or_null(exclusive.map(|holder| bytes(holder.owner.as_bytes())));
    let ttl = number(|holder| holder.ttl);
    let since = number(|holder| holder.since);
    let expires = number(|holder| holder.expires);
    let claimant = or_null(exclusive.map(|holder| json(&holder.claimant)));
    let fence = record.fence;

    let Some([found, next]) = versions else {
        // The counters begin with the time, so that a row that was deleted and made again has other ones.
        return format!(
            "INSERT INTO fencepost_locks (namespace, name, {COLUMNS}) VALUES \
             ({}, {}, {}, {NOW}, {fence}, {owner}, {ttl}, {since}, {expires}, {claimant}, {others})",
            bytes(namespace.as_str()),
            bytes(name.as_str()),
            receipt::applied(NOW),
        );
    };

    format!(
        "UPDATE fencepost_locks SET version = {}, served = {}, fence = {fence}, owner = {owner}, ttl = {ttl}, since = {since}, \
         expires_at = {expires}, claimant = {claimant}, others = {others} WHERE {} AND version = {}",
        receipt::applied(&next.number.to_string()),
        next.served,
        at(namespace, name),
        found.number,
    )
}

/// An exclusive holder has columns of its own, which are null for any other kind of holder.
fn exclusive_holder(record: &Record) -> Option<&StoredHolder> {
    match &record.holders[..] {
        [holder] if holder.mode == Mode::Exclusive => Some(holder),
        _ => None,
    }
}

/// The column `others` of a record; `None` stands for null. Serializing cannot fail, since all keys are strings.
pub(crate) fn others_of(record: &Record) -> Option<Vec<u8>> {
    let others = Others {
        v: Format,
        limit: record.limit,
        holders: if exclusive_holder(record).is_some() { Vec::new() } else { record.holders.clone() },
        waiters: record.waiters.clone(),
    };
    (!others.is_empty()).then(|| serde_json::to_vec(&others).unwrap_or_default())
}

/// An expression for the column `others` in which `front` replaces the first `front_end` bytes, so that a client need
/// not read or send all of a long queue. `front` must have a waiter, because its JSON has to end with the queue.
///
/// For example, a client has read the waiters A and B, and removes A:
///
/// ```text
/// the column               {…,"waiters":[A,B,C,D]}    `front_end` is the offset just after B
/// `front`                  {…,"waiters":[B]}
/// `front`, left open       {…,"waiters":[B
/// the rest of the column                  ,C,D]}
/// the result               {…,"waiters":[B,C,D]}
/// ```
pub(crate) fn replace_front(front: &[u8], front_end: usize) -> String {
    let left_open = bytes(&front[..front.len() - "]}".len()]);
    let rest_start = front_end + 1; // SQL counts from 1
    format!("CONCAT({left_open}, SUBSTRING(others, {rest_start}))")
}

/// JSON as a literal.
fn json(value: &impl Serialize) -> String {
    format!("x'{}'", hex_json(value))
}

/// JSON in hexadecimal digits. Serializing cannot fail, since all keys are strings.
pub(crate) fn hex_json(value: &impl Serialize) -> String {
    hex::encode(serde_json::to_vec(value).unwrap_or_default())
}

/// Reads the time, and the row if there is one.
pub(crate) fn seen(row: &Row, sent: Sent) -> Result<Seen<Version>, Failure> {
    let now = Now::exact(column(row, 0)?);
    let Some(number) = column(row, 1)? else {
        return Ok(Seen { sent, now, version: None, record: Record::default() });
    };

    // A negative number or a text that is no JSON: somebody else wrote it.
    let read = || -> Option<_> {
        let others: Option<Vec<u8>> = column(row, OTHERS_COLUMN).ok()?;
        let others: Others = others.map_or(Some(Others::default()), |text| serde_json::from_slice(&text).ok())?;
        let fence = column(row, 3).ok()?;
        let mut holders = others.holders;

        if let Some(owner) = column::<Option<Vec<u8>>>(row, 4).ok()? {
            holders.push(StoredHolder {
                owner: Owner::from_bytes(<[u8; OWNER_BYTES]>::try_from(owner).ok()?),
                mode: Mode::Exclusive,
                fence: Fence::new(fence),
                slots: Vec::new(),
                ttl: column(row, 5).ok()?,
                since: column(row, 6).ok()?,
                expires: column(row, 7).ok()?,
                claimant: serde_json::from_slice(&column::<Vec<u8>>(row, 8).ok()?).unwrap_or_default(),
            });
        }

        let record = Record { fence, limit: others.limit, holders, waiters: others.waiters };
        let version = Some(Version { number, served: column(row, 2).ok()? });
        Some(Seen { sent, now, version, record })
    };

    read().ok_or_else(|| {
        let later = column::<Vec<u8>>(row, OTHERS_COLUMN).ok().and_then(|others| Format::later(&others));
        later.map_or_else(failure::foreign, |later| later.failure())
    })
}

/// The name in a listing.
pub(crate) fn name(row: &Row) -> Option<LockName> {
    LockName::kept(column::<String>(row, 10).ok()?).ok()
}
