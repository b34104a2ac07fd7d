//! TLS with a private CA and a client certificate, both made by `openssl`.

use std::net::TcpStream;

use fencepost_core::error::ErrorKind;
use fencepost_servers::{Certificates, free_address};

use super::*;

/// A server with a port for TLS beside the plain one.
async fn server_with_tls(files: &Certificates) -> (ZooKeeperServer, u16) {
    let port = free_address().port();
    let at = |file: &str| files.at(file);
    put_into_one_file(files);
    let lines = [
        "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory".to_owned(),
        format!("secureClientPortAddress=127.0.0.1\nsecureClientPort={port}"),
        format!("ssl.keyStore.location={}\nssl.trustStore.location={}", at("both.pem"), at("ca.pem")),
    ];
    let server = ZooKeeperServer::start_with(&lines);
    // The plain port answers first.
    eventually(SOON * 4, "it listens", async || TcpStream::connect(("127.0.0.1", port)).is_ok()).await;
    (server, port)
}

/// The server needs its key and its certificate in one file.
fn put_into_one_file(files: &Certificates) {
    let read = |file| std::fs::read(files.path(file)).unwrap();
    std::fs::write(files.path("both.pem"), [read("server.key"), read("server.pem")].concat()).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs openssl, ZooKeeper"]
async fn tls_with_a_private_ca_and_a_client_certificate() {
    let files = Certificates::make(&[], "client");
    let at = |file: &str| files.at(file);
    let (server, port) = server_with_tls(&files).await;
    let certificate = format!("cert={}&key={}", at("client.pem"), at("client.key"));
    // The server loads its TLS classes at the first connection, which takes seconds on a busy machine.
    let full =
        format!("zookeepers://127.0.0.1:{port}?connect_timeout=30s&timeout=30s&ca={}&{certificate}", at("ca.pem"));
    let a = open(&full).await.unwrap();
    let b = open(&full).await.unwrap();
    let holder = claim("x", LONG);
    let waiter = claim("x", LONG);
    granted(&a, &holder).await;
    queued(&b, &waiter).await;
    _ = a.release(&holder.holding).await.unwrap();
    within(SOON, "the turn", b.turn(&waiter)).await.unwrap();

    open(&full.replace("ca.pem", "server.pem")).await.expect("a pinned certificate");

    // Nodes made with `acl=creator` are open to each client with the certificate.
    let creator = open(&format!("{full}&acl=creator")).await.unwrap();
    granted(&creator, &claim("private", LONG)).await;
    let admin = server.admin();
    let container = "/tests/private";
    assert!(admin.read(container).is_err() && admin.children(container).is_empty(), "without one it is closed");
    assert_eq!(a.inspect(Some(&name("private"))).await.unwrap().len(), 1, "with one it is open");

    let refused = async |url: String| within(SOON * 2, "the refusal", open(&url)).await.expect_err("it must not open");
    let unknown_ca = refused(format!("zookeepers://127.0.0.1:{port}?{certificate}")).await;
    assert_eq!(unknown_ca.kind(), ErrorKind::Misconfigured, "{unknown_ca}");
    assert!(unknown_ca.advice().is_some_and(|advice| advice.contains("`ca`")), "{unknown_ca}");
    // In TLS 1.3 the server refuses after the handshake, and its reason may or may not arrive.
    let no_certificate = refused(format!("zookeepers://127.0.0.1:{port}?ca={}", at("ca.pem"))).await;
    assert!(
        matches!(no_certificate.kind(), ErrorKind::Misconfigured | ErrorKind::Unavailable),
        "the server asks for one: {no_certificate}"
    );
    let missing = refused(format!("zookeepers://127.0.0.1:{port}?ca=/nowhere")).await;
    assert_eq!(missing.kind(), ErrorKind::InvalidInput, "{missing}");
    // A plain connection to the port of TLS, and the other way round.
    let plain = refused(format!("zookeeper://127.0.0.1:{port}")).await;
    assert!(matches!(plain.kind(), ErrorKind::Unavailable | ErrorKind::Misconfigured), "{plain}");
    let crossed = refused(format!("zookeepers://{}?ca={}", server.address(), at("ca.pem"))).await;
    assert!(matches!(crossed.kind(), ErrorKind::Unavailable | ErrorKind::Misconfigured), "{crossed}");
    assert!(crossed.to_string().contains("TLS"), "{crossed}");

    // A new connection has the new certificates.
    server.kill();
    files.replace_by(&Certificates::make(&[], "client"));
    put_into_one_file(&files);
    server.launch();
    answers_again(&a).await;
}
