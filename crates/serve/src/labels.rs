//! Stores a lease's TTL and `max_hold` in its labels, so that any service can renew it, whichever one granted it.

use std::time::Duration;

use fencepost::{
    Ttl,
    claim::{Holder, SERVICE_KEEPS_LABEL, SERVICE_TTL_LABEL},
    store::Store,
    url::parse_span,
};

const MAX_HOLD: &str = "fencepost.max_hold";

/// The labels of a lease that its client renews.
pub(crate) fn detached(store: &dyn Store, ttl: Duration) -> Vec<(&'static str, String)> {
    let mut labels = vec![(SERVICE_TTL_LABEL, format!("{ttl:?}"))];
    if store.capabilities().expires && !store.capabilities().any_client_renews() {
        // Only this service can renew the lease. The label says so, because during a move between two stores, another
        // client may use just one of them, on which the lease looks renewable.
        labels.push((SERVICE_KEEPS_LABEL, "yes".to_owned()));
    }
    labels
}

pub(crate) fn max_hold(limit: Duration) -> (&'static str, String) {
    (MAX_HOLD, format!("{limit:?}"))
}

pub(crate) fn ttl_of(holder: &Holder) -> Duration {
    holder.claimant.label(SERVICE_TTL_LABEL).and_then(parse_span).unwrap_or(Ttl::DEFAULT.get())
}

pub(crate) fn max_hold_of(holder: &Holder) -> Option<Duration> {
    holder.claimant.label(MAX_HOLD).and_then(parse_span)
}
