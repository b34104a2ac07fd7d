//! What keeps waiters from costing a holder its lease. The conformance suite has the rule itself.

use fencepost_core::claim::Mode;
use futures_util::future::join_all;

use super::*;

/// The other transactions are short, but one of them always has the row.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn r1_a_renewal_gets_its_turn_at_a_row_that_is_always_locked() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    let holder = take(&store, "x", TTL).await;
    let url = server.url("postgres");
    let others = join_all((0..3).map(|_| connected(&url))).await;
    let keep_locked = others.iter().map(async |other| {
        loop {
            let lock = "SELECT FROM fencepost.locks FOR NO KEY UPDATE; SELECT pg_sleep(0.02)";
            other.batch_execute(lock).await.unwrap();
        }
    });

    let tries = async {
        let mut successes = 0;
        for _ in 0..10 {
            tokio::time::sleep(ms(50)).await;
            successes += u32::from(is_renewed(&renewed(&store, &holder).await));
        }
        successes
    };

    tokio::select! {
        successes = tries => assert!(successes >= 7, "{successes} of 10"),
        _ = join_all(keep_locked) => {}
    }
}

/// A client repeats its claim after an outage, for example.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn r1_a_repeated_claim_for_several_locks_waits_for_no_flush() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    take(&store, "b", TTL).await;
    let both = claim_all(&["a", "b"], TTL, Mode::Exclusive);
    queued(&store, &both).await;
    let repeat = format!(
        "SELECT fencepost.queue_several('fencepost', '{{a,b}}', '\\x{}', 60000, '{{}}', 1, false, false); \
         SHOW synchronous_commit",
        both.owner()
    );
    assert_eq!(server.value("postgres", &repeat), "off");
}

/// So it also spares the holder where the database has older functions.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn r1_a_waiting_claim_extends_its_earlier_locks_without_the_awaited_row() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    take(&store, "b", TTL).await;
    let _turn = queue(&store, &claim_all(&["a", "b"], ms(3000), Mode::Exclusive)).await;
    let other = connected(&server.url("postgres")).await;
    other.batch_execute("BEGIN; SELECT FROM fencepost.locks WHERE name = 'b' FOR UPDATE").await.unwrap();
    let now = server.value("postgres", "SELECT now()");
    server.wait_for(&format!("SELECT expires_at > '{now}'::timestamptz + '4 s' FROM fencepost.locks WHERE name = 'a'"));
}
