//! Compare and set on string keys.

use std::{future::Future, sync::LazyLock};

use redis::{
    Client, RedisResult, ToRedisArgs,
    aio::{ConnectionLike, MultiplexedConnection},
};

use super::{
    super::{Outcome, Refusal},
    slots,
};
use crate::{
    script::Script,
    update::{CompareAndSet, Edit, Found, Set, Shown, Update},
};

static COMPARE_AND_SET: LazyLock<Script> =
    LazyLock::new(|| Script::new(include_str!("../../scripts/compare_and_set.lua")));

/// The values of several keys, in the order of the keys, with `None` for a missing one.
pub type Values = Vec<Option<Vec<u8>>>;

/// A compare-and-set for Redis strings that compares the old value in a Lua script.
///
/// This is the one to start with, because it works on any connection, even a shared one. Each attempt sends both the
/// old and the new value, so for long values, consider [`Watching`].
///
/// A value that was changed and then changed back counts as unchanged. Keys keep their expiry, which needs Redis 6.0 or
/// later for `SET … KEEPTTL`.
///
/// # Examples
///
/// ```no_run
/// # async fn example(mut redis: redis::aio::MultiplexedConnection) -> Result<(), Box<dyn std::error::Error>> {
/// use fencepost::patterns::{atomic::redis::Scripted, update::{CompareAndSet, Edit}};
///
/// let mut motto = Scripted::on(&mut redis).key("motto");
/// let updated = motto.update(|old| match old {
///     Some(text) => Edit::Write(text.to_ascii_uppercase()),
///     None => Edit::Leave,
/// });
/// updated.await?.into_result()?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Scripted<'a, C> {
    connection: &'a mut C,
    in_a_cluster: bool,
}

/// A compare-and-set for Redis strings that uses `WATCH`, `MULTI` and `EXEC`.
///
/// Choose it over [`Scripted`] for values that are too long to send twice. It is used in the same way and also needs
/// Redis 6.0 or later, but it must have a connection to itself, because Redis tracks watched keys per connection.
///
/// Any write to a key counts as a change, even of the same value, unless you have read other keys in between.
#[derive(Debug)]
pub struct Watching {
    connection: MultiplexedConnection,
    /// Replaces a broken connection. `None` if the caller has supplied the connection.
    client: Option<Client>,
    in_a_cluster: bool,
    /// The keys that the connection watches, and their values at that time. Each read and each write ends that watch.
    watched: Option<(Vec<String>, Values)>,
}

/// A single Redis key that implements [`CompareAndSet`]. Created by [`Scripted::key`] and [`Watching::key`].
#[derive(Debug)]
pub struct Key<W> {
    method: W,
    key: [String; 1],
}

impl<'a, C: ConnectionLike + Send> Scripted<'a, C> {
    /// Works on the keys of this connection's server.
    pub fn on(connection: &'a mut C) -> Self {
        Self { connection, in_a_cluster: false }
    }

    /// Makes calls refuse keys from different cluster slots before they send anything.
    ///
    /// The connection must lead to the master that owns the slot.
    pub fn in_a_cluster(mut self) -> Self {
        self.in_a_cluster = true;
        self
    }

    /// Selects one key, for use with [`CompareAndSet::update`].
    pub fn key(self, key: &str) -> Key<Self> {
        Key { method: self, key: [key.to_owned()] }
    }

    /// Like [`CompareAndSet::update`], but changes several keys together, either all or none.
    ///
    /// To remove one key, return `None` in its place, and to remove them all, return [`Edit::Remove`]. The call is
    /// refused if you name a key twice.
    ///
    /// # Errors
    /// Fails if the connection or the server does.
    ///
    /// # Cancel safety
    /// If you drop the future or the connection fails, the values may or may not have been written. Read them to find
    /// out.
    ///
    /// # Panics
    /// Panics if `edit` does not return exactly one value per key.
    pub async fn update(
        &mut self,
        keys: &[&str],
        edit: impl FnMut(Values) -> Edit<Values> + Send,
    ) -> RedisResult<Update<Values>> {
        update_keys(self, keys, edit).await
    }
}

impl Watching {
    /// Opens a dedicated connection, and reconnects whenever a read finds it broken.
    ///
    /// A write is never repeated. If the connection breaks during one, that update fails and the next one reconnects.
    ///
    /// # Errors
    /// Fails if the server cannot be reached.
    ///
    /// # Cancel safety
    /// This call is cancel safe.
    pub async fn open(client: &Client) -> RedisResult<Self> {
        let connection = client.get_multiplexed_async_connection().await?;
        Ok(Self { client: Some(client.clone()), ..Self::over_unshared_connection(connection) })
    }

