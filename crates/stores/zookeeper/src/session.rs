//! One session. Its task owns the connection, keeps the session alive, and reconnects.

mod heartbeat;
mod task;

use std::{
    collections::{HashMap, VecDeque},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost_core::{
    answer_limit::AnswerLimit,
    clock::{Clock, Moment},
    diagnosis::{Finding, Severity},
    future::erased,
    limits::Ttl,
    mutex::Mutex,
    particulars::Particulars,
    single_flight::SingleFlight,
};
use futures_util::future::join_all;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc, oneshot, watch};

pub(crate) use crate::session::task::{End, EventHandler, Events, State, Watcher};
use crate::{
    connection::{Servers, WantedSession},
    failure::{self, Failure, if_exists},
    session::{
        heartbeat::Heartbeat,
        task::{Batch, Call, Task},
    },
    wire::{Code, GetChildrenResponse, GetDataResponse, Reader, Request, Response, Stat},
};

/// The limit of batches that wait for the task.
const QUEUE: usize = 256;
/// The limit for concurrent listings of one queue. Thousands of long replies would delay the heartbeat until the
/// session ends.
const LISTING: usize = 16;
/// The number of semaphores that limit listings. With this many, different locks seldom wait for each other.
const SEMAPHORES: usize = 64;

/// The handle of a session.
#[derive(Debug)]
pub(crate) struct Session {
    /// The session's ID in the ensemble. Its nodes carry the ID too.
    pub(crate) id: i64,
    /// The timeout that the servers granted.
    pub(crate) timeout: Duration,
    /// Caches the JSON about the claimant for this session's nodes.
    pub(crate) details: Particulars,
    /// The length of the paths of its nodes, which `claims` counts.
    pub(crate) path_bytes: AtomicUsize,
    /// Limits the listings of each queue. A hash of the lock's path chooses the semaphore.
    listing: Box<[Semaphore; SEMAPHORES]>,
    /// How many requests have succeeded.
    answers: AtomicU64,
    limit: Arc<AnswerLimit>,
    calls: mpsc::Sender<Batch>,
    state: watch::Receiver<State>,
    clock: Arc<dyn Clock>,
    /// When the client sent the last `sync` that was answered.
    caught_up: Mutex<Moment>,
    /// Lets all tasks that need a `sync` share one.
    catching_up: SingleFlight<Failure>,
}

impl Session {
    /// Opens a session. It lives until it is closed, or a timeout after the handle was dropped.
    pub(crate) async fn open(
        servers: Servers,
        ttl: Ttl,
        answer_within: Duration,
        clock: Arc<dyn Clock>,
        events: Events,
    ) -> Result<Self, Failure> {
        let asked_ms = i32::try_from(ttl.millis()).unwrap_or(i32::MAX);
        let wanted = WantedSession { timeout_ms: asked_ms, last_seen: 0, session: 0, session_key: &[0; 16] };
        let handshake = servers.connect(wanted, answer_within, &*clock).await?;
        let response = handshake.response;
        let now = clock.now();
        let timeout_ms = u64::try_from(response.timeout_ms).ok().filter(|ms| *ms > 0 && response.session != 0);
        let timeout = Duration::from_millis(timeout_ms.ok_or_else(failure::unexpected_reply)?);
        let finding = timeout_finding(ttl.get(), timeout);
        if finding.is_problem() {
            tracing::warn!("{finding}");
        }

        let took = now.since(handshake.sent.moment());
        if took >= timeout {
            let message = format!(
                "opening a ZooKeeper session took {took:?}, but the session lasts only {timeout:?}, so it had already \
                 expired"
            );
            return Err(failure::late(message));
        }

        let limit = Arc::new(AnswerLimit::new(answer_within));
        // Opening a session is a write.
        if took >= answer_within {
            limit.note_slowness();
        }

        let (calls, received) = mpsc::channel(QUEUE);
        let (sender, state) = watch::channel(State { proven: handshake.sent, connection: 0, over: None });

        let task = Task {
            servers,
            clock: clock.clone(),
            limit: limit.clone(),
            id: response.session,
            session_key: response.password,
            timeout,
            last_seen: 0,
            last_xid: 0,
            heard: now,
            heartbeat: Heartbeat::of_a_new_session(timeout, handshake.sent),
            calls: received,
            state: sender,
            unanswered: VecDeque::new(),
            watchers: HashMap::new(),
            events,
        };

        fencepost_core::task::spawn(task.run(handshake.connection));
        Ok(Self {
            id: response.session,
            timeout,
            details: Particulars::default(),
            path_bytes: AtomicUsize::new(0),
            answers: AtomicU64::new(0),
            listing: Box::new(std::array::from_fn(|_| Semaphore::new(LISTING))),
            limit,
            calls,
            state,
            caught_up: Mutex::default(),
            catching_up: SingleFlight::new(clock.clone()),
            clock,
        })
    }

