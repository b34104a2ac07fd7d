//! TLS with a CA of our own and a client certificate, both made by `openssl`.

use fencepost_core::error::{Applied, ErrorKind};
use fencepost_servers::{Certificates, PostgresServer};

use super::{SOON, TTL, answers_again, claim, granted, open, queued, within};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs openssl, PostgreSQL"]
async fn tls_with_a_ca_of_our_own_and_a_client_certificate() {
    let files = Certificates::make(&[], "postgres");
    let at = |file: &str| files.at(file);
    let server = PostgresServer::start();
    server.encrypt(&files.path("server.pem"), &files.path("server.key"), &files.path("ca.pem"));
    crate::migrate(&server.url("postgres")).await.unwrap();
    server.demand("hostssl all all 127.0.0.1/32 cert\nhostnossl all all 127.0.0.1/32 reject");

    let url = server.url("postgres");
    let full = format!("{url}?ca={}&cert={}&key={}", at("ca.pem"), at("client.pem"), at("client.key"));
    let a = open(&full).await.unwrap();
    let b = open(&full).await.unwrap();
    granted(&a, &claim("x", TTL)).await;
    queued(&b, &claim("x", TTL)).await;

    let plain = within(SOON, "the refusal", open(&url)).await.unwrap_err();
    assert_eq!((plain.kind(), plain.applied()), (ErrorKind::PermissionDenied, Applied::No), "{plain}");
    let no_certificate = format!("{url}?ca={}", at("ca.pem"));
    let error = within(SOON, "the refusal", open(&no_certificate)).await.unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::Misconfigured), "{error}");
    let unknown_ca = format!("{url}?sslmode=verify-full&cert={}&key={}", at("client.pem"), at("client.key"));
    let error = within(SOON, "the refusal", open(&unknown_ca)).await.unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::Misconfigured | ErrorKind::InvalidInput), "{error}");
    let other_name = full.replace("127.0.0.1", "localhost");
    assert_eq!(within(SOON, "the refusal", open(&other_name)).await.unwrap_err().kind(), ErrorKind::Misconfigured);
    for option in ["ca", "cert", "key"] {
        let missing = full.replace(&format!("{option}={}", at("")), &format!("{option}=/nowhere/"));
        assert_eq!(open(&missing).await.unwrap_err().kind(), ErrorKind::InvalidInput, "{option}");
    }

    // A new connection has the new certificates. The administrator comes without TLS.
    server.demand("hostnossl all all 127.0.0.1/32 trust");
    server.wait_for("SELECT true");
    files.replace_by(&Certificates::make(&[], "postgres"));
    server.encrypt(&files.path("server.pem"), &files.path("server.key"), &files.path("ca.pem"));
    server.kill();
    server.launch();
    answers_again(&a).await;
}

/// The certificate is made as in <https://www.postgresql.org/docs/current/ssl-tcp.html#SSL-CERTIFICATE-CREATION>. It is
/// self-signed, is marked as a CA, and has its name only in the subject.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs openssl, PostgreSQL"]
async fn a_certificate_that_signed_itself_is_trusted_where_it_is_named() {
    let files = Certificates::make(&[], "postgres");
    let server = PostgresServer::start();
    server.encrypt(&files.path("ca.pem"), &files.path("ca.key"), &files.path("ca.pem"));
    crate::migrate(&server.url("postgres")).await.unwrap();
    let url = format!("{}?sslmode=verify-full&sslrootcert={}", server.url("postgres"), files.at("ca.pem"));
    granted(&open(&url).await.unwrap(), &claim("x", TTL)).await;
    let other = Certificates::make(&[], "postgres");
    let error = open(&url.replace(&files.at(""), &other.at(""))).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Misconfigured, "{error}");
}
