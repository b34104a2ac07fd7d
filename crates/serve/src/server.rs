//! Accepts connections, passes their requests to the router, and ends them when the service stops.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::Router;
use fencepost::{
    Locks, Undecided,
    clock::{self, Moment},
};
use fencepost_core::{files::Files, store::BoxFuture, task};
use futures_util::TryFutureExt;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::ServerConfig;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncWrite, BufReader},
    sync::watch,
    task::JoinSet,
};
use tokio_rustls::TlsAcceptor;
use tower_service::Service as _;

use crate::{
    app::App,
    capacity::{self, within_file_limit},
    config::{Config, Listen, Tls},
    connection::{Listener, Peer, Stream},
    frames, health,
    keep_alive::{IDLE_LIMIT, KeepAlive},
    multiplex, names, rewriting, router,
    stopping::Stopping,
    tls,
    token_file::TokenFile,
};

/// This many connections beyond the limit get a response: renewals, releases and probes work, and requests for
/// locks get the problem `full`. Further ones wait.
const SPARE_CONNECTIONS: usize = 100;
/// A client has this long to send the head of its first request.
const HEAD_WITHIN: Duration = Duration::from_secs(10);
/// The service accepts request heads up to this size in bytes, and refuses those of twice the size. Without a limit,
/// each client could make the service keep 400 KB.
const MAX_HEAD: usize = 64 * 1024;
/// After the grace, the service has this long to notify its clients that their locks are lost.
const NOTIFY_WITHIN: Duration = Duration::from_secs(1);

/// Locks over HTTP, ready for its clients.
#[derive(Debug)]
pub struct Service {
    app: Arc<App>,
    tls: Option<Arc<Files<ServerConfig>>>,
    listener: Listener,
    address: Listen,
    stop: watch::Sender<Option<Moment>>,
}

/// What a private service does with the leases of its parent when it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AtEnd {
    /// They last until their TTL is over, and another service can renew them.
    Keep,
    /// It releases those that it has granted or renewed.
    Release,
}

impl Service {
    /// Listens. Clients may connect from now on; [`run`](Service::run) answers them.
    ///
    /// The service takes locks for other processes, so it turns off takeover and the gauges of elections in `locks` and
    /// all its clones. If your program takes locks or leads too, open a separate `Locks` for the service.
    ///
    /// # Errors
    /// [`InvalidInput`](io::ErrorKind::InvalidInput) if the configuration would let other hosts in without a token or
    /// TLS, if the service cannot check its clients' users, or if a file has no valid content; the others if a file
    /// cannot be read, or the address is in use.
    pub async fn bind(locks: Locks<Undecided>, config: Config) -> io::Result<Self> {
        config.check()?;
        let tokens = config.tokens.as_deref().map(TokenFile::open);
        let tls = config.tls.clone().map(|Tls { certificate, key }| {
            Files::read(vec![certificate.clone(), key.clone()], move || tls::read(&certificate, &key))
        });
        let tokens = tokens.transpose()?;
        let tls = tls.transpose()?;
        let (listener, address) = Listener::bind(&config).await?;
        health::recorder();
        let (stop, stopping) = Stopping::channel();
        let app = App::new(locks.for_efficiency().for_other_processes(), config, stopping, tokens);
        Ok(Self { app: Arc::new(app), tls: tls.map(Arc::new), listener, address, stop })
    }

    /// Where it listens.
    pub fn address(&self) -> &Listen {
        &self.address
    }

    /// Serves until `stop` completes. Then it grants nothing more, notifies its clients, and ends when they hold
    /// nothing. Streams end after the grace, and detached leases that would end with this process get all the time
    /// that they were promised. Those in a store with TTLs stay, and the next service renews them.
    pub async fn run(self, stop: impl Future<Output = ()>) {
        self.run_until(stop, std::future::pending()).await;
    }

