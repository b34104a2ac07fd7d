//! Translates failures of a server or a connection into messages on which a user can act. They never contain a secret:
//! the client passes on the server's own text without passwords and owner tokens.

use fencepost_core::{
    error::{Applied, ErrorKind, one_line},
    url::settings::certificate_advice,
};
use redis::RedisError;

/// The name of the store in errors.
pub(crate) const STORE: &str = "Redis";

pub(crate) type Failure = fencepost_core::failure::Failure<Cause>;

/// What the client can do about a failure by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Nothing.
    #[default]
    Other,
    /// The server has no memory left for this command. A script may do the same without more memory.
    Full,
    /// The server has no such command, as after `rename-command`.
    UnknownCommand,
    /// The server is a replica. That can pass: a failover promotes it.
    ReadOnly,
    /// The server refused the user or the password.
    Login,
}

impl fencepost_core::failure::Cause for Cause {
    const STORE: &'static str = STORE;

    fn is_read_only(&self) -> bool {
        *self == Self::ReadOnly
    }
}

/// No answer within a limit of the client.
pub(crate) fn timeout(limit: std::time::Duration) -> Failure {
    Failure::unanswered(format!("Redis did not answer within {limit:?}"))
}

/// Whether the server does not allow a command, to this user or to all.
pub(crate) fn forbids(failure: &Failure) -> bool {
    failure.kind == ErrorKind::PermissionDenied && failure.cause != Cause::Login
        || failure.cause == Cause::UnknownCommand
}

/// The key has a value that Fencepost did not write.
pub(crate) fn foreign() -> Failure {
    Failure::new(ErrorKind::ForeignValue, Applied::No, "the lock's key in Redis contains a value that is not a lock")
        .advise(
            "look at the keys that begin with `NAMESPACE:{NAME}` or `NAMESPACE:cell:{NAME}`, then delete that value or \
             use another namespace",
        )
}

/// A fence has 63 bits, and a wrong clock can show a time that does not fit.
pub(crate) fn clock_shows_no_fence() -> Failure {
    Failure::new(ErrorKind::Misconfigured, Applied::Unknown, "the clock of the Redis server shows a year after 2112")
        .advise("set the server's clock, and delete the key of this lock that ends with `:fence`")
}

/// The server has only some of the keys, and the URL is for a single server.
pub(crate) fn node_of_a_cluster() -> Failure {
    Failure::misconfigured("this server is a node of a Redis Cluster").advise("write redis+cluster://NODE,NODE")
}

/// The server refuses writes.
pub(crate) fn replica() -> Failure {
    Failure::misconfigured("this Redis is a read-only replica")
        .advise("name the master in the URL, or its sentinels: redis+sentinel://SENTINEL,…/SERVICE")
        .because(Cause::ReadOnly)
}

/// The server accepted writes before. The host name in the URL may lead to the new master soon.
pub(crate) fn deposed() -> Failure {
    Failure::unavailable("this Redis was the master and is now a read-only replica")
        .advise("if the host name in the URL does not follow the failover, name the new master")
}

/// An answer that this version does not understand.
pub(crate) fn unexpected_answer() -> Failure {
    Failure::not_understood().advise("check that the URL leads to a real Redis, not to a proxy that changes answers")
}

/// The client could not connect, so it sent nothing.
pub(crate) fn connecting(error: &RedisError, address: &str, database: u32) -> Failure {
    if error.is_connection_refusal() {
        return Failure::nothing_listens(address);
    }
    if error.is_timeout() {
        return Failure::unavailable(format!("{address} did not answer in time"));
    }
    if let Some(failure) = refused_by_tls(error) {
        return failure;
    }

    let text = error.to_string();
    match error.kind() {
        redis::ErrorKind::Io => Failure::unavailable(format!("no connection to {address}: {}", one_line(&text))),
        redis::ErrorKind::Parse => not_redis(address, ""),
        // Its text may quote the login.
        redis::ErrorKind::AuthenticationFailed => wrong_login(address),
        _ if text.contains("refused to switch database") => no_database(database, error.detail().unwrap_or(&text)),
        _ => answered(error).not_applied(),
    }
}

