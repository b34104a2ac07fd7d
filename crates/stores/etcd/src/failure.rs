//! Failures, with messages that tell users what to do. They contain no secret.

use std::{error::Error as _, time::Duration};

use fencepost_core::{
    error::{Applied, ErrorKind, chain, one_line},
    url::settings::certificate_advice,
};
use tonic::{Code, Status};

use crate::STORE;

pub(crate) type Failure = fencepost_core::failure::Failure<Cause>;

/// The cause of a failure, as far as the client itself can react to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The member has failed. Another one may answer.
    Member,
    /// The login is no longer valid. A new one may help.
    Login,
    /// The session's lease has ended.
    SessionGone,
    /// The database is full. Deletions still work.
    Full,
    /// Something else: another try fails as well.
    #[default]
    Other,
}

impl fencepost_core::failure::Cause for Cause {
    const STORE: &'static str = STORE;
}

/// The value of a claim's key is not from Fencepost.
pub(crate) fn foreign(key: &[u8]) -> Failure {
    let message = format!("the key {} in etcd contains a value that is not a lock", String::from_utf8_lossy(key));
    Failure::new(ErrorKind::ForeignValue, Applied::No, message)
        .advise("look at the key with `etcdctl get`, then delete it or use another namespace")
}

/// A reply that a real etcd never sends.
pub(crate) fn unexpected_reply() -> Failure {
    Failure::not_understood().advise("check that the URL leads to a real etcd, not to a proxy that changes answers")
}

pub(crate) fn leaving() -> Failure {
    Failure::unanswered("this client is still releasing its earlier request for this lock")
}

/// The claim's key is no longer in the queue. A repeated claim takes another place.
pub(crate) fn place_lost() -> Failure {
    Failure::unanswered("this client has lost its place in the queue")
}

/// The session's barrier has rejected a claim again and again.
pub(crate) fn crowded_out() -> Failure {
    Failure::unanswered(
        "etcd kept rejecting this claim, because other callers of this client gave up before their replies",
    )
    .advise("give those callers a wait timeout of zero, or one well above etcd's latency")
}

pub(crate) fn session_lost() -> Failure {
    Failure::unanswered("the client's session (an etcd lease) has ended").because(Cause::SessionGone)
}

/// The session may have ended before the client got it, so the client sent no claim (T1).
pub(crate) fn late_session(took: Duration, ttl: Duration) -> Failure {
    let message = format!("opening a session (an etcd lease) took {took:.1?}, but it lasts only {ttl:?}");
    Failure::new(ErrorKind::LateGrant, Applied::No, message).advise("use a longer TTL")
}

/// The client could not connect, so it sent no request.
pub(crate) fn connecting(error: &tonic::transport::Error, address: &str, tls: bool) -> Failure {
    let text = chain(error);
    let failure = if text.contains("Connection refused") {
        Failure::nothing_listens(address)
    } else if let Some(advice) = certificate_advice(&text) {
        no_tls(address, &text).advise(advice)
    } else if tls
        && ["certificate", "alert", "InvalidMessage", "corrupt", "HandshakeNot"].iter().any(|w| text.contains(w))
    {
        no_tls(address, &text).advise(
            "name the CA that signed the members' certificates with `ca` and the client's own certificate \
             with `cert` and `key`; for etcd without TLS write `etcd:`",
        )
    } else if text.contains("timed out") || text.contains("deadline") {
        Failure::unavailable(format!("{address} did not answer in time"))
    } else if tls && (text.contains("handshake") || text.contains("Connection reset")) {
        Failure::unavailable(format!("no TLS connection to {address}: {text}"))
            .advise("wait if the server is starting; for etcd without TLS write `etcd:`")
    } else {
        Failure::unavailable(format!("no connection to {address}: {text}"))
    };

    failure.because(Cause::Member)
}

pub(crate) fn no_answer(address: &str, applied: Applied) -> Failure {
    let message = format!("etcd at {address} did not answer in time");
    Failure::new(ErrorKind::Unavailable, applied, message).because(Cause::Member)
}

