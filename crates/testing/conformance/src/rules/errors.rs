//! C2 to C4: errors, names, and foreign values.

use std::{assert_matches, fmt::Debug, time::Duration};

use fencepost::{Acquired, Efficiency, Error, ErrorKind, Locks, Namespace};
use fencepost_core::{
    cells::{Change, Expected},
    claim::{Claimed, Contention, Forced, Mode, Patience, Release, Renewal},
    error::{Operation, Retry},
    store::BoxFuture,
};
use fencepost_servers::Condition;
use futures_util::future::join_all;

use crate::{
    site::{Site, Tampering, Verdict},
    steps::{
        LONG, SOON, acquired, claim, claim_as, client, eventually, granted, locks, ms, name, nothing_left, queued,
        renewed, store, store_at, take, within,
    },
};

pub async fn c2_unavailable_is_never_busy(site: &dyn Site) -> Verdict {
    let server = site.server()?;
    let a = locks(site).await;
    let b = locks(site).await;
    let _held = take(&a, "x", LONG).await;
    server.kill();
    for wait in [ms(0), ms(300)] {
        let error = within(SOON * 3, "every call ends", b.lock("x").wait(wait).attempt()).await;
        let error = error.expect_err("a server that is down is not a busy lock");
        assert_eq!((error.kind(), error.retry()), (ErrorKind::Unavailable, Retry::Later), "{error}");
    }
    server.start();
    let again = within(SOON * 3, "the same client works again", b.lock("y").attempt()).await;
    drop(acquired(again));
    Ok(())
}

pub async fn c2_busy_and_a_break_describe_the_holder_as_the_listing_does(site: &dyn Site) -> Verdict {
    let a = store(site).await;
    let b = store(site).await;
    let facts = site.capabilities();
    let all_permits = Mode::Permits { count: 2, of: 2 };
    let mut cases = vec![("alone", Mode::Exclusive, Mode::Exclusive)];
    cases.extend(facts.shared.then_some(("shared", Mode::Shared, Mode::Exclusive)));
    cases.extend(facts.permits.then_some(("permits", all_permits, Mode::Permits { count: 1, of: 2 })));

    for (lock, held, wanted) in cases {
        granted(&a, &claim_as(lock, LONG, held)).await;
        let listed = b.inspect(Some(&name(lock))).await.expect("the listing").remove(0).holders.remove(0);
        let answer = b.claim(&claim_as(lock, LONG, wanted), Patience::Once).await;
        let Ok(Claimed::Busy(Contention { holder: Some(busy), .. })) = answer else { panic!("{lock}: {answer:?}") };
        let answer = b.force(&name(lock), None).await;
        let Ok(Forced::Broken(Some(broken))) = answer else { panic!("{lock}: {answer:?}") };
        for described in [busy, broken] {
            assert_eq!(
                (&described.claimant, described.mode, &described.slots),
                (&listed.claimant, held, &listed.slots)
            );
            // ZooKeeper would need one more request for a reader's fence.
            assert!(
                described.fence == listed.fence || (held, described.fence) == (Mode::Shared, None),
                "{described:?}, {listed:?}"
            );
        }
    }

    Ok(())
}

/// As from a server that is frozen.
pub async fn c2_every_call_ends_where_nothing_is_answered(site: &dyn Site) -> Verdict {
    let network = site.network()?;
    let facts = site.capabilities();
    let url = site.disturbed_url()?;
    let limit = longest_call(&url) + SOON;
    let store = store_at(&url, site).await;
    let holder = claim("x", LONG);
    let x = name("x");
    let cell = name("cell");
    let change = Change::write(cell.clone(), Expected::Absent, *b"x").expect("a short value");
    granted(&store, &holder).await;
    network.set(Condition::Silence);
    let mut modes = vec![("alone", Mode::Exclusive)];
    modes.extend(facts.shared.then_some(("shared", Mode::Shared)));
    modes.extend(facts.permits.then_some(("permits", Mode::Permits { count: 1, of: 2 })));
    let mut calls: Vec<BoxFuture<'_, ()>> = vec![
        unanswered(limit, "a renewal", renewed(&store, &holder)),
        unanswered(limit, "a listing", store.inspect(None)),
        unanswered(limit, "a break", store.force(&x, None)),
    ];
    for (lock, mode) in modes {
        for patience in [Patience::Once, Patience::Queue] {
            let store = store.clone();
            let claiming = async move { store.claim(&claim_as(lock, LONG, mode), patience).await };
            calls.push(unanswered(limit, "a claim", claiming));
        }
    }
    if facts.shared {
        calls.push(unanswered(limit, "a downgrade", store.downgrade(&holder)));
    }
    if facts.permits {
        calls.push(unanswered(limit, "a change of the limit", store.resize(&x, 3)));
    }
    if let Some(cells) = store.cells() {
        calls.push(unanswered(limit, "a look at a cell", cells.read(&cell)));
        calls.push(unanswered(limit, "a change of a cell", cells.change(&change)));
    }
    join_all(calls).await;
    unanswered(limit, "a release", store.release(&holder.holding)).await;
    within(SOON * 3, "closing ends", store.close()).await;
    return Ok(());

    fn unanswered<'a, T: Debug>(
        limit: Duration,
        what: &'a str,
        call: impl Future<Output = Result<T, Error>> + Send + 'a,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let error = within(limit, what, call).await.expect_err(what);
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{what}: {error}");
        })
    }
}