/// Another kind of server listens there. `line` is the first line that it sent, if any.
pub(crate) fn not_redis(address: &str, line: &str) -> Failure {
    let line = one_line(line.trim()).chars().take(60).collect::<String>();
    let quoted = if line.is_empty() { String::new() } else { format!(": it says `{line}`") };
    let message = format!("the server at {address} does not speak the protocol of Redis{quoted}");
    Failure::misconfigured(message).advise("check host and port")
}

/// The URL asks for TLS, and the server has none.
pub(crate) fn without_tls(address: &str) -> Failure {
    let message = format!("the Redis at {address} does not speak TLS, and the URL asks for it");
    Failure::misconfigured(message).advise(
            "write `redis` instead of `rediss` in the URL's scheme (`redlock` instead of `redlocks`), or name the port with TLS \
             (`tls-port`)",
        )
}

/// The server wants TLS, and the URL does not ask for it.
pub(crate) fn with_tls(address: &str) -> Failure {
    let message = format!("the server at {address} speaks TLS, and the URL does not ask for it");
    Failure::misconfigured(message)
        .advise("write `rediss` instead of `redis` in the URL's scheme (`redlocks` instead of `redlock`)")
}

/// The server closes each connection without an answer. A proxy does so while its server is unreachable.
pub(crate) fn hung_up(address: &str) -> Failure {
    Failure::unavailable(format!(
        "the server at {address} closes the connection without an answer: it may not be Redis"
    ))
    .advise("check host and port; a proxy closes it as well while its server is unreachable")
}

/// Translates the error of `AUTH`.
pub(crate) fn login(error: &RedisError, address: &str, password: &str) -> Failure {
    let Refused { code, text } = Refused::by(error);
    // Redis 6 and later send the first text, earlier versions the second.
    let needless = text.contains("without any password configured") || text.contains("no password is set");
    // The text can quote the login, whole or only its start.
    let start: String = password.chars().take(4).collect();
    let reason = text.split(['\'', '"', '`']).next().filter(|reason| !reason.contains(&start)).unwrap_or_default();
    match code {
        "ERR" if needless => Failure::denied(format!("the URL gives a password, but {address} has none set"))
            .advise("remove the password from the URL, or set one on the server (`requirepass`)"),
        "ERR" if !text.contains(TOO_MANY_CLIENTS) => wrong_login(address).quoting(server_words(code, reason)),
        "ERR" | "" => answered(error).at(address), // a full server, or not an error of the server
        _ => refused(code, reason).at(address),
    }
}

/// Translates the error of a command.
pub(crate) fn answered(error: &RedisError) -> Failure {
    if error.is_timeout() {
        return Failure::unanswered("Redis did not answer in time");
    }
    match error.kind() {
        redis::ErrorKind::Io => return Failure::unanswered("the connection to Redis broke"),
        redis::ErrorKind::Parse => return Failure::unanswered("the connection to Redis carried invalid data"),
        redis::ErrorKind::AuthenticationFailed => return wrong_login("Redis"),
        _ => {}
    }
    let Refused { code, text } = Refused::by(error);
    refused(code, text)
}

