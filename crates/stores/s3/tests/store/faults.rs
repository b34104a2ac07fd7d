//! Replies that have misled other locks on object storage.

use std::time::Duration;

use axum::response::Response;
use fencepost_core::{
    claim::{Claim, Claimed, Patience, Release},
    error::{Applied, ErrorKind},
};
use fencepost_servers::{ObjectServer, StoreServer};
use http::{StatusCode, header};

use crate::{
    TTL, assert_fails, minio, open,
    proxy::{Fault, Proxy},
    steps::*,
};

#[tokio::test]
#[ignore = "needs old MinIO"]
async fn the_minio_that_ignores_conditions_is_refused_each_time() {
    let server = ObjectServer::old_minio();
    for _ in 0..2 {
        assert_fails(open(&server.url(), "old").await, ErrorKind::Misconfigured, "ignores `If-None-Match`");
    }
    assert_fails(fencepost_s3::Bucket::open(&server.url()).await, ErrorKind::Misconfigured, "ignores");
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn a_server_that_refuses_or_accepts_every_replace_is_refused() {
    let (proxy, url) = Proxy::before(&minio()).await;
    proxy.plan(|request| request.headers.get(header::IF_MATCH).map(|_| Fault::Refuse(412, "PreconditionFailed")));
    assert_fails(open(&url, "replace").await, ErrorKind::Misconfigured, "refuses conditional writes");
    fn accept(reply: &mut Response) {
        *reply = Response::builder().header(header::ETAG, "\"1\"").body(().into()).unwrap();
    }
    proxy.plan(|request| request.headers.get(header::IF_MATCH).map(|_| Fault::Rewrite(accept)));
    assert_fails(open(&url, "replace").await, ErrorKind::Misconfigured, "ignores `If-Match`");
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn a_412_for_the_clients_own_write_is_a_success() {
    let (proxy, url) = Proxy::before(&minio()).await;
    let store = open(&url, "own").await.unwrap();
    proxy.on_next_write(Fault::Repeat);
    let holder = take(&store, "x", TTL).await;
    proxy.on_next_write(Fault::Repeat);
    assert_eq!(release(&store, &holder).await, Release::Released);
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn a_500_after_the_write_is_an_unknown_outcome_and_leaves_no_lock() {
    let (proxy, url) = Proxy::before(&minio()).await;
    let store = open(&url, "unknown").await.unwrap();
    let holder = claim("x", TTL);
    proxy.take_methods();
    proxy.on_next_write(Fault::Rewrite(|reply| *reply.status_mut() = StatusCode::INTERNAL_SERVER_ERROR));
    match store.claim(&holder, Patience::Once).await {
        Ok(claimed) => assert!(matches!(claimed, Claimed::Granted(_)), "{claimed:?}"),
        Err(error) => assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::Unknown)),
    }
    assert!(!proxy.take_methods().contains("PUT PUT"), "the write was repeated blindly");
    passed(&store, &holder).await;
    take(&store, "x", TTL).await;
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn a_409_is_neither_an_error_nor_a_held_lock() {
    let (proxy, url) = Proxy::before(&minio()).await;
    let store = open(&url, "overlap").await.unwrap();
    for (status, code) in [(409, "ConditionalRequestConflict"), (409, "OperationAborted"), (404, "NoSuchKey")] {
        proxy.on_next_write(Fault::Refuse(status, code));
        passed(&store, &claim("x", TTL)).await;
    }
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn each_refusal_is_explained_and_the_release_can_be_repeated() {
    let (proxy, url) = Proxy::before(&minio()).await;
    let store = open(&url, "refusals").await.unwrap();
    let holder = take(&store, "x", TTL).await;
    for (status, code, kind, words) in [
        (429, "", ErrorKind::Unavailable, "rate"),
        (503, "SlowDown", ErrorKind::Unavailable, "SlowDown"),
        (301, "PermanentRedirect", ErrorKind::Misconfigured, "region=eu-west-1"),
        (403, "RequestTimeTooSkewed", ErrorKind::Misconfigured, "clock"),
        (404, "", ErrorKind::Misconfigured, "HTTP 404"),
    ] {
        proxy.plan(move |_| Some(Fault::Refuse(status, code)));
        let released = store.release(&holder.holding).await;
        assert!(!format!("{released:?}").contains("Signature="), "the error quotes the request");
        assert_fails(released, kind, words);
    }
    proxy.plan(|_| None);
    assert_eq!(release(&store, &holder).await, Release::Released);
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn t2_a_front_end_that_is_ahead_within_the_skew_ends_no_lease() {
    fn ahead(reply: &mut Response) {
        let date = httpdate::parse_http_date(reply.headers()[header::DATE].to_str().unwrap()).unwrap();
        reply.headers_mut().insert(header::DATE, httpdate::fmt_http_date(date + 2 * TTL).parse().unwrap());
    }
    let server = minio();
    let (proxy, url) = Proxy::before(&server).await;
    proxy.plan(|_| Some(Fault::Rewrite(ahead)));
    let skewed = async |url: &str| open(&url.replace("clock_skew=1ms", "clock_skew=4m"), "skew").await.unwrap();
    take(&skewed(&server.url()).await, "x", TTL).await;
    let claimed = skewed(&url).await.claim(&claim("x", TTL), Patience::Once).await.unwrap();
    assert!(matches!(claimed, Claimed::Busy(_)), "{claimed:?}");
}

#[tokio::test]
#[ignore = "needs MinIO, Azurite"]
async fn t2_a_new_client_gets_a_dead_holders_lock_at_its_first_try() {
    for server in [minio(), crate::azurite()] {
        let url = server.url().replace("&clock_skew=1ms", "");
        let began = now();
        take(&open(&url, "dead").await.unwrap(), "x", Duration::from_secs(1)).await;
        // The TTL, what the page states, and the time that the holder's requests took.
        tokio::time::sleep(Duration::from_secs(1 + 4) + now().since(began)).await;
        take(&open(&url, "dead").await.unwrap(), "x", TTL).await;
    }
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn the_requests_are_those_that_the_page_counts() {
    let (proxy, url) = Proxy::before(&minio()).await;
    let other = open(&url.replace("&poll_interval=100ms", ""), "costs").await.unwrap();
    proxy.take_methods();
    let store = open(&url, "costs").await.unwrap();
    assert_eq!(proxy.take_methods(), "GET PUT PUT");
    let holder = take(&store, "x", TTL).await;
    // So soon after the grant, a renewal with the same TTL may have nothing to write.
    let longer = Claim { ttl: claim("x", TTL * 2).ttl, ..Claim::clone(&holder) }.into();
    assert!(is_renewed(&renewed(&store, &longer).await));
    _ = release(&store, &holder).await;
    assert_eq!(proxy.take_methods(), "GET PUT GET PUT GET PUT");

    take(&store, "x", TTL).await;
    let _turn = queue(&other, &claim("x", TTL)).await;
    let began = now();
    proxy.take_methods();
    tokio::time::sleep(Duration::from_secs(4)).await;
    let methods = proxy.take_methods();
    // At first, a waiter also reads about once a second to learn the server's time.
    assert!(methods.split(' ').count() as u64 <= 2 * now().since(began).as_secs() + 5, "{methods}");
}
