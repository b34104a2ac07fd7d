//! Translates errors of the server and the connection into messages on which a user can act. A message includes the
//! server's own text if that quotes only names of objects and settings, and never if it could quote one of our values.
//!
//! The codes are listed in <https://www.postgresql.org/docs/current/errcodes-appendix.html>.

use fencepost_core::{
    error::{Applied, ErrorKind, chain, one_line},
    url::settings::certificate_advice,
};
use tokio_postgres::error::{DbError, Severity, SqlState};

/// The store's name in messages.
pub(crate) const STORE: &str = "PostgreSQL";

pub(crate) type Failure = fencepost_core::failure::Failure<Cause>;

/// What the client can do about a failure by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Nothing.
    #[default]
    Other,
    /// The server takes no writes. That can pass: a standby is promoted, a database is switched back.
    ReadOnly,
    /// Another transaction has locked a row. A statement waits for that row, and delays all later statements of its
    /// connection.
    Locked,
    /// The queue of the lock is full.
    QueueFull,
    /// No answer came within the time limit.
    Timeout,
}

impl fencepost_core::failure::Cause for Cause {
    const STORE: &'static str = STORE;

    fn is_read_only(&self) -> bool {
        *self == Self::ReadOnly
    }

    fn is_at_limit(&self) -> bool {
        *self == Self::QueueFull
    }
}

/// The session on which grants of `mode=session` depend has ended.
pub(crate) fn session_ended() -> Failure {
    Failure::unanswered("the PostgreSQL session that the lock depends on has ended")
}

/// An answer that this version does not understand.
pub(crate) fn unexpected_answer() -> Failure {
    Failure::not_understood().advise(
        "check whether somebody changed Fencepost's functions; `fencepost migrate --print` shows the right ones",
    )
}

pub(crate) fn broken() -> Failure {
    Failure::unanswered("the connection to PostgreSQL broke")
}

/// A reply lacks the tag of its request.
pub(crate) fn stray_reply() -> Failure {
    Failure::unanswered("the connection to PostgreSQL delivered the reply to another request")
        .advise("upgrade the connection pooler, and older clients of Fencepost that share its pool")
}

pub(crate) fn no_answer(address: &str) -> Failure {
    Failure::unavailable(format!("{address} did not answer in time"))
}

/// The synchronous standby did not confirm the commit, so a failover may lose it.
pub(crate) fn unconfirmed() -> Failure {
    Failure::unanswered("PostgreSQL stopped waiting for its synchronous standby, which may not have the change")
}

/// A table has no primary key. `pg_restore` creates the keys last.
pub(crate) fn keyless() -> Failure {
    Failure::unavailable("a table of Fencepost has no primary key").advise(
        "wait if a restore is under way; else delete its duplicate rows, and add the key that `fencepost migrate --print` shows",
    )
}

/// The table `state` is empty. A restore creates the tables before it loads their rows.
pub(crate) fn without_state() -> Failure {
    Failure::misconfigured("the table `state` of Fencepost is empty").advise(RESTORE_STATE)
}

const RESTORE_STATE: &str = "wait if a restore is under way; else restore this table from a dump";

/// The server is a standby, which takes no writes.
pub(crate) fn standby(address: &str) -> Failure {
    Failure::misconfigured(format!("{address} is a standby, which is read-only"))
        .advise("name the primary in the URL, or all servers: postgres://HOST1,HOST2/DATABASE")
        .because(Cause::ReadOnly)
}

/// The server is no standby, and this role may only read.
pub(crate) fn read_only() -> Failure {
    let message = "PostgreSQL is read-only here, because `default_transaction_read_only` is on for the role, the \
                database or the server";
    Failure::misconfigured(message)
        .advise("turn the setting off, or use a role and a database that can write")
        .because(Cause::ReadOnly)
}

