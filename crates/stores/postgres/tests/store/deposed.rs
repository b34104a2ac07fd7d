//! A former primary that takes writes again after its standby was promoted.

use fencepost_core::{
    claim::{Claimed, Patience},
    diagnosis::Severity,
    error::ErrorKind,
};
use fencepost_servers::PgBouncer;

use super::{failover::both, *};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_a_client_does_not_go_back_to_the_former_primary() {
    let old = migrated(&[]).await;
    let new = old.standby("s1");
    old.kill();
    new.promote();
    let store = open(&both(&old, &new)).await.unwrap();
    let before = passed(&store, &claim("x", TTL)).await;
    says(&store.diagnose().await.unwrap(), "primaries", Severity::Unseen, &old.address().to_string());
    new.kill();
    old.launch();
    let error = store.claim(&claim("x", TTL), Patience::Once).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    new.launch();
    answers_again(&store).await;
    assert!(passed(&store, &claim("x", TTL)).await > before);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_a_new_client_takes_the_later_of_two_primaries() {
    let old = migrated(&[]).await;
    let new = old.standby("s1");
    new.promote();
    take(&client(&new).await, "x", TTL).await;
    for url in [both(&old, &new), both(&new, &old)] {
        let store = open(&format!("{url}?connect_timeout=100s")).await.unwrap();
        assert!(matches!(store.claim(&claim("x", TTL), Patience::Once).await, Ok(Claimed::Busy(_))), "{url}");
    }

    // The client does not wait long for a silent host, but acts on its late reply.
    new.freeze();
    let store = open(&format!("{}?connect_timeout=15s", both(&old, &new))).await.unwrap();
    new.thaw();
    eventually(SOON * 2, "it moves on", async || store.inspect(None).await.is_ok_and(|locks| locks.len() == 1)).await;
}

/// The client's connection to the pooler stays open, and the server behind it changes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn f1_a_pooler_does_not_lead_a_client_back_to_the_former_primary() {
    let old = migrated(&[]).await;
    let new = old.standby("s1");
    new.promote();
    let pooler = PgBouncer::before(new.address(), 1, &["server_login_retry = 0"]);
    let store = open(&format!("{}?timeout=20s", pooler.url("postgres"))).await.unwrap();
    passed(&store, &claim("x", TTL)).await;
    let former = old.back_up();
    new.kill();
    new.restore(&former).unwrap();
    new.launch();
    let error = store.claim(&claim("x", TTL), Patience::Once).await.unwrap_err();
    assert!(error.to_string().contains("former primary"), "{error}");
}
