//! The scripts, each a file of its own. The client sends their hash (`EVALSHA`). A server that does not know it, after a
//! restart, a failover or `SCRIPT FLUSH`, gets the text.

use std::sync::LazyLock;

use redis::Cmd;

/// A script and the hash that the server knows it by.
#[derive(Debug)]
pub(crate) struct Script {
    text: &'static str,
    hash: String,
}

impl Script {
    fn new(text: &'static str) -> Self {
        Self { text, hash: sha1_smol::Sha1::from(text).hexdigest() }
    }

    /// The call by hash. Never put it into a pipeline with others: the client could not repair an answer of `NOSCRIPT`.
    pub(crate) fn by_hash(&self, keys: &[String], arguments: &[impl AsRef<[u8]>]) -> Cmd {
        call("EVALSHA", &self.hash, keys, arguments)
    }

    /// The call with the text, which also makes the server know the hash.
    pub(crate) fn by_text(&self, keys: &[String], arguments: &[impl AsRef<[u8]>]) -> Cmd {
        call("EVAL", self.text, keys, arguments)
    }
}

fn call(command: &str, script: &str, keys: &[String], arguments: &[impl AsRef<[u8]>]) -> Cmd {
    let lengths = keys.iter().map(String::len).chain(arguments.iter().map(|argument| argument.as_ref().len()));
    let mut call = Cmd::with_capacity(3 + keys.len() + arguments.len(), 16 + script.len() + lengths.sum::<usize>());
    call.arg(command).arg(script).arg(keys.len()).arg(keys);
    for argument in arguments {
        call.arg(argument.as_ref());
    }
    call
}

macro_rules! scripts {
    ($($(#[$doc:meta])* $name:ident = $($part:literal)+;)+) => {
        $($(#[$doc])* pub(crate) static $name: LazyLock<Script> = LazyLock::new(|| {
            Script::new(concat!($(include_str!(concat!("scripts/", $part, ".lua"))),+))
        });)+
    };
}

// Each is the text of these files, one behind the other.
scripts! {
    CLAIM = "fence" "record" "queue" "holders" "claim";
    /// The same for clients with fences.
    CLAIM_FENCED = "fence" "claim_free" "record" "queue" "holders" "claim";
    CLAIM_SEVERAL = "record" "queue" "holders" "claim_several";
    BATCH = "batch";
    RENEW = "record" "renew";
    RELEASE = "release_unqueued" "record" "queue" "holders" "release";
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
