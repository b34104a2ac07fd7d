//! A key that is built beside another one and replaces it in one step, but only if it is complete.
//!
//! The server can lose a part of a build in two ways, and neither makes a write fail. Each has its own detector, because
//! the other one cannot see it:
//!
//! | the loss | its cause | the detector |
//! |---|---|---|
//! | the key goes back to an older state | a crash or a failover, which a pool hides from the writer | [`Receipts`] |
//! | the key vanishes, and the next write starts a new one | an expiry or an eviction, which can spare the receipts | [`Presence`] |

use std::{
    collections::BTreeSet,
    sync::{LazyLock, Mutex, MutexGuard, Once, PoisonError},
    time::Duration,
};

use fencepost_core::owner::Owner;
use redis::{Pipeline, RedisError, RedisResult, ServerErrorKind, Value, aio::ConnectionLike};

use crate::{keys::beside, script::Script};

static SWAP: LazyLock<Script> = LazyLock::new(|| Script::new(include_str!("../../scripts/swap.lua")));
/// Two of the replies of swap.lua.
const NOT_SWAPPED: u8 = 0;
const SWAPPED_UNCHECKED: u8 = 2;

/// How long a [`Shadow`] is kept after its last write, so that an abandoned one cleans itself up.
pub const SHADOW_LASTS: Duration = Duration::from_secs(3600);

/// Builds new content for a Redis key on the side, and then swaps it in with one atomic step.
///
/// Use it to rebuild a large hash, set or list, such as a price list, without locking out its readers. They see either
/// the old content or the new, and never a half-built or missing key.
///
/// The shadow key is in the same cluster slot as the real one. If its writer dies, it expires [`SHADOW_LASTS`] after
/// the last write, and if two writers build at the same time, the last one to publish wins.
///
/// # Examples
///
/// ```no_run
/// # async fn example(mut redis: redis::aio::MultiplexedConnection) -> redis::RedisResult<()> {
/// use fencepost::patterns::atomic::redis::Shadow;
///
/// let shadow = Shadow::of("prices")?;
/// for (item, cents) in [("apples", 120), ("pears", 150)] {
///     shadow.write(&mut redis, |pipeline, key| { pipeline.hset(key, item, cents); }).await?;
/// }
/// if !shadow.publish(&mut redis).await? {
///     eprintln!("the new prices were incomplete, so the old ones stay");
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Permissions
///
/// A shadow uses `SETBIT` and `BITCOUNT` to detect writes that were lost in a crash or a failover. If an ACL denies
/// those commands, it logs a warning and works without that check. In that case, build it on a single connection that
/// does not reconnect, so that you notice the failure yourself.
#[derive(Debug)]
pub struct Shadow {
    /// The key that it replaces.
    of: String,
    key: String,
    build: Mutex<Build>,
}

/// What is known about the writes since the last `publish`.
#[derive(Clone, Debug, Default)]
struct Build {
    /// Names the key of the receipts, so that those of an earlier build never count.
    number: u64,
    receipts: Receipts,
    presence: Presence,
}

/// Detects a key that has gone back to an older state.
///
/// Each write sets a bit of its own in a second key, in the same transaction. Those bits go back with the shadow, so
/// swap.lua finds fewer than were sent. Rejected: a counter, in which a write whose reply was lost would make up for a
/// write that the server has lost.
#[derive(Clone, Debug, Default)]
struct Receipts {
    /// How many writes were sent, which is also the number of the latest one's bit.
    sent: u64,
    /// The writes that are under way, have failed or were dropped. The caller cannot rely on them, so their bits may be
    /// missing.
    unacknowledged: BTreeSet<u64>,
    /// Whether the server has denied a receipt, which turns this detector off.
    are_denied: bool,
}

/// Detects a key that has vanished during the build, by watching whether it exists before and after each write.
///
/// A write may empty the key itself, as `HDEL` of the last field does, so a missing key alone proves nothing.
#[derive(Clone, Debug, Default)]
struct Presence {
    /// Whether the key existed after the latest write that was answered. The next write then expects to find it.
    is_expected: bool,
    /// Whether a write has not found the key that it expected.
    was_missed: bool,
    /// How many writes have created the key, minus those that have emptied it. Concurrent writes all begin before any
    /// of them expects the key, so only this sum shows that two have created it, in whichever order they were answered.
    creations: i64,
}

impl Shadow {
    /// Starts a new, empty shadow for `key`.
    ///
    /// # Errors
    /// Fails if the braces in `key` make it impossible to name another key in the same slot, or if the system cannot
    /// supply random numbers.
    pub fn of(key: &str) -> RedisResult<Self> {
        let random = Owner::random().map_err(|error| {
            RedisError::from((redis::ErrorKind::Client, "no name for the shadow", error.to_string()))
        })?;
        let of = key.to_owned();
        let key = beside(key, &format!("shadow:{random}"))?;
        Ok(Self { of, key, build: Mutex::default() })
    }

