//! Refuses a server that is known to break locks, unless the user has accepted that risk by name.
//!
//! # Design
//!
//! **A store only reports its risks, and the facade decides.** The same server must still open for a listing, or as the
//! source of a move, and a store knows of neither.
//!
//! **The client refuses when it opens the store.** Rejected: refusing claims once the memory is nearly full, which
//! would stop a program on its busiest day, and still miss the first eviction.

use std::{env, sync::Arc};

use fencepost_core::{
    claim::{Claim, Claimed, Patience},
    diagnosis::{Finding, Severity},
    error::{Error, ErrorKind, Operation},
    layer::StoreLayer,
    store::{BoxFuture, Store},
    url::{StoreUrl, settings::invalid},
};

const OPTION: &str = "accept_risk";
const VARIABLE: &str = "FENCEPOST_ACCEPT_RISK";
/// The names that stores give to the findings of [`Store::known_risks`].
const NAMES: [&str; 4] = ["eviction", "replica", "incompatible", "schemas"];

/// What a store is opened for, which decides what happens if its server is known to break locks.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Access {
    /// Opening fails.
    Locking,
    /// The store opens, but refuses claims.
    Inspecting,
    /// The store opens with a warning, since it is the source of a move and the new store holds each lock too.
    MovingAway,
}

/// The names of the risks that the user accepts.
pub(crate) struct AcceptedRisks(Vec<String>);

impl AcceptedRisks {
    /// Reads the URL's option and the variable, whose lists add up.
    pub(crate) fn read(url: &StoreUrl) -> Result<Self, Error> {
        let variable = env::var_os(VARIABLE).unwrap_or_default();
        let mut names = parse(&variable.to_string_lossy(), VARIABLE)?;
        names.extend(parse(url.option(OPTION).unwrap_or_default(), &format!("the URL option `{OPTION}`"))?);
        Ok(Self(names))
    }

    /// Returns the store as far as `access` may use it.
    pub(crate) async fn admit(&self, store: Arc<dyn Store>, access: Access) -> Result<Arc<dyn Store>, Error> {
        let is_accepted = |risk: &Finding| self.0.iter().any(|name| name == risk.check);
        let risks: Vec<_> = store.known_risks().iter().filter(|risk| !is_accepted(risk)).cloned().collect();
        let Some(first) = risks.first() else { return Ok(store) };

        match access {
            Access::Locking => {
                store.close().await;
                Err(refusal(&*store, first, Operation::Open))
            }
            Access::Inspecting => Ok(Arc::new(RefusedStore { store, risks })),
            Access::MovingAway => {
                tracing::warn!("{}; finish the move to the new store soon", describe(first));
                Ok(store)
            }
        }
    }
}

fn parse(list: &str, setting: &str) -> Result<Vec<String>, Error> {
    let names: Vec<_> = list.split(',').map(str::trim).filter(|name| !name.is_empty()).collect();
    if names.iter().any(|name| !NAMES.contains(name)) {
        let advice = format!("write one or more of these, separated by commas: {}", NAMES.join(", "));
        return Err(invalid(format!("{setting} names an unknown risk")).advise(advice));
    }
    Ok(names.into_iter().map(str::to_owned).collect())
}

fn refusal(store: &dyn Store, risk: &Finding, operation: Operation) -> Error {
    Error::new(ErrorKind::Misconfigured, operation, format!("this server is known to break locks: {}", describe(risk)))
        .not_applied()
        .in_store(store.capabilities().store)
        .advise(advice(risk))
}

fn describe(risk: &Finding) -> String {
    let server = risk.server.as_ref().map(|server| format!(" on {server}")).unwrap_or_default();
    format!("{}{server}: {}", risk.found, risk.effect.as_deref().unwrap_or_default())
}

fn advice(risk: &Finding) -> String {
    let change = risk.change.as_deref().unwrap_or("use another server");
    format!("{change}; or to accept the risk, set the environment variable {VARIABLE}={}", risk.check)
}

/// A refused store that is open for inspection.
#[derive(Debug)]
struct RefusedStore {
    store: Arc<dyn Store>,
    /// The risks that the user has not accepted, of which there is at least one.
    risks: Vec<Finding>,
}

impl StoreLayer for RefusedStore {
    fn inner(&self) -> &dyn Store {
        &*self.store
    }

    fn claim<'a>(&'a self, claim: &'a Claim, _: Patience) -> BoxFuture<'a, Result<Claimed, Error>> {
        let refused = refusal(&*self.store, &self.risks[0], Operation::Claim).on_lock(claim.name());
        Box::pin(std::future::ready(Err(refused)))
    }

    /// Reports the risks as the reason why clients cannot take locks, in place of the store's milder findings.
    fn diagnose(&self) -> BoxFuture<'_, Result<Vec<Finding>, Error>> {
        Box::pin(async {
            let mut findings = self.store.diagnose().await?;
            for risk in &self.risks {
                findings.retain(|finding| (&finding.found, &finding.server) != (&risk.found, &risk.server));
                findings.push(Finding { severity: Severity::Unusable, ..risk.clone() }.change(advice(risk)));
            }
            Ok(findings)
        })
    }
}
