//! Errors of the server and the connection, in words on which a user can act. They contain the server's own text only
//! if it quotes names of objects and settings, never if it could quote one of our values.

use std::borrow::Cow;

use fencepost_core::{
    error::{Applied, Error, ErrorKind, Operation, chain, one_line},
    name::LockName,
    refusal::Refusal,
};
use tokio_postgres::error::{DbError, Severity, SqlState};

/// The store's name in messages.
pub(crate) const STORE: &str = "PostgreSQL";

/// A failure, which becomes one error for each lock that it concerns.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) kind: ErrorKind,
    pub(crate) applied: Applied,
    message: String,
    advice: Option<Cow<'static, str>>,
    /// The server takes no writes. That can pass: a standby is promoted, a database is switched back.
    is_read_only: bool,
}

impl Failure {
    pub(crate) fn new(kind: ErrorKind, applied: Applied, message: impl Into<String>) -> Self {
        Self { kind, applied, message: message.into(), advice: None, is_read_only: false }
    }

    /// The server is out of reach or refuses for now. Nothing was applied.
    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unavailable, Applied::No, message)
    }

    /// The connection broke, so the server may have applied the statement.
    fn lost(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unavailable, Applied::Unknown, message)
    }

    /// An administrator must change something. Nothing was applied.
    pub(crate) fn misconfigured(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Misconfigured, Applied::No, message)
    }

    fn denied(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::PermissionDenied, Applied::No, message)
    }

    /// What happened, without advice.
    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    /// What to do next, where something helps.
    pub(crate) fn advice(&self) -> Option<&str> {
        self.advice.as_deref()
    }

    pub(crate) fn advise(mut self, advice: impl Into<Cow<'static, str>>) -> Self {
        self.advice = Some(advice.into());
        self
    }

    /// The failure of a second try. The first try may have been applied all the same.
    pub(crate) fn after(self, first: &Failure) -> Self {
        let applied = if first.applied == Applied::No { self.applied } else { Applied::Unknown };
        Self { applied, ..self }
    }

    /// The session that grants live by has ended.
    pub(crate) fn session_ended() -> Self {
        Self::lost("the PostgreSQL session that the lock depends on has ended")
    }

    /// The store was closed, so that nothing was sent.
    pub(crate) fn closed() -> Self {
        Self::new(ErrorKind::Closed, Applied::No, "this program has closed its connection to PostgreSQL")
    }

    /// An answer that this version does not understand.
    pub(crate) fn unexpected_answer() -> Self {
        Self::new(
            ErrorKind::Misconfigured,
            Applied::Unknown,
            "PostgreSQL gave an answer that this client does not understand",
        )
        .advise(
            "check whether somebody changed Fencepost's functions; `fencepost migrate --print` shows the right ones",
        )
    }

    pub(crate) fn no_answer(address: &str) -> Self {
        Self::unavailable(format!("{address} did not answer in time"))
    }

    /// The synchronous standby did not confirm the commit, so a failover may lose it.
    pub(crate) fn unconfirmed() -> Self {
        Self::lost("PostgreSQL stopped waiting for its synchronous standby, which may not have the change")
    }

    /// The server is a standby, which takes no writes.
    pub(crate) fn standby(address: &str) -> Self {
        let failure = Self::misconfigured(format!("{address} is a standby, which is read-only"))
            .advise("name the primary in the URL, or all servers: postgres://HOST1,HOST2/DATABASE");
        Self { is_read_only: true, ..failure }
    }

    /// The failure of a client that could write before. A server that is read-only now is only unavailable for a while.
    pub(crate) fn after_writes(self) -> Self {
        Self { kind: if self.is_read_only { ErrorKind::Unavailable } else { self.kind }, ..self }
    }

    /// The server is no standby, and this role may only read.
    pub(crate) fn read_only() -> Self {
        let said = "PostgreSQL is read-only here, because `default_transaction_read_only` is on for the role, the \
                    database or the server";
        let failure =
            Self::misconfigured(said).advise("turn the setting off, or use a role and a database that can write");
        Self { is_read_only: true, ..failure }
    }

    /// The client could not connect, or the first checks failed. It sent nothing else.
    pub(crate) fn connecting(error: &tokio_postgres::Error, address: &str) -> Self {
        if let Some(answer) = error.as_db_error() {
            return Self { applied: Applied::No, ..answered_by_server(answer) };
        }
        let text = chain(error);
        if text.contains("invalid peer certificate") || text.contains("received fatal alert") {
            return Self::misconfigured(format!("no TLS connection to {address}: {text}")).advise(
                "name the server's certificate or its authority with `ca`, and the client's own certificate with \
                     `cert` and `key`",
            );
        }
        if text.contains("does not support TLS") {
            return Self::misconfigured(format!("{address} does not support TLS"))
                .advise("turn it on in the server (`ssl = on`), or write `?sslmode=disable`");
        }
        if text.contains("password missing") {
            return Self::denied(format!("{address} requires a password"))
                .advise("write it into the URL, or name its file with `?password_file=/path`");
        }
        if text.contains("Connection refused") {
            return Self::unavailable(format!("nothing listens at {address}"))
                .advise("start the server, or correct the host and port in the URL");
        }
        Self::unavailable(format!("no connection to {address}: {text}"))
    }

    /// A statement failed.
    pub(crate) fn answered(error: &tokio_postgres::Error) -> Self {
        match error.as_db_error() {
            Some(answer) => answered_by_server(answer),
            None if error.is_closed() => Self::lost("the connection to PostgreSQL broke"),
            None => Self::lost("the connection to PostgreSQL broke or carried invalid data"),
        }
    }

    /// As an error of one operation on one lock.
    pub(crate) fn error(&self, operation: Operation, name: Option<&LockName>) -> Error {
        let error =
            Error::new(self.kind, operation, &self.message).with_applied(self.applied).in_store(STORE).about(name);
        match &self.advice {
            Some(advice) => error.advise(&**advice),
            None => error,
        }
    }
}

