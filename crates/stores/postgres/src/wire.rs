//! One connection of the driver, and the proof that a reply belongs to its request (O2).
//!
//! # Design
//!
//! **Each row repeats a tag that only its request has.** The protocol matches replies by their order alone, and a
//! pooler can break that order. The client adds the tag around the statement, so it needs no migration. Rejected:
//! functions that return the owner token, which all renewals of a lease have in common.

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed},
    },
};

use fencepost_core::{owner::Owner, task};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{Mutex, mpsc},
    task::JoinHandle,
};
use tokio_postgres::{
    AsyncMessage, Client, Connection, Error, Row, SimpleQueryMessage, Statement,
    types::{ToSql, Type},
};

use crate::failure::{self, Failure};

/// A parameter of a statement.
pub(crate) type Parameter<'a> = &'a (dyn ToSql + Sync);

/// A notification from `NOTIFY`.
pub(crate) type Message = tokio_postgres::Notification;

/// The rows of a statement. They have more columns at the end than the statement selects.
pub(crate) type Reply = Result<Vec<Row>, QueryError>;

#[derive(Debug)]
pub(crate) enum QueryError {
    /// The server refused this statement.
    Refused(Error),
    /// The connection has ended.
    Ended(Failure),
}

impl From<QueryError> for Failure {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Refused(error) => failure::answered(&error),
            QueryError::Ended(failure) => failure,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Wire {
    pub(crate) client: Client,
    driver: JoinHandle<()>,
    ended: AtomicBool,
    next_tag: AtomicI64,
    unconfirmed: Arc<AtomicU64>,
    /// The listener reads them. They end with the connection.
    pub(crate) messages: Mutex<mpsc::UnboundedReceiver<Message>>,
}

impl Wire {
    /// Drives the connection in the background. The tags start at a part of `random`.
    pub(crate) fn start<S, T>((client, connection): (Client, Connection<S, T>), random: Owner) -> Arc<Self>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let unconfirmed = Arc::<AtomicU64>::default();
        let (to, messages) = mpsc::unbounded_channel();
        let driver = task::spawn(drive(connection, unconfirmed.clone(), to));
        let next_tag = tag_from(random).into();
        Arc::new(Self { client, driver, ended: false.into(), next_tag, unconfirmed, messages: Mutex::new(messages) })
    }

    /// Sends a statement whose text is [`tagged`].
    pub(crate) async fn query(&self, text: &str, with: &[(Parameter<'_>, Type)]) -> Reply {
        let tag = self.next_tag();
        let with = [with, &[(&tag, Type::INT8)]].concat();
        self.verify(self.client.query_typed(text, &with).await, tag)
    }

    /// Prepares a statement whose text is [`tagged`].
    pub(crate) async fn prepare(&self, text: &str, types: &[Type]) -> Result<Statement, Error> {
        self.client.prepare_typed(text, &[types, &[Type::INT8]].concat()).await
    }

    pub(crate) async fn query_prepared(&self, statement: &Statement, with: &[Parameter<'_>]) -> Reply {
        let tag = self.next_tag();
        let with = [with, &[&tag]].concat();
        self.verify(self.client.query(statement, &with).await, tag)
    }

    /// Sends several statements without parameters, as one transaction.
    pub(crate) async fn script(&self, text: &str) -> Result<(), QueryError> {
        let tag = self.next_tag().to_string();
        let reply = self.client.simple_query(&format!("{text}\n;SELECT '{tag}'")).await;
        match &reply.map_err(|error| self.classify(error))?[..] {
            [.., SimpleQueryMessage::Row(row), _] if row.try_get(0).is_ok_and(|echo| echo == Some(&tag)) => Ok(()),
            _ => Err(self.end_with(failure::stray_reply())),
        }
    }

    /// The version of the Pgpool-II that this connection goes through. A server without one answers with an error.
    pub(crate) async fn pgpool_version(&self) -> Option<String> {
        self.client.simple_query("SHOW pool_version").await.ok()?.into_iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(row.try_get(0).ok()??.to_owned()),
            _ => None,
        })
    }

    pub(crate) fn next_tag(&self) -> i64 {
        self.next_tag.fetch_add(1, Relaxed)
    }

    /// Ends the connection unless each row has the tag.
    pub(crate) fn verify(&self, reply: Result<Vec<Row>, Error>, tag: i64) -> Reply {
        let rows = reply.map_err(|error| self.classify(error))?;
        if !rows.iter().all(|row| has_tag(row, tag)) {
            return Err(self.end_with(failure::stray_reply()));
        }
        Ok(rows)
    }

    /// After an error that is not the server's, the client cannot know which reply comes next. So it ends the
    /// connection.
    fn classify(&self, error: Error) -> QueryError {
        match error.as_db_error() {
            Some(_) => QueryError::Refused(error),
            None => self.end_with(failure::answered(&error)),
        }
    }

    pub(crate) fn end_with(&self, failure: Failure) -> QueryError {
        self.end();
        QueryError::Ended(failure)
    }

    /// Hangs up without waiting for replies.
    pub(crate) fn end(&self) {
        self.ended.store(true, Relaxed);
        self.driver.abort();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.ended.load(Relaxed) || self.client.is_closed()
    }

    /// How many commits a synchronous standby did not confirm.
    pub(crate) fn unconfirmed(&self) -> u64 {
        self.unconfirmed.load(Relaxed)
    }
}

/// Pgpool-II sends any other query that seems to only read to a standby, which lags. The comment must come first:
/// <https://www.pgpool.net/docs/latest/en/html/runtime-config-load-balancing.html>
pub(crate) const ON_PRIMARY: &str = "/*NO LOAD BALANCE*/ ";

/// Adds a last column to a `SELECT`, or to an `UPDATE` that ends with `RETURNING`. It repeats one more parameter.
pub(crate) fn tagged(text: &str, parameters: usize) -> String {
    let tag = parameters + 1;
    // A subquery would add 3 percent to the call that takes a free lock.
    let is_call = text.ends_with(')') && !text.contains("FROM") && !text.contains("WHERE");
    if is_call || text.lines().any(|line| line.starts_with("UPDATE ")) {
        format!("{ON_PRIMARY}{}, ${tag}", text.trim_end())
    } else {
        format!("{ON_PRIMARY}SELECT *, ${tag} FROM ({text}\n) AS reply")
    }
}

pub(crate) fn tag_from(random: Owner) -> i64 {
    i64::from_be_bytes(std::array::from_fn(|at| random.as_bytes()[at]))
}

pub(crate) fn has_tag(row: &Row, tag: i64) -> bool {
    row.try_get(row.len().wrapping_sub(1)).is_ok_and(|echo: i64| echo == tag)
}

/// Drives the connection until it ends.
async fn drive<S, T>(
    mut connection: Connection<S, T>,
    unconfirmed: Arc<AtomicU64>,
    messages: mpsc::UnboundedSender<Message>,
) where
    S: AsyncRead + AsyncWrite + Unpin,
    T: AsyncRead + AsyncWrite + Unpin,
{
    while let Some(message) = poll_fn(|context| connection.poll_message(context)).await {
        match message {
            // Recognised by the server's function, since the text is in the server's language. The warning comes before
            // the end of its statement.
            Ok(AsyncMessage::Notice(notice)) if notice.routine() == Some("SyncRepWaitForLSN") => {
                unconfirmed.fetch_add(1, Relaxed);
            }
            Ok(AsyncMessage::Notification(notification)) => {
                let _ = messages.send(notification); // fails if the session was dropped
            }
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(%error, "a connection to PostgreSQL ended");
                return;
            }
        }
    }
}