/// Translates a server's error code and text.
pub(crate) fn refused(code: &str, text: &str) -> Failure {
    match code {
        "NOAUTH" => Failure::denied("Redis requires a password")
            .advise("write it into the URL, or name its file with `?password_file=/path`"),
        "WRONGPASS" => wrong_login("Redis"),
        "NOPERM" => no_permission(text),
        "DENIED" => Failure::denied("Redis is in protected mode and accepts clients only from its own host")
            .advise("set a password on the server (`requirepass`), or `protected-mode no` in a network that you trust"),
        "FOREIGNVALUE" | "WRONGTYPE" => foreign(),
        "ERR" if text.starts_with("Invalid argument: WRONGTYPE") => foreign(), // Kvrocks
        // `text` is the key, whose name is percent-encoded.
        "FOREIGNFENCE" => {
            let message = format!("the key `{text}` in Redis should contain the lock's last fence, and is damaged");
            Failure::new(ErrorKind::ForeignValue, Applied::No, message)
                .advise("delete this key; the next fence comes from the server's clock")
        }
        "READONLY" => replica().quoting(one_line(&format!("{code} {}", text.split('.').next().unwrap_or(text).trim()))),
        "OOM" => Failure::unavailable("Redis has reached `maxmemory` and cannot store another lock")
            .advise("raise `maxmemory`, or delete keys that nobody needs")
            .because(Cause::Full),
        "MISCONF" | "NOREPLICAS" => {
            let text = one_line(text.trim().trim_end_matches('.'));
            Failure::unavailable(format!("Redis refuses writes at the moment: {code} {text}")).advise(match code {
                "MISCONF" => "free space on its disk, or look for the cause in its log",
                _ => "repair the replicas that `min-replicas-to-write` requires",
            })
        }
        "BUSY" => Failure::unavailable("Redis is busy with a long-running script")
            .advise("wait for its end, or stop it with SCRIPT KILL"),
        // Envoy and Twemproxy send these errors while their server is unreachable.
        "upstream" => no_server(),
        "no" | "ERR" if text.starts_with("upstream") || text.starts_with("Connection ") => no_server(),
        "TRYAGAIN" => Failure::unavailable("Redis cannot run the command at the moment"),
        "LOADING" => Failure::unavailable("Redis is still loading its data"),
        "MASTERDOWN" => Failure::unavailable("this Redis is a replica that has lost its connection to the master"),
        "MOVED" | "ASK" | "CLUSTERDOWN" | "CROSSSLOT" => node_of_a_cluster(),
        _ if text.contains(TOO_MANY_CLIENTS) => {
            Failure::unavailable("Redis accepts no more connections, because `maxclients` is reached")
                .advise("raise `maxclients`, or stop clients that nobody needs")
        }
        // An error inside a script.
        _ if text.contains("The user executing the script can't") => no_permission(""),
        _ if text.starts_with("ACL failure in script") => {
            no_permission(text.split(" script: ").nth(1).unwrap_or_default())
        }
        _ if text.contains("not allowed after non deterministic commands") => {
            Failure::misconfigured("this Redis does not let a script write after it has read the time")
                .advise("set `lua-replicate-commands yes` on the server")
        }
        _ if text.starts_with("unknown command") || text.starts_with("unsupported command") => {
            lacks_command().because(Cause::UnknownCommand)
        }
        // A key of a moving slot can expire just as a script begins.
        _ if text.contains("non local key") => Failure::new(
            ErrorKind::Unavailable,
            Applied::Unknown,
            "the cluster is moving the lock's slot to another node",
        ),
        _ if text.contains("command called from") => lacks_command(),
        _ if text.contains("script") => {
            let message = format!("a script failed in Redis: {}", server_words("", text));
            Failure::new(ErrorKind::Misconfigured, Applied::Unknown, message)
                .advise("the server must let scripts call TIME and the other commands that docs/stores/redis.md lists")
        }
        code => {
            let message = format!("Redis refused the command: {}", server_words(code, text));
            Failure::new(ErrorKind::Misconfigured, Applied::Unknown, message)
                .advise("check the server's limits, and that it allows the commands that docs/stores/redis.md lists")
        }
    }
}

/// The server's error without its long hexadecimal words: the hash of a script, or an owner token that it quotes.
fn server_words(code: &str, text: &str) -> String {
    let is_token = |word: &str| word.split(|c: char| !c.is_ascii_hexdigit()).any(|digits| digits.len() >= 40);
    let words: Vec<_> = text.split(' ').map(|word| if is_token(word) { "…" } else { word }).collect();
    one_line(format!("{code} {}", words.join(" ")).trim())
}

/// Whether one side refused the other one's certificate or settings in a TLS handshake.
pub(crate) fn is_refused_by_tls(error: &RedisError) -> bool {
    let text = error.to_string();
    text.contains("invalid peer certificate") || text.contains("received fatal alert")
}

fn refused_by_tls(error: &RedisError) -> Option<Failure> {
    let text = error.to_string();
    let advice = certificate_advice(&text).unwrap_or(
        "name the CA that signed the server's certificate with `ca`, and the client's own certificate with \
         `cert` and `key`",
    );
    let message = || format!("no TLS connection: {}", one_line(&text));
    is_refused_by_tls(error).then(|| Failure::misconfigured(message()).advise(advice))
}

/// The refusal of every new client when `maxclients` is reached. A cluster's node continues the text differently.
pub(crate) const TOO_MANY_CLIENTS: &str = "max number of clients";

/// A server's refusal. Redis 5 and 6 give every error inside a script the code `ERR` and wrap the real one, as in
/// `ERR Error running script (call to f_…): @user_script:12: @user_script: 12: -OOM command not allowed …`.
struct Refused<'a> {
    code: &'a str,
    text: &'a str,
}

