//! The layer behind a real socket: each of its responses, and eight processes that write through it.

use std::{
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{Router, body::Body};
use fencepost::Fence;
use fencepost_patterns::fenced::http::{FENCING_TOKEN, Fencing, FencingLayer};
use http::{Method, Request};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::Notify,
};
use tower_layer::Layer;
use tower_service::Service;

use crate::fenced::{Place, fence, loses_nothing, refuses_what_is_late};

/// A document: GET reads it, PUT replaces it.
#[derive(Clone, Default)]
struct Document {
    content: Arc<Mutex<String>>,
    /// Pauses a PUT in the middle of its handler.
    gate: Option<Arc<Gate>>,
}

#[derive(Default)]
struct Gate {
    entered: Notify,
    open: Notify,
}

impl Document {
    async fn handle(self, method: Method, body: String) -> String {
        if method == Method::GET {
            return self.content.lock().unwrap().clone();
        }
        assert!(body != "panic", "as it was asked to");
        if let Some(gate) = self.gate {
            gate.entered.notify_one();
            gate.open.notified().await;
        }
        *self.content.lock().unwrap() = body;
        String::new()
    }

    fn behind_the_layer(self, directory: &Path) -> Fencing<Router> {
        let service = Router::new().fallback(move |method, body| self.clone().handle(method, body));
        FencingLayer::open(directory).unwrap().layer(service)
    }
}

/// Serves the document behind the layer until the test ends, and returns the address.
async fn serve(directory: &Path, document: Document) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let service = Router::new().fallback_service(document.behind_the_layer(directory));
    tokio::spawn(async move { axum::serve(listener, service).await });
    address
}

/// The status, the newest fence if the response has it, and the body.
async fn ask(address: &str, method: &str, path: &str, tokens: &[&str], body: &str) -> (u16, String, String) {
    let mut stream = send(address, method, path, tokens, body).await;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let status = head.split([' ', '\r']).nth(1).unwrap().parse().unwrap();
    let seen = head.lines().find_map(|line| line.strip_prefix("fencing-token: ")).unwrap_or_default();
    (status, seen.to_owned(), body.to_owned())
}

/// Sends a request. The caller reads the response from the connection.
async fn send(address: &str, method: &str, path: &str, tokens: &[&str], body: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let tokens: String = tokens.iter().map(|token| format!("Fencing-Token: {token}\r\n")).collect();
    let head =
        format!("{method} {path} HTTP/1.1\r\n{tokens}connection: close\r\ncontent-length: {}\r\n\r\n", body.len());
    stream.write_all((head + body).as_bytes()).await.unwrap();
    stream
}

async fn under(address: &str, method: &str, fence: Fence, body: &str) -> Result<String, u64> {
    match ask(address, method, "/x", &[&fence.to_string()], body).await {
        (200, _, body) => Ok(body),
        (412, seen, _) => Err(seen.parse().unwrap()),
        other => panic!("{other:?}"),
    }
}

pub(crate) async fn get(address: &str, fence: Fence) -> Result<String, u64> {
    under(address, "GET", fence, "").await
}

pub(crate) async fn put(address: &str, fence: Fence, content: &str) -> Result<(), u64> {
    under(address, "PUT", fence, content).await.map(drop)
}

#[test]
fn f1_a_service_behind_the_layer_refuses_what_is_late_and_loses_nothing() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let directories = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let [one, two] =
        directories.each_ref().map(|directory| runtime.block_on(serve(directory.path(), Document::default())));
    runtime.block_on(refuses_what_is_late(Place::Http(one)));
    loses_nothing(&Place::Http(two));
}

