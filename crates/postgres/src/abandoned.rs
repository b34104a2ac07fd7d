//! Sessions that the client has given up while the server may still work through their statements.
//!
//! # Design
//!
//! **These sessions get a copy of each release.** A claim may wait there, and be granted long after its release has come by the
//! next session (C1). The copy runs after it. Rejected: ending the server's process, which would make a commit visible that the
//! synchronous standby has not confirmed.

use std::{
    pin::pin,
    sync::{Arc, Weak},
    task::{Context, Waker},
    time::Duration,
};

use fencepost_core::mutex::Mutex;

use crate::{
    session::{Parameter, Session},
    statements::Statement,
};

/// A session gets copies for this long at most. The client tries to release a cancelled claim within this time.
const FOLLOWED_FOR: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct AbandonedSessions(Mutex<Vec<Weak<Session>>>);

impl AbandonedSessions {
    /// Keeps a session until the server has answered everything on it.
    pub(crate) fn add(&self, session: Arc<Session>) {
        let mut sessions = self.0.lock();
        sessions.retain(|session| session.strong_count() > 0);
        sessions.push(Arc::downgrade(&session));
        tokio::spawn(async move { tokio::time::timeout(FOLLOWED_FOR, session.script("")).await });
    }

    /// Sends a statement on each of them, and waits for no answer.
    pub(crate) fn send(&self, statement: Statement, with: &[Parameter<'_>]) {
        for session in self.0.lock().iter().filter_map(Weak::upgrade) {
            // The first poll hands the statement to the session's task.
            let _ = pin!(session.query(statement, with)).poll(&mut Context::from_waker(Waker::noop()));
        }
    }
}