impl<'a> Refused<'a> {
    fn by(error: &'a RedisError) -> Self {
        let code = error.code().unwrap_or_default();
        let text = error.detail().unwrap_or_default();
        let wrapped = text.strip_prefix("Error running script").and_then(|text| text.rsplit_once("@user_script:"));
        let inner =
            wrapped.map(|(_, inner)| inner.trim_start_matches(|c: char| " :".contains(c) || c.is_ascii_digit()));
        match inner.map(|inner| inner.trim_start_matches('-').split_once(' ').unwrap_or((inner, ""))) {
            Some((code, text)) if code.bytes().all(|byte| byte.is_ascii_uppercase()) => Self { code, text },
            _ => Self { code, text },
        }
    }
}

/// Whether the server refused because it is a replica. It may have been the master before.
pub(crate) fn is_deposed(error: &RedisError) -> bool {
    matches!(Refused::by(error).code, "READONLY" | "MASTERDOWN")
}

/// How Valkey refuses a user that is limited to other databases.
pub(crate) const NO_DATABASE_PERMISSION: &str = "No permissions to access database";

fn no_database(number: u32, text: &str) -> Failure {
    // The `redis` crate reports each refusal of `SELECT` alike, without its code.
    let others = [("is busy", "BUSY"), ("Authentication required", "NOAUTH"), (TOO_MANY_CLIENTS, "ERR")];
    if let Some((_, code)) = others.into_iter().find(|(part, _)| text.contains(part)) {
        return refused(code, text);
    }

    if text.contains(NO_DATABASE_PERMISSION) {
        return Failure::denied(format!("the URL names database {number}, but the ACL does not allow this database"))
            .advise("name one that the user's `db=` allows");
    }
    if text.contains("no permission") {
        return Failure::denied(format!("the URL names database {number}, but the Redis ACL does not allow `select`"))
            .advise("allow `select` for this user, or use database 0");
    }

    let (message, advice) = if text.contains("unknown command") {
        (
            format!("the URL names database {number}, but this Redis has no command SELECT"),
            "remove the database from the URL",
        )
    } else if text.contains("cluster mode") {
        (
            format!("the URL names database {number}, but a Redis Cluster has only database 0"),
            "remove the database from the URL",
        )
    } else if text.contains("DB index") {
        (
            format!("this Redis has no database {number}"),
            "use a lower number, or raise `databases` on the server, in a cluster `cluster-databases`",
        )
    } else {
        (
            format!("Redis refused to select database {number}: {}", server_words("", text)),
            "check the server's limits, and that it has this database",
        )
    };

    Failure::misconfigured(message).advise(advice)
}

/// The server lacks a command. The message omits the server's text, which can repeat arguments such as a password. The
/// outcome is unknown, since a script may have written before.
fn lacks_command() -> Failure {
    Failure::new(ErrorKind::Misconfigured, Applied::Unknown, "Redis does not know a command that locks need")
        .advise("`fencepost doctor` names it; docs/stores/redis.md lists the commands that the server must allow")
}

fn no_server() -> Failure {
    Failure::unanswered("the proxy has no connection to Redis")
}

fn wrong_login(whose: &str) -> Failure {
    Failure::denied(format!("{whose} refused the user or the password"))
        .advise("correct them in the URL or in the password file")
        .because(Cause::Login)
}

/// `detail` is the server's text, which names the command or key, but no arguments.
fn no_permission(detail: &str) -> Failure {
    let detail = one_line(detail);
    let colon = if detail.is_empty() { "" } else { ": " };
    Failure::denied(format!("the Redis ACL does not allow this user to do that{colon}{detail}"))
        .advise("give the user the permissions listed in docs/stores/redis.md")
}

#[cfg(test)]
mod tests {
    use fencepost_core::error::Operation;
    use redis::{ServerError, Value, parse_redis_value};

    use super::*;

