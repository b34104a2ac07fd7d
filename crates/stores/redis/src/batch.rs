//! Claims and releases of several tasks in one pipeline. Each claim without a fence is a plain `SET NX` with its proof.
//! The claims with fences share `scripts/claim_free.lua`, and the releases share `scripts/batch.lua`.
//!
//! # Design
//!
//! **Claims without fences stay out of the scripts,** since Lua copies and hashes each record. Rejected: one script for
//! all, which costs the server a third more; one `MGET` as the proof, which saves a tenth but is not in the documented
//! ACL; a proof for only the last claim, which misses a stray reply before it (O2).
//!
//! **A `GET` of each new fence follows the script of the claims.** A proxy can pass for one master, and still send a
//! whole script to the shard of its first key. There, the other locks would always be free. Rejected: trusting `INFO`.
//!
//! **All tasks that are ready share one batch,** although client and server then take turns to wait. Rejected: two
//! batches of half the size, each written at once. With 4 to 16 tasks on loopback they are up to 40 % faster, but up to
//! 25 % slower with `appendfsync always`.

use std::sync::{
    Arc, LazyLock,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use fencepost_core::{
    batcher::{Batched, SendBatch},
    error::{Applied, ErrorKind},
    exchange::Transport,
    limits::Ttl,
    name::LockName,
    owner::Owner,
};
use redis::{Cmd, Value};

use crate::{
    connection::{
        Connection,
        request::{Delivery, SendError, text},
        set::{SetIfFree, get},
    },
    failure::{self, Failure},
    keys::Keys,
    record,
    scripts::{self, Script},
    servers::Servers,
};

const UNCLEAR: Batched<Changed> = Batched::Alone { unclear: true };

/// Sends the batches of one client.
pub(crate) struct BatchSender {
    connection: Arc<Connection>,
    keys: Keys,
    /// The server has refused a batch, as a service with several shards behind one address does. Or it has sent a
    /// script to the wrong shard.
    refused: AtomicBool,
    claims: SharedScript,
    releases: SharedScript,
}

/// What a batch does to one lock.
pub(crate) enum Change {
    /// Writes the record if the lock is free.
    Take { name: LockName, record: String, ttl: Ttl },
    /// The same with a fence. The box keeps the other changes small, since the client copies each several times.
    TakeFenced(Box<FencedClaim>),
    /// Deletes the record if it has this owner token and nobody waits.
    Release { name: LockName, owner: Owner },
}

/// What `scripts/claim_free.lua` needs for one lock.
pub(crate) struct FencedClaim {
    /// The lock and its last fence.
    pub(crate) keys: [String; 2],
    pub(crate) record: String,
    pub(crate) ttl_ms: String,
    pub(crate) tag: String,
}

/// The outcome of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Changed {
    No,
    Yes,
    /// The lock is taken, and its fence has this tick.
    AtTick(u64),
}

/// A script that serves several changes of a batch.
struct SharedScript {
    script: &'static LazyLock<Script>,
    /// Its last call has worked, so the next one names its hash.
    is_known: AtomicBool,
}

/// The tags of the two scripts in one batch.
#[derive(Clone, Copy)]
struct Tags {
    claims: u64,
    releases: u64,
}

impl Change {
    fn as_fenced(&self) -> Option<&FencedClaim> {
        if let Self::TakeFenced(claim) = self { Some(claim) } else { None }
    }

    fn as_release(&self) -> Option<(&LockName, &Owner)> {
        if let Self::Release { name, owner } = self { Some((name, owner)) } else { None }
    }
}

impl FencedClaim {
    pub(crate) fn arguments(&self) -> [&str; 4] {
        let (before, behind) = record::around_fence(&self.record);
        [before, behind, &self.ttl_ms, &self.tag]
    }

    fn proof(&self) -> Cmd {
        let [_, last_fence] = &self.keys;
        get(last_fence)
    }

    /// Whether the reply to the [`proof`](Self::proof) is the fence of this claim.
    fn is_proven(&self, tick: u64, proof: Option<&Value>) -> bool {
        let parts = proof.and_then(text).and_then(|fence| fence.split_once(' '));
        parts.is_some_and(|(found, tag)| found.parse() == Ok(tick) && tag == self.tag)
    }

