//! Claims in `mode=session` whose replies no caller has read: the future is parked, or was dropped and its release has
//! failed. Their grants have no TTL, and would keep all other clients out for as long as the session lives (C1).
//!
//! # Design
//!
//! **The listener releases them once the reply would be too late for a grant (T1).** Rejected: a task for each claim,
//! which would slow every free lock.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use fencepost_core::{
    claim::Holding,
    clock::Moment,
    error::{Error, Operation},
    mutex::Mutex,
    name::LockName,
    owner::Owner,
};

use crate::{failure::Failure, session::Session};

#[derive(Debug, Default)]
pub(crate) struct Uncollected(Mutex<HashMap<(Owner, LockName), Entry>>);

#[derive(Debug)]
struct Entry {
    holding: Holding,
    session: Weak<Session>,
    /// `None` once the listener has begun to release it.
    due: Option<Moment>,
}

impl Uncollected {
    /// Notes a claim before it is sent. Fails if a release is under way that could end its grant (O2).
    pub(crate) fn add(&self, holding: &Holding, session: &Arc<Session>, due: Moment) -> Result<(), Error> {
        let mut entries = self.0.lock();
        if entries.get(&key(holding)).is_some_and(|entry| entry.due.is_none()) {
            return Err(given_up(holding));
        }
        let entry = Entry { holding: holding.clone(), session: Arc::downgrade(session), due: Some(due) };
        entries.insert(key(holding), entry);
        Ok(())
    }

    /// Notes that the caller has read the reply to its claim. Fails if the listener has begun to release the claim.
    pub(crate) fn collect(&self, holding: &Holding) -> Result<(), Error> {
        let mut entries = self.0.lock();
        entries.get(&key(holding)).and_then(|entry| entry.due).ok_or_else(|| given_up(holding))?;
        entries.remove(&key(holding));
        Ok(())
    }

    /// Forgets a claim that the server has released.
    pub(crate) fn remove(&self, holding: &Holding) {
        self.0.lock().remove(&key(holding));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Takes over the claims that the listener must release now. Those of earlier sessions have ended with them.
    pub(crate) fn take_over(&self, session: &Arc<Session>, now: Moment) -> Vec<Holding> {
        let mut overdue = Vec::new();
        self.0.lock().retain(|_, entry| match entry.due {
            Some(due) if now < due => true,
            Some(_) if entry.session.as_ptr() != Arc::as_ptr(session) => false,
            _ => {
                entry.due = None;
                overdue.push(entry.holding.clone());
                true
            }
        });
        overdue
    }
}

fn key(holding: &Holding) -> (Owner, LockName) {
    (holding.owner, holding.name().clone())
}

fn given_up(holding: &Holding) -> Error {
    Failure::unanswered("the program did not read the reply to its claim in time, so the client released the lock")
        .advise("keep polling the future, or spawn a task for it")
        .error(Operation::Claim, Some(holding.name()))
        .spending_owner()
}
