//! TLS with a private CA and a client certificate, both made by `openssl`.

use fencepost_core::error::{Applied, ErrorKind};
use fencepost_servers::{Certificates, EtcdCluster};

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs openssl, etcd"]
async fn tls_with_a_private_ca_and_a_client_certificate() {
    let files = Certificates::make(&["DNS:locks.example"], "client");
    let at = |file: &str| files.at(file);
    let cluster = EtcdCluster::start_with(
        1,
        &[
            "--cert-file",
            &at("server.pem"),
            "--key-file",
            &at("server.key"),
            "--trusted-ca-file",
            &at("ca.pem"),
            "--client-cert-auth",
        ],
    );
    let url = cluster.url();
    let full = format!("{url}?ca={}&cert={}&key={}", at("ca.pem"), at("client.pem"), at("client.key"));
    let a = open(&full).await.unwrap();
    let b = open(&format!("{full}&server_name=locks.example")).await.unwrap();
    let mine = take(&a, "x", TTL).await;
    let turn = queue(&b, &claim("x", TTL)).await;
    _ = release(&a, &mine).await;
    within(SOON, "the turn", turn).await.unwrap().unwrap();

    files.openssl("x509 -req -in client.csr -CA ca.pem -CAkey ca.key -out version-1.pem");
    take(&open(&full.replace("client.pem", "version-1.pem")).await.unwrap(), "y", TTL).await;

    let limit = Duration::from_secs(12);
    let unknown_ca = format!("{url}?cert={}&key={}", at("client.pem"), at("client.key"));
    let no_certificate = format!("{url}?ca={}", at("ca.pem"));
    let other_name = format!("{full}&server_name=other.example");
    for (wrong, helps) in [(unknown_ca, "`ca`"), (other_name, "`subjectAltName`")] {
        let error = within(limit, "the refusal", open(&wrong)).await.unwrap_err();
        assert_eq!((error.kind(), error.applied()), (ErrorKind::Misconfigured, Applied::No), "{wrong}: {error}");
        assert!(error.advice().is_some_and(|advice| advice.contains(helps)), "{error}");
    }
    // In TLS 1.3 the server refuses after the handshake, and its reason may or may not arrive.
    let error = within(limit, "the refusal", open(&no_certificate)).await.unwrap_err();
    assert!(error.advice().is_some_and(|advice| advice.contains("`cert` and `key`")), "{error}");
    let missing = open(&format!("{url}?ca=/nowhere")).await.unwrap_err();
    assert_eq!(missing.kind(), ErrorKind::InvalidInput);
    // A server with a self-signed certificate.
    let own = EtcdCluster::start_with(1, &["--cert-file", &at("ca.pem"), "--key-file", &at("ca.key")]);
    let error =
        within(limit, "the refusal", open(&format!("{}?ca={}", own.url(), at("client.pem")))).await.unwrap_err();
    assert!(error.advice().is_some_and(|advice| advice.contains("CA:FALSE")), "{error}");
    open(&format!("{}?ca={}", own.url(), at("ca.pem"))).await.expect("a pinned certificate");
    // A plain connection to the port of TLS, and the other way round.
    let plain = within(limit, "the refusal", open(&format!("etcd://{}", cluster.address(0)))).await.unwrap_err();
    assert!(matches!(plain.kind(), ErrorKind::Unavailable | ErrorKind::Misconfigured), "{plain}");
    let other = EtcdCluster::start(1);
    let crossed = format!("etcds://{}?ca={}", other.address(0), at("ca.pem"));
    let crossed = within(limit, "the refusal", open(&crossed)).await.unwrap_err();
    assert!(crossed.advice().is_some_and(|advice| advice.contains("without TLS write `etcd:`")), "{crossed}");

    // A new connection has the new certificates.
    cluster.kill(0);
    files.replace_by(&Certificates::make(&[], "client"));
    cluster.launch(0);
    answers_again(&a).await;
}