    pub(crate) fn state(&self) -> State {
        self.state.borrow().clone()
    }

    pub(crate) fn is_over(&self) -> bool {
        self.state.borrow().over.is_some()
    }

    /// Completes when the session has ended, with the reason. Does not keep the session alive.
    pub(crate) fn over(&self) -> impl Future<Output = End> + Send + use<> {
        let mut state = self.state.clone();
        async move {
            let over = state.wait_for(|state| state.over.is_some()).await.ok().and_then(|state| state.over.clone());
            over.unwrap_or(End::Closed) // the runtime ends
        }
    }

    /// Waits until the state is as wanted, or the session has ended.
    pub(crate) async fn wait_for(&self, wanted: impl Fn(&State) -> bool) -> State {
        let mut state = self.state.clone();
        // The task ends only after it has set `over`.
        let found = state.wait_for(|state| state.over.is_some() || wanted(state)).await.map(|state| state.clone());
        found.unwrap_or_else(|_| self.state())
    }

    /// Completes when the client has handled the events of all changes to watched nodes before this call.
    pub(crate) async fn catch_up(&self, chroot: &str) -> Result<(), Failure> {
        let since = self.clock.now();
        let sync = async {
            let sent = self.clock.now();
            // Events arrive before an answer that the server gives after them.
            self.ask::<()>(Request::sync(chroot)).await?;
            *self.caught_up.lock() = sent;
            Ok(())
        };
        self.catching_up.run(|| Ok((*self.caught_up.lock() >= since).then_some(())), sync).await
    }

