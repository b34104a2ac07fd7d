//! What the ACL allows. The client sends each command that locks need in a form that changes nothing: for a key that never
//! exists, or with an argument that the server refuses after it has checked the rights.

use fencepost_core::diagnosis::{Finding, Severity};
use redis::{Value, cmd, pipe};

use crate::{
    connection::Connection,
    failure::{Cause, NO_RIGHT_TO_DATABASE, refused},
    keys::Keys,
};

/// The commands, with `K` for the key.
const HARMLESS: [&[&str]; 22] = [
    &["GET", "K"],
    &["SET", "K", "-", "EX"],
    &["DEL", "K"],
    &["EXISTS", "K"],
    &["PTTL", "K"],
    &["PEXPIRE", "K", "1"],
    &["ZADD", "K", "XX", "1", "-"],
    &["ZREM", "K", "-"],
    &["ZRANGE", "K", "0", "0"],
    &["ZRANK", "K", "-"],
    &["ZCARD", "K"],
    &["ZSCORE", "K", "-"],
    &["HGET", "K", "-"],
    &["HSET", "K", "-", "-", "-"],
    &["HDEL", "K", "-"],
    &["HINCRBY", "K", "-", "-"],
    &["HGETALL", "K"],
    &["SCAN", "0", "COUNT", "1"],
    &["TIME"],
    &["EVAL", "return 1", "-1"],
    &["EVALSHA", "0000000000000000000000000000000000000000", "0"],
    &["PING"],
];
/// Only for a client with `replicas`.
const WAIT: &[&str] = &["WAIT", "0", "1"];
/// Locks work without it.
const OPTIONAL: &str = "PING";

/// Whether this user may do everything that locks need.
pub(crate) async fn of(connection: &Connection, keys: &Keys) -> Finding {
    let (mut tries, key) = (pipe(), keys.probe());
    let commands: Vec<_> = HARMLESS.into_iter().chain((connection.replicas() > 0).then_some(WAIT)).collect();
    for words in &commands {
        let mut command = cmd(words[0]);
        for word in &words[1..] {
            command.arg(if *word == "K" { key.as_str() } else { word });
        }
        tries.add_command(command);
    }
    let answers = match connection.read(&mut tries).await {
        Ok(answers) => answers,
        Err(failure) => return Finding::unseen("rights", failure.message()),
    };
    let mut denied = Vec::new();
    for (words, answer) in commands.iter().zip(answers).filter(|(words, _)| words[0] != OPTIONAL) {
        let Value::ServerError(error) = answer else { continue };
        let reason = error.details().unwrap_or_default();
        if refused(error.code(), reason).cause == Cause::UnknownCommand {
            return denies(format!("the server has no command {}", words[0]), "remove its `rename-command`".into());
        }
        if error.code() == "NOPERM" {
            if reason.contains(NO_RIGHT_TO_DATABASE) {
                return denies(
                    "the ACL does not allow this database".into(),
                    "add its number to the user's `db=`".into(),
                );
            }
            if reason.contains("to access") {
                let pattern = keys.acl_pattern();
                return denies(format!("the ACL does not allow the keys `{pattern}`"), format!("allow `~{pattern}`"));
            }
            denied.push(format!("+{}", words[0].to_lowercase()));
        }
    }
    match denied.is_empty() {
        true => Finding::ok("rights", "the ACL allows every command that locks need"),
        false => {
            let denied = denied.join(" ");
            denies(format!("the ACL does not allow {}", denied.replace('+', "")), format!("allow `{denied}`"))
        }
    }
}

fn denies(found: String, change: String) -> Finding {
    Finding::ok("rights", found)
        .matters(Severity::Unusable, "this user cannot take, renew or release locks")
        .change(change)
}
