//! Failures when the store opens. Each ends in bounded time, with a clear message.

use std::{assert_matches, net::TcpListener};

use fencepost_core::{
    cells::{Change, Expected},
    error::{Applied, Error, ErrorKind},
};
use fencepost_servers::{EtcdCluster, RedisServer, free_address};

use super::*;

async fn refused(url: &str) -> Error {
    let outcome = within(Duration::from_secs(12), "an answer", open(url)).await;
    let error = outcome.expect_err(url);
    assert_eq!(error.applied(), Applied::No, "{error}");
    error
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_listens() {
    let port = free_address().port();
    let error = refused(&format!("etcd://127.0.0.1:{port}")).await;
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains(&format!("nothing listens at 127.0.0.1:{port}")), "{error}");
}

/// The server accepts connections and never answers.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_server_is_unavailable() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    for url in [format!("etcd://{address}"), format!("etcd://{address},{address}"), format!("etcd://u:p@{address}")] {
        let error = within(Duration::from_secs(12), "an answer", open(&url)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{url}: {error}");
        assert!(error.to_string().contains("did not answer in time"), "{error}");
    }
    let error = within(Duration::from_secs(12), "an answer", open(&format!("etcds://{address}"))).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn another_program_behind_the_url() {
    let redis = RedisServer::start();
    let error = refused(&format!("etcd://{}", redis.address())).await;
    // Redis closes the connection, and its error message may or may not arrive.
    let expected = match error.kind() {
        ErrorKind::Misconfigured => "is not etcd",
        _ => "closed the connection without an answer",
    };
    assert!(error.to_string().contains(expected), "{error}");
    assert!(error.advice().unwrap().contains("2379"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn no_majority() {
    let cluster = EtcdCluster::start(3);
    cluster.kill(1);
    cluster.kill(2);
    let url = cluster.url();
    eventually(SOON * 3, "the member knows", async || cluster.metric(0, "etcd_server_has_leader") == Some(0.0)).await;
    let error = within(Duration::from_secs(12), "an answer", open(&url)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(error.to_string().contains("no leader"), "{error}");
    assert!(error.advice().unwrap().contains("majority"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_login_that_is_missing_wrong_or_not_wanted() {
    let cluster = EtcdCluster::start(1);
    let at = cluster.address(0);
    let error = refused(&format!("etcd://app:pass@{at}")).await;
    assert_eq!(error.kind(), ErrorKind::Misconfigured, "{error}");
    for step in
        ["user add root:secret", "role add root", "user grant-role root root", "user add app:pass", "auth enable"]
    {
        cluster.etcdctl(&step.split(' ').collect::<Vec<_>>());
    }

    for (login, expected) in [
        ("", "requires a user and a password"),
        ("app:wrong@", "refused the user or the password"),
        ("app:pass@", "does not allow this user"),
    ] {
        let error = refused(&format!("etcd://{login}{at}")).await;
        assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
        assert!(error.to_string().contains(expected), "{error}");
        assert!(!error.to_string().contains("wrong"), "no secret in a message: {error}");
    }
    open(&format!("etcd://root:secret@{at}")).await.unwrap();
}

/// A user with permissions for one prefix can do everything, and the client logs in again if the server forgets its
/// login.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_user_with_permissions_to_the_namespace_can_do_everything() {
    let cluster = EtcdCluster::start(1);
    enable_logins(&cluster, "readwrite");
    let url = format!("etcd://app:pass@{}", cluster.address(0));
    let a = open(&url).await.unwrap();
    let b = open(&url).await.unwrap();
    let mine = take(&a, "x", TTL).await;
    let waiter = claim("x", TTL);
    let turn = queue(&b, &waiter).await;
    assert_matches!(renewed(&a, &mine).await.unwrap(), fencepost_core::claim::Renewal::Renewed { .. });
    assert_eq!(b.inspect(None).await.unwrap().len(), 1);

    _ = release(&a, &mine).await;
    within(SOON, "the turn", turn).await.unwrap().unwrap();
    b.force(&name("x"), None).await.unwrap();
    // A restart forgets every login.
    cluster.kill(0);
    cluster.launch(0);
    eventually(SOON * 2, "it answers again", async || a.inspect(None).await.is_ok()).await;
    take(&a, "x", TTL).await;
    a.close().await;
}

/// A user with read permission sees all locks and cells. The user's writes are refused, and not applied.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn reading_needs_no_write_permission_and_refused_writes_are_not_applied() {
    let cluster = EtcdCluster::start(1);
    enable_logins(&cluster, "read");
    let root = open(&format!("etcd://root:secret@{}", cluster.address(0))).await.unwrap();
    take(&root, "x", TTL).await;
    let turn = queue(&root, &claim("x", TTL)).await;
    let reader = open(&format!("etcd://app:pass@{}", cluster.address(0))).await.unwrap();
    let shown = reader.inspect(None).await.unwrap();
    assert_eq!((shown.len(), shown[0].holders.len(), shown[0].waiters.len()), (1, 1, 1));
    assert!(shown[0].holders[0].expires_in.is_some());

    let roots = root.cells().unwrap();
    let cells = reader.cells().unwrap();
    let kept = Change::write(name("kept"), Expected::Absent, *b"x").unwrap();
    let expires = Change::write(name("expires"), Expected::Absent, *b"x").unwrap().expiring(Ttl::new(TTL).unwrap());
    for change in [kept, expires] {
        let error = cells.change(&change).await.unwrap_err();
        assert_eq!((error.kind(), error.applied()), (ErrorKind::PermissionDenied, Applied::No), "{error}");
        roots.change(&change).await.unwrap();
        let cell = cells.read(&change.key).await.unwrap().expect("it is there");
        assert_eq!(cell.expires_in.is_some(), change.ttl.is_some());
        let changed = cells.changed(&change.key, Some(cell.version));
        let next = Change { expected: Expected::Version(cell.version), by: Owner::random().unwrap(), ..change.clone() };
        let (changed, _) = tokio::join!(within(SOON, "the change is seen", changed), roots.change(&next));
        changed.unwrap();
    }

    let error = reader.claim(&claim("y", TTL), Patience::Once).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::PermissionDenied, Applied::No), "{error}");
    granted(&root, &claim_as("pool", TTL, fencepost_core::claim::Mode::Permits { count: 1, of: 1 })).await;
    assert_eq!(reader.resize(&name("pool"), 9).await.unwrap_err().kind(), ErrorKind::PermissionDenied);
    turn.abort();
}