    fn server_error(line: &str) -> RedisError {
        match parse_redis_value(format!("-{line}\r\n").as_bytes()) {
            Ok(Value::ServerError(error)) => ServerError::into(error),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_error_of_a_script_is_shown_without_an_owner_token() {
        let token = "0f".repeat(20);
        let error = format!("ERR Error running script (call to {token}): @user_script:31: bad value '1-{token}'");
        let message = answered(&server_error(&error)).message().to_owned();
        assert!(message.contains("@user_script:31: bad value") && !message.contains(&token), "{message}");
    }

    #[test]
    fn an_unknown_refusal_keeps_its_reason_but_no_secret() {
        let shown = |failure: Failure| failure.error(Operation::Open, None).to_string();
        let reason = "monthly request limit exceeded";
        let quota = server_error(&format!("ERR {reason}"));
        for failure in [answered(&quota), login(&quota, "h:1", "tulip77"), no_database(1, reason)] {
            assert!(shown(failure.clone()).contains(reason), "{failure:?}");
        }

        let token = "0f".repeat(20);
        assert!(!shown(answered(&server_error(&format!("ERR cannot store '1-{token}'")))).contains(&token));
        for line in ["ERR unknown command 'AUTH', with args: 'tul", "ERR tulip7 is cut off", "NO user has tulip77'x"] {
            assert!(!shown(login(&server_error(line), "h:1", "tulip77'x")).contains("tul"), "{line}");
        }
    }

    #[test]
    fn c4_a_missing_permission_in_a_script_of_redis_8_is_named() {
        let message = "ERR ACL failure in script: User a has no permissions to run the 'zadd' command script: 0f, on @user_script:1.";
        let failure = answered(&server_error(message));
        assert!(
            failure.kind == ErrorKind::PermissionDenied && failure.message().ends_with("'zadd' command"),
            "{failure:?}"
        );
    }

    #[test]
    fn c2_a_full_node_of_a_cluster_is_worth_another_try() {
        let full = server_error("ERR max number of clients + cluster connections reached");
        for failure in [answered(&full), login(&full, "h:1", "clients")] {
            assert_eq!(failure.kind, ErrorKind::Unavailable, "{failure:?}");
        }
    }

    #[test]
    fn c2_a_proxy_without_its_server_is_worth_another_try() {
        for message in ["upstream failure", "no upstream host", "ERR Connection timed out"] {
            let failure = answered(&server_error(message));
            assert_eq!((failure.kind, failure.applied), (ErrorKind::Unavailable, Applied::Unknown), "{message}");
        }
    }

    /// Redis sends this to every new client, which can take it for the answer to its login.
    #[test]
    fn c4_protected_mode_is_not_taken_for_a_needless_password() {
        let denied = server_error(
            "DENIED Redis is running in protected mode because protected mode is enabled and no password is set for",
        );
        let failure = login(&denied, "h:1", "tulip77");
        assert!(failure.message().contains("in protected mode"), "{failure:?}");
    }

    /// The lines as Redis 5.0 and 6.2 build them (`src/scripting.c`: `luaPushError`, `evalGenericCommand`), since no
    /// package has such a server.
    #[test]
    fn c2_an_error_inside_a_script_of_redis_5_and_6_is_classified_by_its_own_code() {
        let within = |error: &str| {
            let call = "Error running script (call to f_d3c21d0c2b9ca22f82737626a27bcaf5d288f99f)";
            answered(&server_error(&format!("ERR {call}: @user_script:97: {error}")))
        };
        let full = within("@user_script: 97: -OOM command not allowed when used memory > 'maxmemory'.  ");
        assert!(
            full.cause == Cause::Full && (full.kind, full.applied) == (ErrorKind::Unavailable, Applied::No),
            "{full:?}"
        );

        let kinds = [
            ("@user_script: 97: -MISCONF Redis is configured to save RDB snapshots, but …", ErrorKind::Unavailable),
            ("@user_script: 97: -NOREPLICAS Not enough good replicas to write.  ", ErrorKind::Unavailable),
            ("@user_script: 97: -READONLY You can't write against a read only replica.  ", ErrorKind::Misconfigured),
            (
                "@user_script: 97: The user executing the script can't run this command or subcommand",
                ErrorKind::PermissionDenied,
            ),
            ("WRONGTYPE Operation against a key holding the wrong kind of value", ErrorKind::ForeignValue),
        ];

        for (error, kind) in kinds {
            let failure = within(error);
            assert_eq!((failure.kind, failure.applied), (kind, Applied::No), "{error}: {failure:?}");
        }
        let unknown = within("user_script:97: attempt to call field 'x' (a nil value)");
        assert_eq!((unknown.kind, unknown.applied), (ErrorKind::Misconfigured, Applied::Unknown));
    }
}
