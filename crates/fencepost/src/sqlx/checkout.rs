//! Borrows a connection from the pool, so that a dropped future cannot return a broken one.
//!
//! # Design
//!
//! **On MySQL, the connection of a dropped call is closed,** because `sqlx` forgets how much of a reply it has read, and
//! the pool's own check of the connection can then wait for ever. The server rolls back the transaction of a closed
//! connection. Rejected: finishing the call in a task of its own, since the work borrows from its caller; testing the
//! connection with a timeout, since a confused connection can pass the test by reading an earlier reply.
//!
//! **The connection of a call that has lost its lease is closed on PostgreSQL too.** A rollback would have to wait for the
//! work's running statement, whereas the server notices a closed connection, and frees the rows for the next holder.
//!
//! **On MySQL, a statement that still runs is ended with `KILL`.** The server doesn't notice a closed connection while it
//! waits for a row, so each dropped call would leave a session behind that the pool no longer counts. The connection
//! keeps its place in the pool until its session has ended, so there is at most one further connection for each place.
//! Rejected: only waiting for the reply, which a confused connection never gets.

use std::time::Duration;

use fencepost_core::{
    clock::{BootClock, within},
    task,
};
use sqlx::{Connection, Error, Pool, pool::PoolConnection};
use tokio::runtime::Handle;

use super::{
    Database,
    call::Call,
    database::{Attempt, Begun, NotBegun},
};
use crate::store::BoxFuture;

/// Most statements end within this time, which saves the connection for the `KILL`.
const KILL_AFTER: Duration = Duration::from_millis(250);
/// How long the `KILL` may take, with its connection.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait if the server refuses the `KILL`. It outlasts MySQL's default wait for a row.
const GIVE_UP_AFTER: Duration = Duration::from_secs(60);

/// A connection of the user's pool. Call [`release`](Self::release) after its last statement.
pub(super) struct Checkout<'a, DB: Database> {
    pool: &'a Pool<DB>,
    call: &'a Call<'a, DB>,
    /// Only `drop` takes it.
    connection: Option<PoolConnection<DB>>,
    is_released: bool,
    /// The statement that ends this connection's session.
    kill: Option<String>,
}

impl<'a, DB: Database> Checkout<'a, DB> {
    pub(super) async fn acquire(pool: &'a Pool<DB>, call: &'a Call<'a, DB>) -> Result<Self, Error> {
        let connection = Some(pool.acquire().await?);
        Ok(Self { pool, call, connection, is_released: false, kill: None })
    }

    pub(super) fn connection(&mut self) -> &mut DB::Connection {
        present(&mut self.connection)
    }

    /// Advances the rows, and begins the transaction of the work.
    pub(super) async fn begin(&mut self, attempt: Attempt) -> Result<Begun<'_, DB>, NotBegun> {
        DB::begin(present(&mut self.connection), self.call, attempt, &mut self.kill).await
    }

    /// Returns the connection to the pool.
    pub(super) fn release(mut self) {
        self.is_released = true;
    }
}

impl<DB: Database> Drop for Checkout<'_, DB> {
    fn drop(&mut self) {
        let is_reusable = self.is_released || (DB::SURVIVES_DROPS && self.call.check_leases().is_ok());
        let Some(mut connection) = self.connection.take().filter(|_| !is_reusable) else { return };
        connection.close_on_drop();
        if let (Some(kill), Ok(runtime)) = (self.kill.take(), Handle::try_current()) {
            // `Pool::close` waits for every connection, so this must not hold up a shutdown.
            let mut closed = self.pool.close_event();
            let ending = end_session(connection, self.pool.clone(), kill);
            task::spawn_on(&runtime, async move { _ = closed.do_until(ending).await });
        }
    }
}

fn present<DB: Database>(connection: &mut Option<PoolConnection<DB>>) -> &mut DB::Connection {
    connection.as_mut().expect("a checkout has its connection until it is dropped")
}

/// Keeps the connection until the server has stopped working for it.
async fn end_session<DB: Database>(mut connection: PoolConnection<DB>, pool: Pool<DB>, kill: String) {
    // Any reply or error shows that.
    let mut reply = ping::<DB>(&mut connection);
    if within(&BootClock, KILL_AFTER, &mut reply).await.is_some() {
        return;
    }

    // If the server is unreachable or has no such session, the reply may never come, and after a failover the pool
    // needs the place for the new server. A session of an account that the pool no longer uses counts as unknown too,
    // since such sessions cannot pile up. So only other refusals are a reason to keep waiting.
    let Some(Err(Error::Database(refusal))) = within(&BootClock, KILL_TIMEOUT, run_outside(&pool, kill)).await else {
        return;
    };
    if !DB::is_unknown_session(&*refusal) {
        tracing::warn!(
            "cannot end the statement of a dropped `fenced` call: {refusal}; it keeps its connection for up to a \
             minute, so allow this account more connections than its pools have, or lower innodb_lock_wait_timeout"
        );
        within(&BootClock, GIVE_UP_AFTER, reply).await;
    }
}

/// Runs a statement on a connection of its own, since all those of the pool may be waiting.
fn run_outside<DB: Database>(pool: &Pool<DB>, statement: String) -> BoxFuture<'static, Result<(), Error>> {
    let options = pool.connect_options();
    Box::pin(async move {
        let connecting: BoxFuture<'_, _> = Box::pin(DB::Connection::connect_with(&options));
        let mut connection = connecting.await?;
        let outcome = DB::run_text(&mut connection, statement).await;
        let closing: BoxFuture<'_, _> = Box::pin(connection.close());
        let _ = closing.await; // only the statement matters
        outcome.map(drop)
    })
}

fn ping<DB: Database>(connection: &mut DB::Connection) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(connection.ping())
}
