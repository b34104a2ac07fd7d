//! What stands between a client and the server.

use std::{io, net::SocketAddr, pin::pin, sync::Arc};

use fencepost_core::{error::ErrorKind, url::StoreUrl};
use fencepost_servers::{Certificates, DenoKvServer};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, split},
    net::{TcpListener, TcpStream},
    sync::Notify,
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    },
};

use super::{
    TTL, claim, granted, open,
    steps::{answers_again, ms, queue, release, within},
};

/// A proxy without TLS, or with it, that passes on what the server says after `edit`.
async fn proxy(server: SocketAddr, tls: Option<Arc<Certificates>>, edit: fn(&mut [u8])) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let tls = tls.as_deref().map(acceptor);
            tokio::spawn(async move {
                match tls {
                    Some(tls) => pass_on(tls.accept(client).await?, server, edit).await,
                    None => pass_on(client, server, edit).await,
                }
            });
        }
    });
    address
}

fn acceptor(files: &Certificates) -> TlsAcceptor {
    let chain = CertificateDer::pem_file_iter(files.path("server.pem")).unwrap().map(Result::unwrap).collect();
    let key = PrivateKeyDer::from_pem_file(files.path("server.key")).unwrap();
    #[allow(deprecated)] // since rustls 0.23.48, because `ring` has no post-quantum algorithms
    let provider = tokio_rustls::rustls::crypto::ring::default_provider().into();
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let mut config = config.with_no_client_auth().with_single_cert(chain, key).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Arc::new(config).into()
}

async fn pass_on(client: impl AsyncRead + AsyncWrite, server: SocketAddr, edit: fn(&mut [u8])) -> io::Result<()> {
    let ((mut from, mut to), (mut answers, mut requests)) =
        (split(client), TcpStream::connect(server).await?.into_split());
    let back = async {
        let mut buffer = vec![0; 64 * 1024];
        loop {
            let length = answers.read(&mut buffer).await?;
            if length == 0 {
                return to.shutdown().await;
            }
            edit(&mut buffer[..length]);
            to.write_all(&buffer[..length]).await?;
        }
    };
    tokio::select! {
        ended = copy(&mut from, &mut requests) => ended.map(drop),
        ended = back => ended,
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn tls_checks_the_server() {
    let server = DenoKvServer::start();
    let files = Arc::new(Certificates::make(&[], "client"));
    let other = Certificates::make(&[], "client");
    let address = proxy(server.address(), Some(files.clone()), |_| {}).await;
    let url = |ca: &str| format!("denokvs://{address}?token={}&ca={ca}", server.token());
    let store = open(&url(&files.at("ca.pem"))).await.unwrap();
    let holder = claim("x", TTL);
    granted(&store, &holder).await;
    _ = release(&store, &holder).await;
    open(&url(&files.at("server.pem"))).await.expect("a pinned certificate");
    let error = open(&url(&other.at("ca.pem"))).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Misconfigured, "{error}");
    let unchecked = StoreUrl::parse(&url("system&tls_verify=none")).unwrap();
    fencepost_denokv::internal::Database::open_url(unchecked)
        .await
        .expect("the baseline of benchmarks follows the URL");
    let plain = open(&format!("denokv://{address}?token={}", server.token())).await.unwrap_err();
    assert!(!plain.to_string().contains(server.token()), "{plain}");

    // A new connection trusts the new CA.
    server.kill();
    files.replace_by(&other);
    server.launch();
    answers_again(&store).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn l2_a_connection_that_falls_silent_is_replaced() {
    let server = DenoKvServer::start();
    let files = Certificates::make(&[], "client");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url =
        format!("denokvs://{}?token={}&ca={}", listener.local_addr().unwrap(), server.token(), files.at("ca.pem"));
    let tls = acceptor(&files);
    let address = server.address();
    let silence = Arc::new(Notify::new());
    let silenced = silence.clone();

    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let accepted = tls.accept(client);
            let silenced = silenced.clone();
            tokio::spawn(async move {
                let mut passing = pin!(pass_on(accepted.await?, address, |_| {}));
                tokio::select! {
                    ended = &mut passing => ended,
                    () = silenced.notified() => std::future::pending().await,
                }
            });
        }
    });

    let store = open(&url).await.unwrap();
    granted(&store, &claim("x", TTL)).await;
    silence.notify_waiters();
    answers_again(&store).await;
}

/// Without the time of the server, no lease could end.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn t2_answers_without_a_date_are_refused() {
    let server = DenoKvServer::start();
    let address = proxy(server.address(), None, |answer| {
        while let Some(at) = answer.windows(7).position(|part| part == b"\r\ndate:") {
            answer[at + 2] = b'x';
        }
    });
    let error = open(&format!("denokv://{}?token={}", address.await, server.token())).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Misconfigured, "{error}");
    assert!(error.to_string().contains("`Date`"), "{error}");
}

/// The waiter extends its place every ten seconds, which must not begin the time limit of the watch anew.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn w1_a_watch_that_falls_silent_is_made_again() {
    let server = DenoKvServer::start();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("denokv://{}?token={}", listener.local_addr().unwrap(), server.token());
    let (address, (watched, mut watches)) = (server.address(), tokio::sync::mpsc::unbounded_channel());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let watched = watched.clone();
            tokio::spawn(silence_watch(client, address, move || watched.send(()).unwrap_or_default()));
        }
    });
    let store = open(&url).await.unwrap();
    granted(&store, &claim("x", TTL)).await;
    let _turn = queue(&store, &claim("x", TTL)).await;
    watches.recv().await.unwrap();
    within(TTL / 2, "a second watch", watches.recv()).await.unwrap();
}

/// Passes everything on until a second after a request for a watch. Then it keeps the connection open, and passes on
/// nothing.
async fn silence_watch(mut client: TcpStream, server: SocketAddr, watched: impl Fn()) -> io::Result<()> {
    let ((mut from, mut to), (mut answers, mut requests)) =
        (client.split(), TcpStream::connect(server).await?.into_split());
    let until_watch = async {
        let mut buffer = vec![0; 64 * 1024];
        let mut length = 0;
        while !buffer[..length].windows(6).any(|word| word == b"/watch") {
            length = from.read(&mut buffer).await?;
            if length == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            requests.write_all(&buffer[..length]).await?;
        }

        watched();
        let _ = tokio::time::timeout(ms(1_000), copy(&mut from, &mut requests)).await;
        io::Result::Ok(())
    };

    tokio::select! {
        ended = until_watch => ended?,
        ended = copy(&mut answers, &mut to) => return ended.map(drop),
    }
    std::future::pending().await
}
