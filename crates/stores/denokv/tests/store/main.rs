//! The store against real servers of Deno KV. The rules that hold for every store are in the conformance suite; here is
//! what is this store's own.
#![allow(clippy::unwrap_used)] // a panic is how a test fails, in its helpers too

mod distance;
mod nginx;
mod proxies;
mod recipe;
#[path = "../../../../testing/conformance/src/steps/bare.rs"]
mod steps;
mod values;

use std::{assert_matches, sync::Arc, time::Duration};

use fencepost_core::{
    claim::{Claim, Claimant, Claimed, Patience, Release},
    clock::Clock,
    diagnosis::Severity,
    error::{Error, ErrorKind},
    store::Store,
    url::StoreUrl,
};
use fencepost_denokv::internal::Database;
use fencepost_servers::DenoKvServer;
use steps::*;

/// Longer than any hand-over on a loaded machine.
const SOON: Duration = Duration::from_secs(5);
const TTL: Duration = Duration::from_secs(60);

async fn open(url: &str) -> Result<Arc<dyn Store>, Error> {
    open_on(url, clock()).await
}

async fn open_on(url: &str, clock: Arc<dyn Clock>) -> Result<Arc<dyn Store>, Error> {
    open_store(fencepost_denokv::SCHEME, url, clock).await
}

/// Deno KV takes 64 KiB in one value.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn a_long_queue_goes_on_in_more_keys() {
    let server = DenoKvServer::start();
    let a = open(&server.url()).await.unwrap();
    let b = open(&server.url()).await.unwrap();
    let database = Database::open_url(StoreUrl::parse(&server.url()).unwrap()).await.unwrap();
    let more = async || database.get(&["fencepost", "locks", "x", "01"]).await.unwrap().is_some();
    let holder = claim("x", TTL);
    granted(&a, &holder).await;
    let wordy = |number: usize| {
        let labels = vec![("job".to_owned(), format!("{number} {}", "x".repeat(10_000)))];
        Arc::new(Claim { claimant: Arc::new(Claimant { labels, ..Claimant::here() }), ..(*claim("x", TTL)).clone() })
    };
    let claims: Vec<_> = (0..20).map(wordy).collect();
    let mut turns = Vec::new();
    for claim in &claims {
        turns.push(queue(&b, claim).await);
    }
    assert!(more().await);
    let shown = a.inspect(None).await.unwrap();
    assert_eq!((shown.len(), shown[0].waiters.len()), (1, 20));
    assert_eq!(release(&a, &holder).await, Release::Released);
    for (claim, turn) in claims.iter().zip(turns) {
        within(SOON, "the turn comes", turn).await.unwrap().unwrap();
        _ = release(&b, claim).await;
    }
    assert!(!more().await, "nothing stays of a long value");

    granted(&a, &holder).await;
    let refused = async {
        for number in 0.. {
            b.claim(&wordy(number), Patience::Queue).await?;
        }
        Ok::<_, Error>(())
    };
    let error = refused.await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains("528 KiB"), "{error}");
    assert_eq!(release(&a, &holder).await, Release::Released);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn the_listing_has_more_locks_than_one_answer() {
    let server = DenoKvServer::start();
    let store = open(&server.url()).await.unwrap();
    for number in 0..1001 {
        granted(&store, &claim(&format!("{number:04}"), TTL)).await;
    }
    let names: Vec<_> = store.inspect(None).await.unwrap().into_iter().map(|lock| lock.name.to_string()).collect();
    assert!(names.iter().cloned().eq((0..1001).map(|number| format!("{number:04}"))), "{names:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn a_server_that_takes_no_writes_is_known() {
    let server = DenoKvServer::start();
    let store = open(&server.url()).await.unwrap();
    assert!(store.diagnose().await.unwrap().iter().all(|finding| finding.severity == Severity::Ok));
    server.kill();
    server.launch_with(&["--read-only"]);
    let error = store.claim(&claim("x", TTL), Patience::Once).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Misconfigured, "{error}");
    assert!(error.to_string().contains("read-only"), "{error}");
    let findings = store.diagnose().await.unwrap();
    assert!(findings.iter().any(|finding| finding.check == "rights" && finding.severity == Severity::Unusable));
}

/// A client that waits knows the server's time better and better, so that it takes a dead holder's lock in time.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn t2_a_dead_holders_lock_is_free_within_two_seconds_of_its_ttl() {
    let server = DenoKvServer::start();
    let a = open(&server.url()).await.unwrap();
    let b = open(&server.url()).await.unwrap();
    let dead = claim("x", ms(4000));
    let waiter = claim("x", TTL);
    let grant = granted(&a, &dead).await;
    let turn = queue(&b, &waiter).await;
    within(ms(6500), "the lock is free", turn).await.unwrap().unwrap();
    assert!(now().since(grant.counted_from.moment()) >= ms(4000), "not before its TTL is over");
    assert_matches!(b.claim(&claim("x", TTL), Patience::Once).await.unwrap(), Claimed::Busy(_));
}