/// How long a call waits for a silent server, by the store's default `timeout` and `connect_timeout`.
fn longest_call(url: &str) -> Duration {
    let seconds = match url.split(':').next().unwrap_or_default() {
        // One request and one new connection.
        "postgres" | "mysql" => 3 + 5,
        "redis" | "redis+sentinel" => 2 + 5,
        "zookeeper" => 3 + 2,
        // A request, a new connection, and the search for the slot's master.
        "redis+cluster" => 2 + 2 + 5,
        // The client begins new tries for two timeouts.
        "etcd" => 3 * 2,
        // Four tries, each with the site's `node_timeout`.
        "redlock" => 4 * 2,
        // Two tries, which can each wait for a connection and for a reply.
        "denokv" | "s3" | "az" => 4 * 4,
        // The same on Kubernetes, and on a store from another repository.
        _ => 4 * 5,
    };
    Duration::from_secs(seconds)
}

pub async fn c2_an_error_tells_what_it_is_about(site: &dyn Site) -> Verdict {
    let server = site.server()?;
    let locks = locks(site).await;
    let mut lease = take(&locks, "orders/1001", LONG).await;
    server.kill();
    let error = within(fencepost::lock::RELEASE_TIMEOUT + SOON, "every call ends", lease.release()).await;
    let error = error.expect_err("the server is down");
    assert_eq!((error.kind(), error.operation()), (ErrorKind::Unavailable, Operation::Release));
    assert_eq!(error.lock(), Some(&name("orders/1001")));
    assert_eq!(error.store(), Some(site.capabilities().store));
    assert!(error.to_string().contains("orders/1001"), "{error}");
    assert!(!error.to_string().contains(&lease.owner().to_string()), "an owner token is a secret");
    Ok(())
}

/// Source: <https://github.com/leandromoreira/redlock-rb/issues/148>.
pub async fn c2_every_verb_survives_forgotten_scripts(site: &dyn Site) -> Verdict {
    site.tamper(Tampering::FlushScripts).await?;
    let store = store(site).await;
    let holder = claim("x", LONG);
    let waiter = claim("x", LONG);
    let forget = async || site.tamper(Tampering::FlushScripts).await;
    forget().await?;
    granted(&store, &holder).await;
    forget().await?;
    queued(&store, &waiter).await;
    forget().await?;
    assert_matches!(renewed(&store, &holder).await, Ok(Renewal::Renewed { .. }));

    forget().await?;
    assert_eq!(store.inspect(None).await.expect("the listing").len(), 1);
    forget().await?;
    assert_eq!(store.release(&holder.holding).await.expect("an answer"), Release::Released);
    forget().await?;
    within(SOON, "the turn comes", store.turn(&waiter)).await.expect("a grant");
    forget().await?;
    store.force(&name("x"), None).await.expect("an administrator's answer");
    Ok(())
}

pub async fn c2_every_verb_survives_a_restart(site: &dyn Site) -> Verdict {
    let server = site.server()?;
    let store = store(site).await;
    let before = claim("before", LONG);
    granted(&store, &before).await;
    server.kill();
    server.start();
    let claimed = claim("x", LONG);
    eventually(SOON * 3, "the same client works again", async || store.claim(&claimed, Patience::Once).await.is_ok())
        .await;
    assert_matches!(renewed(&store, &claimed).await, Ok(Renewal::Renewed { .. }));
    let waiter = claim("x", LONG);
    queued(&store, &waiter).await;
    assert_eq!(store.release(&claimed.holding).await.expect("an answer"), Release::Released);
    within(SOON, "the turn comes", store.turn(&waiter)).await.expect("a grant");
    assert!(!store.inspect(None).await.expect("the listing").is_empty());
    Ok(())
}

