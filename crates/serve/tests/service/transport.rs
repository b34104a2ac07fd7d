//! Unix sockets, TLS, restarts, and clients that are gone.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    os::unix::net::UnixStream,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use fencepost::Locks;
use fencepost_serve::{Config, Listen, Service, Tls};
use fencepost_servers::{Lan, Namespaces};
use serde_json::json;

use crate::world::{LONG, World, eventually};

/// Also where a service that was killed has left its socket.
#[test]
fn a_unix_socket_serves_those_who_may_open_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("socket");
    drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let mut config = Config::default();
    config.listen = Listen::Unix(path.clone());
    let service = runtime.block_on(async {
        let locks = Locks::open("memory:unix").await.unwrap();
        Service::bind(locks, config).await.unwrap()
    });

    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let service = runtime.spawn(service.run(async { drop(stopped.await) }));
    let mut connection = UnixStream::connect(&path).unwrap();
    connection.write_all(b"POST /v1/locks/a/take HTTP/1.0\r\nHost: any\r\nVia: 1.1 proxy\r\n\r\n").unwrap();
    let mut answer = String::new();
    connection.read_to_string(&mut answer).unwrap();
    assert!(answer.contains(" 201 "), "{answer}");
    drop(stop);
    runtime.block_on(service).unwrap();
    assert!(!path.exists());
}

#[test]
fn a_file_that_is_no_socket_stays() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut config = Config::default();
    config.listen = Listen::Unix(file.path().to_owned());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let refused = runtime.block_on(async {
        let locks = Locks::open("memory:file").await.unwrap();
        Service::bind(locks, config).await.unwrap_err()
    });
    assert_eq!(refused.kind(), std::io::ErrorKind::AddrInUse, "{refused}");
    assert!(file.path().exists());
}

#[test]
#[ignore = "needs curl, openssl"]
fn tls_needs_a_certificate_that_clients_trust() {
    let directory = tempfile::tempdir().unwrap();
    let certificate = directory.path().join("cert.pem");
    let key = directory.path().join("key.pem");

    let made = Command::new("openssl")
        .args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "2"])
        .args(["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost"])
        .arg("-keyout")
        .arg(&key)
        .arg("-out")
        .arg(&certificate)
        .output()
        .unwrap();
    assert!(made.status.success(), "{made:?}");

    let world = World::set_up(None, |config| config.tls = Some(Tls { certificate: certificate.clone(), key }));
    let url = format!("https://localhost:{}/v1/locks/a/take", world.address.port());
    let curl = |trusted: &[&str]| {
        let mut command = Command::new("curl");
        command.args(["-sS", "-X", "POST", "--max-time", "10", "--noproxy", "*"]).args(trusted).arg(&url);
        command.output().unwrap()
    };
    let taken = curl(&["--cacert", certificate.to_str().unwrap()]);
    assert!(String::from_utf8_lossy(&taken.stdout).contains("owner"), "{taken:?}");
    assert!(!curl(&[]).status.success());
}

/// Where a lock ends with its process, the service waits for its clients instead.
#[test]
#[ignore = "timed"]
fn a_service_that_stops_waits_for_detached_leases_that_would_end_with_it() {
    waits_for_detached_leases(None);
}

#[test]
#[ignore = "timed"]
fn it_waits_for_them_too_while_it_moves_to_a_store_with_ttls() {
    let old = tempfile::tempdir().unwrap();
    waits_for_detached_leases(Some(&format!("file:{}?moving_to=memory:stopping", old.path().display())));
}

