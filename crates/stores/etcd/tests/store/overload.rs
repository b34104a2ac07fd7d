//! Logins are expensive, so a client must not repeat them at a member that is only slow.

use fencepost_servers::SlowDisk;

use super::*;

/// Longer than the time limit of one request.
const STALL: Duration = Duration::from_millis(2500);
/// A login takes some 300 ms.
const SLOW_HASH: &[&str] = &["--bcrypt-cost=12"];
const LOGINS: &str =
    r#"grpc_server_started_total{grpc_method="Authenticate",grpc_service="etcdserverpb.Auth",grpc_type="unary"}"#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_slow_login_is_awaited() {
    let (cluster, url) = with_logins(SLOW_HASH);
    let before = cluster.metric(0, LOGINS);
    let opening = tokio::spawn(async move { open(&url).await });
    eventually(SOON * 3, "the login has begun", async || cluster.metric(0, LOGINS) > before).await;
    stalling(&cluster, opening).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_slow_request_causes_no_new_login() {
    let (cluster, url) = with_logins(&[]);
    let store = open(&url).await.unwrap();
    let logins = cluster.metric(0, LOGINS).unwrap();
    let _ = stalling(&cluster, store.inspect(None)).await;
    store.inspect(None).await.unwrap();
    assert_eq!(cluster.metric(0, LOGINS), Some(logins));

    // This revokes the token that the client has kept.
    for step in ["user delete app", "user add app:pass", "user grant-role app locks"] {
        cluster.etcdctl(&["--user=root:secret"].into_iter().chain(step.split(' ')).collect::<Vec<_>>());
    }
    store.inspect(None).await.unwrap();
}

/// A client asks for the member's status before it waits longer. Some versions, such as 3.5.30, show it only to root.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, strace"]
async fn a_user_who_is_not_root_waits_for_a_slow_write() {
    let (cluster, url) = with_logins(&[]);
    let store = open(&url).await.unwrap();
    granted(&store, &claim("quick", TTL)).await;
    let _disk = SlowDisk::of_log(cluster.pid(0), STALL).unwrap();
    granted(&store, &claim("slow", TTL)).await;
}

/// Renewals give up like this when their lease ends.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn callers_that_give_up_share_one_login() {
    let (cluster, url) = with_logins(SLOW_HASH);
    let store = open(&url).await.unwrap();
    cluster.kill(0);
    cluster.launch(0);
    let impatiently = async || tokio::time::timeout(Duration::from_millis(100), store.inspect(None)).await;
    eventually(SOON * 6, "an answer", async || matches!(impatiently().await, Ok(Ok(_)))).await;
}

fn with_logins(settings: &[&str]) -> (EtcdCluster, String) {
    let cluster = EtcdCluster::start_with(1, settings);
    enable_logins(&cluster, "readwrite");
    let url = format!("etcd://app:pass@{}", cluster.address(0));
    (cluster, url)
}

async fn stalling<T>(cluster: &EtcdCluster, work: impl Future<Output = T>) -> T {
    cluster.pause(0);
    let resume = async {
        sleep(&BootClock, STALL).await;
        cluster.resume(0);
    };
    tokio::join!(work, resume).0
}
