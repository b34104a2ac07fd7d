//! Serves the reads that many tasks make at the same time by one query.
//!
//! The connection carries one statement at a time, so listing a thousand jobs would otherwise take thousands of round
//! trips. A read joins only a query that is yet to be sent, so its result is as fresh as that of a query of its own.

use std::{collections::HashMap, sync::Arc};

use fencepost_core::{error::ErrorKind, name::LockName, presence::Presence, task::Home};
use tokio::sync::oneshot;

use crate::{
    failure::Failure,
    gate::{Entered, Gate},
};

/// The most names in one query. A renewal waits for its reply.
const CHUNK: usize = 250;

/// The reads of one kind of value.
#[derive(Debug)]
pub(crate) struct Reads<T>(Arc<Gate<Waiting<T>>>);

#[derive(Debug)]
struct Waiting<T> {
    name: LockName,
    /// If this is dropped, the caller reads alone.
    caller: oneshot::Sender<Result<Option<T>, Failure>>,
}

impl<T> Default for Reads<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T: Clone + Send + 'static> Reads<T> {
    /// Awaits `alone`, unless other reads are under way. Then a task calls `together` with the names of all that wait,
    /// and the result is the value that it has found for `name`.
    pub(crate) async fn read<F: Future<Output = Result<HashMap<LockName, T>, Failure>> + Send>(
        &self,
        home: &Home,
        name: &LockName,
        alone: impl Future<Output = Result<Option<T>, Failure>>,
        together: impl Fn(Vec<LockName>) -> F + Send + 'static,
    ) -> Result<Option<T>, Failure> {
        let (caller, reply) = oneshot::channel();
        match self.0.enter(|| Waiting { name: name.clone(), caller }) {
            Entered::Alone(_pass) => return alone.await,
            Entered::WaitsFirst => self.start(home, together),
            Entered::Waits => {}
        }
        match reply.await {
            Ok(found) => found,
            Err(_) => alone.await,
        }
    }

    /// Starts the task that sends queries until no read waits.
    fn start<F: Future<Output = Result<HashMap<LockName, T>, Failure>> + Send>(
        &self,
        home: &Home,
        together: impl Fn(Vec<LockName>) -> F + Send + 'static,
    ) {
        let gate = self.0.clone();
        let abandoned = gate.clone();
        let unfinished = Presence::until(move || abandoned.abandon());
        home.spawn(async move {
            // Each further query would wait out the time limit of a silent server (C2).
            let mut outage: Option<Failure> = None;
            while let Some(mut batch) = gate.next_batch() {
                batch.retain(|read| !read.caller.is_closed());
                while !batch.is_empty() {
                    let reads: Vec<_> = batch.drain(..batch.len().min(CHUNK)).collect();
                    let names = reads.iter().map(|read| read.name.clone()).collect();
                    let found = match outage.clone() {
                        Some(failure) => Err(failure),
                        None => together(names).await,
                    };
                    match &found {
                        Err(failure) if failure.kind == ErrorKind::Unavailable => outage = Some(failure.clone()),
                        Err(_) => continue, // it may concern only one of the names
                        Ok(_) => {}
                    }
                    for Waiting { name, caller } in reads {
                        let own = found.as_ref().map(|found| found.get(&name).cloned()).map_err(Failure::clone);
                        let _ = caller.send(own); // the caller may have gone
                    }
                }
            }
            unfinished.stay();
        });
    }
}
