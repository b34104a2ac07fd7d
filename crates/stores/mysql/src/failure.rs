//! Errors of the server and the connection, in words on which a user can act. They contain the server's own text only
//! if it names objects and users, never if it could quote one of our values.

use fencepost_core::{
    error::{Applied, ErrorKind, chain, one_line},
    url::settings::certificate_advice,
};
use mysql_async::{DriverError, ServerError};

/// The store's name in messages.
pub(crate) const STORE: &str = "MySQL";
/// What to do about a row whose last fence is too high.
pub(crate) const FENCE_ADVICE: &str =
    "set the column `fence` of the lock's row to a number just above every fence that a resource has seen";

/// The advice on a missing permission.
pub(crate) const GRANT_FOR_LOCKS: &str = "give the user the permissions that docs/stores/mysql.md lists";

pub(crate) type Failure = fencepost_core::failure::Failure<Cause>;

/// What the client can do about a failure by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Nothing.
    #[default]
    Other,
    /// The connection broke: connect again.
    Broken,
    /// The reply belongs to another statement: end the connection. Earlier replies are in doubt too, so do not repeat.
    Mismatch,
    /// A table is missing.
    NoTable,
    /// Another statement changed the row at the same time: look again.
    Conflict,
    /// The statement gave way to those of other waiters, each time that the client sent it.
    Crowded,
    /// Another transaction has locked the row.
    Locked,
    /// The server takes no writes. That can pass: a replica is promoted.
    ReadOnly,
}

impl fencepost_core::failure::Cause for Cause {
    const STORE: &'static str = STORE;

    fn is_read_only(&self) -> bool {
        *self == Self::ReadOnly
    }

    fn is_crowded(&self) -> bool {
        *self == Self::Crowded
    }
}

/// The connection broke, so the server may have applied the statement.
pub(crate) fn broken() -> Failure {
    Failure::unanswered("the connection to MySQL broke").because(Cause::Broken)
}

/// The connection broke before the client sent the statement.
pub(crate) fn broken_before() -> Failure {
    broken().not_applied()
}

pub(crate) fn no_answer() -> Failure {
    Failure::unanswered("MySQL did not answer in time").because(Cause::Broken)
}

pub(crate) fn read_only(address: &str) -> Failure {
    let message = format!("{address} is read-only, as a replica is");
    let advice = "name the primary in the URL, or all servers: mysql://HOST1,HOST2/DATABASE; a proxy must send all \
                  statements to the primary, also SELECT";
    Failure::misconfigured(message).advise(advice).because(Cause::ReadOnly)
}

pub(crate) fn deposed(address: &str) -> Failure {
    Failure::unavailable(format!(
        "{address} is a former primary or its replica, and lacks the locks of the current one"
    ))
    .advise("let it replicate from the current primary; if that one is gone for good, restart this client")
}

pub(crate) fn no_tables() -> Failure {
    Failure::misconfigured("a table is missing in this database")
        .advise(
            "run `fencepost migrate --store URL` to create Fencepost's tables; if they were dropped, stop all clients \
             first, and if one was renamed, rename it back",
        )
        .because(Cause::NoTable)
}

pub(crate) fn mismatch() -> Failure {
    Failure::unanswered("a reply of MySQL does not match its statement, so the client has closed the connection")
        .advise("check whether a proxy mixes up replies, or drops the value of `LAST_INSERT_ID` from them")
        .because(Cause::Mismatch)
}

pub(crate) fn table_locked() -> Failure {
    let message =
        "another session has locked the table `fencepost_locks`, as mysqldump does without --single-transaction";
    Failure::unavailable(message)
        .advise("use that option, or keep the locks in a database of their own")
        .because(Cause::Locked)
}

pub(crate) fn crowded() -> Failure {
    Failure::unavailable("more clients join or leave the lock's queue than the server can write")
        .advise("spread them over time or over more locks, or give the server a faster disk")
        .because(Cause::Crowded)
}

pub(crate) fn unexpected_answer() -> Failure {
    Failure::not_understood()
        .advise("check whether a proxy changes the statements, or somebody changed Fencepost's tables")
}

/// The row of a lock is not as this store writes it.
pub(crate) fn foreign() -> Failure {
    Failure::new(ErrorKind::ForeignValue, Applied::No, "the lock's row in `fencepost_locks` contains something foreign")
        .advise("find out who writes there, then delete the row; the fence rises all the same")
}

pub(crate) fn no_fence() -> Failure {
    let message = "the last fence of the lock is so high that none can follow it";
    Failure::new(ErrorKind::Corrupt, Applied::No, message).advise(FENCE_ADVICE)
}