/// A claim or change that does not fit what the lock is in use for.
pub(crate) fn refused(operation: Operation, refusal: Refusal, name: &LockName) -> Error {
    refusal.error(operation, name).in_store(STORE)
}

/// What the server answered, with its own hint if we have no advice.
fn answered_by_server(answer: &DbError) -> Failure {
    let failure = explained(answer);
    match answer.hint() {
        Some(hint) if failure.advice.is_none() => failure.advise(one_line(hint)),
        _ => failure,
    }
}

fn explained(answer: &DbError) -> Failure {
    let code = answer.code();
    let said = || one_line(answer.message());
    let migrate = "run `fencepost migrate --store URL` once to create Fencepost's own tables";
    match code.code() {
        // The server may have written the commit before it failed.
        _ if answer.parsed_severity() == Some(Severity::Panic) => {
            Failure::lost(format!("PostgreSQL has crashed: {}", said()))
        }
        // Some services refuse a login with the code of an internal error.
        "XX000" if ["authentication failed", "user not found"].iter().any(|part| said().contains(part)) => {
            Failure::denied(format!("PostgreSQL refused the user or the password: {}", said()))
        }
        // A disk that fails, or a pooler or a storage service that has lost its server.
        "40003" | "58000" | "58030" | "XX000" => Failure::lost(format!("PostgreSQL failed: {}", said())),
        // Each verb is one transaction: what the server refuses is rolled back.
        "3F000" | "42P01" | "42883" => {
            Failure::misconfigured(format!("a schema, table or function is missing in this database: {}", said()))
                .advise(migrate)
        }
        "42501" => {
            let failure = Failure::denied(format!("PostgreSQL does not allow this role to do that: {}", said()));
            // What only `migrate` needs.
            match answer.message().contains("for database") {
                true => failure.advise("run `fencepost migrate` with a role that can create a schema in this database"),
                false => failure.advise("give the role the rights at the end of `fencepost migrate --print`"),
            }
        }
        "28P01" | "28000" => {
            let failure = Failure::denied(format!("PostgreSQL refused the user or the password: {}", said()));
            match answer.message().contains("no encryption") {
                true => failure.advise("the server requires TLS: write `?sslmode=verify-full`"),
                false => failure.advise("correct them in the URL or password file, or allow the role in pg_hba.conf"),
            }
        }
        "3D000" => Failure::misconfigured(format!("PostgreSQL: {}", said()))
            .advise("create the database, or correct its name in the URL"),
        "25006" => {
            Failure::misconfigured("this transaction is read-only, because the server is a standby or set to read-only")
                .advise("name the primary, or a role and a database that can write")
        }
        "25P02" => {
            Failure::new(ErrorKind::InvalidInput, Applied::No, "an earlier statement of this transaction has failed")
                .advise("roll the transaction back and start a new one")
        }
        "FP001" => Failure::new(ErrorKind::Corrupt, Applied::No, said())
            .advise("set the column `fence` of the lock's row to a number above every fence that a resource has seen"),
        "22P05" => Failure::new(
            ErrorKind::InvalidInput,
            Applied::No,
            "the encoding of the database cannot store this lock name",
        )
        .advise("use a database with the encoding UTF8, or another name"),
        "42704" => Failure::misconfigured(format!("PostgreSQL: {}", said())).advise("use PostgreSQL 12 or later"),
        "23514" | "23502" | "22023" => Failure::unexpected_answer(),
        "55P03" => Failure::unavailable("another transaction has locked the lock's row"),
        "57014" => {
            Failure::unavailable("PostgreSQL cancelled the statement, because of a time limit or an administrator")
                .advise(
                    "behind a connection pooler, raise the role's own limit: ALTER ROLE … SET statement_timeout = '5s'",
                )
        }
        "53300" => Failure::unavailable(format!("PostgreSQL has no free connection: {}", said()))
            .advise("raise `max_connections`, or the connection limit of the role or the database"),
        "53200" => Failure::unavailable(format!("PostgreSQL has no memory left: {}", said())),
        // The queue of messages is full, since somebody who listens stays in a transaction.
        "54000" => Failure::unavailable(format!("PostgreSQL cannot do this at the moment: {}", said())).advise(
            "end the oldest of these sessions: SELECT pid, query FROM pg_stat_activity WHERE state LIKE 'idle in \
             transaction%' ORDER BY xact_start",
        ),
        "53100" => {
            Failure::unavailable("PostgreSQL's disk is full").advise("free space on it; locks that are held stay held")
        }
        "57P01" | "57P02" | "57P03" => Failure::lost("PostgreSQL is starting or stopping, or has ended the connection"),
        // Time limits that end the whole session.
        "25P03" | "25P04" | "57P05" => Failure::lost(format!("PostgreSQL ended the connection: {}", said())),
        "08P01" => said_by_a_pooler(&said()),
        _ if *code == SqlState::T_R_SERIALIZATION_FAILURE || *code == SqlState::T_R_DEADLOCK_DETECTED => {
            Failure::unavailable("PostgreSQL rolled the change back, because it collided with another transaction")
        }
        _ if code.code().starts_with("08") => Failure::lost("the connection to PostgreSQL broke"),
        // Out of resources, or an operator stepped in: a retry can help.
        _ if code.code().starts_with("53") || code.code().starts_with("57") => {
            Failure::unavailable(format!("PostgreSQL cannot do this at the moment: {}", said()))
        }
        other => Failure::misconfigured(format!("PostgreSQL refused the statement: {other}, {}", said())),
    }
}

/// PgBouncer has one code for nearly all that it says itself, and for what a server said to its login.
fn said_by_a_pooler(said: &str) -> Failure {
    let has = |parts: &[&str]| parts.iter().any(|part| said.contains(part));
    if has(&["authentication failed", "no such user", "no pg_hba.conf entry"]) {
        Failure::denied(format!("the connection pooler refused the user or the password: {said}"))
    } else if has(&["no such database", "does not exist"]) {
        Failure::misconfigured(format!("the connection pooler cannot reach the database: {said}"))
    } else {
        Failure::lost(format!("the connection to PostgreSQL broke: {said}"))
    }
}
