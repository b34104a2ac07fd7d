//! A service of its own for each test, and a client that shows the raw responses.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use fencepost::{Efficiency, Fence, Locks, LocksBuilder};
use fencepost_core::clock::{BootClock, Clock};
use fencepost_serve::{AtEnd, Config, Listen, Service};
pub(crate) use fencepost_servers::eventually;
use futures_util::FutureExt;
use serde_json::Value;
use tempfile::TempDir;
use tokio::{runtime::Runtime, sync::oneshot, task::JoinHandle};

/// Far more than anything here takes; what takes longer hangs.
pub(crate) const LONG: Duration = Duration::from_secs(20);

/// A service, and a client of the same store beside it.
pub(crate) struct World {
    pub(crate) address: SocketAddr,
    pub(crate) locks: Locks<Efficiency>,
    pub(crate) runtime: Runtime,
    stop: Option<oneshot::Sender<()>>,
    hurry: Option<oneshot::Sender<()>>,
    service: Option<JoinHandle<()>>,
    directory: Option<TempDir>,
}

/// Whom a service serves.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Shared,
    Private,
}

impl World {
    /// On a directory that no other test knows.
    pub(crate) fn new() -> Self {
        Self::set_up(None, |_| {})
    }

    pub(crate) fn on(store: &str) -> Self {
        Self::set_up(Some(store), |_| {})
    }

    /// The metrics of the names with this prefix are apart from those of other tests.
    pub(crate) fn with_group(store: &str, prefix: &str) -> Self {
        Self::start(Some(store), Some(prefix), |_| {})
    }

    pub(crate) fn set_up(store: Option<&str>, set: impl FnOnce(&mut Config)) -> Self {
        Self::start(store, None, set)
    }

    fn start(store: Option<&str>, group: Option<&str>, set: impl FnOnce(&mut Config)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let store = store.map_or_else(|| format!("file:{}/locks", directory.path().display()), str::to_owned);
        let builder = Locks::builder(&store).metric_groups(group);
        let mut world = Self::run(&store, builder, Kind::Shared, set);
        world.directory = Some(directory);
        world
    }

    /// The service opens `store` through `builder`.
    pub(crate) fn of(store: &str, builder: LocksBuilder<'_>, kind: Kind) -> Self {
        Self::run(store, builder, kind, |_| {})
    }

    fn run(store: &str, builder: LocksBuilder<'_>, kind: Kind, set: impl FnOnce(&mut Config)) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let mut config = Config::default();
        config.listen = Listen::Tcp("127.0.0.1:0".parse().unwrap());
        set(&mut config);

        let (service, locks) = runtime.block_on(async {
            let service = Service::bind(builder.open().await.unwrap(), config).await.unwrap();
            (service, Locks::open(store).await.unwrap().for_efficiency())
        });
        let Listen::Tcp(address) = *service.address() else { panic!("it listens elsewhere") };
        let (stop, stopped) = oneshot::channel();
        let (hurry, hurried) = oneshot::channel();
        let stopped = async {
            let _ = stopped.await;
        };

        let hurried = async {
            if hurried.await.is_err() {
                std::future::pending().await
            }
        };
        let service = match kind {
            Kind::Shared => runtime.spawn(service.run_until(stopped, hurried)),
            Kind::Private => runtime.spawn(service.run_for_parent(stopped.map(|()| AtEnd::Keep))),
        };

        Self { address, locks, runtime, stop: Some(stop), hurry: Some(hurry), service: Some(service), directory: None }
    }

    /// From now on, no fence fits a double.
    pub(crate) fn with_large_fences(self) -> Self {
        self.runtime.block_on(self.locks.store().raise_fences(Fence::new((1 << 62) + 7).unwrap())).unwrap();
        self
    }

    /// Asks the service to stop, and returns a handle to wait for its end.
    pub(crate) fn stop(&mut self) -> JoinHandle<()> {
        let _ = self.stop.take().unwrap().send(());
        self.service.take().unwrap()
    }

    /// Ends the grace.
    pub(crate) fn hurry(&mut self) {
        let _ = self.hurry.take().unwrap().send(());
    }

    pub(crate) fn get(&self, path: &str) -> Answer {
        self.ask("GET", path, &[], "")
    }