/// The member answered a request with an error, or the connection broke.
pub(crate) fn answered(status: &Status, address: &str) -> Failure {
    let text = status.message();
    // etcd's errors have fixed texts, which are a part of its interface. The codes are too coarse.
    if let Some(server_text) = text.strip_prefix("etcdserver: ") {
        return server_error(server_text, status.code(), address).quoting(one_line(server_text));
    }
    if text.starts_with("auth: authentication failed") {
        return Failure::denied("etcd refused the login")
            .quoting(one_line(text))
            .advise("correct the user and password in the URL");
    }

    if status.code() == Code::Unimplemented {
        return another_program(address);
    }
    if matches!(status.code(), Code::Unknown | Code::ResourceExhausted) && status.source().is_none() && !text.is_empty()
    {
        // Some errors come without the prefix, such as "not a primary lessor" from a leader that is cut off, or a quota
        // of a proxy.
        return transient(format!("etcd at {address} failed")).quoting(one_line(text));
    }

    if full_text(status).contains("keep-alive timed out") {
        return no_answer(address, Applied::Unknown);
    }
    transient(format!("the connection to etcd at {address} broke"))
}

fn server_error(message: &str, code: Code, address: &str) -> Failure {
    let no = |kind, message: &str| Failure::new(kind, Applied::No, message);
    match message {
        "requested lease not found" => session_lost().no_longer_pending(),
        "permission denied" => {
            no(ErrorKind::PermissionDenied, "etcd does not allow this user to use the keys of the namespace")
                .advise("run `etcdctl role grant-permission ROLE --prefix=true readwrite NAMESPACE/`")
        }
        "authentication failed, invalid user ID or password" => {
            no(ErrorKind::PermissionDenied, "etcd refused the user or the password")
                .advise("correct them in the URL or in the password file")
        }
        "user name is empty" => no(ErrorKind::PermissionDenied, "etcd requires a user and a password")
            .advise("write etcd://USER:PASSWORD@HOST, or use the URL options `user` and `password_file`"),
        "authentication is not enabled" => {
            no(ErrorKind::Misconfigured, "the URL gives a user, but this etcd has authentication turned off")
                .advise("remove the user from the URL, or run `etcdctl auth enable`")
        }
        "invalid auth token" | "revision of auth store is old" => {
            no(ErrorKind::PermissionDenied, "etcd no longer accepts the client's login").because(Cause::Login)
        }
        "no leader" => {
            Failure::unavailable(format!("the etcd cluster has no leader, according to its member {address}"))
                .advise("start members or repair the network until a majority of the members can reach each other")
                .because(Cause::Member)
        }
        // etcd also returns this error for requests that were under way when it reached the quota, and applies those.
        "mvcc: database space exceeded" => {
            let full = "the etcd database is full and refuses writes";
            Failure::unanswered(full)
                .because(Cause::Full)
                .no_longer_pending()
                .advise("compact and defragment the database, then run `etcdctl alarm disarm`")
        }
        // The code is `Unavailable` up to etcd 3.5, and `FailedPrecondition` since.
        "rpc not supported for learner" => {
            Failure::unavailable(format!("the etcd member {address} is a learner, which serves no clients"))
                .advise("name a voting member in the URL as well, or promote this one with `etcdctl member promote`")
                .because(Cause::Member)
        }
        "not capable" => Failure::unavailable(format!("etcd at {address} is starting")).because(Cause::Member),
        "corrupt cluster" => no(ErrorKind::Corrupt, "etcd reports that its own data is corrupt")
            .advise("find the damaged member with `etcdctl alarm list`, and replace it"),
        "mvcc: required revision has been compacted" => {
            no(ErrorKind::Unavailable, "etcd has already compacted the revision that the client needs")
        }
        "request is too large" => no(ErrorKind::Misconfigured, "the request is longer than etcd allows")
            .advise("raise `--max-request-bytes` to its default"),
        "too many operations in txn request" => {
            no(ErrorKind::Misconfigured, "the request has more steps than etcd allows")
                .advise("raise `--max-txn-ops` to its default")
        }
        _ => match code {
            // etcd checks the request before it applies anything.
            Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange | Code::NotFound => {
                no(ErrorKind::Misconfigured, &format!("etcd at {address} refused the request"))
            }
            // "request timed out", "leader changed", "too many requests", "server stopped" and the like.
            _ => transient(format!("etcd at {address} failed")),
        },
    }
}

/// The outcome of the request is unknown, and another member may answer it.
fn transient(message: String) -> Failure {
    Failure::unanswered(message).because(Cause::Member)
}

fn another_program(address: &str) -> Failure {
    let message = format!("the server at {address} is not etcd, or requires TLS");
    Failure::misconfigured(message)
        .advise("check host and port (clients use 2379 by default), and write `etcds:` for a server with TLS")
        .because(Cause::Member)
}

