//! Requests that are refused.

use std::{
    io::{Read, Write},
    net::TcpStream,
    time::{Duration, Instant},
};

use fencepost_serve::{Config, Listen, Service};

use crate::world::{World, eventually};

#[test]
fn bad_input_is_refused_with_the_fields_name() {
    let world = World::new();
    for (path, body, field) in [
        ("/v1/locks/a/take", r#"{"ttl": 5}"#, "ttl"),
        ("/v1/locks/a/take", r#"{"ttl": "5 parsecs"}"#, "ttl"),
        ("/v1/locks/a/take", r#"{"ttl": "1ms"}"#, "ttl"),
        ("/v1/locks/a/take", r#"{"permits": -1, "of": 4}"#, "permits"),
        ("/v1/locks/a/take", r#"{"permits": 1}"#, "of"),
        ("/v1/locks/a/take", r#"{"permits": 1, "of": 0}"#, "of"),
        ("/v1/locks/a/take", r#"{"permits": 0, "of": 4}"#, "permits"),
        ("/v1/locks/a/take", r#"{"permits": 5, "of": 4}"#, "permits"),
        ("/v1/locks/a/take", r#"{"permits": 1001, "of": 2000}"#, "permits"),
        ("/v1/locks/a/take", r#"{"shared": true, "permits": 1, "of": 4}"#, "shared"),
        ("/v1/locks/a/take", r#"{"max_hold": "0"}"#, "max_hold"),
        ("/v1/locks/a/take", r#"{"ttl": "1s", "ttl": "2s"}"#, "ttl"),
        ("/v1/locks/a/renew", r#"{"owner": "me"}"#, "owner"),
        ("/v1/locks/a/renew", "", "owner"),
        ("/v1/locks/a%0Ab/take", "", "name"),
        ("/v1/locks/%FF/take", "", "name"),
        ("/v1/locks/a/hold?wait=soon", "", "wait"),
        ("/v1/locks/a/hold?wait=0s&wait=1s", "", "wait"),
        ("/v1/locks/a/hold?shared=perhaps", "", "shared"),
        ("/v1/elections/a/lead?max_hold=1ms", "", "max_hold"),
        ("/v1/locks/a/take?ttl=5s", "", "ttl"),
        ("/v1/locks/a/break?if_fence=7", "", "if_fence"),
    ] {
        let refused = world.post(path, body);
        assert_eq!(refused.status, 400, "{path} {body}: {refused:?}");
        assert_eq!(refused.problem()["field"], field, "{path} {body}: {refused:?}");
    }

    for (path, body) in
        [("/v1/locks/a/take", r#"{"tll": "5s"}"#), ("/v1/locks/a/hold?tll=5s", ""), ("/v1/locks/a/take", "{")]
    {
        let refused = world.post(path, body);
        assert_eq!(refused.status, 400, "{path} {body}: {refused:?}");
        assert!(body == "{" || refused.problem()["detail"].as_str().unwrap().contains("tll"), "{refused:?}");
    }
    assert_eq!(world.post("/v1/locks/a/hold", r#"{"ttl": "5s"}"#).status, 400, "its parameters stand in the URL");
    assert_eq!(world.post("/v1/locks/a/take", r#"["5s", "0s", null, false, null, null, "me"]"#).status, 400);
    assert_eq!(world.post("/v1/locks/a/take", &" ".repeat(300_000)).status, 413);
    assert_eq!(world.ask("POST", "/v1/locks/a/take", &["Content-Type: text/plain"], "{}").status, 415);
    assert_eq!(world.get("/v1/lock").problem()["type"], "/problems/not-found");
    assert_eq!(world.get("/v1/locks/a/take").problem()["type"], "/problems/method");
    assert!(world.get("/v1/locks/a/take").problem()["detail"].to_string().contains("use POST"));
    assert!(world.post("/v1/locks/a/acquire", "").problem()["detail"].to_string().contains("hold, take"));
}

/// Otherwise a few clients could fill the service's memory.
#[test]
fn the_head_of_a_request_has_a_limit() {
    let world = World::new();
    let header = |bytes| format!("X-Long: {}", "a".repeat(bytes));
    assert_eq!(world.ask("GET", "/healthz", &[&header(60_000)], "").status, 200);
    let mut connection = TcpStream::connect(world.address).unwrap();
    let mut answer = String::new();
    // The service closes the connection, and the client may hear of that before it has sent all or read the answer.
    let _ = write!(connection, "GET /healthz HTTP/1.0\r\n{}\r\n\r\n", header(200_000));
    let _ = connection.read_to_string(&mut answer);
    assert!(answer.is_empty() || answer.contains(" 431 "), "{answer}");
}

#[test]
fn web_pages_of_other_sites_are_refused() {
    let world = World::new();
    let status = |headers: &[&str]| world.ask("GET", "/v1/locks", headers, "").status;
    assert_eq!(status(&["Host: rebound.example"]), 403);
    assert_eq!(status(&["Host: localhost:80"]), 200);
    assert_eq!(status(&["Host:"]), 200, "as probes of load balancers have it");
    assert_eq!(status(&["Origin: http://evil.example"]), 403);
    assert_eq!(status(&["Origin: null"]), 403);
    assert_eq!(status(&[&format!("Origin: http://{}", world.address)]), 200);
    assert_eq!(status(&["Sec-Fetch-Site: cross-site"]), 403);
    assert_eq!(status(&["Sec-Fetch-Site: same-origin"]), 200);
}

#[test]
fn a_token_allows_what_its_line_says() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let line = |name: &str, digit: &str, rest: &str| format!("{name} {} {rest}\n", digit.repeat(40));
    let text =
        format!("# who\n{}{}{}", line("ops", "a", "write"), line("ci", "b", "write jobs/"), line("wall", "c", "read"));
    std::fs::write(file.path(), text).unwrap();
    let world = World::set_up(None, |config| config.tokens = Some(file.path().to_owned()));
    let ask = |method: &str, path: &str, digit: &str| {
        world.ask(method, path, &[&format!("Authorization: Bearer {}", digit.repeat(40))], "")
    };
    assert_eq!(world.get("/readyz").status, 200);
    let refused = world.get("/v1/locks");
    assert_eq!(refused.problem()["type"], "/problems/unauthorized");
    assert!(refused.head.contains("www-authenticate: bearer"), "{refused:?}");
    assert_eq!(ask("GET", "/v1/locks", "d").status, 401);

    assert_eq!(ask("POST", "/v1/locks/stock/take", "a").status, 201);
    assert_eq!(ask("POST", "/v1/locks/jobs/1/take", "b").status, 201);
    assert_eq!(ask("POST", "/v1/locks/stock/take", "b").status, 403);
    assert_eq!(ask("POST", "/v1/locks/other/take", "c").status, 403);
    assert_eq!(ask("GET", "/v1/locks/stock", "b").status, 403);
    let listed = |digit| ask("GET", "/v1/locks", digit).json().as_array().unwrap().len();
    assert_eq!([listed("a"), listed("b"), listed("c")], [2, 1, 2]);
    assert_eq!(ask("GET", "/v1/locks/jobs/1", "c").json()["holders"][0]["labels"]["token"], "ci");
    assert_eq!(ask("POST", "/v1/once/jobs/2/begin", "b").status, 201);
    assert_eq!(ask("POST", "/v1/once/other/begin", "a").status, 201);
    assert_eq!(listed("b"), 2, "with the lock of its own work");
    assert_eq!(ask("POST", "/v1/once/once/jobs/2/begin", "b").status, 403);
    assert_eq!(ask("POST", "/v1/locks/-/take?name=stock", "b").status, 403);
    assert_eq!(ask("POST", "/v1/locks/-/take?name=jobs/3", "b").status, 201);

    std::fs::write(file.path(), line("new", "d", "read")).unwrap();
    eventually(|| ask("GET", "/v1/locks", "d").status == 200);
    assert_eq!(ask("GET", "/v1/locks", "a").status, 401);
    std::fs::write(file.path(), "").unwrap();
    eventually(|| ask("GET", "/v1/locks", "d").status == 401);
}

#[test]
fn other_hosts_are_served_only_with_tokens_and_tls_or_explicit_plaintext() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let refusal = |set: &dyn Fn(&mut Config)| {
        let mut config = Config::default();
        // Nothing listens there: the check comes first.
        config.listen = Listen::Tcp("0.0.0.0:0".parse().unwrap());
        set(&mut config);
        runtime.block_on(async {
            let locks = fencepost::Locks::open("memory:hosts").await.unwrap();
            Service::bind(locks, config).await.unwrap_err().to_string()
        })
    };
    assert!(refusal(&|_| {}).contains("--tokens"));
    assert!(refusal(&|config| config.tokens = Some("/tokens".into())).contains("--plaintext"));
    assert!(refusal(&|config| config.no_auth = true).contains("--tokens"));
    let behind_a_proxy = refusal(&|config| {
        config.listen = Listen::Tcp("127.0.0.1:0".parse().unwrap());
        config.hosts = vec!["locks.example.com".into()];
    });
    assert!(behind_a_proxy.contains("--tokens") && behind_a_proxy.contains("--no-auth"), "{behind_a_proxy}");
}

#[test]
fn a_forwarded_request_needs_tokens_unless_the_proxy_authenticates() {
    let world = World::new();
    let trusting = World::set_up(None, |config| (config.no_auth, config.hosts) = (true, vec!["locks.example".into()]));
    for header in ["X-Forwarded-For: 10.0.0.5", "X-Forwarded-Proto: https", "Forwarded: for=10.0.0.5", "Via: 1.1 a"] {
        for path in ["/v1/locks", "/metrics"] {
            let refused = world.ask("GET", path, &[header], "");
            assert!(refused.status == 403 && refused.body.contains("--tokens"), "{header}: {refused:?}");
            assert_eq!(trusting.ask("GET", path, &[header, "Host: locks.example"], "").status, 200);
        }
        assert_eq!(world.ask("GET", "/readyz", &[header], "").status, 200);
    }
}

/// Java connects to an IPv4 address through an IPv6 socket.
#[test]
#[ignore = "needs user namespaces"]
fn the_own_user_is_recognised_on_every_kind_of_loopback_address() {
    for (listen, connect) in [("[::1]:0", "::1"), ("127.0.0.1:0", "::ffff:127.0.0.1"), ("127.0.0.2:0", "127.0.0.2")] {
        let mut world = World::set_up(None, |config| config.listen = Listen::Tcp(listen.parse().unwrap()));
        world.address.set_ip(connect.parse().unwrap());
        assert_eq!(world.get("/v1/locks").status, 200, "{connect}");
    }
}

/// A client that sends half a request, and one that never reads, do not keep others from their locks.
#[test]
#[ignore = "timed"]
fn slow_clients_hold_nobody_up() {
    let world = World::new();
    let mut half: Vec<_> = (0..50).map(|_| TcpStream::connect(world.address).unwrap()).collect();
    for connection in &mut half {
        connection
            .write_all(b"POST /v1/locks/a/take HTTP/1.1\r\nHost: localhost\r\nContent-Length: 50\r\n\r\n{")
            .unwrap();
    }
    let deaf = world.listen("GET", "/v1/events");
    let began = Instant::now();
    for _ in 0..20 {
        let lease = world.post("/v1/locks/a/take", "").json();
        let mine = serde_json::json!({ "owner": lease["owner"] }).to_string();
        assert_eq!(world.post("/v1/locks/a/release", &mine).status, 204);
    }
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
    drop((half, deaf));
}

#[test]
#[ignore = "timed"]
fn a_body_that_never_ends_is_refused() {
    let world = World::new();
    let mut connection = TcpStream::connect(world.address).unwrap();
    connection.write_all(b"POST /v1/locks/a/take HTTP/1.1\r\nHost: localhost\r\nContent-Length: 50\r\n\r\n{").unwrap();

    connection.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let mut status = [0; 12];
    connection.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 408");
}

#[test]
fn null_means_the_default() {
    let world = World::new();
    assert_eq!(world.post("/v1/locks/a/take", r#"{"shared": null, "wait": null}"#).status, 201);
    assert_eq!(world.post("/v1/once/a/begin", r#"{"again": null}"#).status, 201);
}

#[test]
fn a_refusal_names_the_remedy() {
    let world = World::new();
    for (refused, remedy) in [
        (world.post("/v1/locks/a/take", r#"{"ttl": 30000}"#), "30s"),
        (world.post("/v1/locks/a/take", &" ".repeat(300_000)), "260 KiB"),
        (world.ask("POST", "/v1/locks/a/break", &["Origin: https://locks.example"], ""), "`Host`"),
    ] {
        assert!(refused.body.contains(remedy), "{refused:?}");
    }
}

#[test]
fn a_client_that_needs_a_newer_service_gets_no_lock() {
    let world = World::new();
    let take = |protocol| world.post(&format!("/v1/locks/-/take?name=a&protocol={protocol}"), "");
    assert_eq!(take(3).problem()["field"], "protocol");
    assert_eq!(take(2).status, 201);
}

#[test]
fn a_shared_service_has_no_controls_for_tests_even_on_a_store_in_memory() {
    let world = World::on("memory:no-controls");
    assert_eq!(world.post("/v1/locks/a/take", "").status, 201);
    assert_eq!(world.post("/v1/private/advance", r#"{"by": "1h"}"#).status, 404);
    assert_eq!(world.post("/v1/private/end-lease", r#"{"name": "a"}"#).status, 404);
    assert_eq!(world.post("/v1/locks/a/take", "").status, 409);
}
