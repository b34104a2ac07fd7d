//! What is stored, and how it is listed and removed.

use std::time::Duration;

use fencepost_core::{claim::Mode, diagnosis::Severity, error::ErrorKind, pruning::Pruning};
use fencepost_servers::{ObjectServer, StoreServer};
use futures_util::{StreamExt, future::try_join_all, stream};

use crate::{TTL, assert_fails, azurite, minio, open, steps::*};

/// It was last granted in 2020.
const OLD_LOCK: &str = r#"{"fence":1600000000000000}"#;

#[tokio::test]
#[ignore = "needs MinIO, Azurite"]
async fn c3_no_name_hides_another() {
    let long = "ü".repeat(255);
    let longer = format!("{long}x");
    let mut names = ["p/42", "p", "P", "p%2F42", "p/", "..", "p.", "xl.meta", "p__XLDIR__", "a b+=\\", &long, &longer];
    names.sort_unstable();
    for server in [minio(), azurite()] {
        for namespace in ["..", &long] {
            let store = open(&server.url(), namespace).await.unwrap();
            for name in names {
                take(&store, name, TTL).await;
            }
            let listed = store.inspect(None).await.unwrap();
            assert_eq!(Vec::from_iter(listed.iter().map(|lock| lock.name.as_str())), names);
        }
    }
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn a_listing_goes_on_after_a_page_of_foreign_objects() {
    let server = minio();
    let store = open(&server.url(), "pages").await.unwrap();
    server.request("PUT", "bucket/app/pages/locks/[1-1000]", &["--data", "foreign"]).unwrap();
    take(&store, "x", TTL).await;
    assert_eq!(store.inspect(None).await.unwrap().len(), 1);
}

/// This also meets the connections that MinIO closes after a 412.
#[tokio::test]
#[ignore = "needs MinIO, Azurite"]
async fn clients_that_probe_a_new_prefix_together_all_succeed() {
    for server in [minio(), azurite()] {
        let url = server.url();
        let stores = try_join_all((0..12).map(|_| open(&url, "together"))).await.unwrap();
        stream::iter(&stores).for_each_concurrent(None, async |store| drop(store.diagnose().await.unwrap())).await;
    }
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn prune_removes_nothing_where_deletes_ignore_their_condition() {
    let server = minio();
    let store = open(&server.url(), "prune").await.unwrap();
    server.request("PUT", "bucket/app/prune/locks/x.lock", &["--data", OLD_LOCK]).unwrap();
    assert_fails(store.prune(&Pruning::new(Duration::ZERO)).await, ErrorKind::Unsupported, "`app/prune/locks/*.lock`");
    let listing = server.request("GET", "bucket?prefix=app%2Fprune", &[]).unwrap();
    assert!(listing.contains("locks/x.lock") && !listing.contains("probe-"), "{listing}");
}

#[tokio::test]
#[ignore = "needs SeaweedFS"]
async fn f4_prune_removes_unused_locks_from_s3() {
    prune_removes_unused_locks(&ObjectServer::seaweed(), "bucket?prefix=app%2Fprune").await;
}

#[tokio::test]
#[ignore = "needs Azurite"]
async fn f4_prune_removes_unused_locks_from_azure() {
    prune_removes_unused_locks(&azurite(), "bucket?restype=container&comp=list&prefix=app/prune").await;
}

async fn prune_removes_unused_locks(server: &ObjectServer, list: &str) {
    let store = open(&server.url(), "prune").await.unwrap();
    let holder = take(&store, "held", TTL).await;
    server.request("PUT", "bucket/app/prune/locks/orders%252F42.lock", &["--data", OLD_LOCK]).unwrap();
    store.prune(&Pruning::new(Duration::ZERO)).await.unwrap();
    let listing = server.request("GET", list, &[]).unwrap();
    assert!(listing.contains("held") && !listing.contains("orders") && !listing.contains("probe-"), "{listing}");
    assert!(is_renewed(&renewed(&store, &holder).await));
    assert!(passed(&store, &claim("orders/42", TTL)).await.unwrap().get() > 1_600_000_000_000_000);
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn f4_a_deleted_object_does_not_lower_the_fence() {
    let server = minio();
    let store = open(&server.url(), "deleted").await.unwrap();
    server.request("PUT", "bucket/app/deleted/locks/x.lock", &["--data", OLD_LOCK]).unwrap();
    let before = passed(&store, &claim("x", TTL)).await;
    server.request("DELETE", "bucket/app/deleted/locks/x.lock", &[]).unwrap();
    assert!(passed(&store, &claim_as("x", TTL, Mode::Shared)).await >= before);
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn f4_a_restored_object_does_not_lower_the_fence() {
    let server = minio();
    let store = open(&server.url(), "restored").await.unwrap();
    // A new object has a fence ahead of the clock.
    let before = passed(&store, &claim("x", TTL)).await;
    server.request("PUT", "bucket/app/restored/locks/x.lock", &["--data", OLD_LOCK]).unwrap();
    assert!(passed(&store, &claim("x", TTL)).await > before);
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn doctor_reports_versioning_and_lifecycle_rules() {
    const VERSIONING: &str = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    const LIFECYCLE: &str = "<LifecycleConfiguration><Rule><ID>all</ID><Status>Enabled</Status><Filter></Filter>\
                             <Expiration><Days>1</Days></Expiration></Rule></LifecycleConfiguration>";
    let server = minio();
    let diagnose = async |url: &str| open(url, "doctor").await.unwrap().diagnose().await.unwrap();
    let findings = diagnose(&server.url()).await;
    assert!(findings.iter().all(|finding| !["versioning", "lifecycle"].contains(&finding.check)), "{findings:?}");
    says(&findings, "rights", Severity::Ok, "honours conditions");

    server.request("PUT", "managed", &[]).unwrap();
    server.request("PUT", "managed?versioning=", &["--data", VERSIONING]).unwrap();
    server
        .request("PUT", "managed?lifecycle=", &["--data", LIFECYCLE, "-H", "content-md5: N4t4Wahzi24hjhsT5Z/NVw=="])
        .unwrap();
    let findings = diagnose(&server.url().replace("//bucket", "//managed")).await;
    says(&findings, "versioning", Severity::Risk, "each renewal");
    says(&findings, "lifecycle", Severity::Risk, "exclude the prefix");
}