    /// With a body of JSON.
    pub(crate) fn post(&self, path: &str, body: &str) -> Answer {
        self.ask("POST", path, &["Content-Type: application/json"], body)
    }

    pub(crate) fn ask(&self, method: &str, path: &str, headers: &[&str], body: &str) -> Answer {
        let mut connection = self.send(method, path, headers, body);
        let mut text = String::new();
        connection.read_to_string(&mut text).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        Answer { status, head: head.to_ascii_lowercase(), body: body.to_owned() }
    }

    /// Sends a request whose answer is a stream of events.
    pub(crate) fn listen(&self, method: &str, path: &str) -> Events {
        self.try_to_listen(method, path).unwrap()
    }

    pub(crate) fn listen_with(&self, method: &str, path: &str, headers: &[&str]) -> Events {
        Events::open(self.send(method, path, headers, "")).unwrap()
    }

    /// The error is the head of an answer that is no stream.
    pub(crate) fn try_to_listen(&self, method: &str, path: &str) -> Result<Events, String> {
        Events::open(self.send(method, path, &[], ""))
    }

    /// In the first version of HTTP, the end of the connection is the end of the answer.
    pub(crate) fn send(&self, method: &str, path: &str, headers: &[&str], body: &str) -> TcpStream {
        let mut connection = TcpStream::connect(self.address).unwrap();
        connection.set_read_timeout(Some(LONG)).unwrap();
        let stated = headers.iter().map(|line| format!("{line}\r\n")).collect::<String>();
        let host = if stated.contains("Host:") { String::new() } else { format!("Host: {}\r\n", self.address) };
        let length = body.len();
        let request = format!("{method} {path} HTTP/1.0\r\n{host}{stated}Content-Length: {length}\r\n\r\n{body}");
        connection.write_all(request.as_bytes()).unwrap();
        connection
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if self.stop.is_some() {
            let stopped = self.stop();
            stopped.abort();
        }
    }
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Answer {
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// The problem document, after a check of its form.
    #[track_caller]
    pub(crate) fn problem(&self) -> Value {
        let problem = self.json();
        assert!(self.head.contains("content-type: application/problem+json"), "{self:?}");
        assert_eq!(problem["status"], self.status, "{self:?}");
        problem
    }
}

/// A stream of events. Dropping it closes the connection.
pub(crate) struct Events(BufReader<TcpStream>);

impl Events {
    fn open(connection: TcpStream) -> Result<Self, String> {
        let mut events = Self(BufReader::new(connection));
        let head = events.block();
        if !(head.contains(" 200 ") && head.contains("text/event-stream")) {
            return Err(head);
        }
        assert!(head.contains("x-accel-buffering: no"), "{head}");
        Ok(events)
    }

    /// The next event with its data; comments are passed over.
    #[track_caller]
    pub(crate) fn next(&mut self) -> (String, Value) {
        let until = BootClock.now().after(LONG * 2);
        loop {
            let block = self.block();
            assert!(!block.is_empty(), "the stream has ended");
            assert!(BootClock.now() < until, "only heartbeats come");
            let line = |name| block.lines().find_map(|line: &str| line.strip_prefix(name)).map(str::trim);
            if let (Some(event), Some(data)) = (line("event:"), line("data:")) {
                return (event.to_owned(), serde_json::from_str(data).unwrap());
            }
        }
    }

    #[track_caller]
    pub(crate) fn expect(&mut self, event: &str) -> Value {
        let (name, data) = self.next();
        assert_eq!(name, event, "{data}");
        data
    }

    /// What arrives in that time.
    pub(crate) fn line_within(&mut self, span: Duration) -> String {
        self.0.get_ref().set_read_timeout(Some(span)).unwrap();
        let mut line = String::new();
        // It ends with the time limit.
        let _ = self.0.read_line(&mut line);
        self.0.get_ref().set_read_timeout(Some(LONG)).unwrap();
        line
    }

    /// Whether the service has closed the stream.
    pub(crate) fn has_ended(&mut self) -> bool {
        self.block().is_empty()
    }

    /// The lines up to the next empty one.
    pub(crate) fn block(&mut self) -> String {
        let mut block = String::new();
        loop {
            let mut line = String::new();
            let read = self.0.read_line(&mut line).unwrap();
            if read == 0 || line.trim().is_empty() {
                return block;
            }
            block.push_str(&line);
        }
    }
}
