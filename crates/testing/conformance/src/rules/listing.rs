//! Listings in pages, and of one holder.

use fencepost_core::{
    claim::{Holder, Mode},
    listing::PageRequest,
};

use crate::{
    site::{Site, Verdict},
    steps::{LONG, claim, claim_as, granted, name, passed, queue, release, store},
};

/// These sort otherwise when they are encoded or hashed, or are wildcards of some store.
const NAMES: &[&str] = &["B", "a", "a b", "a%", "a*", "a-b", "a.b", "a/", "a/b", "a0", "a[", "a_", "aé", "z"];

pub async fn pages_have_each_lock_once_in_the_order_of_names(site: &dyn Site) -> Verdict {
    let store = store(site).await;
    let long = format!("a/{}", "x".repeat(300));
    let mut names = [NAMES, &[&long]].concat();
    for lock in names.iter().rev() {
        granted(&store, &claim(lock, LONG)).await;
    }
    names.sort_unstable();
    let _waiter = queue(&store, &claim("a.b", LONG)).await;
    passed(&store, &claim("a/free", LONG)).await;

    let prefixes = ["a", "a/", "a*", "a%", "a_", "a[", "b", "\0"].map(|prefix| (prefix, 2));
    for (prefix, limit) in [("", 1), ("", usize::MAX)].into_iter().chain(prefixes) {
        let mut request = PageRequest::new(limit).prefix(prefix);
        let mut listed = Vec::new();
        loop {
            let page = store.list(&request).await.expect("a page");
            assert!(page.locks.len() <= limit, "{page:?}");
            listed.extend(page.locks.iter().map(|lock| (lock.name.clone(), lock.holders.len(), lock.waiters.len())));
            let Some(next) = page.next else { break };
            assert!(request.after.as_ref() < Some(&next), "{request:?} ends at {next:?}");
            request = request.after(next);
        }
        let matching = names.iter().filter(|lock| lock.starts_with(prefix));
        let expected: Vec<_> = matching.map(|lock| (name(lock), 1, usize::from(*lock == "a.b"))).collect();
        assert_eq!(listed, expected, "{request:?}");
    }
    let beyond = store.list(&PageRequest::new(2).prefix("a").after(name("c"))).await.expect("a page");
    assert_eq!(beyond.locks, []);
    Ok(())
}

pub async fn o2_an_owner_token_finds_only_its_own_grant(site: &dyn Site) -> Verdict {
    let store = store(site).await;
    let capabilities = site.capabilities();
    let permit = Mode::Permits { count: 2, of: 4 };
    let timeless = |holder: Holder| Holder { expires_in: holder.expires_in.map(|_| LONG), ..holder };
    for (lock, mode, holders, wanted) in [
        ("alone", Mode::Exclusive, 1, Mode::Exclusive),
        ("read", Mode::Shared, 2 * usize::from(capabilities.shared), Mode::Exclusive),
        ("permits", permit, 2 * usize::from(capabilities.permits), permit),
    ] {
        let claims: Vec<_> = (0..holders).map(|_| claim_as(lock, LONG, mode)).collect();
        let Some(first) = claims.first() else { continue };
        for claim in &claims {
            granted(&store, claim).await;
        }
        let waiter = claim_as(lock, LONG, wanted);
        let _turn = queue(&store, &waiter).await;

        let find = async |lock, owner| store.holder(&name(lock), owner).await.expect("an answer").map(timeless);
        let listed = store.inspect(Some(&name(lock))).await.expect("a listing").remove(0).holders;
        for claim in &claims {
            let expected = listed.iter().find(|holder| holder.owner == Some(*claim.owner())).expect("it is listed");
            assert_eq!(find(lock, claim.owner()).await, Some(timeless(expected.clone())));
        }
        assert_eq!(find(lock, waiter.owner()).await, None, "a waiter holds nothing");
        assert_eq!(find("another", first.owner()).await, None);
        _ = release(&store, first).await;
        assert_eq!(find(lock, first.owner()).await, None, "it has released the lock");
    }
    Ok(())
}
