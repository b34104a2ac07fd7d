//! One client: what all verbs of a store share.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    clock::{self, Clock, Sent},
    error::{Error, Operation},
    name::{LockName, Namespace},
    particulars::Particulars,
    record::{Lines, Record, Records, records::Seen},
    store::Losses,
};

use crate::{
    config::MysqlConfig,
    connection::Connection,
    failure::{Cause, Failure, STORE},
    statements::{self, Version},
    waiters::Waiters,
};

#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) connection: Connection,
    pub(crate) namespace: Namespace,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) particulars: Particulars,
    pub(crate) waiters: Waiters,
    pub(crate) losses: Losses,
    lines: Lines,
}

impl Client {
    pub(crate) fn new(config: &MysqlConfig, namespace: &Namespace, clock: Arc<dyn Clock>) -> Result<Arc<Self>, Error> {
        Ok(Arc::new(Self {
            connection: Connection::new(config, clock.clone())?,
            namespace: namespace.clone(),
            waiters: Waiters::new(clock.clone()),
            clock,
            particulars: Particulars::default(),
            losses: Losses::default(),
            lines: Lines::default(),
        }))
    }

    /// Makes a change in one statement, and answers its number. `None` if its condition is not met; the caller then turns to
    /// [`records`](fencepost_core::record::records).
    pub(crate) async fn change_quiet(&self, text: String) -> Result<Option<u64>, Failure> {
        match self.connection.call(text).await {
            Ok(answer) => Ok((answer.changed > 0).then_some(answer.number)),
            Err(failure) if failure.cause == Cause::Conflict => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    pub(crate) async fn sleep(&self, span: Duration) {
        clock::sleep(&*self.clock, span).await;
    }

    /// Ends the connection and the background work.
    pub(crate) fn close(&self) {
        // The connection first: a waiter that wakes must find it closed.
        self.connection.close();
        self.waiters.close();
    }
}

impl Records for Client {
    type Version = Version;

    const STORE: &'static str = STORE;
    const FENCE_ADVICE: &'static str =
        "set the column `fence` of the lock's row to a number just above every fence that a resource has seen";

    async fn read(&self, name: &LockName) -> Result<Seen<Version>, Error> {
        let read = async {
            let sent = Sent::now(&*self.clock);
            let rows = self.connection.call(statements::read(&self.namespace, name)).await?.rows;
            statements::seen(rows.first().ok_or_else(Failure::unexpected_answer)?, sent)
        };
        read.await.map_err(|failure| failure.error(Operation::Claim, Some(name)))
    }

    async fn replace(&self, name: &LockName, seen: &Seen<Version>, next: &Record) -> Result<Option<Version>, Error> {
        let version = seen.version.map(|found| found.after(&seen.record, next));
        let versions = seen.version.zip(version).map(<[Version; 2]>::from);
        match self.connection.call_once(statements::write(&self.namespace, name, versions, next)).await {
            Ok(answer) if answer.changed > 0 => Ok(Some(version.unwrap_or_default())),
            Ok(_) => Ok(None),
            Err(failure) if failure.cause == Cause::Conflict => Ok(None),
            Err(failure) => Err(failure.error(Operation::Claim, Some(name))),
        }
    }

    fn lines(&self) -> &Lines {
        &self.lines
    }

    fn clock(&self) -> &dyn Clock {
        &*self.clock
    }
}
