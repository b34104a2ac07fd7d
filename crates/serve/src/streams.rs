//! The leases that streams hold. A store need not report the loss of a lease that its own client releases.

use std::collections::HashMap;

use fencepost_core::{mutex::Mutex, name::LockName, owner::Owner, presence::Presence};
use tokio::sync::oneshot;

#[derive(Debug, Default)]
pub(crate) struct Streams(Mutex<HashMap<(LockName, Owner), oneshot::Sender<()>>>);

impl Streams {
    pub(crate) fn until_released(&self, name: LockName, owner: Owner) -> impl Future<Output = ()> {
        let (stream, released) = oneshot::channel();
        self.0.lock().insert((name.clone(), owner), stream);
        let listed = Presence::until(move || self.released(&name, &owner));
        async move {
            let _ = released.await;
            drop(listed);
        }
    }

    /// Ends the stream that holds this lease, if there is one.
    pub(crate) fn released(&self, name: &LockName, owner: &Owner) {
        self.0.lock().remove(&(name.clone(), *owner));
    }
}
