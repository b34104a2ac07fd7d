//! Watches, and waiters while the API server is in trouble.

use std::assert_matches;

use fencepost::{Acquired, Locks};
use fencepost_core::{
    engine::{Backend, Event, Key},
    error::{Applied, ErrorKind},
};
use fencepost_kubernetes::Leases;
use fencepost_servers::StoreServer;
use futures_util::{StreamExt, future::join_all};
use tokio::{task::block_in_place, time::sleep};

use crate::{steps::*, *};

async fn someone_waits(store: &Arc<dyn Store>) {
    let waits = async || store.inspect(None).await.is_ok_and(|locks| locks.iter().any(|lock| !lock.waiters.is_empty()));
    eventually(SOON, "a waiter queues", waits).await;
}

/// Prints the times with `--nocapture`. Without an event, a waiter would look again after 10 s.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn w1_a_new_leader_follows_a_resignation_at_once() {
    let site = Site::new("election");
    let store = site.open().await;
    let campaign = async |url: String| {
        let locks = Locks::builder(&url).scheme(SCHEME).open().await.unwrap().fenced().unwrap();
        let Acquired(leader) = locks.election("x").unwrap().campaign("").attempt().await.unwrap() else {
            panic!("busy")
        };
        leader
    };

    let mut leader = campaign(site.url.clone()).await;
    let mut times = Vec::new();
    for _ in 0..9 {
        let next = tokio::spawn(campaign(site.url.clone()));
        someone_waits(&store).await;
        sleep(ms(200)).await;
        let began = now();
        _ = leader.resign().await.unwrap();
        leader = next.await.unwrap();
        times.push(now().since(began));
    }

    times.sort();
    println!("{times:?}");
    assert!(times[4] < ms(5000), "{times:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn w1_more_watches_than_one_connection_takes_all_report() {
    let leases = Leases::open(opening(&Site::new("watches").url)).await.unwrap();
    let key = Key::cell(&name("x"));
    let mut watches: Vec<_> = (0..120).map(|_| leases.watch(&key).unwrap()).collect();
    for watch in &mut watches {
        assert_matches!(watch.next().await, Some(Ok(Event::Changed)));
    }
    leases.put(&key, None, vec![7]).await.unwrap();
    for event in within(SOON, "all report", join_all(watches.iter_mut().map(StreamExt::next))).await {
        assert_matches!(event, Some(Ok(Event::Value(entry))) if entry.value == [7]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn w1_holders_and_waiters_survive_a_restart_that_expires_their_versions() {
    let server = KubernetesServer::start();
    let url = server.url() + "&timeout=20s";
    let first = open(&url).await.unwrap();
    let holder = take(&first, "x", TTL).await;
    let second = Locks::builder(&url).scheme(SCHEME).open().await.unwrap().fenced().unwrap();
    let turn = tokio::spawn(second.lock("x").attempt());
    someone_waits(&first).await;
    let leases = Leases::open(opening(&url)).await.unwrap();
    let key = Key::lock(&name("x"));
    let version = leases.read(&key).await.unwrap().unwrap().version.metadata.resource_version.clone().unwrap();
    passed(&first, &claim("later", TTL)).await;

    server.kill();
    block_in_place(|| server.launch());
    let resume = format!("/apis/coordination.k8s.io/v1/leases?watch=1&timeoutSeconds=1&resourceVersion={version}");
    eventually(SOON, "the old version is gone", async || server.request("GET", &resume, "").1.contains(":410")).await;
    let event = within(SOON, "a new watch reports", leases.watch(&key).unwrap().skip(1).next()).await;
    assert!(matches!(event, Some(Ok(Event::Value(_)))), "{event:?}");
    renewed_again(&first, &holder, SOON).await;
    assert!(!turn.is_finished());
    _ = release(&first, &holder).await;
    assert_matches!(within(SOON, "the waiter's turn", turn).await.unwrap(), Ok(Acquired(_)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn w1_waiters_survive_429() {
    const FLOW: &str = "/apis/flowcontrol.apiserver.k8s.io/v1";
    let site = Site::new("throttled");
    let admin = open(&admin_url("throttled")).await.unwrap();
    let holder = take(&admin, "x", TTL).await;
    let waiter = Locks::builder(&site.url).scheme(SCHEME).open().await.unwrap().fenced().unwrap();
    let patient = Leases::open(opening(&site.url)).await.unwrap();
    let hasty = opening(&site.url.replace("timeout=20s", "timeout=2s"));
    let hasty = answered(SOON, "a client connects", async || Leases::open(hasty.clone()).await).await;
    SERVER.create(
        &format!("{FLOW}/prioritylevelconfigurations"),
        "metadata: {name: throttled}\nspec: {type: Limited, limited: \
         {nominalConcurrencyShares: 0, borrowingLimitPercent: 0, limitResponse: {type: Reject}}}",
    );
    SERVER.create(
        &format!("{FLOW}/flowschemas"),
        "metadata: {name: throttled}\nspec: {priorityLevelConfiguration: {name: throttled}, rules: [{\
         subjects: [{kind: ServiceAccount, serviceAccount: {namespace: throttled, name: fencepost}}], \
         resourceRules: [{verbs: ['*'], apiGroups: ['*'], resources: [leases], namespaces: ['*']}]}]}",
    );
    let key = Key::lock(&name("x"));
    let is_throttled = async || {
        let mut errors = join_all((0..16).map(|_| hasty.read(&key))).await.into_iter().filter_map(Result::err);
        let error = errors.find(|error| error.to_string().contains("(429)"));
        error
            .inspect(|error| assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::No)))
            .is_some()
    };
    eventually(SOON, "the server throttles", is_throttled).await;
    assert!(join_all((0..4).map(|_| patient.read(&key))).await.iter().all(Result::is_ok), "they wait for Retry-After");

    let turn = tokio::spawn(waiter.lock("x").attempt());
    for _ in 0..30 {
        is_throttled().await;
    }
    _ = release(&admin, &holder).await;
    assert_matches!(within(SOON, "the waiter's turn", turn).await.unwrap(), Ok(Acquired(_)));
}
