//! The lock passes on after each kind of holder has died, with each way to wake waiters.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    claim::{Claim, Mode},
    store::Store,
};
use fencepost_servers::{PgBouncer, PostgresServer};
use tokio::task::JoinSet;

use super::{SOON, TTL, claim_as, granted, migrated, open, queued, within};

/// A TTL that leaves time to queue behind the holder on a loaded machine.
const LEASE: Duration = Duration::from_secs(1);
const PERMIT: Mode = Mode::Permits { count: 1, of: 1 };

/// The mode of the dead holder, and that of the next waiter. An election is an exclusive lock.
const PAIRS: [(Mode, Mode); 4] = [
    (Mode::Exclusive, Mode::Exclusive),
    (Mode::Exclusive, Mode::Shared),
    (Mode::Shared, Mode::Exclusive),
    (PERMIT, PERMIT),
];

/// Each lock has a holder that dies, and two waiters. The first waiter gets the lock and dies too.
async fn goes_on(how: &str, dead: &str, waits: &str) {
    let dead = open(dead).await.unwrap();
    let waits = open(waits).await.unwrap();
    let mut turns = JoinSet::new();
    for (held, wanted) in PAIRS {
        let lock = format!("{how}: {wanted:?} behind {held:?}");
        granted(&dead, &claim_as(&lock, LEASE, held)).await;
        let waiters = [claim_as(&lock, LEASE, wanted), claim_as(&lock, TTL, wanted)];
        for waiter in &waiters {
            queued(&waits, waiter).await;
        }
        turns.spawn(one_after_the_other(waits.clone(), waiters));
    }
    drop(dead);
    turns.join_all().await;
}

async fn one_after_the_other(waits: Arc<dyn Store>, waiters: [Arc<Claim>; 2]) {
    for waiter in waiters {
        within(SOON, &format!("{} goes on", waiter.name()), waits.turn(&waiter)).await.unwrap();
    }
}

fn urls(server: &PostgresServer) -> (String, String) {
    (server.url("postgres"), format!("{}?mode=session", server.url("postgres")))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn w1_a_dead_holders_lock_goes_on_by_messages() {
    let server = migrated(&[]).await;
    let (lease, session) = urls(&server);
    goes_on("leases", &lease, &lease).await;
    goes_on("a lease behind a session", &session, &lease).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn w1_a_dead_holders_lock_goes_on_behind_a_pooler() {
    let server = migrated(&[]).await;
    let (direct, session) = urls(&server);
    for settings in super::pooler::POOLERS {
        let pooler = PgBouncer::before(server.address(), 3, settings);
        let pooled = pooler.url("postgres");
        let all = settings.len();
        goes_on(&format!("{all} pooled"), &pooled, &pooled).await;
        goes_on(&format!("{all} pooled behind direct"), &direct, &pooled).await;
        goes_on(&format!("{all} pooled behind a session"), &session, &pooled).await;
        goes_on(&format!("{all} direct behind pooled"), &pooled, &direct).await;
    }
}