/// The client could not connect, or the first checks failed.
pub(crate) fn connecting(error: &mysql_async::Error, address: &str) -> Failure {
    use mysql_async::{Error, IoError};
    match error {
        Error::Server(answer) => by_number(answer).not_applied(),
        Error::Driver(DriverError::NoClientSslFlagFromServer) => {
            Failure::misconfigured(format!("{address} does not support TLS"))
                .advise("set up a certificate in the server, or write `?sslmode=disable`")
        }
        Error::Driver(DriverError::UnknownAuthPlugin { name }) => other_login(address, name),
        Error::Driver(DriverError::CleartextPluginDisabled) => Failure::misconfigured(format!(
            "{address} asks for the bare password (mysql_clear_password), and is not verified"
        ))
        .advise("write `sslmode=verify-full`, and name a private CA with `ca`"),
        Error::Driver(DriverError::MysqlOldPasswordDisabled) => other_login(address, "mysql_old_password"),
        Error::Io(IoError::Io(cause)) if cause.kind() == std::io::ErrorKind::ConnectionRefused => {
            Failure::nothing_listens(address)
        }
        other => {
            // The driver says "Input/output error" twice before the cause.
            let text = if let Error::Io(IoError::Io(cause)) = other { chain(cause) } else { chain(other) };
            // TLS reports some of its failures as failures to read.
            let is_tls = matches!(other, Error::Io(IoError::Tls(_)))
                || ["invalid peer certificate", "received fatal alert"].iter().any(|part| text.contains(part));
            if is_tls {
                let advice = certificate_advice(&text).unwrap_or(
                    "name the server's CA with `ca`, and the client's own certificate with `cert` and `key`",
                );
                return Failure::misconfigured(format!("no TLS connection to {address}: {text}")).advise(advice);
            }
            Failure::unavailable(format!("no connection to {address}: {text}"))
        }
    }
}

const LOGIN_ADVICE: &str = "give the user a password by caching_sha2_password or mysql_native_password";

fn other_login(address: &str, plugin: &str) -> Failure {
    Failure::misconfigured(format!("{address} wants a login by {plugin:?}, which this client does not support"))
        .advise(LOGIN_ADVICE)
}

pub(crate) fn driver_panicked(address: &str) -> Failure {
    Failure::misconfigured(format!("the driver failed in the login at {address}, as it does with ed25519 and parsec"))
        .advise(LOGIN_ADVICE)
}

/// A statement failed.
pub(crate) fn answered(error: &mysql_async::Error) -> Failure {
    match error {
        mysql_async::Error::Server(answer) => by_number(answer),
        mysql_async::Error::Driver(DriverError::PacketTooLarge) => too_large(),
        _ => broken(),
    }
}

/// The answer to a change that has a condition. A conflict with another change counts as a condition that was not met.
pub(crate) fn unless_conflict<T>(answer: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match answer {
        Err(failure) if failure.cause == Cause::Conflict => Ok(None),
        answer => answer.map(Some),
    }
}

fn too_large() -> Failure {
    Failure::misconfigured("the server accepts no statement of this length")
        .advise("set `max_allowed_packet = 16M` or more")
}