    /// Reads the script's reply: one outcome for each lock, or none if the reply has another form.
    pub(crate) fn outcomes(reply: &Value) -> impl Iterator<Item = Changed> {
        let parts = text(reply).and_then(|reply| reply.split_at_checked(reply.find(['y', 'n'])?));
        let (tick, letters) = parts.and_then(|(tick, letters)| Some((tick.parse().ok()?, letters))).unwrap_or_default();
        read_letters(letters, Changed::AtTick(tick))
    }
}

impl SharedScript {
    fn new(script: &'static LazyLock<Script>) -> Self {
        Self { script, is_known: false.into() }
    }

    /// `None` if it would serve no change.
    fn call(&self, keys: &[&str], arguments: &[&str], tag: u64) -> Option<Cmd> {
        let call = if self.is_known.load(Relaxed) { Script::by_hash } else { Script::by_text };
        (!keys.is_empty()).then(|| call(self.script, keys, arguments, tag))
    }
}

impl BatchSender {
    /// `None` in a cluster, where a script has one slot. `None` with `replicas`, since releases would wait for them
    /// too.
    pub(crate) fn to(servers: &Servers, keys: &Keys) -> Option<Arc<Self>> {
        let Servers::One { connection, .. } = servers else { return None };
        let sender = Self {
            connection: connection.clone(),
            keys: keys.clone(),
            refused: false.into(),
            claims: SharedScript::new(&scripts::CLAIM_FREE),
            releases: SharedScript::new(&scripts::BATCH),
        };
        (connection.replicas() == 0).then(|| Arc::new(sender))
    }

    /// The two commands of each claim without a fence, each script that has work, and the proof of each fence.
    fn commands(&self, changes: &[Change], tags: Tags) -> Vec<Cmd> {
        let mut commands = Vec::with_capacity(2 * changes.len());
        // One buffer serves these keys, so that no request allocates its own.
        let mut buffer = String::with_capacity(128 * changes.len());
        for change in changes {
            let Change::Take { name, record, ttl } = change else { continue };
            self.keys.push_lock(&mut buffer, name);
            commands.extend(SetIfFree { key: &buffer, record, ttl: *ttl }.with_proof());
            buffer.clear();
        }
        commands.extend(self.claim_script(changes, tags.claims));
        commands.extend(self.release_script(changes, buffer, tags.releases));
        commands.extend(changes.iter().filter_map(Change::as_fenced).map(FencedClaim::proof));
        commands
    }

    fn claim_script(&self, changes: &[Change], tag: u64) -> Option<Cmd> {
        let claims = changes.iter().filter_map(Change::as_fenced);
        let keys: Vec<_> = claims.clone().flat_map(|claim| &claim.keys).map(String::as_str).collect();
        self.claims.call(&keys, &claims.flat_map(FencedClaim::arguments).collect::<Vec<_>>(), tag)
    }

    fn release_script(&self, changes: &[Change], mut buffer: String, tag: u64) -> Option<Cmd> {
        let releases = changes.iter().filter_map(Change::as_release);
        // The script's keys and then its arguments, one in each line. Keys have no control characters.
        for (name, _) in releases.clone() {
            self.keys.push_lock(&mut buffer, name);
            buffer.push('\n');
        }
        for (_, owner) in releases.clone() {
            record::push_beginning(&mut buffer, owner);
            buffer.push('\n');
        }
        let count = releases.count();
        let mut words = Vec::with_capacity(2 * count);
        words.extend(buffer.lines());
        let (keys, beginnings) = words.split_at(count);
        self.releases.call(keys, beginnings, tag)
    }

