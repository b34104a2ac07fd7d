//! Forces each path of a claim, on a real server.

use fencepost_core::{
    claim::{Claimant, Holding, Release},
    clock::BootClock,
    limits::Ttl,
    name::Namespace,
    owner::Owner,
    scheme::Opening,
    store::Store,
    url::StoreUrl,
};
use fencepost_servers::RedisServer;

use super::*;
use crate::store::RedisStore;

fn new_claim() -> Claim {
    let holding = Holding::exclusive(LockName::new("x").unwrap(), Owner::random().unwrap());
    Claim { holding, ttl: Ttl::DEFAULT, claimant: Arc::new(Claimant::here()) }
}

#[test]
fn only_an_exclusive_claim_that_expects_no_queue_takes_the_fast_path() {
    let choice = PathChoice::of_new_client();
    assert_eq!(path_of(Mode::Exclusive, false, choice), ClaimPath::Fast);
    assert_eq!(path_of(Mode::Exclusive, true, choice), ClaimPath::General);
    assert_eq!(path_of(Mode::Shared, false, choice), ClaimPath::General);
    assert_eq!(path_of(Mode::Permits { count: 1, of: 1 }, false, choice), ClaimPath::General);
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn o2_both_paths_grant_refuse_and_queue_alike() {
    let server = RedisServer::start();
    for fence in ["none", "clock"] {
        let url = StoreUrl::parse(&format!("{}?fence={fence}", server.url())).unwrap();
        let opening = Opening { url, namespace: Namespace::default(), clock: BootClock::shared() };
        let (store, _) = RedisStore::open(opening).await.unwrap();
        let client = store.client.clone();
        let is_fenced = client.is_fenced();
        let mut last_fence = None;
        for (first, second) in [ClaimPath::Fast, ClaimPath::General]
            .into_iter()
            .flat_map(|path| [(path, ClaimPath::Fast), (path, ClaimPath::General)])
        {
            let case = format!("{first:?}, then {second:?}, with fences: {is_fenced}");
            let [holder, other] = [new_claim(), new_claim()];
            let ask = async |claim, patience, path| claim_one(&client, claim, patience, path).await.unwrap();

            let queue_checks = server.calls("exists");
            let Claimed::Granted(grant) = ask(&holder, Patience::Once, first).await else { panic!("free: {case}") };
            assert_eq!(
                server.calls("exists") > queue_checks,
                first == ClaimPath::General,
                "the path is forced: {case}"
            );
            assert_eq!(grant.fence > last_fence, is_fenced, "{case}");
            last_fence = grant.fence;

            let repeated = ask(&holder, Patience::Once, second).await;
            assert!(matches!(repeated, Claimed::Granted(again) if again.fence == grant.fence), "{case}");
            let Claimed::Busy(busy) = ask(&other, Patience::Once, second).await else { panic!("held: {case}") };
            assert_eq!(busy.holder.unwrap().owner, Some(*holder.owner()), "{case}");
            assert!(matches!(ask(&other, Patience::Queue, second).await, Claimed::Queued(_)), "{case}");

            assert_eq!(store.release(&holder.holding).await.unwrap(), Release::Released, "{case}");
            store.turn(&other).await.unwrap();
            assert_eq!(store.release(&other.holding).await.unwrap(), Release::Released, "{case}");
        }
    }
}
