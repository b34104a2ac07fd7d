//! Sends statements through a pooler, whose connections to the server also serve other programs.
//!
//! # Design
//!
//! **One statement is in flight at a time.** If a client leaves between two replies, PgBouncer 1.18 gives the second
//! one to the next client. A task sends the statements and reads each reply to its end. Rejected: a mutex, which a
//! cancelled caller would free too early, and a parked one never.
//!
//! **Each reply begins with a header row,** which the server sends before it runs the statement. So the tag also proves
//! an empty result or an error. The row shows when the server started, since a pooler can change servers at any time.

use std::{error::Error, pin::pin, sync::Arc, time::SystemTime};

use bytes::BytesMut;
use fencepost_core::task;
use futures_util::{StreamExt, TryStreamExt};
use tokio::sync::{mpsc, oneshot};
use tokio_postgres::{
    Row,
    types::{FromSql, IsNull, ToSql, Type, to_sql_checked},
};

use crate::{
    failure::{self, Failure},
    statements::Statement,
    wire::{ON_PRIMARY, Parameter, QueryError, Reply, Wire, has_tag},
};

/// Turns `synchronous_commit = off` into `on`, and lets the warning of an unconfirmed commit through. These run in a
/// subquery, and so before the function, which turns the wait off again for a waiter.
const DURABLE: &str = "pg_catalog.set_config('client_min_messages', 'warning', true), \
    pg_catalog.set_config('synchronous_commit', \
    pg_catalog.replace(pg_catalog.current_setting('synchronous_commit'), 'off', 'on'), true)";

/// The queues of one connection. Its task ends after this is dropped.
#[derive(Debug)]
pub(crate) struct Pooled {
    renewals: Queue,
    others: Queue,
    row_wait_ms: u128,
}

type Queue = mpsc::UnboundedSender<(Request, Handling, oneshot::Sender<Reply>)>;

/// How the queue treats a statement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handling {
    /// It is skipped if its caller was cancelled while it was still queued.
    Usual,
    /// It is sent in any case. Nobody waits for the copy of a release on an abandoned session.
    Release,
    /// It passes the other statements (R1).
    Renewal,
}

impl Handling {
    pub(crate) fn of(statement: Statement) -> Self {
        match statement {
            Statement::Release | Statement::ReleaseAny | Statement::ReleaseSeveral => Self::Release,
            Statement::Renew => Self::Renewal,
            _ => Self::Usual,
        }
    }
}

enum Request {
    Query(String, Vec<(Encoded, Type)>),
    Script(String),
}

impl Pooled {
    pub(crate) fn start(wire: Arc<Wire>, row_wait_ms: u128) -> Self {
        let (renewals, mut first) = mpsc::unbounded_channel();
        let (others, mut later) = mpsc::unbounded_channel();
        let pooled = Self { renewals, others, row_wait_ms };

        task::spawn(async move {
            let mut sender = Sender { wire, server_started: None };
            loop {
                let (request, handling, caller) = tokio::select! {
                    biased;
                    Some(next) = first.recv() => next,
                    Some(next) = later.recv() => next,
                    else => return,
                };
                if !caller.is_closed() || handling == Handling::Release {
                    // The caller may have left meanwhile.
                    let _ = caller.send(sender.send(request).await);
                }
            }
        });
        pooled
    }