    /// Waits until the caller may list the queue of this lock, as long as the server answers others.
    pub(crate) async fn turn_to_list(&self, lock: &str) -> Result<SemaphorePermit<'_>, Failure> {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(lock);
        let turn = self.listing[hash as usize % SEMAPHORES].acquire();
        self.within(async { turn.await.map_err(|_| Failure::closed()) }).await
    }

    pub(crate) async fn ask<A: Response>(&self, request: Request) -> Result<A, Failure> {
        self.ask_one(request, None, false).await
    }

    /// Sends one request about a node. `None` if there is no such node.
    pub(crate) async fn find<A: Response>(&self, request: Request) -> Result<Option<A>, Failure> {
        if_exists(self.ask(request).await)
    }

    /// Whether a node exists. Newer servers refuse the question if the client may not read the node, but only if it is
    /// there.
    pub(crate) async fn has(&self, path: &str) -> Result<bool, Failure> {
        match self.find::<Stat>(Request::exists(path)).await {
            Err(failure) if failure.cause.is(Code::NO_AUTH) => Ok(true),
            found => Ok(found?.is_some()),
        }
    }

    /// Reads a node, and sends its next change to `watcher`. If there is no such node, `watcher` gets nothing.
    pub(crate) async fn watch(&self, path: &str, watcher: Watcher) -> Result<Option<GetDataResponse>, Failure> {
        if_exists(self.ask_one(Request::get(path, true), Some((path.to_owned(), watcher)), false).await)
    }

    /// Sends the next change of a node to `watcher`. If there is no such node, that is its creation.
    pub(crate) async fn watch_for(&self, path: &str, watcher: Watcher) -> Result<Option<Stat>, Failure> {
        let watched = Some((path.to_owned(), watcher));
        if_exists(self.ask_one(Request::appears(path), watched, false).await)
    }

    /// Lists a node's children, and sends the next change of that list to `watcher`. If there is no such node,
    /// `watcher` gets nothing.
    pub(crate) async fn watch_children(
        &self,
        path: &str,
        watcher: Watcher,
    ) -> Result<Option<GetChildrenResponse>, Failure> {
        if_exists(self.ask_one(Request::children(path, true), Some((path.to_owned(), watcher)), false).await)
    }

    /// Ends the session in the ensemble, and every node of it.
    pub(crate) async fn close(&self) {
        let _: Result<(), _> = self.ask_one(Request::close_session(), None, true).await;
    }

    /// Sends two requests right after each other.
    pub(crate) async fn ask_both<A: Response, B: Response>(
        &self,
        first: Request,
        second: Request,
    ) -> Result<(Result<A, Failure>, Result<B, Failure>), Failure> {
        let (first, second, _) = self.ask_three::<A, B, ()>(first, second, None).await?;
        Ok((first, second))
    }

    /// Sends two requests right after each other, and a third one if there is one.
    pub(crate) async fn ask_three<A: Response, B: Response, C: Response>(
        &self,
        first: Request,
        second: Request,
        third: Option<Request>,
    ) -> Result<(Result<A, Failure>, Result<B, Failure>, Option<Result<C, Failure>>), Failure> {
        let (first, a) = call(first);
        let (second, b) = call(second);
        let (third, c) = third.map(call).unzip();

        self.within(async {
            self.send([first, second].into_iter().chain(third).collect()).await?;
            let a = self.read(a.await);
            let b = self.read(b.await);
            let c = match c {
                Some(c) => Some(self.read(c.await)),
                None => None,
            };
            Ok((a, b, c))
        })
        .await
    }

    /// Sends any number of requests right after each other. The answers have the same order.
    pub(crate) async fn ask_all<A: Response>(&self, requests: Vec<Request>) -> Vec<Result<A, Failure>> {
        let count = requests.len();
        let (all, answers): (Vec<_>, Vec<_>) = requests.into_iter().map(call).unzip();
        let got = self
            .within(async {
                self.send(all).await?;
                Ok(join_all(answers.into_iter().map(async |answer| self.read(answer.await))).await)
            })
            .await;
        got.unwrap_or_else(|failure| std::iter::repeat_with(|| Err(failure.clone())).take(count).collect())
    }

    async fn ask_one<A: Response>(
        &self,
        request: Request,
        watcher: Option<(String, Watcher)>,
        last: bool,
    ) -> Result<A, Failure> {
        let (call, answer) = call(request);
        let call = Call { watcher, last, ..call };
        let answered = self.within(async {
            self.send(vec![call]).await?;
            Ok(answer.await)
        });
        self.read(erased(pin!(answered)).await?)
    }

    async fn send(&self, all: Vec<Call>) -> Result<(), Failure> {
        self.calls.send(Batch(all)).await.map_err(|_| self.why_over())
    }

    fn read<A: Response>(&self, answer: Answered) -> Result<A, Failure> {
        let body = answer.unwrap_or_else(|_| Err(self.why_over()))?;
        self.answers.fetch_add(1, Relaxed);
        A::read(&mut Reader::new(&body)).ok_or_else(failure::unexpected_reply)
    }

    fn why_over(&self) -> Failure {
        match &self.state.borrow().over {
            Some(End::Refused(failure)) => failure.clone(),
            Some(End::Closed) => Failure::closed(),
            _ => failure::session_over(),
        }
    }

    /// Fails if the server answers none of the session's requests within the time limit.
    async fn within<T>(&self, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        self.limit.wait_behind(&self.answers, pin!(work)).await.unwrap_or_else(|| Err(failure::no_answer()))
    }
}

type Answered = Result<Result<Vec<u8>, Failure>, oneshot::error::RecvError>;

fn call(request: Request) -> (Call, oneshot::Receiver<Result<Vec<u8>, Failure>>) {
    let (answer, to_come) = oneshot::channel();
    (Call { request, watcher: None, answer, last: false }, to_come)
}

/// The finding about the timeout that the servers grant for a TTL.
pub(crate) fn timeout_finding(asked: Duration, granted: Duration) -> Finding {
    let found = format!("ZooKeeper granted a session timeout of {granted:?} instead of {asked:?}");
    match granted.cmp(&asked) {
        std::cmp::Ordering::Equal => Finding::ok("session-timeout", format!("a TTL of {asked:?} is granted")),
        std::cmp::Ordering::Less => Finding::ok("session-timeout", found)
            .matters(Severity::Risk, "holders lose their locks after a shorter outage")
            .change(format!("set `maxSessionTimeout={}` on the servers", asked.as_millis())),
        std::cmp::Ordering::Greater => Finding::ok("session-timeout", found)
            .matters(Severity::Risk, "the lock of a dead holder comes free later")
            .change(format!("set `minSessionTimeout={}` on the servers", asked.as_millis())),
    }
}