    /// Like [`run`](Service::run). If `at_once` completes after `stop`, the service waits no longer. It is not
    /// polled before.
    pub async fn run_until(self, stop: impl Future<Output = ()>, at_once: impl Future<Output = ()>) {
        let app = self.app.clone();
        let announce_end = self.stop.clone();
        let clock = &**app.locks.clock();
        let set_the_end = async {
            stop.await;
            let end = clock.now().after(app.config.grace);
            announce_end.send_replace(Some(end));
            if let Some(last) = app.promised_until().filter(|last| *last > end) {
                let seconds = last.since(clock.now()).as_secs() + 1;
                tracing::warn!(
                    target: "fencepost",
                    "the service waits up to {seconds}s for detached leases, because its exit would free their locks"
                );
            }
            at_once.await;
            app.hurry();
            announce_end.send_replace(Some(end.min(clock.now())));
            std::future::pending().await
        };
        tokio::select! {
            biased;
            never = set_the_end => never,
            () = self.run_boxed() => {}
        }
    }

    /// Like [`run`](Service::run), for `fencepost serve --private`, whose only client is its parent process.
    #[doc(hidden)]
    pub async fn run_for_parent(self, stop: impl Future<Output = AtEnd>) {
        let app = self.app.clone();
        app.known_leases.make_private();
        app.hurry(); // its only client decides when it stops
        self.run(async {
            if stop.await == AtEnd::Release {
                app.release_leases_at_end();
            }
        })
        .await;
    }

    /// For [`run_for_parent`](Service::run_for_parent): returns a function that tells whether the parent has a lease.
    #[doc(hidden)]
    pub fn parent_has_leases(&self) -> impl Fn() -> bool + use<> {
        let app = self.app.clone();
        move || app.known_leases.any_lasts(app.locks.clock().now())
    }

    /// In a box, so that this crate compiles the server, and not the program that awaits it.
    #[inline(never)]
    fn run_boxed(self) -> BoxFuture<'static, ()> {
        Box::pin(self.accept_until_stopped())
    }

    async fn accept_until_stopped(self) {
        let Self { app, tls, mut listener, stop, address } = self;
        let clock = app.locks.clock().clone();
        let router = router::router(app.clone());
        let when_full = capacity::when_full(&app, router.clone());
        let most = app.max_connections();
        let spare = within_file_limit(2 * SPARE_CONNECTIONS) / 2; // at most an eighth of the open files
        let mut connections = JoinSet::new();
        let _upkeep = upkeep(app.clone(), tls.clone());
        let mut ends = stop.subscribe();

        loop {
            app.usage.set_connections(connections.len());
            let end = *ends.borrow_and_update();
            if end.is_some() && connections.is_empty() && !app.must_wait() {
                break;
            }

            let exit_at =
                end.map_or(Moment::END, |end| app.promised_until().unwrap_or(end).max(end).after(NOTIFY_WITHIN));
            tokio::select! {
                Ok(()) = ends.changed() => {}
                () = clock.sleep_until(exit_at) => break,
                Some(_) = connections.join_next() => {}
                () = app.session_leases.changed(), if end.is_some() => {}
                accepted = listener.accept(), if connections.len() < most + spare => match accepted {
                    Ok((stream, peer)) => {
                        let tls = tls.as_ref().map(|files| files.last());
                        let router = if connections.len() < most { &router } else { &when_full };
                        app.usage.set_connections(connections.len() + 1); // before its request can ask
                        task::spawn_in(&mut connections, serve(app.clone(), router.clone(), stream, tls, peer));
                    }
                    Err(error) => {
                        // Most often there are too many open files, and some will close.
                        tracing::warn!(target: "fencepost", %error, "the service cannot accept a connection");
                        clock::sleep(&*clock, Duration::from_millis(100)).await;
                    }
                },
            }
        }

        drop(listener);
        if let Listen::Unix(path) = address {
            // Somebody may have removed it already.
            let _ = std::fs::remove_file(path);
        }
        connections.shutdown().await;
        let has_time_left = app.await_recordings().await;
        app.leave().await;
        // Closing would wait for the same store a second time, and the end of the process closes the connections too.
        if has_time_left {
            app.locks.close().await;
        }
    }
}

/// How often the service looks for new tokens and a new certificate.
const LOOK_AT_FILES_EVERY: Duration = Duration::from_secs(1);