/// The first request on a connection failed. The server may not be etcd, or may want TLS or a certificate.
pub(crate) fn answered_first(status: &Status, address: &str, tls: bool) -> Failure {
    let failure = answered(status, address);
    if failure.advice().is_some() || failure.quote().is_some() || failure.kind != ErrorKind::Unavailable {
        return failure;
    }

    let text = full_text(status);
    let holds = |signs: &[&str]| signs.iter().any(|sign| text.contains(sign));
    // A proxy sends its own error page while etcd is unreachable.
    if holds(&["status: 429", "status: 502", "status: 503", "status: 504"]) {
        return failure;
    }

    if holds(&[
        "frame with invalid size",
        "protocol error",
        "PROTOCOL_ERROR",
        "FRAME_SIZE_ERROR",
        "invalid compression flag",
    ]) {
        return another_program(address);
    }

    if holds(&["certificate", "received fatal alert"]) {
        let advice = "name the CA that signed the members' certificates with `ca`, and the client's own \
                      certificate with `cert` and `key`";
        return no_tls(address, &text).advise(advice).because(Cause::Member);
    }

    let message = format!("{address} closed the connection without an answer");
    let failure = Failure::new(ErrorKind::Unavailable, failure.applied, message).because(failure.cause);
    failure.advise(if tls {
        "wait if the server is starting; if it requires a client certificate, name one that has not expired with `cert` and `key`"
    } else {
        "wait if the server is starting; otherwise check the port (2379 by default), and write `etcds:` for a \
         server with TLS"
    })
}

fn no_tls(address: &str, text: &str) -> Failure {
    Failure::misconfigured(format!("no TLS connection to {address}: {text}"))
}

/// The message of a status and all its causes, on one line.
fn full_text(status: &Status) -> String {
    one_line(&format!("{} {}", status.message(), status.source().map(chain).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use fencepost_core::error::{Operation, Retry};

    use super::*;

    #[test]
    fn c2_an_error_says_whether_it_was_applied_and_whether_a_retry_can_help() {
        let full = "mvcc: database space exceeded";
        for (code, server_text, applied, retry) in [
            (Code::ResourceExhausted, format!("etcdserver: {full}"), Applied::Unknown, Retry::Later),
            (Code::Unavailable, "etcdserver: request timed out".into(), Applied::Unknown, Retry::Later),
            (Code::Unavailable, "etcdserver: leader changed".into(), Applied::Unknown, Retry::Later),
            (Code::Unknown, "raft proposal dropped".into(), Applied::Unknown, Retry::Later),
            (Code::ResourceExhausted, "request quota exceeded".into(), Applied::Unknown, Retry::Later),
            (Code::FailedPrecondition, "etcdserver: rpc not supported for learner".into(), Applied::No, Retry::Later),
            (Code::PermissionDenied, "etcdserver: permission denied".into(), Applied::No, Retry::AfterChange),
            (Code::Unknown, "auth: authentication failed, password was given".into(), Applied::No, Retry::AfterChange),
            (Code::InvalidArgument, "etcdserver: request is too large".into(), Applied::No, Retry::AfterChange),
        ] {
            let status = Status::new(code, &server_text);
            // The result is the same for the first request on a connection.
            for failure in [answered(&status, "h:1"), answered_first(&status, "h:1", false)] {
                let error = failure.error(Operation::Release, None);
                assert_eq!((error.applied(), error.retry()), (applied, retry), "{error}");
                assert!(error.to_string().contains(server_text.trim_start_matches("etcdserver: ")), "{error}");
            }
        }

        let page = Status::internal(
            "protocol error: received message with invalid compression flag: 60 (valid flags are 0 and 1) while receiving \
             response with status: 503 Service Unavailable",
        );
        let error = answered_first(&page, "h:1", false).error(Operation::Release, None);
        assert_eq!((error.applied(), error.retry()), (Applied::Unknown, Retry::Later), "{error}");

        // If the connection breaks for any reason, the outcome of the request is unknown.
        let broke = answered(&Status::unknown("h2 protocol error: PROTOCOL_ERROR"), "h:1");
        let error = broke.error(Operation::Release, None);
        assert_eq!((error.applied(), error.retry()), (Applied::Unknown, Retry::Later), "{error}");
    }
}
