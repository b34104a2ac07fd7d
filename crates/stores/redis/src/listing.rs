//! Lists holders and waiters, and breaks locks.

use std::{collections::HashMap, time::Duration};

use fencepost_core::{
    claim::{Forced, Holder, LockState, Waiter},
    error::ErrorKind,
    exchange::Trail,
    fence::Fence,
    listing::{FirstNames, Page, PageRequest},
    name::LockName,
    owner::{OWNER_BYTES, Owner},
    store::holder_among,
};
use redis::{FromRedisValue, Pipeline, Value, cmd, pipe};

use crate::{
    client::Client,
    connection::{
        Connection,
        request::{Delivery, Request, text},
    },
    failure::{self, Failure},
    info,
    keys::Keys,
    record::{self, LockRecord, SharedHead, WaiterRecord},
    scripts,
};

/// How many keys the server examines for one reply to `SCAN`.
const SCAN_COUNT: usize = 1000;
/// The length of an owner token as text.
const OWNER_HEX: usize = 2 * OWNER_BYTES;
/// How many locks one pipeline reads.
const READ_AT_ONCE: usize = 100;

/// Every lock that somebody holds or waits for, sorted by name; or only one.
pub(crate) async fn inspect(client: &Client, only: Option<&LockName>) -> Result<Vec<LockState>, Failure> {
    match only {
        Some(name) => read_locks(client, std::slice::from_ref(name), |_| Err(failure::foreign())).await,
        None => Ok(list(client, &PageRequest::default()).await?.locks),
    }
}

/// Reads one holder, without the others and without the queue.
pub(crate) async fn find_holder(client: &Client, name: &LockName, owner: &Owner) -> Result<Option<Holder>, Failure> {
    let key = client.keys.lock(name);
    let fields = [SharedHead::FIELD.to_owned(), owner.to_string()];
    let mut reads = pipe();
    reads.cmd("TIME").cmd("GET").arg(&key).cmd("PTTL").arg(&key);
    for field in &fields {
        reads.cmd("HGET").arg(&key).arg(field);
    }
    let mut answers = client.servers.read(&key, &reads).await?.into_iter();
    let now_unix_ms = server_time(answers.next())?;

    // The answers of the wrong type are errors. So is `HGET` for a user that may only list locks.
    let lock = answers.next().as_ref().and_then(text).map(Vec::from);
    let key_left = match answers.next() {
        Some(Value::Int(left)) => u64::try_from(left).ok().map(Duration::from_millis),
        _ => return Ok(holder_among(inspect(client, Some(name)).await?, owner)),
    };
    let shared = fields.into_iter().zip(answers).filter_map(|(field, value)| Some((field, text(&value)?.to_owned())));
    let found = Found { lock, shared: shared.collect(), key_left, ..Found::default() };
    match holder_among(found.state(name, now_unix_ms).into_iter().collect(), owner) {
        Some(holder) => Ok(Some(holder)),
        // Only the whole lock shows whether the holder is missing, or something else is wrong.
        None => Ok(holder_among(inspect(client, Some(name)).await?, owner)),
    }
}

/// One page of the locks in use. Redis has no order of keys, so each page scans all names.
pub(crate) async fn list(client: &Client, request: &PageRequest) -> Result<Page, Failure> {
    let mut names = FirstNames::new(request);
    for master in client.servers.masters().await? {
        scan(&master, &client.keys, &request.prefix, &mut names).await?;
    }
    let (names, next) = names.finish();
    let warn = |name: &LockName| {
        tracing::warn!(lock = %name.masked(), "the lock's key in Redis contains a value that is not a lock");
        Ok(())
    };
    Ok(request.page_of(read_locks(client, &names.into_keys().collect::<Vec<_>>(), warn).await?, next))
}

