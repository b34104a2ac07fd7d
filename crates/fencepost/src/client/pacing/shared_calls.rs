//! Lets callers that want the same reply share one call of the store.
//!
//! The call runs in a task of its own, because the caller that started it may be dropped, or no longer be polled,
//! while others still wait (C1). The task ends when the last caller has gone.

use std::{
    collections::{HashMap, hash_map::Entry},
    hash::Hash,
    sync::Arc,
};

use fencepost_core::{error::Error, mutex::Mutex, task::Home};
use tokio::sync::watch;

type Replies<K, T> = Arc<Mutex<HashMap<K, watch::Sender<Option<Result<T, Error>>>>>>;

/// The calls that others can still join, each with the channel for its reply.
#[derive(Debug)]
pub(super) struct SharedCalls<K, T>(Replies<K, T>);

/// Other callers can join a call until it drops this.
pub(super) struct Joinable<K: Hash + Eq, T> {
    calls: Replies<K, T>,
    key: K,
}

impl<K, T> Default for SharedCalls<K, T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Hash + Eq + Clone, T: Clone + Send + Sync + 'static> SharedCalls<K, T> {
    /// Returns the reply to the joinable call with this key, which `call` starts if there is none. Cancel safe.
    pub(super) async fn join<F: Future<Output = Result<T, Error>> + Send + 'static>(
        &self,
        home: &Home,
        key: K,
        call: impl Fn(Option<Joinable<K, T>>) -> F,
    ) -> Result<T, Error> {
        let (mut reply, new) = match self.0.lock().entry(key.clone()) {
            Entry::Occupied(shared) => (shared.get().subscribe(), None),
            Entry::Vacant(none) => {
                let (callers, reply) = watch::channel(None);
                (reply, Some(none.insert(callers).clone()))
            }
        };
        if let Some(callers) = new {
            let call = call(Some(Joinable { calls: self.0.clone(), key }));
            home.spawn(async move {
                tokio::select! {
                    biased;
                    () = callers.closed() => {}
                    reply = call => drop(callers.send_replace(Some(reply))),
                }
            });
        }

        let _ = reply.changed().await; // fails if the task has ended without a reply
        let shared = reply.borrow().as_ref().map(|reply| reply.as_ref().map_err(Error::copied).cloned());
        match shared {
            Some(reply) => reply,
            // The task has ended with its runtime, or its last caller left just before this one came.
            None => Box::pin(call(None)).await,
        }
    }
}

impl<K: Hash + Eq, T> Drop for Joinable<K, T> {
    fn drop(&mut self) {
        self.calls.lock().remove(&self.key);
    }
}