/// The client could not connect, or the first checks failed. It sent nothing else.
pub(crate) fn connecting(error: &tokio_postgres::Error, address: &str) -> Failure {
    match error.as_db_error() {
        Some(answer) if *answer.code() == SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE => {
            return Failure::unavailable(format!("PostgreSQL at {address}: {}", one_line(answer.message())))
                .advise("after the maintenance, run ALTER DATABASE … ALLOW_CONNECTIONS true");
        }
        Some(answer) => return answered_by_server(answer).not_applied(),
        None => {}
    }

    let text = chain(error);
    if text.contains("invalid peer certificate") || text.contains("received fatal alert") {
        let advice = certificate_advice(&text).unwrap_or(
            "name the server's certificate or its CA with `ca`, and the client's own certificate with \
             `cert` and `key`",
        );
        let root_crt = "; a ~/.postgresql/root.crt replaces the system's CAs unless you write `ca=system`";
        let advice = format!("{advice}{}", if text.contains("UnknownIssuer") { root_crt } else { "" });
        return Failure::misconfigured(format!("no TLS connection to {address}: {text}")).advise(advice);
    }

    if text.contains("does not support TLS") {
        return Failure::misconfigured(format!("{address} does not support TLS"))
            .advise("turn it on in the server (`ssl = on`), or write `?sslmode=disable`");
    }

    if text.contains("password missing") {
        let advice = "write it into the URL, or name its file with `?password_file=/path`";
        // A URL without a host means this address here, but the local socket in `psql`, which often needs no password.
        let socket = match cfg!(unix) && address.starts_with("127.0.0.1:") {
            true => "; to use the local socket as `psql` does, write `?host=/var/run/postgresql` in place of a host",
            false => "",
        };
        return Failure::denied(format!("{address} requires a password")).advise(format!("{advice}{socket}"));
    }
    if text.contains("Connection refused") {
        return Failure::nothing_listens(address);
    }
    Failure::unavailable(format!("no connection to {address}: {text}"))
}

/// Translates the error of a statement.
pub(crate) fn answered(error: &tokio_postgres::Error) -> Failure {
    match error.as_db_error() {
        Some(answer) => answered_by_server(answer),
        None if error.is_closed() => broken(),
        None => Failure::unanswered("the connection to PostgreSQL broke or carried invalid data"),
    }
}

/// Translates an error of the server, and adds the server's hint if we have no advice.
fn answered_by_server(answer: &DbError) -> Failure {
    let failure = explained(answer);
    match answer.hint() {
        // The hints of strict_table.sql can have statements to run, which must not be cut.
        Some(hint) if *answer.code() == SqlState::INVALID_TABLE_DEFINITION => {
            failure.advise(hint.replace(char::is_control, " "))
        }
        Some(hint) if failure.advice().is_none() => failure.advise(one_line(hint)),
        _ => failure,
    }
}

