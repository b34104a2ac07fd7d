//! The one connection of a private service's parent. `scripts/testing/test-clients` uses it in all of Node's cases.

use std::{
    io::{BufRead, BufReader, Read, Write},
    os::unix::net::UnixStream,
};

use fencepost::Locks;
use fencepost_serve::{Config, Listen, Service};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::world::{LONG, eventually};

struct Private {
    directory: TempDir,
    _runtime: Runtime,
}

impl Private {
    fn start(store: &str, most: usize) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let mut config = Config::default();
        config.listen = Listen::Unix(directory.path().join("socket"));
        config.connections = most;
        config.private = Some(fencepost_serve::Private { test_clock: None });
        let service = runtime.block_on(async { Service::bind(Locks::open(store).await.unwrap(), config).await });
        runtime.spawn(service.unwrap().run_for_parent(std::future::pending()));
        Self { directory, _runtime: runtime }
    }

    fn connect(&self) -> Connection {
        let stream = UnixStream::connect(self.directory.path().join("socket")).unwrap();
        stream.set_read_timeout(Some(LONG)).unwrap();
        Connection(BufReader::new(stream))
    }
}

struct Connection(BufReader<UnixStream>);

impl Connection {
    fn write(&mut self, text: &str) {
        self.0.get_mut().write_all(text.as_bytes()).unwrap();
    }

    fn post(&mut self, id: u64, path: &str, body: &Value) {
        let body = body.to_string();
        self.write(&format!("{id} POST /v1/{path} {}\n{body}", body.len()));
    }

    /// The id, the status and the body.
    fn reply(&mut self) -> (u64, u64, Value) {
        let mut head = String::new();
        self.0.read_line(&mut head).unwrap();
        let numbers: Vec<u64> = head.split_whitespace().map(|number| number.parse().unwrap()).collect();
        let mut body = Vec::new();
        self.0.by_ref().take(numbers[2]).read_to_end(&mut body).unwrap();
        (numbers[0], numbers[1], serde_json::from_slice(&body).unwrap_or_default())
    }

    #[track_caller]
    fn expect(&mut self, id: u64, status: u64) -> Value {
        let reply = self.reply();
        assert_eq!((reply.0, reply.1), (id, status), "{}", reply.2);
        reply.2
    }

    fn waiters(&mut self, name: &str) -> usize {
        self.write(&format!("0 GET /v1/locks/{name} 0\n"));
        self.expect(0, 200)["waiters"].as_array().unwrap().len()
    }
}

#[test]
fn c1_a_waiter_holds_up_no_request_and_ends_with_its_cancellation_or_its_connection() {
    let service = Private::start("memory:multiplex-waiters", 100);
    let (mut connection, mut other) = (service.connect(), service.connect());
    connection.post(1, "locks/-/take?name=a%2Fb", &json!({ "ttl": "5m" }));
    let mine = json!({ "owner": connection.expect(1, 201)["owner"] });
    connection.post(2, "locks/-/take?name=a%2Fb", &json!({ "wait": "5m" }));
    other.post(1, "locks/a/b/take", &json!({ "wait": "5m" }));
    eventually(|| connection.waiters("a/b") == 2);

    connection.write("1 CANCEL\n2 CANCEL\n");
    assert_eq!(connection.expect(2, 409)["type"], "/problems/cancelled");
    drop(other);
    eventually(|| connection.waiters("a/b") == 0);
    connection.post(3, "locks/-/release?name=a%2Fb", &mine);
    connection.expect(3, 204);
}

#[test]
fn a_wrong_request_gets_the_problem_of_http_and_a_wrong_frame_ends_the_connection() {
    let service = Private::start("memory:multiplex-wrong", 100);
    let mut connection = service.connect();
    connection.post(1, "locks/-/take?name=a", &json!({ "ttl": 5 }));
    assert_eq!(connection.expect(1, 400)["field"], "ttl");
    connection.post(2, "locks/-/take?name=%FF", &json!({}));
    assert_eq!(connection.expect(2, 400)["field"], "name");
    connection.write("3 GET /v1/events 0\n");
    connection.expect(3, 501);

    let same_id_twice = "1 GET /healthz 0\n1 GET /healthz 0\n";
    let cancelled_id = "1 GET /healthz 0\n1 CANCEL\n1 GET /healthz 0\n";
    for wrong in ["1 POST /v1/cancel 99999999\n", "1 POST\n", &"1".repeat(10_000), same_id_twice, cancelled_id] {
        let mut connection = service.connect();
        connection.write(wrong);
        let mut rest = Vec::new();
        let ended = connection.0.read_to_end(&mut rest);
        assert!(ended.is_ok() || ended.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionReset));
        assert!(rest.is_empty());
    }
}

#[test]
fn r1_at_the_limit_of_open_requests_only_locks_are_refused() {
    let service = Private::start("memory:multiplex-full", 2);
    let mut connection = service.connect();
    connection.post(1, "locks/-/take?name=a", &json!({ "ttl": "5m" }));
    let owner = connection.expect(1, 201)["owner"].clone();
    for id in 2..=4 {
        connection.post(id, "locks/-/take?name=a", &json!({ "wait": "5m" }));
    }
    assert_eq!(connection.expect(4, 503)["type"], "/problems/full");
    connection.post(5, "leases/renew", &json!({ "leases": [{ "owner": owner, "locks": ["a"] }] }));
    assert!(connection.expect(5, 200)["leases"][0]["remaining_ms"].is_u64());
    connection.write("6 GET /v1/private/metrics 0\n");
    connection.expect(6, 200);
}

#[test]
fn r1_the_reply_to_a_renewal_overtakes_large_results() {
    let service = Private::start("memory:multiplex-large", 100);
    let (mut connection, mut other) = (service.connect(), service.connect());
    connection.post(1, "once/key/begin", &json!({}));
    let owner = connection.expect(1, 201)["owner"].clone();
    connection.post(2, "once/key/keep", &json!({ "owner": owner, "result": "x".repeat(200_000) }));
    connection.expect(2, 204);
    other.post(1, "locks/a/take", &json!({ "ttl": "5m" }));
    other.expect(1, 201);

    // Requests begin in their order, so once a waiter shows, those before it have their replies, which nobody reads.
    for id in 10..30 {
        connection.post(id, "once/key/begin", &json!({}));
    }
    connection.post(3, "locks/a/take", &json!({ "wait": "5m" }));
    eventually(|| other.waiters("a") == 1);
    connection.post(4, "leases/renew", &json!({ "leases": [] }));
    connection.post(5, "locks/a/take", &json!({ "wait": "5m" }));
    eventually(|| other.waiters("a") == 2);

    let ids: Vec<_> = (0..21).map(|_| connection.reply().0).collect();
    assert!(ids[..10].contains(&4), "{ids:?}");
}

#[test]
fn a_result_is_kept_although_its_connection_closes_at_once() {
    let service = Private::start("memory:multiplex-last", 100);
    let mut connection = service.connect();
    connection.post(1, "once/key/begin", &json!({ "ttl": "5m" }));
    let owner = connection.expect(1, 201)["owner"].clone();
    connection.post(2, "once/key/keep", &json!({ "owner": owner, "result": 7 }));
    drop(connection);

    let mut next = service.connect();
    next.post(1, "once/key/begin", &json!({ "wait": "10s" }));
    assert_eq!(next.expect(1, 200)["result"], 7);
}
