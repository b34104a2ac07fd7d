//! `mode=session`: grants that never reach their caller, and have no TTL that would end them.

use fencepost_core::{claim::Patience, clock::ManualClock};
use futures_util::FutureExt;

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c1_a_session_releases_the_grants_of_parked_and_cancelled_claims() {
    let server = migrated(&[]).await;
    let clock = ManualClock::new();
    let store =
        super::open_on(&format!("{}?mode=session&timeout=20s", server.url("postgres")), Arc::new(clock.clone()))
            .await
            .unwrap();
    let collected = take(&store, "collected", TTL).await;
    let parked = claim("parked", TTL);
    let cancelled = claim("cancelled", TTL);
    let delay = connected(&server.url("postgres")).await;
    delay.batch_execute("BEGIN; LOCK fencepost.locks").await.unwrap();
    let mut future = store.claim(&parked, Patience::Once);
    assert!((&mut future).now_or_never().is_none());
    // No release follows, as if each had failed.
    assert!(store.claim(&cancelled, Patience::Once).now_or_never().is_none());
    delay.batch_execute("COMMIT").await.unwrap();
    server.wait_for("SELECT count(owner) = 3 FROM fencepost.locks");

    eventually(SOON * 2, "both come free", async || {
        clock.advance(Duration::from_secs(4));
        server.value("postgres", "SELECT count(owner) FROM fencepost.locks") == "1"
    })
    .await;
    assert!(future.await.expect_err("the grant is gone").owner_is_spent());
    assert!(is_renewed(&renewed(&store, &collected).await));
}