/// Names that are easily taken for each other, or for something else, by a file system, a pattern or a key scheme.
pub async fn c3_names_never_collide(site: &dyn Site) -> Verdict {
    let store = store(site).await;
    let long = "x".repeat(511);
    let names = [
        "a",
        "A",
        " a",
        "a/b",
        "a%2Fb",
        "a%2fb",
        "a:b",
        "a\\b",
        ".",
        "..",
        "../a",
        "/",
        "a.lock",
        "a.",
        "-a",
        "{a}",
        "{a",
        "a}b",
        "*",
        "a*",
        "?",
        "[a]",
        "é",
        "e\u{301}",
        "이름",
        "\u{202e}a",
        "queue",
        "a:queue",
        "a/queue",
        "%",
        "%25",
        "~",
        "#a",
        "CON",
    ];
    let names: Vec<String> =
        names.iter().map(|name| (*name).to_owned()).chain([format!("{long}x"), format!("{long}y"), long]).collect();
    let mut claims = Vec::new();
    for text in &names {
        let claim = claim(text, LONG);
        granted(&store, &claim).await;
        claims.push(claim);
    }
    let mut listed: Vec<String> = store.inspect(None).await.expect("the listing").iter().map(named).collect();
    let mut expected = names.clone();
    listed.sort();
    expected.sort();
    assert_eq!(listed, expected, "every name reads back as it was given");
    for claim in claims {
        assert_eq!(store.release(&claim.holding).await.expect("an answer"), Release::Released, "{:?}", claim.name());
    }
    nothing_left(site, SOON).await;
    return Ok(());

    fn named(state: &fencepost_core::claim::LockState) -> String {
        state.name.as_str().to_owned()
    }
}

pub async fn c3_namespaces_are_apart(site: &dyn Site) -> Verdict {
    let locks = locks(site).await;
    let _held = take(&locks, "b/x", LONG).await;
    for namespace in ["other", "conformance/b", "conformance:b", "conforman", "conformance*", "*"] {
        let namespace = Namespace::new(namespace).expect("a valid namespace");
        let other = client(site, &site.url()).namespace(namespace.clone()).open().await.expect("the store opens");
        let other = other.for_efficiency();
        assert!(other.store().inspect(None).await.expect("the listing").is_empty(), "{namespace} sees another's locks");
        for lock in ["b/x", "x"] {
            let outcome = other.lock(lock).ttl(LONG).wait(ms(0)).attempt().await;
            assert!(matches!(outcome, Ok(Acquired(_))), "{namespace} {lock}: {outcome:?}");
        }
    }
    let seen = locks.store().inspect(None).await.expect("the listing");
    assert_eq!(seen.len(), 1, "{seen:?}");
    Ok(())
}

pub async fn c4_a_foreign_value_is_reported_at_once(site: &dyn Site) -> Verdict {
    let locks = locks(site).await;
    site.tamper(Tampering::PlantForeign(&name("x"))).await?;
    refused(&locks).await;
    if site.tamper(Tampering::PlantWrongType(&name("x"))).await.is_ok() {
        refused(&locks).await;
    }
    site.tamper(Tampering::Delete(&name("x"))).await?;
    drop(take(&locks, "x", LONG).await); // it was never touched
    _ = take(&locks, "y", LONG).await.release().await.expect("other names are not concerned");
    return Ok(());

    async fn refused(locks: &Locks<Efficiency>) {
        for wait in [ms(0), ms(20_000)] {
            let error = within(SOON, "no endless wait", locks.lock("x").wait(wait).attempt()).await;
            let error = error.expect_err("what lies there is not ours");
            assert!(matches!(error.kind(), ErrorKind::ForeignValue | ErrorKind::Corrupt), "{error}");
            assert!(error.advice().is_some(), "it says what to do: {error}");
        }
    }
}

pub async fn c4_missing_rights_are_reported_at_once(site: &dyn Site) -> Verdict {
    let url = site.forbidden_url()?;
    let outcome = within(SOON, "no endless wait", async {
        let opened = client(site, &url).open().await?;
        opened.for_efficiency().lock("x").attempt().await
    })
    .await;
    let error = outcome.expect_err("it must be refused");
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
    assert!(!error.to_string().contains("wrong-password"), "no secret in a message: {error}");
    Ok(())
}
