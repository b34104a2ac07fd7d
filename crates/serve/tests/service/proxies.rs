//! What proxies and load balancers do to requests and connections.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    thread,
    time::Duration,
};

use fencepost_servers::Nginx;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::world::{LONG, World};

const WARNING: &str = "fencepost-warning: ";

/// An nginx with the manual's lines for the prefix `/locks/`, which decodes and normalizes each path.
struct RewritingProxy(Nginx);

impl RewritingProxy {
    fn before(world: &World) -> Self {
        let manual = include_str!("../../../../docs/reference/http-service.md");
        let location = manual.split("```").find_map(|block| block.strip_prefix("nginx\nlocation /locks/")).unwrap();
        let location = location.replace("http://fencepost/", &format!("http://{}/", world.address));
        Self(Nginx::start(&format!("location /locks/{location}"), None))
    }

    fn post(&self, path: &str) -> String {
        head_of(&TcpStream::connect(self.0.address()).unwrap(), &format!("POST /locks{path}"), "")
    }
}

/// Sends a request of HTTP/1.1, and returns the head of the answer.
fn head_of(mut connection: &TcpStream, request: &str, rest: &str) -> String {
    connection.set_read_timeout(Some(LONG)).unwrap();
    connection.write_all(format!("{request} HTTP/1.1\r\nHost: localhost\r\n{rest}\r\n").as_bytes()).unwrap();
    BufReader::new(connection).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect()
}

fn connect(world: &World) -> TcpStream {
    TcpStream::connect(world.address).unwrap()
}

#[test]
#[ignore = "needs nginx"]
fn the_page_and_its_requests_pass_nginx_below_a_prefix() {
    let world = World::set_up(None, |config| config.no_auth = true);
    let proxy = RewritingProxy::before(&world);
    let ask = |request, rest| head_of(&TcpStream::connect(proxy.0.address()).unwrap(), request, rest);
    assert!(ask("GET /locks/", "").contains("text/html"));
    // The service takes a request of a page only if its origin is the host that the proxy passes on.
    let taken = ask("POST /locks/v1/locks/a/take", "Origin: http://localhost\r\n");
    assert!(taken.starts_with("HTTP/1.1 201"), "{taken}");
}

#[test]
#[ignore = "needs nginx"]
fn a_name_in_the_query_passes_nginx_unchanged() {
    let world = World::set_up(None, |config| config.no_auth = true);
    let proxy = RewritingProxy::before(&world);
    for name in ["s3://bucket/key", "/a", "a/../b", "..", "a/hold", "-", "a+b &name=%2F?#ü"] {
        let _held = world.runtime.block_on(world.locks.lock(name).attempt()).unwrap();
        let encoded = utf8_percent_encode(name, NON_ALPHANUMERIC);
        for path in [format!("/v1/locks/-/take?name={encoded}"), format!("/v1/locks/-/hold?wait=0s&name={encoded}")] {
            let answer = proxy.post(&path);
            assert!(answer.starts_with("HTTP/1.1 409") && !answer.contains(WARNING), "{name}: {answer}");
        }
    }
    assert_eq!(world.get("/v1/locks/-?name=a+b").json()["name"], "a b");
    for wrong in ["-/take?name=", "-/take?name=%FF", "-/take?name=a&name=b", "a/take?name=b"] {
        assert_eq!(world.post(&format!("/v1/locks/{wrong}"), "").problem()["field"], "name", "{wrong}");
    }
}

#[test]
#[ignore = "needs nginx"]
fn a_name_in_the_path_gets_a_warning_if_a_proxy_can_change_it() {
    let world = World::set_up(None, |config| config.no_auth = true);
    let proxy = RewritingProxy::before(&world);
    let directly = |name| head_of(&connect(&world), &format!("POST /v1/locks/{name}/take"), "");
    for name in ["s3%3A%2F%2Fbucket%2Fkey", "%2Fvar%2Fa", "a%2F.%2Fb", "a%2Fb%2F"] {
        assert!(proxy.post(&format!("/v1/locks/{name}/take")).contains(WARNING), "{name}");
        assert!(directly(name).contains(WARNING), "{name}");
    }
    assert!(directly("https:/shop").contains(WARNING), "from a proxy that does not show itself");
    for name in ["orders/1001", "orders%2F1002"] {
        assert!(!directly(name).contains(WARNING), "{name}");
    }
}

#[test]
fn a_chunked_body_counts_only_if_it_has_bytes() {
    let world = World::new();
    let hold = |chunks| {
        head_of(&connect(&world), "POST /v1/locks/a/hold", &format!("Transfer-Encoding: chunked\r\n\r\n{chunks}0\r\n"))
    };
    assert!(hold("").starts_with("HTTP/1.1 200"));
    assert!(hold("2\r\n{}\r\n").starts_with("HTTP/1.1 400"));
}

/// With `FENCEPOST_IDLE_SECONDS=70`, it also outlasts a load balancer's limit.
#[test]
#[ignore = "timed"]
fn an_idle_connection_outlasts_the_renewal_interval_unless_it_never_sent_a_request() {
    let idle = std::env::var("FENCEPOST_IDLE_SECONDS").map_or(11, |seconds| seconds.parse().unwrap());
    let world = World::new();
    let mut unused = connect(&world);
    let used = connect(&world);
    head_of(&used, "HEAD /healthz", "");
    thread::sleep(Duration::from_secs(idle));
    let head = head_of(&used, "HEAD /healthz", "");
    assert!(head.starts_with("HTTP/1.1 200") && head.contains("keep-alive: timeout=120"), "{head}");
    unused.set_read_timeout(Some(LONG)).unwrap();
    assert_eq!(unused.read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_refusal_that_comes_before_the_body_says_that_the_connection_ends() {
    let world = World::new();
    let connection = connect(&world);
    let head = head_of(&connection, "POST /v1/nothing", "Content-Length: 2\r\n");
    assert!(head.starts_with("HTTP/1.1 404") && head.contains("connection: close"), "{head}");
    assert!(!head.contains("keep-alive"), "{head}");
}

#[test]
fn a_request_with_a_body_leaves_its_connection_open() {
    let world = World::new();
    let mut connection = connect(&world);
    let request = "POST /v1/locks/a/take HTTP/1.1\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}";
    connection.write_all(request.as_bytes()).unwrap();
    let lines = BufReader::new(connection).lines().map(Result::unwrap);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    assert!(head[0].starts_with("HTTP/1.1 201") && head.contains(&"keep-alive: timeout=120".into()), "{head:?}");
}
