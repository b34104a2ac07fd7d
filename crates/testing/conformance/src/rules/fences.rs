//! F1 to F4: numbers that only rise.

use std::{assert_matches, sync::Arc, time::Duration};

use fencepost::{Correctness, ErrorKind, Fence, Lease, Locks};
use fencepost_core::{
    claim::{Forced, Mode, Renewal},
    store::Store,
};
use tokio::task::JoinSet;

use crate::{
    holder::Holder,
    resource::{self, Ledger},
    site::{DoesNotApply, Site, Tampering, Verdict},
    steps::{
        LONG, SOON, acquired, claim, claim_as, client, eventually, fence_of, granted, issues_fences, ms, name, passed,
        polls, queued, renewed, store, while_it_moves, within,
    },
};

pub async fn f1_fences_rise_and_stay_for_the_lease(site: &dyn Site) -> Verdict {
    issues_fences(site)?;
    let a = fenced(site).await;
    let b = fenced(site).await;
    let mut last = 0;

    for round in 0..20 {
        let locks = if round % 2 == 0 { &a } else { &b };
        let mut lease = taken(locks, LONG).await;
        let fence = lease.fence().get();
        assert!(fence > last && fence <= Fence::MAX, "{fence} after {last}");
        last = fence;
        if round == 0 {
            lease.renew().await.expect("renewed");
            let states = b.store().inspect(Some(lease.name())).await.expect("the listing");
            assert_eq!(states[0].holders[0].fence, Some(lease.fence()), "the same after a renewal");
        }
        _ = lease.release().await.expect("an answer");
    }
    Ok(())
}

pub async fn f1_fences_rise_in_the_order_of_holding(site: &dyn Site) -> Verdict {
    issues_fences(site)?;
    let log = tempfile::NamedTempFile::new().expect("a file");
    let each = if polls(site) { 10 } else { 50 };
    let mut clients = JoinSet::new();
    for _ in 0..8 {
        let locks = fenced(site).await;
        let log = log.path().to_owned();
        clients.spawn(async move { resource::log_fences(&locks, "x", each, &log).await });
    }
    let logged = || log.as_file().metadata().expect("the log").len();
    while_it_moves(LONG / 2, "all are served", logged, clients.join_all()).await;
    assert_eq!(resource::assert_rising(log.path()), 8 * each as usize);
    Ok(())
}

/// Ten processes take one lock in turns, and two of them are killed on the way.
/// Source: etcd (header revision under contention); pglock.
pub async fn f1_fences_rise_across_processes_and_kills(site: &dyn Site) -> Verdict {
    issues_fences(site)?;
    site.apart()?;
    let log = tempfile::NamedTempFile::new().expect("a file");
    let lines = || std::fs::read(log.path()).expect("the log").iter().filter(|byte| **byte == b'\n').count();
    let each = if polls(site) { 10 } else { 40 };
    // All are started first, so that all contend when the kills come.
    let mut holders = Vec::new();
    for _ in 0..10 {
        holders.push(Holder::start(site).await);
    }

    let mut doomed = holders.split_off(8);
    for holder in &mut doomed {
        holder.start_logging("x", u64::MAX, log.path()).await; // until it is killed
    }

    let mut live = JoinSet::new();
    for mut holder in holders {
        let path = log.path().to_owned();
        live.spawn(async move { holder.log_fences("x", each, &path).await });
    }

    for holder in doomed {
        let before = lines();
        eventually(SOON * 3, "grants go on", async || lines() > before + 20).await;
        holder.kill();
    }
    while_it_moves(SOON * 5, "grants go on", || lines() as u64, live.join_all()).await;
    // On a quick store, all the others can be done before the last kill.
    Holder::start(site).await.log_fences("x", 1, log.path()).await;
    assert!(resource::assert_rising(log.path()) > 8 * each as usize);
    Ok(())
}

pub async fn f1_a_store_without_fences_refuses_correctness(site: &dyn Site) -> Verdict {
    if issues_fences(site).is_ok() {
        return Err(DoesNotApply("the store issues fences"));
    }
    let opened = client(site, &site.url()).open().await.expect("the store opens");
    let error = opened.fenced().expect_err("never a silent downgrade");
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    let text = error.to_string();
    assert!(text.contains(site.capabilities().store) && text.contains("file:"), "names the store and others: {text}");
    Ok(())
}