/// Translates the server's error by its number. Each statement is a transaction: the server rolls back what it
/// refuses.
fn by_number(answer: &ServerError) -> Failure {
    let message = || one_line(&answer.message);
    let reason = || without_values(answer);
    match answer.code {
        1045 | 1698 => Failure::denied(format!("MySQL refused the user or the password: {}", message())).advise(
            "correct them in the URL or the password file, or write `?sslmode=verify-full` if the server requires TLS",
        ),
        1044 | 1142 | 1143 | 1227 | 1370 => {
            Failure::denied(format!("MySQL does not allow this user to do that: {}", message()))
                .advise(GRANT_FOR_LOCKS)
        }
        1820 | 1862 | 3118 | 4151 => Failure::denied(format!("MySQL has disabled this user: {}", message()))
            .advise("set a new password, or unlock the account"),
        1129 | 1130 => Failure::denied(format!("MySQL refuses connections from this host: {}", message())),
        1049 => Failure::misconfigured(format!("MySQL: {}", message()))
            .advise("create the database, or correct its name in the URL"),
        1046 => Failure::misconfigured("the URL names no database").advise("write mysql://USER@HOST/DATABASE"),
        1146 => no_tables().quoting(message()),
        1644 if answer.state == "45FP4" => Failure::misconfigured(format!("the table is not fenced: {}", message())),
        1449 => Failure::misconfigured(format!("a procedure or trigger has lost its account: {}", message())).advise(
            "create that account again, or hand its objects over as docs/reference/strict-tables.md#change-the-account says",
        ),
        1419 => Failure::denied("MySQL allows this user no triggers, because the server writes a binary log")
            .advise("set `log_bin_trust_function_creators = 1`, or let an administrator run this"),
        1054 => Failure::misconfigured(format!("Fencepost's tables have other columns: {}", message()))
            .advise("use the version of Fencepost that created them"),
        // Another client was faster: a duplicate key, a deadlock, a write on another node of a cluster.
        1062 | 1213 | 1020 | 3101 => {
            Failure::unavailable("MySQL rolled the change back, because it collided with another one")
                .because(Cause::Conflict)
        }
        1205 => Failure::unavailable("the statement has waited in vain for the lock's row or table")
            .because(Cause::Locked)
            .advise(
                "check whether the server is overloaded, or a transaction keeps the row locked; `fencepost doctor` \
                 shows the connections and the oldest transaction",
            ),
        1290 | 1792 | 1836 => read_only("MySQL").quoting(message()),
        // The statement's own check of `read_only`.
        1048 if answer.message.contains("version") => read_only("MySQL"),
        1665 => Failure::misconfigured("MySQL cannot log changes as statements at this isolation level")
            .advise("set `binlog_format` to ROW or MIXED"),
        3140 | 3141 => foreign(), // no JSON
        1264 | 1690 => no_fence(),
        1153 | 1301 => too_large(),
        3159 => Failure::misconfigured("the server requires TLS").advise("write `?sslmode=verify-full`"),
        1040 | 1203 | 1226 => Failure::unavailable(format!("MySQL has no free connection: {}", message()))
            .advise("raise `max_connections` or the limit of the user, or let the clients share one `fencepost serve`"),
        1021 | 1114 => Failure::unavailable("MySQL's disk is full")
            .quoting(reason())
            .advise("free space on it; locks that are held stay held"),
        1037 | 1041 | 1135 => Failure::unavailable("MySQL has no memory or no thread left").quoting(reason()),
        1206 | 1637 => Failure::unavailable("MySQL has too many locks or transactions at the moment").quoting(reason()),
        // Vitess reports a failover as 1105. The others are those of ProxySQL and TiDB.
        1105 | 9001..=9005 | 9007 => Failure::unanswered(format!("MySQL or its proxy failed with {}", reason())),
        1047 => Failure::unavailable("this node of the cluster takes no statements now").because(Cause::ReadOnly),
        3032 => Failure::unavailable("MySQL is in offline mode"),
        // It may have waited for a replica, after its commit.
        1317 | 1969 | 3024 => {
            Failure::unanswered("MySQL cancelled the statement, because of a time limit or an administrator").quoting(reason())
        }
        // The server stops, or an administrator ended the connection.
        1053 | 1077 | 1079 | 1080 | 1152 | 1184 | 1927 | 3168 | 4031 => broken().quoting(reason()),
        // The commit has failed half-way, or a proxy has lost its connection to the server.
        1158..=1161 | 1180 | 2002 | 2003 | 2006 | 2013 | 3100 => broken().quoting(reason()),
        _ => Failure::misconfigured(format!("MySQL refused the statement with {}", reason())),
    }
}

/// The error, and its text up to the first word that may quote a value.
fn without_values(ServerError { code, state, message }: &ServerError) -> String {
    let is_plain = |word: &&str| !word.trim_end_matches("n't").contains(['\'', '"']) && !word.contains("0x");
    let mut words: Vec<_> = message.split(' ').take_while(is_plain).collect();
    if words.len() < message.split(' ').count() {
        words.push("…");
    }
    format!("the error {code} ({state}): {}", one_line(&words.join(" ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c2_a_proxy_that_has_lost_the_server_does_not_know_the_outcome() {
        let failure = by_number(&ServerError { code: 2013, message: String::new(), state: "HY000".to_owned() });
        assert_eq!((failure.kind, failure.applied), (ErrorKind::Unavailable, Applied::Unknown));
    }

    #[test]
    fn a_general_explanation_keeps_the_reason_of_the_server() {
        for code in [1041, 1114, 1184, 1206, 1317, 2013] {
            let message = "quota exceeded by 'tulip77'".to_owned();
            let failure = by_number(&ServerError { code, message, state: "HY000".to_owned() });
            assert_eq!(failure.quote(), Some(&*format!("the error {code} (HY000): quota exceeded by …")));
        }
    }

    #[test]
    fn c2_what_passes_with_a_failover_or_the_load_is_worth_another_try() {
        for code in [1041, 1135, 1160, 2003, 3100, 3101, 9001] {
            let failure = by_number(&ServerError { code, message: String::new(), state: "HY000".to_owned() });
            assert_eq!(failure.kind, ErrorKind::Unavailable, "{code}");
        }
    }
}