    /// Never prepares the statement, since the pooler could send the parts to different servers.
    pub(crate) async fn query(&self, text: &str, with: &[(Parameter<'_>, Type)], handling: Handling) -> Reply {
        let encoded = with.iter().map(|(value, of)| (Encoded::new(*value, of), of.clone())).collect();
        self.enqueue(Request::Query(with_header(text, with.len(), self.row_wait_ms), encoded), handling).await
    }

    pub(crate) async fn script(&self, text: &str) -> Result<(), QueryError> {
        self.enqueue(Request::Script(text.to_owned()), Handling::Usual).await.map(drop)
    }

    async fn enqueue(&self, request: Request, handling: Handling) -> Reply {
        let (caller, reply) = oneshot::channel();
        let queue = if handling == Handling::Renewal { &self.renewals } else { &self.others };
        // Both channels fail only if the task's runtime ends.
        let _ = queue.send((request, handling, caller));
        reply.await.unwrap_or_else(|_| Err(QueryError::Ended(failure::broken())))
    }
}

/// Wraps a statement, so that its reply begins with a header row. The first step has `LIMIT 0`, so it yields the header
/// and does not run the statement. Each row ends with three more columns: whether the row is the statement's, when the
/// server started, and the tag. Unless the role has a `lock_timeout`, a locked row stops the queue for `row_wait_ms`.
fn with_header(text: &str, parameters: usize, row_wait_ms: u128) -> String {
    let tag = parameters + 1;
    format!(
        "{ON_PRIMARY}WITH request AS ({text}\n) SELECT reply.*, pg_catalog.pg_postmaster_start_time(), ${tag} \
         FROM (VALUES (0), (NULL)) AS step (most) \
         LEFT JOIN LATERAL (SELECT *, true FROM request LIMIT step.most) AS reply ON true \
         WHERE (SELECT pg_catalog.concat({DURABLE}, \
         CASE WHEN pg_catalog.current_setting('lock_timeout') OPERATOR(pg_catalog.=) '0' \
         THEN pg_catalog.set_config('lock_timeout', '{row_wait_ms}', true) END)) IS NOT NULL"
    )
}

struct Sender {
    wire: Arc<Wire>,
    /// The start time of the server that sent the first reply.
    server_started: Option<SystemTime>,
}

impl Sender {
    async fn send(&mut self, request: Request) -> Reply {
        if self.wire.is_closed() {
            return Err(QueryError::Ended(failure::broken().not_applied()));
        }
        match request {
            Request::Query(text, with) => self.query(&text, with).await,
            Request::Script(text) => {
                self.wire.script(&text).await.inspect_err(|_| self.wire.end()).map(|()| Vec::new())
            }
        }
    }

    async fn query(&mut self, text: &str, mut with: Vec<(Encoded, Type)>) -> Reply {
        let wire = &self.wire;
        let tag = wire.next_tag();
        with.push((Encoded::new(&tag, &Type::INT8), Type::INT8));

        // An error before the header may be another program's.
        let unproven = |error| wire.end_with(failure::answered(&error).outcome_unknown());
        let mut stream = pin!(wire.client.query_typed_raw(text, with).await.map_err(unproven)?);
        let header = stream.try_next().await.map_err(unproven)?.filter(|row| has_tag(row, tag));
        let started = header.and_then(|row| from_end(&row, 2)).ok_or_else(|| wire.end_with(failure::stray_reply()))?;
        let rows: Result<Vec<Row>, _> = stream.as_mut().try_collect().await;
        // After an error, the reply must end. Any further message means that the replies are out of step.
        if rows.is_err() && stream.next().await.is_some() {
            wire.end();
        }

        if *self.server_started.get_or_insert(started) != started {
            // The next connection checks that server.
            return Err(wire.end_with(Failure::unanswered("the pooler's server has restarted or was replaced")));
        }

        let mut rows = wire.verify(rows, tag)?;
        rows.retain(|row| from_end(row, 3) == Some(true));
        Ok(rows)
    }
}

fn from_end<'a, T: FromSql<'a>>(row: &'a Row, place: usize) -> Option<T> {
    row.try_get(row.len().checked_sub(place)?).ok()
}

/// A parameter that outlives its caller: its bytes, `None` for null, or why it does not fit its type.
#[derive(Debug)]
struct Encoded(Result<Option<BytesMut>, String>);

impl Encoded {
    fn new(value: Parameter<'_>, of: &Type) -> Self {
        let mut bytes = BytesMut::new();
        let is_null = value.to_sql_checked(of, &mut bytes).map_err(|error| error.to_string());
        Self(is_null.map(|is_null| matches!(is_null, IsNull::No).then_some(bytes)))
    }
}

impl ToSql for Encoded {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        let Some(bytes) = self.0.as_ref().map_err(String::as_str)? else { return Ok(IsNull::Yes) };
        out.extend_from_slice(bytes);
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}