    /// Uses a connection that you supply, and never reconnects.
    ///
    /// **Nothing else may use that connection or a clone of it**, because its `EXEC` or `UNWATCH` would end the watch
    /// and updates would be lost. If you have to share a connection, use [`Scripted`].
    pub fn over_unshared_connection(connection: MultiplexedConnection) -> Self {
        Self { connection, client: None, in_a_cluster: false, watched: None }
    }

    /// Makes calls refuse keys from different cluster slots, like [`Scripted::in_a_cluster`].
    pub fn in_a_cluster(mut self) -> Self {
        self.in_a_cluster = true;
        self
    }

    /// Selects one key, for use with [`CompareAndSet::update`].
    pub fn key(&mut self, key: &str) -> Key<&mut Self> {
        Key { method: self, key: [key.to_owned()] }
    }

    /// Changes several keys together, like [`Scripted::update`].
    ///
    /// # Errors
    /// The same as for [`Scripted::update`].
    ///
    /// # Cancel safety
    /// The same as for [`Scripted::update`].
    ///
    /// # Panics
    /// Panics if `edit` does not return exactly one value per key.
    pub async fn update(
        mut self: &mut Self,
        keys: &[&str],
        edit: impl FnMut(Values) -> Edit<Values> + Send,
    ) -> RedisResult<Update<Values>> {
        update_keys(&mut self, keys, edit).await
    }
}

/// How keys are read and conditionally written. Only for the types in this file.
#[doc(hidden)]
pub trait Ways: Send {
    /// The connection that carries the commands.
    type Connection: ConnectionLike + Send;
    /// Its connection, and whether keys of different slots are refused.
    fn connection(&mut self) -> (&mut Self::Connection, bool);
    /// Reads the values of the keys.
    fn get(&mut self, keys: &[String]) -> impl Future<Output = RedisResult<Values>> + Send;
    /// Discards the last read, so that the next write compares the values again.
    fn forget(&mut self) {}
    /// Writes `new` if the keys still have `old`, and returns whether it did.
    fn put(&mut self, keys: &[String], old: &Values, new: &Values) -> impl Future<Output = RedisResult<bool>> + Send;
}

impl<C: ConnectionLike + Send> Ways for Scripted<'_, C> {
    type Connection = C;

    fn connection(&mut self) -> (&mut C, bool) {
        (self.connection, self.in_a_cluster)
    }

    async fn get(&mut self, keys: &[String]) -> RedisResult<Values> {
        redis::cmd("MGET").arg(keys).query_async(self.connection).await
    }

    async fn put(&mut self, keys: &[String], old: &Values, new: &Values) -> RedisResult<bool> {
        let values = old.iter().zip(new);
        let call = values.fold(COMPARE_AND_SET.on(keys), |call, (old, new)| call.arg(encode(old)).arg(encode(new)));
        call.invoke(self.connection).await
    }
}

/// Encodes a value for the script, so that an empty value differs from a missing key.
fn encode(value: &Option<Vec<u8>>) -> impl ToRedisArgs + use<> {
    match value {
        Some(value) => [b"+", value.as_slice()].concat(),
        None => b"-".to_vec(),
    }
}

impl Ways for &mut Watching {
    type Connection = MultiplexedConnection;

    fn connection(&mut self) -> (&mut MultiplexedConnection, bool) {
        (&mut self.connection, self.in_a_cluster)
    }

    async fn get(&mut self, keys: &[String]) -> RedisResult<Values> {
        // An update that wrote nothing has left its watch, which would cause a needless conflict.
        self.watched = None;
        let mut watch = redis::pipe();
        watch.cmd("UNWATCH").ignore().cmd("WATCH").arg(keys).ignore().cmd("MGET").arg(keys);

        let (values,): (Values,) = match (watch.query_async(&mut self.connection).await, &self.client) {
            // A connection that a firewall has dropped only times out.
            (Err(error), Some(client)) if error.is_unrecoverable_error() || error.is_timeout() => {
                self.connection = client.get_multiplexed_async_connection().await?;
                watch.query_async(&mut self.connection).await?
            }
            (reply, _) => reply?,
        };
        self.watched = Some((keys.to_vec(), values.clone()));
        Ok(values)
    }

