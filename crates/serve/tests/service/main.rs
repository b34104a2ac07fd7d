//! The service with real stores and real connections.
#![allow(missing_docs, clippy::unwrap_used)]
// How long something took, for bounds with a wide margin; no deadline is decided by it.
#![allow(clippy::disallowed_methods)]

mod batches;
mod cancelling;
mod capacity;
mod description;
mod elections;
mod fences;
mod guards;
mod holding;
mod leases;
mod listing;
mod metrics;
mod multiplex;
mod once;
mod outages;
mod page;
mod pausing;
mod proxies;
mod records;
mod replicas;
mod revocation;
mod slow_reads;
mod stores;
mod ticks;
mod transport;
mod watching;
mod world;
