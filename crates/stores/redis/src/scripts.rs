//! The scripts, each a file of its own. The client sends their hash (`EVALSHA`). A server that does not know it, after
//! a restart, a failover or `SCRIPT FLUSH`, gets the text.
//!
//! # Design
//!
//! **Each reply repeats a tag that only its request has (O2).** The protocol matches replies by their order alone,
//! which a proxy can break. Every renewal is a script, and so is every grant but that of `connection/set.rs`.
//!
//! **The three scripts of a turn at a busy lock begin with a short cut:** `join.lua`, `hand_over.lua` and
//! `confirm.lua`. Lua makes a script's functions again in each call, so the short cuts come before most of them. A test
//! compares what they store with what the general text stores. Rejected: short cuts that call those functions, which
//! cost a quarter more.
//!
//! **In a cluster, a script that can hand a lock over waits until its slot has moved** (`moving_slot.lua`). Rejected:
//! scripts that never touch a key which they have deleted, since a writer's string cannot become the readers' hash
//! without that. The other scripts delete a key only as their last access to it.

use std::sync::LazyLock;

use redis::{Cmd, Value};

/// The wrapper around each script. It takes the tag from the end of the arguments, and replies with the tag and the
/// result. The tag alone stands for the result 1, as after a release: an array costs the server an eighth more there.
const TAGGED: [&str; 2] = [
    "local request_tag = table.remove(ARGV) local result = (function() ",
    "\nend)() if result == 1 then return request_tag end \
     if type(result) == 'table' and result.err then return result end return {request_tag, result or false}",
];

/// A script and the hash that the server knows it by.
#[derive(Debug)]
pub(crate) struct Script {
    text: String,
    hash: String,
    /// The variant for a cluster, if the script must not run while its slot moves.
    guarded: Option<Box<Script>>,
}

impl Script {
    /// `before` runs outside the wrapper, and must return the tag itself.
    fn new(before: &str, body: &str) -> Self {
        let after = |first: &str| {
            let text = [before, &TAGGED.join(&[first, body].concat())].concat();
            Self { hash: sha1_smol::Sha1::from(&text).hexdigest(), text, guarded: None }
        };
        if !body.contains("moving_slot") {
            return after("");
        }
        let guarded = after(include_str!("scripts/moving_slot.lua"));
        Self { guarded: Some(Box::new(guarded)), ..after("local moving_slot = nil\n") }
    }

    /// The script as a node of a cluster must run it.
    pub(crate) fn for_cluster(&self) -> &Self {
        self.guarded.as_deref().unwrap_or(self)
    }

    /// The call by hash. In a pipeline, the other commands still run if this one gets `NOSCRIPT`.
    pub(crate) fn by_hash(&self, keys: &[impl AsRef<str>], arguments: &[impl AsRef<[u8]>], tag: u64) -> Cmd {
        call("EVALSHA", &self.hash, keys, arguments, tag)
    }

    /// The call with the text, which also makes the server know the hash.
    pub(crate) fn by_text(&self, keys: &[impl AsRef<str>], arguments: &[impl AsRef<[u8]>], tag: u64) -> Cmd {
        call("EVAL", &self.text, keys, arguments, tag)
    }
}

/// The result in the reply of a script. `None` if the reply lacks this tag.
pub(crate) fn untag(reply: Value, tag: u64) -> Option<Value> {
    let [echo, result] = match reply {
        Value::Array(parts) => parts.try_into().ok()?,
        echo => [echo, Value::Int(1)],
    };
    matches!(echo, Value::BulkString(echo) if echo == tag.to_be_bytes()).then_some(result)
}

fn call(command: &str, script: &str, keys: &[impl AsRef<str>], arguments: &[impl AsRef<[u8]>], tag: u64) -> Cmd {
    let lengths = keys.iter().map(|key| key.as_ref().len());
    let lengths = lengths.chain(arguments.iter().map(|argument| argument.as_ref().len()));
    let mut call = Cmd::with_capacity(4 + keys.len() + arguments.len(), 24 + script.len() + lengths.sum::<usize>());
    call.arg(command).arg(script).arg(keys.len());
    for key in keys {
        call.arg(key.as_ref());
    }
    for argument in arguments {
        call.arg(argument.as_ref());
    }
    call.arg(&tag.to_be_bytes()[..]);
    call
}

macro_rules! scripts {
    ($($(#[$doc:meta])* $name:ident = $(before $before:literal,)? $($part:literal)+;)+) => {
        $($(#[$doc])* pub(crate) static $name: LazyLock<Script> = LazyLock::new(|| {
            let before = concat!($(include_str!(concat!("scripts/", $before, ".lua")))?);
            Script::new(before, concat!($(include_str!(concat!("scripts/", $part, ".lua"))),+))
        });)+
    };
}

// Each script is the concatenation of these files.
scripts! {
    CLAIM = "record" "join" "fence" "leases" "queue" "holders" "claim";
    CLAIM_FREE = "claim_free";
    CLAIM_SEVERAL = "record" "leases" "queue" "holders" "claim_several";
    BATCH = "batch";
    RENEW = "record" "confirm" "leases" "renew";
    RELEASE = before "release_unqueued", "record" "hand_over" "leases" "queue" "holders" "release";
    HEARTBEAT = "record" "leases" "queue" "holders" "heartbeat";
    FORCE = "record" "fence" "leases" "queue" "holders" "force";
    DOWNGRADE = "record" "leases" "queue" "holders" "downgrade";
    RESIZE = "record" "leases" "queue" "holders" "resize";
    WATCH_CELL = "cell" "watch_cell";
    CHANGE_CELL = "cell" "change_cell";
    PROBE_TYPES = "probe_types";

    QUORUM_CLAIM = "record" "fence" "leases" "queue" "holders" "quorum_vote" "quorum_claim";
    QUORUM_CONFIRM = "record" "fence" "leases" "queue" "holders" "quorum_confirm";
    QUORUM_NOTE_FENCE = "record" "fence" "quorum_note_fence";
    QUORUM_RENEW = "record" "leases" "quorum_renew";
    QUORUM_RESTORE = "record" "leases" "queue" "holders" "quorum_vote" "quorum_restore";
    QUORUM_RETRACT = "record" "leases" "queue" "holders" "quorum_retract" "release";
}

#[cfg(test)]
mod tests;
