//! What the Leases look like, and what happens when an administrator changes them.

use std::time::SystemTime;

use fencepost_core::{
    claim::{Claim, Claimant, Mode},
    clock::{Clock, Moment},
    engine::{Backend, Key},
    pruning::Pruning,
    store::BoxFuture,
};
use fencepost_kubernetes::Leases;
use serde_json::json;
use tokio::time::sleep;

use crate::{steps::*, *};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn the_manifests_apply_as_restricted_and_kubectl_shows_the_holder() {
    let site = Site::new("kubectl");
    // The server enforces a level only on pods. For their templates, it warns.
    site.kubectl("label namespace kubectl pod-security.kubernetes.io/warn=restricted");
    fencepost_servers::eventually(|| {
        let plain = site.try_kubectl("create deployment plain --image=plain --dry-run=server --warnings-as-errors");
        !plain.status.success() && String::from_utf8_lossy(&plain.stderr).contains("would violate PodSecurity")
    });
    let applied = site.kubectl("apply --server-side --validate=strict --warnings-as-errors -f packaging/kubernetes");
    assert!(["cronjob", "deployment", "rolebinding"].iter().all(|kind| applied.contains(kind)), "{applied}");
    let store = site.open().await;
    let holder = take(&store, "importer", TTL).await;
    let identity = format!("{}_{:.8}", Claimant::here().host, holder.owner().to_string());
    assert!(site.kubectl("get lease importer").contains(&identity));
    _ = release(&store, &holder).await;
    assert_eq!(site.admin("GET", "importer", "")["spec"]["holderIdentity"], Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn c3_any_name_works_and_is_listed() {
    let store = Site::new("names").open().await;
    let mut names =
        ["Orders", "orders", "a/b", "a_b", "a:b", "a..b", "-a", "a.b-c", "..", "이름"].map(String::from).to_vec();
    names.extend([253, 254, 512].map(|length| "x".repeat(length)));
    names.push(Leases::name(&Namespace::default(), &Key::lock(&name("a/b"))));
    names.extend((0..200).map(|number| format!("beyond-one-page-{number}")));
    names.sort();
    for name in &names {
        take(&store, name, TTL).await;
    }
    let listed: Vec<_> = store.inspect(None).await.unwrap().iter().map(|lock| lock.name.to_string()).collect();
    assert_eq!(listed, names);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn o2_stale_writes_fail_and_bring_no_deleted_lease_back() {
    let site = Site::new("stale");
    let leases = Leases::open(opening(&site.url)).await.unwrap();
    let admin = Leases::open(opening(&admin_url("stale"))).await.unwrap();
    let key = Key::cell(&name("x"));
    let first = leases.put(&key, None, vec![1]).await.unwrap().unwrap();
    assert_eq!(leases.put(&key, None, vec![2]).await.unwrap(), None);
    let second = leases.put(&key, Some(first.clone()), vec![3]).await.unwrap().unwrap();
    assert_eq!(leases.put(&key, Some(first.clone()), vec![4]).await.unwrap(), None);
    assert!(!admin.delete(&key, &first).await.unwrap());
    assert!(admin.delete(&key, &second).await.unwrap());
    assert_eq!(leases.put(&key, Some(second), vec![5]).await.unwrap(), None);
    assert!(leases.read(&key).await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn f4_fences_rise_after_the_lease_is_deleted() {
    let site = Site::new("deleted");
    let before = granted(&site.open().await, &claim("x", TTL)).await.fence.unwrap();
    site.admin("DELETE", "x", "");
    assert!(granted(&site.open().await, &claim("x", TTL)).await.fence.unwrap() > before);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn f4_fences_rise_after_a_copy_has_undone_a_deletion() {
    let site = Site::new("restored");
    let store = site.open().await;
    let value = r#"{"fence":1,"revision":1600000000000000}"#;
    for lock in ["replaced", "created"] {
        // The Lease that the copy replaces has a fence ahead of the clock.
        let before = passed(&store, &claim(lock, TTL)).await;
        let version = site.admin("GET", lock, "")["metadata"]["resourceVersion"].clone();
        let mut copy = json!({"metadata": {"name": lock, "annotations": {"fencepost/value": value}}});
        match lock {
            "replaced" => copy["metadata"]["resourceVersion"] = version,
            _ => drop(site.admin("DELETE", lock, "")),
        }
        site.admin("PUT", lock, &copy.to_string());
        assert!(passed(&store, &claim(lock, TTL)).await > before, "{lock}");
    }
}

/// The machine's clock, with a wrong time of day.
#[derive(Debug)]
struct WrongClock(SystemTime);

impl Clock for WrongClock {
    fn now(&self) -> Moment {
        BootClock.now()
    }

    fn sleep_until(&self, until: Moment) -> BoxFuture<'static, ()> {
        BootClock.sleep_until(until)
    }

    fn wall(&self) -> SystemTime {
        self.0
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn f4_fences_rise_after_a_deletion_although_the_clients_clocks_differ() {
    let site = Site::new("wrong-clocks");
    let fence_at = async |time, claim: Arc<Claim>| {
        let opening = Opening { clock: Arc::new(WrongClock(time)), ..opening(&site.url) };
        granted(&(SCHEME.open)(opening).await.unwrap(), &claim).await.fence.unwrap()
    };
    for (lock, mode) in [("writer", Mode::Exclusive), ("reader", Mode::Shared), ("recreated", Mode::Exclusive)] {
        // With an old revision, it would count as restored.
        let value = r#"{"fence":1,"revision":4000000000000000}"#;
        let used = json!({"metadata": {"name": lock, "annotations": {"fencepost/value": value}}});
        site.admin("PUT", lock, &used.to_string());
        let before = fence_at(BootClock.wall() + TTL, claim(lock, TTL)).await;
        site.admin("DELETE", lock, "");
        if lock == "recreated" {
            site.admin("PUT", lock, "metadata: {name: recreated}");
        }
        assert!(fence_at(BootClock.wall() - TTL, claim_as(lock, TTL, mode)).await > before, "{lock}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn the_labels_and_annotations_of_others_stay() {
    let site = Site::new("labels");
    site.admin("PUT", "x", "metadata: {name: x, labels: {team: a}, annotations: {note: b}}");
    passed(&site.open().await, &claim("x", TTL)).await;
    let metadata = &site.admin("GET", "x", "")["metadata"];
    assert_eq!([&metadata["labels"]["team"], &metadata["annotations"]["note"]], ["a", "b"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn t3_a_new_client_gets_a_dead_holders_lock_without_waiting() {
    let site = Site::new("dead");
    let began = now();
    take(&site.open().await, "x", ms(1000)).await;
    sleep(ms(1000) + KubernetesServer::STORE.expiry_lag + now().since(began)).await;
    take(&site.open().await, "x", TTL).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn a_full_lease_refuses_waiters_and_is_still_renewed() {
    let store = Site::new("full").open().await;
    let holder = take(&store, "x", TTL).await;
    let claimant = Arc::new(Claimant { labels: vec![("job".into(), "x".repeat(60_000))], ..Claimant::here() });
    let large = || Claim { claimant: claimant.clone(), ..(*claim("x", TTL)).clone() };
    for _ in 0..3 {
        queued(&store, &large()).await;
    }
    let error = store.claim(&large(), Patience::Queue).await.unwrap_err();
    assert!(error.to_string().contains("192 KiB"), "{error}");
    assert!(is_renewed(&renewed(&store, &holder).await));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn pruning_needs_delete_and_removes_only_unused_leases_of_ours() {
    let site = Site::new("prune");
    let store = site.open().await;
    take(&store, "held", TTL).await;
    site.admin("PUT", "foreign", "metadata: {name: foreign}");
    for (lock, holder) in [("old", ""), ("rival", "someone")] {
        passed(&store, &claim(lock, TTL)).await;
        let annotations = json!({"fencepost/value": r#"{"fence":1}"#});
        let spec = json!({"holderIdentity": holder, "leaseDurationSeconds": 300});
        site.admin("PATCH", lock, &json!({"metadata": {"annotations": annotations}, "spec": spec}).to_string());
    }
    let error = store.prune(&Pruning::new(ms(0))).await.unwrap_err();
    assert!(error.to_string().contains("pruning also needs delete"), "{error}");
    open(&admin_url("prune")).await.unwrap().prune(&Pruning::new(ms(0))).await.unwrap();
    let list = site.admin("GET", "", "");
    let left: Vec<_> = list["items"].as_array().unwrap().iter().map(|lease| &lease["metadata"]["name"]).collect();
    assert_eq!(left, ["foreign", "held", "rival"]);
}