fn explained(answer: &DbError) -> Failure {
    let code = answer.code();
    let message = || one_line(answer.message());
    let has = |parts: &[&str]| parts.iter().any(|part| answer.message().contains(part));
    let migrate = "run `fencepost migrate --store URL` once to create Fencepost's own tables, or restore the missing \
        one if it was renamed or dropped";

    match code.code() {
        // The server may have written the commit before it failed.
        _ if answer.parsed_severity() == Some(Severity::Panic) => {
            Failure::unanswered(format!("PostgreSQL has crashed: {}", message()))
        }
        // Poolers and services refuse a login with these codes, too.
        "08P01" | "XX000" if has(&["SSL required", "connection is insecure"]) => {
            Failure::denied(format!("PostgreSQL requires TLS: {}", message())).advise("write `?sslmode=verify-full`")
        }
        "XX000" if has(&["authentication failed", "user not found"]) => {
            Failure::denied(format!("PostgreSQL refused the user or the password: {}", message()))
        }
        // A disk that fails, or a pooler or a storage service that has lost its server.
        "40003" | "58000" | "58030" | "XX000" => Failure::unanswered(format!("PostgreSQL failed: {}", message())),
        // Each operation is one transaction: the server has rolled a refused statement back.
        "3F000" | "42P01" | "42883" => {
            Failure::misconfigured(format!("a schema, table or function is missing in this database: {}", message()))
                .advise(migrate)
        }
        "42501" => {
            let failure = Failure::denied(format!("PostgreSQL does not allow this role to do that: {}", message()));
            failure.advise(if has(&["for database"]) {
                // Only `migrate` needs this permission.
                "run `fencepost migrate` with a role that can create a schema in this database"
            } else if has(&["row-level security"]) {
                "let the table's policy allow the rows of this namespace"
            } else {
                "give the role the permissions at the end of `fencepost migrate --print`"
            })
        }
        "28000" if has(&["client certificate"]) => Failure::denied(format!("PostgreSQL refused the login: {}", message()))
            .advise("name a certificate and its key with `cert` and `key`; Fencepost skips a `postgresql.key` with a passphrase"),
        "28P01" | "28000" => {
            let failure = Failure::denied(format!("PostgreSQL refused the user or the password: {}", message()));
            match answer.message().contains("no encryption") {
                true => failure.advise(
                    "allow this host and role in pg_hba.conf; if its line is `hostssl`, write `?sslmode=verify-full`",
                ),
                false => failure.advise("correct them in the URL or password file, or allow the role in pg_hba.conf"),
            }
        }
        "3D000" => Failure::misconfigured(format!("PostgreSQL: {}", message()))
            .advise("create the database, or correct its name in the URL"),
        "25006" => {
            Failure::misconfigured("this transaction is read-only, because the server is a standby or set to read-only")
                .quoting(message())
                .advise("name the primary, or a role and a database that can write")
        }
        "25P02" => {
            Failure::new(ErrorKind::InvalidInput, Applied::No, "an earlier statement of this transaction has failed")
                .advise("roll the transaction back and start a new one")
        }
        "42P10" => keyless(),
        "FP001" if has(&["state is gone"]) => {
            Failure::new(ErrorKind::Corrupt, Applied::No, message()).advise(RESTORE_STATE)
        }
        "FP001" if has(&["is damaged"]) => Failure::new(ErrorKind::Corrupt, Applied::No, message())
            .advise("delete the lock's row from the table `locks`; its fences go on rising"),
        "FP001" => Failure::new(ErrorKind::Corrupt, Applied::No, message())
            .advise("set the column `fence` of the lock's row to a number above every fence that a resource has seen"),
        "22P05" => Failure::new(
            ErrorKind::InvalidInput,
            Applied::No,
            "the encoding of the database cannot store this lock name",
        )
        .advise("use a database with the encoding UTF8, or another name"),
        "42704" if answer.message().starts_with("type") => {
            Failure::misconfigured(format!("PostgreSQL: {}", message())).advise(migrate)
        }
        "42704" => Failure::misconfigured(format!("PostgreSQL: {}", message())).advise("use PostgreSQL 12 or later"),
        "23514" | "23502" | "22023" => unexpected_answer(),
        "55P03" => Failure::unavailable("another transaction has locked the lock's row").because(Cause::Locked).advise(
            "look in `pg_stat_activity` for an idle transaction, or for a commit that waits for a standby (`SyncRep`)",
        ),
        "57014" => {
            Failure::unavailable("PostgreSQL cancelled the statement, because of a time limit or an administrator")
                .quoting(message())
                .advise(
                    "behind a connection pooler, raise the role's own limit: ALTER ROLE … SET statement_timeout = '5s'",
                )
        }
        "53300" => Failure::unavailable(format!("PostgreSQL has no free connection: {}", message()))
            .advise("raise `max_connections`, or the connection limit of the role or the database"),
        "53000" if answer.message().ends_with("which is the limit") => Failure::unavailable(message())
            .because(Cause::QueueFull)
            .advise("look for a holder that hangs, or let fewer requests wait at a time"),
        "53200" => Failure::unavailable(format!("PostgreSQL has no memory left: {}", message())),
        // The queue of `NOTIFY` is full, since a listening session stays in a transaction:
        // https://www.postgresql.org/docs/current/sql-notify.html
        "54000" => Failure::unavailable(format!("PostgreSQL cannot do this at the moment: {}", message())).advise(
            "end the oldest of these sessions: SELECT pid, query FROM pg_stat_activity WHERE state LIKE 'idle in \
             transaction%' ORDER BY xact_start",
        ),
        // Hosted services report the size limit of a plan with this code too.
        "53100" => Failure::unavailable("PostgreSQL's disk is full")
            .quoting(message())
            .advise("free space on it; locks that are held stay held"),
        "57P01" | "57P02" | "57P03" => {
            Failure::unanswered("PostgreSQL is starting or stopping, or has ended the connection").quoting(message())
        }
        // Time limits that end the whole session.
        "25P03" | "25P04" | "57P05" => Failure::unanswered(format!("PostgreSQL ended the connection: {}", message())),
        "08P01" => pooler_error(&message()),
        _ if *code == SqlState::T_R_SERIALIZATION_FAILURE || *code == SqlState::T_R_DEADLOCK_DETECTED => {
            Failure::unavailable("PostgreSQL rolled the change back, because it collided with another transaction")
                .quoting(message())
        }
        _ if code.code().starts_with("08") => broken().quoting(message()),
        // Out of resources, or an operator stepped in: a retry can help.
        _ if code.code().starts_with("53") || code.code().starts_with("57") => {
            Failure::unavailable(format!("PostgreSQL cannot do this at the moment: {}", message()))
        }
        other => Failure::misconfigured(format!("PostgreSQL refused the statement: {other}, {}", message())),
    }
}

/// PgBouncer uses one code for nearly all its own errors, and for a server's refusal of its login. So the text decides.
fn pooler_error(message: &str) -> Failure {
    let has = |parts: &[&str]| parts.iter().any(|part| message.contains(part));
    if has(&["authentication failed", "no such user", "no pg_hba.conf entry"]) {
        Failure::denied(format!("the connection pooler refused the user or the password: {message}"))
    } else if has(&["no such database", "does not exist"]) {
        Failure::misconfigured(format!("the connection pooler cannot reach the database: {message}"))
    } else {
        Failure::unanswered(format!("the connection to PostgreSQL broke: {message}"))
    }
}
