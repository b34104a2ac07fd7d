//! The state that all operations of one client share.

use std::{
    fmt,
    sync::{Arc, Once},
    time::Duration,
};

use fencepost_core::{
    claim::{Holding, Mode},
    clock::Clock,
    error::Error,
    limits::Ttl,
    name::{LockName, Namespace},
    owner::Owner,
    window::Window,
};
use tokio::sync::Mutex;

use crate::{
    claims::Claims,
    config::{Access, Recipe, ZooKeeperConfig},
    connection::Servers,
    failure::{self, Failure},
    keys::Keys,
    listener::Listener,
    session::Session,
    sessions::Sessions,
    wire::{Code, CreateMode, CreateResponse, Request},
};

/// How often the client tries an operation whose connection breaks.
const TRIES: usize = 3;
/// How long a client that closes waits for its sweep. `Locks::close` waits a second for the store.
const SWEEP_WITHIN: Duration = Duration::from_millis(300);

pub(crate) struct Client {
    pub(crate) keys: Keys,
    pub(crate) access: Access,
    /// How many servers the URL names.
    pub(crate) named_servers: usize,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) claims: Arc<Claims>,
    pub(crate) listener: Arc<Listener>,
    /// Locked while the client removes expired cells.
    pub(crate) sweeping: Arc<Mutex<()>>,
    /// Limits how many waits for a change read their cells at a time, since renewals wait behind those replies (R1).
    /// The expiry is part of a node's data, so they cannot leave the value out.
    pub(crate) watched_reads: Arc<Window>,
    warned_of_path: Once,
    pub(crate) clock: Arc<dyn Clock>,
}

impl Client {
    /// Starts the listener, but sends nothing yet.
    pub(crate) fn new(config: &ZooKeeperConfig, namespace: &Namespace, clock: Arc<dyn Clock>) -> Result<Self, Error> {
        let claims = Arc::new(Claims::new(clock.clone()));
        let keys = Keys::new(&config.chroot, namespace, config.recipe);
        let listener = Arc::new(Listener::new(keys.clone(), claims.clone(), clock.clone()));
        let weak_listener = Arc::downgrade(&listener);
        let on_end = move |id, end| {
            if let Some(listener) = weak_listener.upgrade() {
                listener.session_ended(id, &end);
            }
        };

        let servers = Servers::new(config)?;
        let events = Arc::<Listener>::downgrade(&listener);
        let sessions = Sessions::new(servers, config.timeout, clock.clone(), events, Arc::new(on_end));

        Ok(Self {
            keys,
            access: config.access,
            named_servers: config.servers.len(),
            sessions: Arc::new(sessions),
            claims,
            listener,
            sweeping: Arc::default(),
            watched_reads: Window::new(clock.clone()),
            warned_of_path: Once::new(),
            clock,
        })
    }

    /// A session for requests that need no grant.
    pub(crate) async fn any_session(&self) -> Result<Arc<Session>, Failure> {
        match self.sessions.any() {
            Some(session) => Ok(session),
            None => self.sessions.get(Ttl::DEFAULT).await,
        }
    }

    /// Forgets a claim whose node is gone, because somebody has deleted it or the session has ended.
    pub(crate) fn place_lost(&self, owner: &Owner) -> Failure {
        self.claims.remove(owner);
        failure::place_lost()
    }

    /// Fails if the store cannot grant locks in this way.
    pub(crate) fn check_support(&self, holding: &Holding) -> Result<(), Failure> {
        match (holding.wants(), self.keys.recipe) {
            ([_], Recipe::Fencepost) => Ok(()),
            ([want], Recipe::Curator) if want.mode == Mode::Exclusive => Ok(()),
            ([_], Recipe::Curator) => Err(failure::unsupported("`recipe=curator` supports only exclusive locks")),
            _ => Err(failure::unsupported("ZooKeeper cannot grant several locks in one step")),
        }
    }

    /// Warns once if Curator would not find the lock under its name.
    pub(crate) fn warn_of_another_path(&self, name: &LockName) {
        if self.keys.recipe == Recipe::Curator && self.keys.is_encoded(name) {
            self.warned_of_path.call_once(|| {
                tracing::warn!(
                    "the lock's path is {}, so Curator is excluded only if it uses this path too; use a name and a \
                     namespace without `/`, spaces or other characters that Fencepost encodes",
                    self.keys.lock(name)
                );
            });
        }
    }

    /// A session for reads, after its server has caught up with the leader.
    pub(crate) async fn synchronized_session(&self) -> Result<Arc<Session>, Failure> {
        let session = self.any_session().await?;
        session.ask::<()>(Request::sync(self.keys.chroot())).await?;
        Ok(session)
    }

    /// Fails unless the server has a majority behind it. A deposed leader answers `sync` and reads until it notices.
    pub(crate) async fn expect_majority(&self) -> Result<(), Failure> {
        self.any_session().await?.ask(Request::empty_transaction()).await
    }

    /// Creates the container at `path`, and the container of the namespace.
    pub(crate) async fn create_containers(&self, session: &Session, path: &str) -> Result<(), Failure> {
        let create = |path: &str| Request::create(path, &[], self.access, CreateMode::Container);
        let (namespace, lock) =
            session.ask_both::<CreateResponse, CreateResponse>(create(&self.keys.namespace), create(path)).await?;
        let failure = |created: Result<CreateResponse, Failure>| {
            created.err().filter(|failure| !failure.cause.is(Code::NODE_EXISTS))
        };
        // Only the lock's container must exist afterwards. An administrator may have made the namespace in a place
        // where this client may create nothing.
        let Some(of_lock) = failure(lock) else { return Ok(()) };
        let failure = failure(namespace).filter(|_| of_lock.cause.is(Code::NO_NODE)).unwrap_or(of_lock);
        if failure.cause.is(Code::NO_NODE) {
            self.check_chroot(session).await?;
        }
        Err(failure)
    }

    /// Fails if the path from the URL does not exist.
    pub(crate) async fn check_chroot(&self, session: &Session) -> Result<(), Failure> {
        let chroot = self.keys.chroot();
        if session.has(chroot).await? { Ok(()) } else { Err(failure::no_chroot(chroot)) }
    }

    /// Closes the sessions if the client holds no lock. Otherwise they run out by themselves, with the grants.
    pub(crate) async fn close(&self) {
        // Waits for a running sweep of expired cells. Otherwise programs that run for a moment would never sweep.
        let _ = tokio::time::timeout(SWEEP_WITHIN, self.sweeping.lock()).await;
        let holds_nothing = self.claims.is_empty();
        for session in self.sessions.close() {
            if holds_nothing {
                session.close().await;
            }
        }
        self.claims.clear();
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("keys", &self.keys).finish_non_exhaustive()
    }
}

/// Begins an operation again if its connection broke. All operations can be repeated, because they find what the first
/// try has done.
pub(crate) async fn on_another_connection<T, V>(operation: impl Fn() -> V) -> Result<T, Failure>
where
    V: Future<Output = Result<T, Failure>>,
{
    let mut broken = 0;
    loop {
        match operation().await {
            Err(failure) if failure.cause.broken && broken + 1 < TRIES => broken += 1,
            // The server may have applied an earlier try, even if a later one failed.
            Err(failure) if broken > 0 => return Err(failure.outcome_unknown()),
            answer => return answer,
        }
    }
}