/// Starts the background tasks. They end when the set is dropped.
fn upkeep(app: Arc<App>, tls: Option<Arc<Files<ServerConfig>>>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let watching = app.clone();
    // A task of its own: a long list of locks must not delay the end of a lease.
    task::spawn_in(&mut tasks, async move {
        watching.watcher.watch(&watching.locks, &watching.config, &watching.warnings).await
    });
    task::spawn_in(&mut tasks, async move {
        let clock = &**app.locks.clock();
        let follow_files = async {
            loop {
                clock::sleep(clock, LOOK_AT_FILES_EVERY).await;
                app.tokens.iter().for_each(TokenFile::look);
                // `newest` reloads a file that has changed. Requests only call `last`, which never touches the disk.
                let _ = tls.as_deref().map(Files::newest);
            }
        };
        tokio::join!(app.session_leases.end_those_due(clock), follow_files, health::sum_up(clock));
    });
    tasks
}

/// A connection of any kind. With one type for all kinds, the HTTP server is compiled once.
trait Io: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

async fn serve(app: Arc<App>, router: Router, stream: Stream, tls: Option<Arc<ServerConfig>>, peer: Peer) {
    let stream: Box<dyn Io> = match (stream, tls) {
        (Stream::Tcp(stream), None) => Box::new(stream),
        (Stream::Unix(stream), _) if app.config.private.is_some() => {
            // The buffer only keeps the first bytes. Larger reads pass it by.
            let mut stream = BufReader::with_capacity(16, stream);
            let was_stopping = app.stopping.at().is_some();
            let first = tokio::select! {
                biased;
                read = stream.fill_buf() => read.ok().and_then(|bytes| bytes.first().copied()),
                _ = app.stopping.begun(), if !was_stopping => None,
                () = clock::sleep(&clock::BootClock, HEAD_WITHIN) => None,
            };
            match first {
                Some(byte) if frames::can_begin_with(byte) => {
                    return Box::pin(multiplex::answer(app, router, stream, peer)).await;
                }
                Some(_) => Box::new(stream),
                None => return,
            }
        }
        (Stream::Unix(stream), _) => Box::new(stream),
        (Stream::Tcp(stream), Some(tls)) => {
            // In a box, so that a connection without TLS needs no memory for the handshake.
            let accepting = Box::pin(TlsAcceptor::from(tls).accept(stream));
            let Some(accepted) = clock::within(&**app.locks.clock(), HEAD_WITHIN, accepting).await else { return };
            match accepted {
                Ok(stream) => Box::new(stream),
                Err(error) => return tracing::debug!(%error, "a client's TLS handshake failed"),
            }
        }
    };
    answer(&app, router, stream, peer).await;
}

async fn answer(app: &App, router: Router, stream: Box<dyn Io>, peer: Peer) {
    let is_used = AtomicBool::new(false);
    let stays_unused = async {
        clock::sleep(&clock::BootClock, HEAD_WITHIN).await; // a test can move the store's clock
        if is_used.load(Relaxed) {
            std::future::pending().await
        }
    };

    let service = service_fn(|request| {
        is_used.store(true, Relaxed);
        let (mut request, keep_alive) = KeepAlive::watch(request);
        let warning = app.warnings.check_request(&request);
        names::prepare(&mut request);
        request.extensions_mut().insert(peer.clone());
        router.clone().call(request).map_ok(|mut response| {
            keep_alive.announce(response.headers_mut());
            if let Some(warning) = warning {
                response.headers_mut().insert(rewriting::HEADER, warning);
            }
            response
        })
    });

    let was_stopping = app.stopping.at().is_some();
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_LIMIT)
        .max_buf_size(MAX_HEAD)
        .keep_alive(!was_stopping)
        .serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);

    let ended = tokio::select! {
        ended = &mut connection => ended,
        () = stays_unused => return,
        _ = app.stopping.begun(), if !was_stopping => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };

    if let Err(error) = ended {
        tracing::debug!(%error, "a connection broke");
    }
}
