//! A store layer that records the library's requests and their results.

use std::{collections::HashMap, sync::Arc, time::Duration};

use fencepost_core::{
    claim::{Claim, Claimed, Grant, Holding, Patience, Release, Renewal},
    error::Error,
    layer::StoreLayer,
    machine::deadline,
    mutex::Mutex,
    owner::Owner,
    purpose::{Efficiency, TypedStore},
    store::{BoxFuture, Store},
};
use fencepost_history::{Answer, Verb, What};

use super::{
    paced::PacedClock,
    protocol::{LABEL, record, record_at},
};
use crate::time::now;

#[derive(Debug)]
pub(super) struct Recording {
    store: Arc<dyn Store>,
    /// The watchdog's name in the history. The watchdog renews in the background, beside the client's own requests.
    by: String,
    grants: Grants,
    clock: Arc<PacedClock>,
}

/// The owner tokens and the store's last answers, by the names of the grants, until somebody releases them.
pub(super) type Grants = Arc<Mutex<HashMap<String, (Owner, Grant)>>>;

impl Recording {
    pub(super) fn around(store: Arc<dyn Store>, name: &str, grants: Grants, clock: Arc<PacedClock>) -> Self {
        Self { store, by: format!("{name}'s watchdog"), grants, clock }
    }

    fn keep(&self, claim: &Claim, grant: &Grant) {
        self.grants.lock().insert(named(claim), (*claim.owner(), grant.clone()));
    }

    fn renewed(&self, claim: &Claim, asked: u64, answer: &Result<Renewal, Error>) {
        let lock = claim.name().to_string();
        let grant = named(claim);
        record_at(asked, &self.by, What::asks(Verb::Renew, lock, grant));

        record(
            &self.by,
            match answer {
                Ok(Renewal::Renewed { counted_from, ttl }) => {
                    let from = counted_from.moment();
                    let until = deadline(from, *ttl);
                    What::Ok {
                        answer: Answer::Renewed,
                        fence: None,
                        ttl: promised(&*self.store, Some(*ttl)),
                        from: Some(self.clock.truly(from).as_nanos()),
                        until: Some(self.clock.truly(until).as_nanos()),
                        slots: None,
                    }
                }
                Ok(Renewal::Lost(_)) => What::says(Answer::NotHeld),
                Err(error) => What::Unknown { why: error.to_string() },
            },
        );
    }
}

impl StoreLayer for Recording {
    fn inner(&self) -> &dyn Store {
        &*self.store
    }

    fn claim<'a>(&'a self, claim: &'a Claim, patience: Patience) -> BoxFuture<'a, Result<Claimed, Error>> {
        Box::pin(async move {
            let answer = self.store.claim(claim, patience).await?;
            if let Claimed::Granted(grant) = &answer {
                self.keep(claim, grant);
            }
            Ok(answer)
        })
    }

    fn turn<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Grant, Error>> {
        Box::pin(async move {
            let grant = self.store.turn(claim).await?;
            self.keep(claim, &grant);
            Ok(grant)
        })
    }

    fn renew<'a>(&'a self, claims: &'a [Arc<Claim>]) -> BoxFuture<'a, Vec<Result<Renewal, Error>>> {
        Box::pin(async move {
            let asked = now();
            let answers = self.store.renew(claims).await;
            for (claim, answer) in claims.iter().zip(&answers) {
                self.renewed(claim, asked, answer);
            }
            answers
        })
    }

    /// The client releases a lost lease by itself, perhaps before the holder has recorded the loss. `Freed` ends the
    /// store's promise. It does not end the holder's belief, so the checker still finds a release that comes too early.
    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>> {
        for (grant, _) in self.grants.lock().extract_if(|_, (owner, _)| *owner == holding.owner) {
            record(&self.by, What::Freed { grant, why: "the client released it in the background".to_owned() });
        }
        self.store.release(holding)
    }
}

/// `Efficiency` lets the client use every store. The client still records the fence if the store issues one.
impl TypedStore for Recording {
    type Serves = Efficiency;
}

/// The TTL in nanoseconds. `None` if grants do not expire: such a grant lasts only as long as its connection.
pub(super) fn promised(store: &dyn Store, ttl: Option<Duration>) -> Option<u64> {
    let ttl = ttl.filter(|_| store.capabilities().expires)?;
    u64::try_from(ttl.as_nanos()).ok()
}

fn named(claim: &Claim) -> String {
    let label = claim.claimant.labels.iter().find(|(key, _)| key == LABEL);
    label.map(|(_, value)| value.clone()).unwrap_or_default()
}
