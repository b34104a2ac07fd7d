//! Requests about many leases at once, below `/v1/leases`.
//!
//! # Design
//!
//! **A lease is an owner token with all its locks**, as in the library. Where the store grants several locks in one
//! step, they share a token, and are renewed and released together. Rejected: a lease for each lock, since the stores
//! may keep one record or one session for all of them.

pub(crate) mod renewing;
pub(crate) mod several;

use fencepost::{
    LockName,
    claim::{Holding, Mode, Want},
    lock::{MAX_NAMES, Owner},
};

use crate::{app::App, auth::Access, problem::Problem};

/// Fails if a request names more locks than the library takes at once.
fn check_count(field: &str, count: usize) -> Result<(), Problem> {
    if count > MAX_NAMES {
        return Err(Problem::field(field, format!("the request names {count} locks; name at most {MAX_NAMES}")));
    }
    Ok(())
}

/// Fails if the name is not valid, or if the client may not use it.
fn checked_name(field: &str, name: &str, access: &Access) -> Result<LockName, Problem> {
    access.check(name)?;
    LockName::new(name).map_err(|error| Problem::field(field, error.to_string()))
}

impl App {
    /// The lease that a request names by its locks and its owner token.
    fn holding_of(&self, locks: &[String], owner: Owner, access: &Access) -> Result<Holding, Problem> {
        if let [name] = locks {
            return Ok(Holding::exclusive(checked_name("locks", name, access)?, owner));
        }
        let names: Vec<_> = locks.iter().map(|name| checked_name("locks", name, access)).collect::<Result<_, _>>()?;
        // This saves the search for repeated names, which takes milliseconds for a thousand.
        if let Some(known) = self.known_leases.renewable(&names, &owner) {
            return Ok(known.claim.holding.clone());
        }
        // A store that never grants several locks together would only look at the first.
        let wants = names.into_iter().map(|name| Want { name, mode: Mode::Exclusive }).collect();
        let holding = Holding::several(wants, owner).filter(|_| self.locks.capabilities().several);
        holding.ok_or_else(|| Problem::field("locks", "send the locks of one lease, exactly as `take` returned them"))
    }
}