#[test]
#[ignore = "timed"]
fn in_a_hurry_it_leaves_a_detached_lease_to_the_ttl_of_the_new_store() {
    let old = tempfile::tempdir().unwrap();
    let store = format!("file:{}?moving_to=memory:left", old.path().display());
    let mut world = World::set_up(Some(&store), |config| config.grace = Duration::from_millis(100));
    assert_eq!(world.post("/v1/locks/a/take", r#"{"ttl": "1m"}"#).status, 201);
    let stopped = world.stop();
    world.hurry();
    let held = world.runtime.block_on(async {
        stopped.await.unwrap();
        fencepost::Locks::open("memory:left").await.unwrap().store().inspect(None).await.unwrap()
    });
    assert_eq!(held.len(), 1);
}

#[test]
#[ignore = "timed"]
fn a_stop_frees_no_lease_before_its_promised_end_and_extends_none_beyond_the_grace() {
    let mut world = World::set_up(None, |config| config.grace = Duration::from_millis(100));
    let asked = Instant::now();
    let lease = world.post("/v1/locks/a/take", r#"{"ttl": "4s"}"#).json();
    let promised = Duration::from_millis(lease["remaining_ms"].as_u64().unwrap());
    let stopped = world.stop();
    eventually(|| world.get("/readyz").status == 503);
    thread::sleep(Duration::from_secs(2));
    let renewed = world.post("/v1/locks/a/renew", &json!({ "owner": lease["owner"] }).to_string()).json();
    assert!(renewed["remaining_ms"].as_u64().unwrap() <= 2000, "{renewed}");

    assert!(world.runtime.block_on(world.locks.lock("a").wait(LONG).attempt()).unwrap().acquired().is_some());
    assert!(asked.elapsed() >= promised, "{:?}", asked.elapsed());
    world.runtime.block_on(stopped).unwrap();
}

fn waits_for_detached_leases(store: Option<&str>) {
    let mut world = World::set_up(store, |config| config.grace = Duration::from_secs(10));
    let lease = world.post("/v1/locks/a/take", r#"{"ttl": "1m"}"#).json();
    let began = Instant::now();
    let stopped = world.stop();
    eventually(|| world.get("/readyz").status == 503);
    assert_eq!(world.post("/v1/locks/b/take", "").problem()["type"], "/problems/stopping");
    assert!(world.runtime.block_on(world.locks.lock("a").wait(Duration::ZERO).attempt()).unwrap().acquired().is_none());
    let mine = json!({ "owner": lease["owner"] }).to_string();
    for operation in ["renew", "check"] {
        let answer = world.post(&format!("/v1/locks/a/{operation}"), &mine).json();
        let remaining = answer["remaining_ms"].as_u64().unwrap();
        assert!((40_000..60_000).contains(&remaining), "it is neither shortened nor extended: {answer}");
    }
    assert_eq!(world.post("/v1/locks/a/release", &mine).status, 204);
    world.runtime.block_on(stopped).unwrap();
    assert!(began.elapsed() < Duration::from_secs(8), "it ended as soon as nobody held a lock");
}

/// The client's host loses its cable: no packet says that the connection is over.
#[test]
#[ignore = "needs root, ip"]
fn a_client_that_vanishes_silently_loses_its_lock_within_the_ttl() {
    thread::scope(|scope| {
        let apart = scope.spawn(|| vanish(&Lan::new(Namespaces::enter().unwrap()).unwrap()));
        apart.join().unwrap();
    });
}

fn vanish(lan: &Lan) {
    let server = lan.host().unwrap();
    let client = lan.host().unwrap();
    let tokens = tempfile::NamedTempFile::new().unwrap();
    fs::write(tokens.path(), "ci 0123456789abcdef write\n").unwrap();
    let mut config = Config::default();
    (config.tokens, config.plaintext) = (Some(tokens.path().to_owned()), true);
    config.listen = Listen::Tcp((server.address(), 0).into());
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let open = || Locks::open("memory:vanish");
    let service =
        server.inside(|| runtime.block_on(async { Service::bind(open().await.unwrap(), config).await.unwrap() }));
    let service = service.unwrap();
    let Listen::Tcp(address) = *service.address() else { panic!("it listens elsewhere") };
    runtime.spawn(service.run(std::future::pending()));

    let mut connection = client.inside(|| TcpStream::connect(address)).unwrap().unwrap();
    let request =
        "POST /v1/locks/a/hold?ttl=2s HTTP/1.0\r\nHost: 10.0.0.5\r\nAuthorization: Bearer 0123456789abcdef\r\n\r\n";
    connection.write_all(request.as_bytes()).unwrap();
    let mut answer = [0; 1000];
    let mut length = 0;
    let held = "event: held";
    while !String::from_utf8_lossy(&answer[..length]).contains(held) {
        length += connection.read(&mut answer[length..]).unwrap();
    }
    client.unplug().unwrap();
    let began = Instant::now();
    let attempt =
        runtime.block_on(async { open().await.unwrap().for_efficiency().lock("a").wait(LONG).attempt().await });
    assert!(attempt.unwrap().acquired().is_some());
    assert!(began.elapsed() < Duration::from_secs(4), "{:?}", began.elapsed());
}