/// Eight holders add to one number while an administrator breaks their lock at random.
/// The resource rejects the writes of a holder that has lost the lock, and the sum is exact. Source: Jepsen on etcd
/// 3.4.3.
pub async fn f1_no_update_is_lost_when_the_resource_checks(site: &dyn Site) -> Verdict {
    issues_fences(site)?;
    let file = tempfile::NamedTempFile::new().expect("a file");
    let ledger = Ledger::at(file.path());
    // What the fence prevents, step by step.
    let a = fenced(site).await;
    let b = fenced(site).await;
    let stale = taken(&a, LONG).await;
    let read = ledger.advance(stale.fence()).expect("the first fence");
    b.store().force(&name("x"), None).await.expect("an administrator's answer");
    let mut next = taken(&b, LONG).await;
    let value = ledger.advance(next.fence()).expect("a newer fence");
    ledger.write(next.fence(), value + 1).expect("the newest fence");
    ledger.write(stale.fence(), read + 1).expect_err("a stale holder's write must be refused");
    _ = next.release().await.expect("an answer");
    drop(stale);

    let mut workers = JoinSet::new();
    for _ in 0..8 {
        let path = file.path().to_owned();
        if site.apart().is_ok() {
            let mut holder = Holder::start(site).await;
            workers.spawn(async move { holder.increment("x", 25, &path).await });
        } else {
            let locks = fenced(site).await;
            workers.spawn(async move { resource::increment(&locks, "x", 25, &Ledger::at(&path)).await });
        }
    }
    // A waiter must see its turn before the next break, also on a slow machine. So the pauses grow.
    let mut pause = if polls(site) { ms(530) } else { ms(23) };
    let breaking = tokio::spawn({
        let store = store(site).await;
        async move {
            loop {
                tokio::time::sleep(pause).await;
                pause += pause / 50;
                store.force(&name("x"), None).await.expect("an administrator's answer");
            }
        }
    });
    let refused: u64 = within(Duration::from_secs(60), "all are done", workers.join_all()).await.iter().sum();
    breaking.abort();
    assert_eq!(ledger.read(), 8 * 25 + 1, "an update was lost or came twice; {refused} stale writes were refused");
    Ok(())
}

pub async fn f2_the_fence_comes_with_the_grant(site: &dyn Site) -> Verdict {
    issues_fences(site)?;
    let a = store(site).await;
    let b = store(site).await;
    let holder = claim("x", LONG);
    let waiter = claim("x", LONG);
    let third = claim("x", LONG);
    let first = fence_of(&granted(&a, &holder).await);
    queued(&b, &waiter).await;
    let shown = a.inspect(Some(&name("x"))).await.expect("the listing")[0].holders[0].fence;
    assert_eq!(shown, Some(first), "a claim in the queue does not change the holder's fence");

    _ = a.release(&holder.holding).await.expect("a release");
    let second = fence_of(&within(SOON, "the turn comes", b.turn(&waiter)).await.expect("a grant"));
    let shown = a.inspect(Some(&name("x"))).await.expect("the listing")[0].holders[0].fence;
    assert_eq!(shown, Some(second), "what the holder was told is what the store recorded");
    assert!(second > first);
    _ = b.release(&waiter.holding).await.expect("a release");
    assert!(fence_of(&granted(&a, &third).await) > second);
    Ok(())
}

pub async fn f3_readers_never_advance_a_fence(site: &dyn Site) -> Verdict {
    issues_fences(site)?;
    if !site.capabilities().shared {
        return Err(DoesNotApply("the store has no shared claims"));
    }

    let store = store(site).await;
    let mut written = Vec::new();
    for _ in 0..2 {
        let writer = claim("x", LONG);
        written.push(fence_of(&granted(&store, &writer).await).get());
        _ = store.release(&writer.holding).await.expect("a release");
    }

    // Fences that count one lock's writers, or numbers of the store's whole history.
    let counts = written[1] == written[0] + 1;
    let mut read = Vec::new();
    for _ in 0..3 {
        let reader = claim_as("x", LONG, Mode::Shared);
        read.push(fence_of(&granted(&store, &reader).await).get());
        _ = store.release(&reader.holding).await.expect("a release");
    }

    let next = fence_of(&granted(&store, &claim("x", LONG)).await).get();
    for reader in read {
        assert!(written[1] <= reader && reader < next, "{reader} lies between {written:?} and {next}");
        assert!(!counts || reader == written[1], "the last writer's");
    }
    assert!(!counts || next == written[1] + 1);
    Ok(())
}