async fn read_locks(
    client: &Client,
    names: &[LockName],
    on_foreign: fn(&LockName) -> Result<(), Failure>,
) -> Result<Vec<LockState>, Failure> {
    let Client { servers, keys, .. } = client;
    let mut states = Vec::new();
    for names in servers.groups(names, READ_AT_ONCE, |name| keys.lock(name)) {
        let mut reads = pipe();
        reads.cmd("TIME");
        names.iter().for_each(|name| ask_for(&mut reads, &keys.all(name)));
        let mut answers = servers.read(&keys.lock(&names[0]), &reads).await?.into_iter();
        let now_unix_ms = server_time(answers.next())?;

        for name in names {
            let found = Found::take(&mut answers)?;
            match found.state(name, now_unix_ms) {
                Some(state) => states.extend(state.is_in_use().then_some(state)),
                None => on_foreign(name)?,
            }
        }
    }

    Ok(states)
}

/// Fails on a replica, if the user may ask for the role. A replica of a cluster sends each read to its master.
pub(crate) async fn expect_master(client: &Client) -> Result<(), Failure> {
    if !client.servers.is_one() {
        return Ok(());
    }
    for server in client.servers.masters().await? {
        let answer = server.read(pipe().cmd("INFO").arg("replication")).await?.pop();
        let replication = answer.and_then(|answer| String::from_redis_value(answer).ok());
        if replication.is_some_and(|replication| info::field(&replication, "role") == Some("slave")) {
            server.disconnect();
            return Err(if server.had_a_master() { failure::deposed() } else { failure::replica() });
        }
    }
    Ok(())
}

/// Takes a lock away from its holders.
pub(crate) async fn force(client: &Client, name: &LockName, if_fence: Option<Fence>) -> Result<Forced, Failure> {
    let if_fence = if_fence.map(record::fence_text).unwrap_or_default();
    // Never repeated: a waiter may hold the lock by then, and would lose it too.
    let answer = client.call_once(&scripts::FORCE, name, if_fence).await?.value;
    let Value::Array(parts) = &answer else { return Err(failure::unexpected_answer()) };
    let holder = |value, left| record::holder(value, left).ok_or_else(failure::unexpected_answer);
    match &parts[..] {
        [free] if text(free) == Some("free") => Ok(Forced::NotHeld),
        [broken, value, left] if text(broken) == Some("broken") => Ok(Forced::Broken(Some(holder(value, left)?))),
        [other, value, left] if text(other) == Some("other") => Ok(Forced::OtherFence(holder(value, left)?.fence)),
        _ => Err(failure::unexpected_answer()),
    }
}

async fn scan(master: &Connection, keys: &Keys, prefix: &str, names: &mut FirstNames<'_>) -> Result<(), Failure> {
    let mut cursor = "0".to_owned();
    loop {
        let mut scan = cmd("SCAN");
        scan.arg(&cursor).arg("MATCH").arg(keys.pattern(prefix)).arg("COUNT").arg(SCAN_COUNT);
        let reply = master.send(Request::Command(&scan), Delivery::Repeatable, &Trail::default()).await?;
        let found: Vec<String>;
        (cursor, found) = read(reply.value)?;
        found.iter().filter_map(|key| keys.name(key)).for_each(|name| names.insert(name, ()));
        if cursor == "0" {
            return Ok(());
        }
    }
}

fn ask_for(reads: &mut Pipeline, [lock, queue, waiters]: &[String; 3]) {
    reads.cmd("GET").arg(lock);
    reads.cmd("HGETALL").arg(lock); // one of the two is of the wrong type
    reads.cmd("PTTL").arg(lock);
    reads.cmd("ZRANGE").arg(queue).arg(0).arg(-1);
    reads.cmd("HGETALL").arg(waiters);
}

/// The values of one lock's keys.
#[derive(Default)]
struct Found {
    lock: Option<Vec<u8>>,
    /// Readers or holders of permits, by their owner tokens, and the [`SharedHead`].
    shared: HashMap<String, String>,
    key_left: Option<Duration>,
    queue: Vec<String>,
    waiters: HashMap<String, String>,
    foreign: bool,
}

