//! The scripts, each a file of its own. The client sends their hash (`EVALSHA`). A server that does not know it, after
//! a restart, a failover or `SCRIPT FLUSH`, gets the text.
//!
//! # Design
//!
//! **Each reply repeats a tag that only its request has (O2).** The protocol matches replies by their order alone,
//! which a proxy can break. Every renewal is a script, and so is every grant but that of `connection/set.rs`.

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
}

impl Script {
    /// `before` runs outside the wrapper, and must return the tag itself.
    fn new(before: &str, body: &str) -> Self {
        let text = [before, &TAGGED.join(body)].concat();
        Self { hash: sha1_smol::Sha1::from(&text).hexdigest(), text }
    }

    /// The call by hash. Never put it into a pipeline with others: the client could not repair an answer of `NOSCRIPT`.
    pub(crate) fn by_hash(&self, keys: &[String], arguments: &[impl AsRef<[u8]>], tag: u64) -> Cmd {
        call("EVALSHA", &self.hash, keys, arguments, tag)
    }

    /// The call with the text, which also makes the server know the hash.
    pub(crate) fn by_text(&self, keys: &[String], arguments: &[impl AsRef<[u8]>], tag: u64) -> Cmd {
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

fn call(command: &str, script: &str, keys: &[String], arguments: &[impl AsRef<[u8]>], tag: u64) -> Cmd {
    let lengths = keys.iter().map(String::len).chain(arguments.iter().map(|argument| argument.as_ref().len()));
    let mut call = Cmd::with_capacity(4 + keys.len() + arguments.len(), 24 + script.len() + lengths.sum::<usize>());
    call.arg(command).arg(script).arg(keys.len()).arg(keys);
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
    CLAIM = "fence" "record" "queue" "join" "holders" "claim";
    /// `CLAIM` after a `SET NX` with a fence.
    CLAIM_FREE = "fence" "claim_free" "record" "queue" "join" "holders" "claim";
    CLAIM_SEVERAL = "record" "queue" "holders" "claim_several";
    BATCH = "batch";
    RENEW = "record" "renew";
    RELEASE = before "release_unqueued", "record" "queue" "holders" "release";
    HEARTBEAT = "record" "queue" "holders" "heartbeat";
    FORCE = "fence" "record" "queue" "holders" "force";
    DOWNGRADE = "record" "queue" "holders" "downgrade";
    RESIZE = "record" "queue" "holders" "resize";
    WATCH_CELL = "cell" "watch_cell";
    CHANGE_CELL = "cell" "change_cell";

    QUORUM_CLAIM = "fence" "record" "queue" "holders" "quorum_vote" "quorum_claim";
    QUORUM_CONFIRM = "fence" "record" "queue" "holders" "quorum_confirm";
    QUORUM_NOTE_FENCE = "fence" "record" "quorum_note_fence";
    QUORUM_RENEW = "record" "quorum_renew";
    QUORUM_RESTORE = "record" "queue" "holders" "quorum_vote" "quorum_restore";
    QUORUM_RETRACT = "record" "queue" "holders" "quorum_retract" "release";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn o2_only_the_tag_of_the_request_makes_a_reply_count() {
        let tag = |tag: u64| Value::BulkString(tag.to_be_bytes().into());
        assert_eq!(untag(tag(7), 7), Some(Value::Int(1)));
        assert_eq!(untag(Value::Array(vec![tag(7), Value::Int(0)]), 7), Some(Value::Int(0)));
        for stray in [tag(8), Value::Int(1), Value::Okay, Value::Nil, Value::Array(vec![tag(8), Value::Int(1)])] {
            assert_eq!(untag(stray, 7), None);
        }
    }
}