/// For clients that come from another store. Also clients that were there before, and locks in use, go on above the
/// number.
pub async fn f1_raised_fences_hold_for_all_locks_and_clients(site: &dyn Site) -> Verdict {
    issues_fences(site)?;
    let before = store(site).await;
    let raising = store(site).await;
    let take = async |store: &Arc<dyn Store>, name: &str| {
        let claim = claim(name, LONG);
        let fence = fence_of(&granted(store, &claim).await).get();
        _ = store.release(&claim.holding).await.expect("a release");
        fence
    };

    let held = claim("held", LONG);
    let its_fence = fence_of(&granted(&before, &held).await);
    let mut last = take(&before, "used").await;

    for above in [1 << 40, 1 << 62, 7] {
        match raising.raise_fences(Fence::new(above).expect("a fence")).await {
            Err(error) if error.kind() == ErrorKind::Unsupported => {
                return Err(DoesNotApply("the store cannot choose its fences"));
            }
            raised => raised.expect("an answer"),
        }

        for store in [&before, &raising, &store(site).await] {
            let fence = take(store, "used").await;
            assert!(fence > last && fence > above, "{fence} after {last}, raised above {above}");
            last = fence;
            assert!(take(store, &format!("new-{above}")).await > above);
        }
    }
    assert_eq!(fence_of(&granted(&before, &held).await), its_fence, "a lease keeps its fence");

    _ = before.release(&held.holding).await.expect("a release");
    assert!(take(&before, "held").await > 1 << 62, "the next grant of a lock that was held meanwhile");
    Ok(())
}

/// JavaScript and `jq` read fences as doubles. A move from a store with fences from a clock raises a counter above
/// 2^53.
pub async fn f1_successive_fences_differ_as_doubles(site: &dyn Site) -> Verdict {
    issues_fences(site)?;
    let store = store(site).await;
    let mut last = 0;
    for above in [(1 << 53) - 3, 1 << 62] {
        if let Err(error) = store.raise_fences(Fence::new(above).expect("a fence")).await {
            assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
        }
        // More than one range of a directory.
        for _ in 0..35 {
            let claim = claim("x", LONG);
            let fence = fence_of(&granted(&store, &claim).await).get();
            _ = store.release(&claim.holding).await.expect("a release");
            assert!(fence as f64 > last as f64, "{fence} after {last}");
            last = fence;
        }
    }
    Ok(())
}

/// Released, forced, deleted.
/// Source: <https://github.com/redisson/redisson/issues/6510>.
pub async fn f4_a_fence_never_goes_back(site: &dyn Site) -> Verdict {
    issues_fences(site)?;
    let mut last = 0;
    for round in 0..7 {
        let store = store(site).await; // as after a restart of the application
        let holder = claim("x", LONG);
        let grant = granted(&store, &holder).await;
        let fence = fence_of(&grant).get();
        assert!(fence > last, "{fence} after {last}, in round {round}");
        last = fence;

        match round % 3 {
            0 => drop(store.release(&holder.holding).await.expect("a release")),
            1 => {
                let wrong = store.force(&name("x"), Fence::new(fence + 1)).await.expect("an answer");
                assert!(matches!(wrong, Forced::OtherFence(_)), "{wrong:?}");
                let broken = store.force(&name("x"), grant.fence).await.expect("an answer");
                assert!(matches!(broken, Forced::Broken(Some(_))), "{broken:?}");
                assert_matches!(renewed(&store, &holder).await, Ok(Renewal::Lost(_)) | Err(_));
            }
            _ => site.tamper(Tampering::Delete(&name("x"))).await?,
        }
    }

    Ok(())
}

/// Source: consul (restarts at 1).
pub async fn f1_fences_rise_over_a_restart_of_the_server(site: &dyn Site) -> Verdict {
    issues_fences(site)?;
    let server = site.server()?;
    let fence = async || passed(&store(site).await, &claim("x", LONG)).await.expect("a fence");
    let before = fence().await;
    server.kill();
    server.start();
    let after = fence().await;
    assert!(after > before, "{after} after {before}");
    Ok(())
}

/// A new count could repeat a fence. So the store must refuse, and say how to repair it.
pub async fn f4_an_unreadable_fence_is_not_started_again(site: &dyn Site) -> Verdict {
    issues_fences(site)?;
    let locks = fenced(site).await;
    _ = taken(&locks, LONG).await.release().await.expect("an answer");
    site.tamper(Tampering::CorruptFence(&name("x"))).await?;
    let fresh = fenced(site).await;
    for locks in [&locks, &fresh] {
        let error = within(SOON, "no endless wait", locks.lock("x").attempt()).await.expect_err("never again from 1");
        assert!(matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::ForeignValue), "{error}");
        assert!(error.advice().is_some(), "it says how to repair it: {error}");
    }
    Ok(())
}

pub(super) async fn fenced(site: &dyn Site) -> Locks<Correctness> {
    let opened = client(site, &site.url()).open().await.expect("the store opens");
    opened.fenced().expect("a store that issues fences")
}

async fn taken(locks: &Locks<Correctness>, ttl: Duration) -> Lease<Correctness> {
    acquired(locks.lock("x").ttl(ttl).wait(SOON).attempt().await)
}