impl Found {
    fn take(answers: &mut impl Iterator<Item = Value>) -> Result<Self, Failure> {
        // `None` if the value has another type.
        let mut next = || match answers.next() {
            Some(Value::ServerError(error)) => {
                let failure = failure::answered(&error.into());
                if failure.kind == ErrorKind::ForeignValue { Ok(None) } else { Err(failure) }
            }
            Some(answer) => Ok(Some(answer)),
            None => Err(failure::unexpected_answer()),
        };

        let lock = next()?;
        let shared = next()?;
        let left = next()?;
        let queue = next()?;
        let waiters = next()?;
        let foreign = (lock.is_none() && shared.is_none()) || queue.is_none() || waiters.is_none();
        Ok(Self {
            lock: read(lock.unwrap_or(Value::Nil))?,
            shared: read::<Option<_>>(shared.unwrap_or(Value::Nil))?.unwrap_or_default(),
            key_left: u64::try_from(read::<i64>(left.unwrap_or(Value::Int(-1)))?).ok().map(Duration::from_millis),
            queue: read::<Option<_>>(queue.unwrap_or(Value::Nil))?.unwrap_or_default(),
            waiters: read::<Option<_>>(waiters.unwrap_or(Value::Nil))?.unwrap_or_default(),
            foreign,
        })
    }

    /// `None` if the value is not a lock.
    fn state(&self, name: &LockName, now_unix_ms: u64) -> Option<LockState> {
        if self.foreign {
            return None;
        }
        let mut holders = Vec::new();
        if let Some(value) = &self.lock {
            let record = LockRecord::parse(value)?;
            let left = record.left(now_unix_ms, self.key_left);
            holders.extend(left.map(|left| record.holder(Some(left), None)));
        } else if !self.shared.is_empty() {
            holders = self.shared_holders(now_unix_ms)?;
        }
        let waiters = self.queue.iter().filter_map(|owner| self.waiter(owner, now_unix_ms)).collect();
        Some(LockState { name: name.clone(), holders, waiters })
    }

    /// The readers or holders of permits, in the order of their grants. `None` if the value is not a lock.
    fn shared_holders(&self, now_unix_ms: u64) -> Option<Vec<Holder>> {
        let head = SharedHead::parse(self.shared.get(SharedHead::FIELD)?)?;
        let records = self.shared.iter().filter(|(field, _)| field.len() == OWNER_HEX);
        let records = records.filter_map(|(_, record)| LockRecord::parse(record.as_bytes()));
        let holder = |record: LockRecord<'_>| {
            let left = record.left(now_unix_ms, None)?;
            Some(record.holder(Some(left), head.limit))
        };
        let mut holders: Vec<Holder> = records.filter_map(holder).collect();
        holders.sort_by_key(|holder| (holder.since_unix_ms, holder.slots.first().copied(), holder.owner));
        Some(holders)
    }

    /// A waiter whose client still sends heartbeats.
    fn waiter(&self, owner: &str, now_unix_ms: u64) -> Option<Waiter> {
        let record = WaiterRecord::parse(self.waiters.get(owner)?)?;
        let alive_until: u64 = self.waiters.get(&format!("@{}", record.channel))?.parse().ok()?;
        (alive_until > now_unix_ms).then(|| record.waiter())
    }
}

fn server_time(answer: Option<Value>) -> Result<u64, Failure> {
    match answer {
        Some(Value::ServerError(error)) => Err(failure::answered(&error.into())),
        Some(answer) => {
            let (seconds, micros) = read::<(u64, u64)>(answer)?;
            Ok(seconds * 1000 + micros / 1000)
        }
        None => Err(Failure::misconfigured("Redis did not tell its time")),
    }
}

fn read<T: FromRedisValue>(value: Value) -> Result<T, Failure> {
    T::from_redis_value(value).map_err(|_| failure::unexpected_answer())
}
