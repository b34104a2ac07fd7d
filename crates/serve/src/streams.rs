//! Ends a holder's stream when another request releases its lease. The service has to do that itself, because a store
//! need not report the loss of a lease that its own client releases.
//!
//! Each stream has a sender in this table, and awaits the receiver. Nothing is ever sent: dropping the sender is the
//! signal.

use std::collections::HashMap;

use fencepost_core::{mutex::Mutex, name::LockName, owner::Owner, presence::Presence};
use tokio::sync::oneshot;

#[derive(Debug, Default)]
pub(crate) struct Streams(Mutex<HashMap<(LockName, Owner), oneshot::Sender<()>>>);

impl Streams {
    /// Lists a stream from this call until the future is dropped. The future completes when the lease is released.
    pub(crate) fn until_released(&self, name: LockName, owner: Owner) -> impl Future<Output = ()> {
        let (sender, released) = oneshot::channel();
        self.0.lock().insert((name.clone(), owner), sender);
        let listed = Presence::until(move || self.released(&name, &owner));
        async move {
            let _ = released.await;
            drop(listed);
        }
    }

    /// Ends the stream that holds this lease, if there is one, by dropping its sender.
    pub(crate) fn released(&self, name: &LockName, owner: &Owner) {
        self.0.lock().remove(&(name.clone(), *owner));
    }
}