    /// Returns the name of the shadow's own key, so that you can read what you have built so far.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Writes to the shadow. `fill` gets a pipeline and the shadow's key, and adds your commands for that key.
    ///
    /// The commands run as one transaction, and the shadow is then kept for another [`SHADOW_LASTS`].
    ///
    /// # Cancel safety
    /// If you drop the future, the commands may or may not have run.
    pub async fn write<C: ConnectionLike>(
        &self,
        connection: &mut C,
        fill: impl FnOnce(&mut Pipeline, &str),
    ) -> RedisResult<()> {
        // This check is a request of its own. If the reply to the pipeline is lost, a repeat would find the key that the
        // pipeline has created again, and miss the expiry.
        let expects_key = self.lock_build().presence.is_expected;
        if expects_key && !self.prolong(connection).await? {
            self.lock_build().presence.was_missed = true;
        }

        let mut pipeline = redis::pipe();
        pipeline.atomic().cmd("EXISTS").arg(&self.key);
        fill(&mut pipeline, &self.key);
        pipeline.cmd("EXPIRE").arg(&self.key).arg(SHADOW_LASTS.as_secs());
        let replies = self.send_with_receipt(connection, &pipeline).await?;

        let existed = replies.first() == Some(&Value::Int(1));
        let exists = replies.last() == Some(&Value::Int(1));
        let presence = &mut self.lock_build().presence;
        presence.was_missed |= expects_key && !existed;
        presence.creations += i64::from(exists) - i64::from(existed);
        presence.is_expected = exists;
        Ok(())
    }

    /// Replaces the real key with the shadow, which then no longer expires. A later write starts a new shadow.
    ///
    /// Returns `false` and **keeps the old content** unless the shadow is complete. That happens if it is empty, if the
    /// server has lost a write, or if you paused for longer than [`SHADOW_LASTS`] after a write. So if your source
    /// really is empty, delete the key yourself.
    ///
    /// # Cancel safety
    /// If you drop the future, the key may or may not have been replaced. If it was, a second call returns `false`.
    pub async fn publish<C: ConnectionLike>(&self, connection: &mut C) -> RedisResult<bool> {
        let Build { number, receipts, presence } = self.lock_build().clone();
        let receipts_key = self.receipts_key();
        let reply = if presence.has_vanished() {
            redis::cmd("DEL").arg(&self.key).arg(&receipts_key).exec_async(connection).await?;
            NOT_SWAPPED
        } else {
            let keys: [&str; 3] = [&self.key, &self.of, &receipts_key];
            SWAP.on(&keys).arg(receipts.to_check()).arg(&receipts.unacknowledged).invoke(connection).await?
        };

        if receipts.are_denied || reply == SWAPPED_UNCHECKED {
            warn_of_no_receipts();
        }
        *self.lock_build() = Build { number: number + 1, ..Build::default() };
        Ok(reply != NOT_SWAPPED)
    }

    /// Deletes the shadow without publishing it.
    ///
    /// # Cancel safety
    /// If you drop the future and the shadow was not deleted, it expires by itself.
    pub async fn discard<C: ConnectionLike>(self, connection: &mut C) -> RedisResult<()> {
        redis::cmd("DEL").arg(&self.key).arg(self.receipts_key()).query_async(connection).await
    }

    /// Keeps the shadow for another [`SHADOW_LASTS`], and returns whether it exists.
    async fn prolong<C: ConnectionLike>(&self, connection: &mut C) -> RedisResult<bool> {
        redis::cmd("EXPIRE").arg(&self.key).arg(SHADOW_LASTS.as_secs()).query_async(connection).await
    }

    /// Sends the transaction of a write, and adds its receipt if the server allows that.
    async fn send_with_receipt<C: ConnectionLike>(
        &self,
        connection: &mut C,
        write: &Pipeline,
    ) -> RedisResult<Vec<Value>> {
        if self.lock_build().receipts.are_denied {
            return write.query_async(connection).await;
        }

        let number = self.lock_build().receipts.begin_write();
        let receipts_key = self.receipts_key();
        let mut both = write.clone();
        both.cmd("SETBIT").arg(&receipts_key).arg(number).arg(1).ignore();
        both.cmd("EXPIRE").arg(&receipts_key).arg(SHADOW_LASTS.as_secs()).ignore();

        let replies = match both.query_async(connection).await {
            Err(error) if is_denied(&error) => {
                let replies = write.query_async(connection).await?;
                self.lock_build().receipts.are_denied = true;
                replies
            }
            replies => replies?,
        };
        self.lock_build().receipts.unacknowledged.remove(&number);
        Ok(replies)
    }

    /// The name begins with the shadow's key, so the same pattern of an ACL covers it.
    fn receipts_key(&self) -> String {
        format!("{}:receipts:{}", self.key, self.lock_build().number)
    }

    fn lock_build(&self) -> MutexGuard<'_, Build> {
        self.build.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Receipts {
    /// Returns the number of the write.
    fn begin_write(&mut self) -> u64 {
        self.sent += 1;
        self.unacknowledged.insert(self.sent);
        self.sent
    }

    /// How many bits swap.lua must find. With 0, it skips the check.
    fn to_check(&self) -> u64 {
        if self.are_denied { 0 } else { self.sent }
    }
}

impl Presence {
    fn has_vanished(&self) -> bool {
        self.was_missed || self.creations > 1
    }
}

/// Whether the server has run nothing of a transaction, because it forbids or does not know a command.
fn is_denied(error: &RedisError) -> bool {
    let causes = error.clone().into_server_errors().unwrap_or_default();
    error.kind() == redis::ErrorKind::Server(ServerErrorKind::ExecAbort)
        && causes.iter().any(|(_, cause)| matches!(cause.code(), "NOPERM" | "ERR"))
}

fn warn_of_no_receipts() {
    static WARNING: Once = Once::new();
    WARNING.call_once(|| {
        tracing::warn!(
            "Redis denies the commands with which `Shadow` checks a build, so it can publish a part of one after a \
             crash or a failover; add `+setbit +bitcount` to the user's ACL"
        );
    });
}