    fn forget(&mut self) {
        self.watched = None;
    }

    async fn put(&mut self, keys: &[String], old: &Values, new: &Values) -> RedisResult<bool> {
        let is_watched = self.watched.as_ref().is_some_and(|(watched, seen)| watched == keys && seen == old);
        if !is_watched && read_strings(self, keys).await?.as_ref() != Ok(old) {
            return Ok(false);
        }
        self.watched = None;
        let mut write = redis::pipe();
        write.atomic();
        for ((key, _), new) in keys.iter().zip(old).zip(new).filter(|((_, old), new)| old != new) {
            match new {
                Some(new) => write.cmd("SET").arg(key).arg(new).arg("KEEPTTL").ignore(),
                None => write.cmd("DEL").arg(key).ignore(),
            };
        }
        // Keeps the transaction from being empty, so that `EXEC` still reports a change of the keys.
        write.cmd("ECHO").arg("done");
        Ok(write.query_async::<Option<Vec<String>>>(&mut self.connection).await?.is_some())
    }
}

async fn update_keys<W: Ways>(
    method: &mut W,
    keys: &[&str],
    mut edit: impl FnMut(Values) -> Edit<Values> + Send,
) -> RedisResult<Update<Values>> {
    // Of two values for one key, only the last one would stay.
    if keys.iter().collect::<std::collections::HashSet<_>>().len() < keys.len() {
        return Ok(Update::Refused(Refusal::SameAccount));
    }
    let keys: Vec<_> = keys.iter().map(|key| (*key).to_owned()).collect();
    let count = keys.len();
    let edited = |old: Option<Values>| {
        let edit = edit(old.unwrap_or_else(|| vec![None; count]));
        assert!(!matches!(&edit, Edit::Write(new) if new.len() != count), "one value for each key");
        edit
    };
    KeySet { method, keys }.update(edited).await
}

/// Reads the keys. Refuses keys of different slots, and types other than strings.
async fn read_strings<W: Ways>(method: &mut W, keys: &[String]) -> RedisResult<Outcome<Values>> {
    let (_, in_a_cluster) = method.connection();
    if let Some(refusal) = in_a_cluster.then(|| slots::together(keys)).and_then(Result::err) {
        return Ok(Err(refusal));
    }
    let values = method.get(keys).await?;
    // MGET returns nil both for a missing key and for another type, which SET would overwrite:
    // <https://redis.io/docs/latest/commands/mget/>
    for (key, _) in keys.iter().zip(&values).filter(|(_, value)| value.is_none()) {
        let (connection, _) = method.connection();
        let holds: String = redis::cmd("TYPE").arg(key).query_async(connection).await?;
        if !["none", "string"].contains(&holds.as_str()) {
            method.forget();
            return Ok(Err(Refusal::WrongType { what: key.clone(), holds }));
        }
    }
    Ok(Ok(values))
}

/// Several keys as one value, which always exists.
struct KeySet<'a, W> {
    method: &'a mut W,
    keys: Vec<String>,
}

impl<W: Ways> CompareAndSet for KeySet<'_, W> {
    type Value = Values;
    type Seen = Values;
    type Error = redis::RedisError;

    async fn read(&mut self) -> RedisResult<Shown<Values, Values>> {
        let values = read_strings(self.method, &self.keys).await?;
        Ok(values.map(|seen| Found { value: Some(seen.clone()), seen }))
    }

    async fn set(&mut self, seen: Values, new: Option<&Values>) -> RedisResult<Set<Values, Values>> {
        let none = vec![None; self.keys.len()];
        let done = self.method.put(&self.keys, &seen, new.unwrap_or(&none)).await?;
        Ok(if done { Set::Done } else { Set::Conflict(None) })
    }
}

impl<W: Ways> CompareAndSet for Key<W> {
    type Value = Vec<u8>;
    type Seen = Values;
    type Error = redis::RedisError;

    async fn read(&mut self) -> RedisResult<Shown<Vec<u8>, Values>> {
        let values = read_strings(&mut self.method, &self.key).await?;
        Ok(values.map(|seen| Found { value: seen.first().cloned().flatten(), seen }))
    }

    async fn set(&mut self, seen: Values, new: Option<&Vec<u8>>) -> RedisResult<Set<Vec<u8>, Values>> {
        let done = self.method.put(&self.key, &seen, &vec![new.cloned()]).await?;
        Ok(if done { Set::Done } else { Set::Conflict(None) })
    }
}
