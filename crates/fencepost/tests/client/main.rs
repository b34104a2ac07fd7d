//! The client's own promises, tested on the memory store. The promises of each store are tested by
//! the conformance suite.

#![allow(clippy::unwrap_used)] // a test that cannot set itself up has failed

mod barriers;
mod blocking;
mod calendar;
mod cells;
mod cleaning;
mod closing;
mod crowds;
mod elections;
mod endings;
mod examples;
mod faults;
mod fenced_by;
mod guarded;
mod guards;
mod imports;
mod jobs;
mod labels;
mod late_claims;
mod ledger;
mod links;
mod members;
mod moving;
mod observed;
mod once;
mod once_cases;
mod ordinary_programs;
mod outages;
mod outcomes;
mod recipes;
mod reentrant;
mod renewal;
mod restarts;
mod schedules;
mod scoped;
mod settings;
mod several;
mod shards;
mod sqlx_errors;
mod stored_values;
mod table_cases;
mod table_cuts;
mod table_faults;
mod table_kinds;
mod table_requests;
mod table_sessions;
mod table_turns;
mod tables;
mod takeover;
mod tls_provider;
mod transaction_locks;
mod transaction_once;
mod unattended;
mod waiting;
mod work_endings;

use std::{path::PathBuf, sync::Arc};

use fencepost::{Acquired, Attempt, Correctness, Lease, Locks, clock::ManualClock};

/// A client of the space `name`, as another process would open it.
async fn open(name: &str) -> Locks<Correctness> {
    Locks::open(&format!("memory:{name}")).await.unwrap().fenced().unwrap()
}

/// A client that hears of no loss until it asks the store, like one that was paused. The store reports to another one.
fn open_unaware() -> Locks<Correctness> {
    let store = Arc::new(fencepost::memory::MemoryStore::new());
    let open = || Locks::with_store(store.clone(), Arc::new(fencepost::clock::BootClock)).unwrap();
    std::mem::forget(open());
    open()
}

/// Like `open`, on a clock that only the test moves.
async fn open_on(name: &str, clock: &ManualClock) -> Locks<Correctness> {
    let url = format!("memory:{name}");
    Locks::builder(&url).clock(Arc::new(clock.clone())).open().await.unwrap().fenced().unwrap()
}

fn held(attempt: Attempt<Lease<Correctness>>) -> Lease<Correctness> {
    let Acquired(lease) = attempt else { panic!("the lock is free, yet it was {attempt:?}") };
    lease
}

/// Cargo builds the examples along with a package's tests, in a folder above them.
fn example(name: &str) -> PathBuf {
    let tests = std::env::current_exe().unwrap();
    let mut places = tests.ancestors().map(|folder| folder.join("examples").join(name));
    places.find(|example| example.exists()).unwrap_or_else(|| panic!("run `cargo build -p fencepost --example {name}`"))
}