    /// Reads the replies to [`commands`](Self::commands).
    fn answers(&self, changes: &[Change], mut replies: Vec<Value>, tags: Tags) -> Vec<Batched<Changed>> {
        let fenced = changes.iter().filter_map(Change::as_fenced).count();
        let mut proofs = replies.split_off(replies.len().saturating_sub(fenced)).into_iter();
        let mut pop_result = |script, tag, serves: fn(&Change) -> bool| {
            let reply = replies.pop_if(|_| changes.iter().any(serves));
            reply.map_or(Err(UNCLEAR), |reply| self.script_result(script, reply, tag))
        };
        let releases = pop_result(&self.releases, tags.releases, |change| change.as_release().is_some());
        let claims = pop_result(&self.claims, tags.claims, |change| change.as_fenced().is_some());
        let mut released = releases.iter().filter_map(text).flat_map(|letters| read_letters(letters, Changed::Yes));
        let mut claimed = claims.iter().flat_map(FencedClaim::outcomes);
        let mut pairs = replies.chunks(2);
        let answer = |change: &Change| match (change, &claims, &releases) {
            (Change::Take { record, .. }, ..) => self.claim_result(pairs.next().unwrap_or_default(), record),
            (Change::TakeFenced(_), Err(alone), _) | (Change::Release { .. }, _, Err(alone)) => alone.clone(),
            (Change::TakeFenced(claim), ..) => self.fenced_result(claim, claimed.next(), proofs.next()),
            (Change::Release { .. }, _, Ok(Value::Int(1))) => Batched::Done(Changed::Yes),
            (Change::Release { .. }, ..) => released.next().map_or(UNCLEAR, Batched::Done),
        };

        changes.iter().map(answer).collect()
    }

    fn claim_result(&self, replies: &[Value], record: &str) -> Batched<Changed> {
        match replies {
            [Value::Okay, Value::BulkString(found)] if found == record.as_bytes() => Batched::Done(Changed::Yes),
            [Value::Nil, _] => Batched::Done(Changed::No),
            [Value::ServerError(error), _] => after_error(&failure::answered(&error.clone().into())),
            // The replies may belong to other requests (O2).
            _ => {
                self.connection.disconnect();
                UNCLEAR
            }
        }
    }

    fn fenced_result(&self, claim: &FencedClaim, outcome: Option<Changed>, proof: Option<Value>) -> Batched<Changed> {
        match outcome {
            Some(Changed::AtTick(tick)) if !claim.is_proven(tick, proof.as_ref()) => {
                // A batch of releases could now delete the record on the wrong shard, and leave the real one.
                self.refused.store(true, Relaxed);
                UNCLEAR
            }
            outcome => outcome.map_or(UNCLEAR, Batched::Done),
        }
    }

    /// The result of a script. If it has none, the error is the outcome of each of its changes.
    fn script_result(&self, script: &SharedScript, reply: Value, tag: u64) -> Result<Value, Batched<Changed>> {
        script.is_known.store(!matches!(reply, Value::ServerError(_)), Relaxed);
        match reply {
            Value::ServerError(error) if error.code() == "NOSCRIPT" => Err(Batched::LEFT_OUT),
            Value::ServerError(error) => {
                let failure = failure::answered(&error.into());
                self.refused.fetch_or(failure.kind != ErrorKind::Unavailable, Relaxed);
                Err(after_error(&failure))
            }
            reply => self.connection.verify(reply, tag).map_err(|_| UNCLEAR),
        }
    }
}

impl SendBatch for BatchSender {
    type Request = Change;
    type Answer = Changed;
    type Failure = Failure;

    /// The connection pipelines their requests anyway, and the server can then work while the client does. On two
    /// threads, 4 to 8 tasks are a fifth faster without batches, and from about 12 on they are not.
    const FEW_TASKS: usize = 12;

    async fn send_batch(&self, changes: Vec<Change>) -> Result<Vec<Batched<Changed>>, Failure> {
        // Only a master gets batches, since a proxy may send a script to the shard of its first key.
        if self.refused.load(Relaxed) || !self.connection.had_a_master() {
            return Ok(vec![Batched::LEFT_OUT; changes.len()]);
        }
        let tags = Tags { claims: self.connection.next_tag(), releases: self.connection.next_tag() };
        match self.connection.send_all(self.commands(&changes, tags), Delivery::Once).await {
            Ok((replies, _)) => Ok(self.answers(&changes, replies, tags)),
            Err(SendError::Failed(error)) if !error.is_timeout() => {
                Ok(vec![after_error(&failure::answered(&error)); changes.len()])
            }
            Err(error) => Err(self.connection.explain(error).await),
        }
    }
}

/// Reads a script's letters. `success` stands for each 'y'.
fn read_letters(letters: &str, success: Changed) -> impl Iterator<Item = Changed> {
    letters.bytes().map(move |letter| if letter == b'y' { success } else { Changed::No })
}

/// The task repeats its request alone, and so gets the error itself if that lasts.
fn after_error(failure: &Failure) -> Batched<Changed> {
    Batched::Alone { unclear: failure.applied != Applied::No }
}