#[tokio::test(flavor = "multi_thread")]
async fn f1_all_spellings_of_a_path_share_a_fence() {
    let directory = tempfile::tempdir().unwrap();
    let address = serve(directory.path(), Document::default()).await;
    let status = async |path: &str, token: &str| ask(&address, "PUT", path, &[token], "").await.0;

    for (newer, older) in [("/a@b", "/a%40b"), ("/%31", "/1"), ("/%c3%a9", "/%C3%A9"), ("/c%2fd", "/c%2Fd")] {
        assert_eq!((status(newer, "2").await, status(older, "1").await), (200, 412), "{older}");
    }
    for other in ["/c/d", "/a%2540b"] {
        assert_eq!(status(other, "1").await, 200, "{other}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn f1_a_fence_that_was_stored_for_a_spelling_still_counts() {
    let directory = tempfile::tempdir().unwrap();
    store_fence(directory.path(), "%2Fa%2540b.fence", 5);

    let address = serve(directory.path(), Document::default()).await;
    let (status, seen, _) = ask(&address, "PUT", "/a%40b", &["4"], "").await;
    assert_eq!((status, seen.as_str()), (412, "5"));
}

#[tokio::test(flavor = "multi_thread")]
async fn f1_paths_that_are_not_utf8_have_their_own_fences() {
    let directory = tempfile::tempdir().unwrap();
    let address = serve(directory.path(), Document::default()).await;
    for (path, token, status, seen) in [
        ("/caf%E9", "9", 200, ""),
        ("/caf%E8", "3", 200, ""),
        ("/caf%e8", "4", 200, ""),
        ("/%63af%E8", "3", 412, "4"),
        ("/caf%e9", "8", 412, "9"),
        ("/%E9/%2F", "9", 200, ""),
        ("/%E8/%2F", "2", 200, ""),
        ("/%E8/%2f", "1", 412, "2"),
    ] {
        let response = ask(&address, "PUT", path, &[token], "").await;
        assert_eq!((response.0, response.1.as_str()), (status, seen), "{path} with {token}");
    }
}

/// The record in which 0.2.0 keeps the fence of both `/caf%E9` and `/caf%E8`, in any spelling.
const SHARED_RECORD: &str = "%2Fcaf%EF%BF%BD.fence";

#[tokio::test(flavor = "multi_thread")]
async fn f1_a_path_that_is_not_utf8_shares_its_records_with_the_last_release() {
    let directory = tempfile::tempdir().unwrap();
    let address = serve(directory.path(), Document::default()).await;
    let status = async |path: &str, token: &str| ask(&address, "PUT", path, &[token], "").await.0;

    // What 0.2.0 stores for `/caf%e9` with the fence 9.
    store_fence(directory.path(), SHARED_RECORD, 9);
    store_fence(directory.path(), "%2Fcaf%25e9.fence", 9);
    assert_eq!((status("/caf%E9", "8").await, status("/caf%E8", "8").await), (412, 200));

    // For `/caf%e8` with the same fence, it leaves the shared record as it is.
    store_fence(directory.path(), "%2Fcaf%25e8.fence", 9);
    assert_eq!(status("/caf%E8", "8").await, 412);

    assert_eq!(status("/caf%E8", "12").await, 200);
    let shared = std::fs::read_to_string(directory.path().join(SHARED_RECORD)).unwrap();
    assert!(shared.contains(&format!("{:020} ", 12)), "0.2.0 would accept an older fence under another spelling");
}

#[tokio::test(flavor = "multi_thread")]
async fn f1_the_last_release_waits_for_a_request_whose_path_is_not_utf8() {
    let directory = tempfile::tempdir().unwrap();
    store_fence(directory.path(), SHARED_RECORD, 9);
    let gate = Arc::new(Gate::default());
    let address = serve(directory.path(), Document { gate: Some(gate.clone()), ..Document::default() }).await;

    let _request = send(&address, "PUT", "/caf%E8", &["3"], "").await;
    tokio::time::timeout(Duration::from_secs(10), gate.entered.notified()).await.expect("the request is passed on");
    assert!(std::fs::File::open(directory.path().join(SHARED_RECORD)).unwrap().try_lock().is_err());
}

fn store_fence(directory: &Path, record: &str, fence: u64) {
    let digits = format!("{fence:020}");
    std::fs::write(directory.join(record), format!("{digits} {:08x}\n", crc32fast::hash(digits.as_bytes()))).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_layer_says_what_is_wrong_with_a_token() {
    let directory = tempfile::tempdir().unwrap();
    let address = serve(directory.path(), Document::default()).await;
    let status = async |method, tokens: &[&str]| ask(&address, method, "/a", tokens, "").await.0;
    assert_eq!(status("GET", &[]).await, 200);
    assert_eq!(status("PUT", &[]).await, 428);
    for wrong in [&["0"][..], &["-1"], &["x"], &["+7"], &[""], &["9223372036854775808"], &["1", "1"]] {
        assert_eq!(status("PUT", wrong).await, 400, "{wrong:?}");
    }
    assert_eq!(status("PUT", &["9"]).await, 200);
    assert_eq!(status("GET", &["8"]).await, 412);
    assert_eq!(ask(&address, "PUT", "/b", &["8"], "").await.0, 200, "another resource");
    assert_eq!(ask(&address, "PUT", &"/long".repeat(50), &["8"], "").await.0, 400, "no retry helps");
    std::fs::write(directory.path().join("%2Fa.fence"), "damaged").unwrap();
    assert_eq!(status("PUT", &["9"]).await, 503);
    // Another process that serves the same, or the same one after a restart.
    let again = serve(directory.path(), Document::default()).await;
    assert_eq!(ask(&again, "PUT", "/b", &["7"], "").await.0, 412);
}

/// Otherwise a request that has passed the check could write after a newer one has read.
#[tokio::test(flavor = "multi_thread")]
async fn f1_no_newer_token_is_seen_while_a_request_is_at_work() {
    let directory = tempfile::tempdir().unwrap();
    let gate = Arc::new(Gate::default());
    let document = Document { gate: Some(gate.clone()), ..Document::default() };
    let address = serve(directory.path(), document).await;
    let older = tokio::spawn({
        let address = address.clone();
        async move { put(&address, fence(1), "in time").await }
    });
    gate.entered.notified().await;
    let newer = tokio::spawn(async move { get(&address, fence(2)).await });
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!newer.is_finished(), "the newer one read in the midst of a write");
    gate.open.notify_one();
    assert_eq!(older.await.unwrap(), Ok(()));
    assert_eq!(newer.await.unwrap(), Ok("in time".to_owned()));
}

/// hyper then drops the response's future, but the handler's work goes on.
#[tokio::test(flavor = "multi_thread")]
async fn f1_no_newer_token_is_seen_before_a_write_is_over_whose_client_hung_up() {
    let directory = tempfile::tempdir().unwrap();
    let gate = Arc::new(Gate::default());
    let document = Document { gate: Some(gate.clone()), ..Document::default() };
    let address = serve(directory.path(), document).await;
    let older = send(&address, "PUT", "/x", &["1"], "to its end").await;
    gate.entered.notified().await;
    drop(older);
    let newer = tokio::spawn(async move { get(&address, fence(2)).await });
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!newer.is_finished(), "the newer one read in the midst of a write");
    gate.open.notify_one();
    assert_eq!(newer.await.unwrap(), Ok("to its end".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_panics_does_so_for_its_server_and_is_not_waited_for() {
    let directory = tempfile::tempdir().unwrap();
    let mut service = Document::default().behind_the_layer(directory.path());
    let mut put = |token: &str, body: &'static str| {
        let request = Request::put("/x").header(FENCING_TOKEN, token).body(Body::from(body)).unwrap();
        tokio::spawn(service.call(request))
    };
    assert!(put("1", "panic").await.unwrap_err().is_panic());
    assert_eq!(put("2", "").await.unwrap().unwrap().status(), 200);
}

/// A caller that still waits in another runtime must not get the response that nothing was done.
#[test]
fn a_request_whose_runtime_ends_in_its_midst_is_of_unknown_outcome() {
    let [one, two] = [0; 2].map(|_| tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap());
    let directory = tempfile::tempdir().unwrap();
    let gate = Arc::new(Gate::default());
    let document = Document { gate: Some(gate.clone()), ..Document::default() };
    let mut service = document.behind_the_layer(directory.path());
    let request = Request::put("/x").header(FENCING_TOKEN, "1").body(Body::empty()).unwrap();
    let mut response = service.call(request);
    one.block_on(async {
        tokio::select! {
            _ = &mut response => panic!("it waits in its midst"),
            () = gate.entered.notified() => {}
        }
    });

    drop(one);
    let response = two.block_on(response).unwrap();
    assert_eq!(response.status(), 500);
    let body = two.block_on(axum::body::to_bytes(response.into_body(), 1_000)).unwrap();
    assert!(String::from_utf8_lossy(&body).contains("may have taken effect"), "{body:?}");
}

/// Twenty requests wait for one resource, and none of them occupies the only blocking thread.
#[test]
fn requests_that_wait_for_one_resource_hold_up_no_other() {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(2).max_blocking_threads(1).enable_all().build().unwrap();
    runtime.block_on(async {
        let directory = tempfile::tempdir().unwrap();
        let gate = Arc::new(Gate::default());
        let document = Document { gate: Some(gate.clone()), ..Document::default() };
        // As two processes that share the directory: one works on a resource, and the other finds it locked.
        let address = serve(directory.path(), document.clone()).await;
        let one = serve(directory.path(), document).await;
        let first = tokio::spawn(async move { put(&one, fence(1), "first").await });
        gate.entered.notified().await;

        let wait = |address: String| tokio::spawn(async move { get(&address, fence(2)).await });
        let waiting: Vec<_> = (0..20).map(|_| wait(address.clone())).collect();
        tokio::time::sleep(Duration::from_millis(300)).await; // else they would not wait yet

        let other = ask(&address, "GET", "/y", &["1"], "");
        let other = tokio::time::timeout(Duration::from_secs(5), other).await;
        assert_eq!(other.expect("it waited for the others").0, 200);
        gate.open.notify_one();
        first.await.unwrap().unwrap();
        for response in waiting {
            assert_eq!(response.await.unwrap(), Ok("first".to_owned()));
        }
    });
}
