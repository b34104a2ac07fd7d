//! What happens to a connection that nobody uses: the client closes it, and tests it before it uses it again.

use std::{
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};

use fencepost_core::{
    clock::{Clock, Moment},
    exchange::IDLE_AFTER,
    task,
};
use tokio::{task::JoinSet, time::timeout};

use super::Connection;
use crate::session::Session;

impl Connection {
    /// Notes that the connection works, for a caller that keeps its session between statements.
    pub(crate) fn note_use(&self) {
        self.last_use.set(self.clock.now());
    }

    /// Whether the session must be tested. The time counts from the last statement's time limit, so that a statement in
    /// flight is no silence. The listener watches a session on which grants depend.
    pub(super) fn is_in_doubt(&self, session: &Session, now: Moment) -> bool {
        now.since(self.last_use.get()) > self.config.timeout + IDLE_AFTER && !session.carries_grants.load(Relaxed)
    }

    /// Gives the current session up if it is in doubt, and does not answer soon. Concurrent callers share one test.
    pub(super) async fn test_if_in_doubt(&self) {
        let _testing = self.testing.lock().await;
        let Some(session) = self.current().filter(|session| self.is_in_doubt(session, self.clock.now())) else {
            return;
        };
        if let Ok(Ok(())) = timeout(self.config.timeout / 3, session.script("")).await {
            self.note_use();
        } else if session.health.timeouts() > 0 {
            self.forget(&session); // the server may still work on a claim there
        } else {
            session.wire.end();
        }
    }

    /// Starts the timer that closes a new session.
    pub(super) fn close_when_idle(&self) {
        self.note_use();
        if let Some(after) = self.idle_timeout {
            let mut closer = JoinSet::new();
            task::spawn_in(&mut closer, close_after(after, self.me.clone(), self.clock.clone()));
            *self.closer.lock() = closer;
        }
    }

    /// Returns when to look again; `None` if the session has ended.
    fn close_if_idle(&self, after: Duration) -> Option<Moment> {
        let session = self.current()?;
        let now = self.clock.now();
        let due = self.last_use.get().after(after);
        if now < due {
            return Some(due);
        }
        // One reference is this one, and one is the connection's. Any other belongs to a statement or the listener.
        if Arc::strong_count(&session) > 2 {
            return Some(now.after(after));
        }
        self.primary.forget(&session, |session| session.give_up());
        None
    }
}

async fn close_after(after: Duration, connection: Weak<Connection>, clock: Arc<dyn Clock>) {
    let mut next = Some(clock.now().after(after));
    while let Some(at) = next {
        clock.sleep_until(at).await;
        next = connection.upgrade().and_then(|connection| connection.close_if_idle(after));
    }
}
