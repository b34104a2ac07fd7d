//! Waiting, expiry and a fenced write, on a machine of any speed. Other rules add how soon each must happen.

use std::sync::Arc;

use fencepost::ErrorKind;
use fencepost_core::{
    claim::{Claim, Claimed, Grant, Patience, Release},
    store::Store,
};

use crate::{
    LIMIT,
    resource::Ledger,
    site::{Site, Verdict},
    steps::{
        LONG, SHORT, acquired, claim, eventually, expires, fence_of, is_busy, issues_fences, locks, now, release,
        store, take, waiters,
    },
};

pub async fn w1_a_waiter_gets_the_lock_after_the_release(site: &dyn Site) -> Verdict {
    let a = locks(site).await;
    let b = locks(site).await;
    let mut held = take(&a, "x", LONG).await;
    let waiter = tokio::spawn(b.lock("x").ttl(LONG).attempt());
    eventually(LIMIT, "the claim is in the queue", async || waiters(a.store(), "x").await == 1).await;
    assert!(!waiter.is_finished(), "{:?}", waiter.await);
    assert_eq!(held.release().await.expect("an answer"), Release::Released);
    let _next = acquired(waiter.await.expect("no panic"));
    assert!(is_busy(&a, "x").await, "the waiter holds the lock now");
    Ok(())
}

pub async fn t1_a_lease_that_nobody_renews_passes_on_after_its_deadline(site: &dyn Site) -> Verdict {
    expires(site)?;
    let paused = store(site).await;
    let other = locks(site).await;
    let (stale, grant) = short_grant(&paused).await;
    let _next = acquired(other.lock("x").ttl(LONG).attempt().await);
    let lasted = now().since(grant.counted_from.moment());
    assert!(lasted >= grant.ttl.expect("a TTL").mul_f64(0.98), "{grant:?} lasted only {lasted:?}");
    assert_ne!(release(&paused, &stale).await, Release::Released);
    assert!(is_busy(&other, "x").await, "the stale release has freed the lock");
    Ok(())
}

/// Source: <https://martin.kleppmann.com/2016/02/08/how-to-do-distributed-locking.html>.
pub async fn f1_a_write_after_a_pause_is_rejected(site: &dyn Site) -> Verdict {
    issues_fences(site)?;
    expires(site)?;
    let file = tempfile::NamedTempFile::new().expect("a file");
    let ledger = Ledger::at(file.path());
    let paused = store(site).await;
    let stale = fence_of(&short_grant(&paused).await.1);
    let read = ledger.advance(stale).expect("the first fence");
    let next = acquired(super::fences::fenced(site).await.lock("x").ttl(LONG).attempt().await);
    let value = ledger.advance(next.fence()).expect("a newer fence");
    ledger.write(next.fence(), value + 10).expect("the newest fence");
    ledger.write(stale, read + 1).expect_err("a stale holder's write must be refused");
    assert_eq!(ledger.read(), 10);
    Ok(())
}

/// Takes the lock, and then sends no renewal, like a paused process. The TTL doubles until this machine gets the
/// reply within it.
async fn short_grant(store: &Arc<dyn Store>) -> (Arc<Claim>, Grant) {
    let mut ttl = SHORT;
    loop {
        let claim = claim("x", ttl);
        let sent = now();
        match store.claim(&claim, Patience::Once).await {
            Ok(Claimed::Granted(grant)) => return (claim, grant),
            Err(error) if error.kind() == ErrorKind::LateGrant || now().since(sent) > ttl / 2 => ttl *= 2,
            other => panic!("the lock must be free: {other:?}"),
        }
        _ = release(store, &claim).await;
    }
}
