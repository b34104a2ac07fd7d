//! Sends the claims and releases that tasks make at the same moment as one request, so that they share its cost and its
//! commit.
//!
//! # Design
//!
//! **A batch waits only for tasks that are ready to run.** A request that is alone is sent by its own task. Rejected: a
//! timer, or waiting for the answer to the last batch. Both make larger batches, but delay every lock on a distant
//! server.
//!
//! **A batch is only a first try.** If the batch does not complete a request, its task sends it alone. So one bad
//! request does not make the others fail, and nobody repeats a claim that was cancelled meanwhile (C1).

use std::{
    collections::HashSet,
    fmt, iter,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
};

use crate::{
    claim_path::PathChoice,
    exchange::{Outcome, Trail},
    name::LockName,
    task,
};

/// The most requests in one batch. The server works on one batch while the client reads the answers to another. It is
/// well below etcd's limit of 128 operations in a transaction.
const MAX_BATCH: usize = 32;

/// A connection that can send several requests as one.
pub trait SendBatch: Send + Sync + 'static {
    /// A claim or a release.
    type Request: Send;
    /// The server's reply to one request.
    type Answer: Send;
    /// Why a batch failed, if its requests would fail alone too.
    type Failure: Clone + Send;

    /// On a runtime with several threads, up to this many tasks send their requests alone. Raise it if a batch saves
    /// the server less than it costs to pass the requests between threads.
    const FEW_TASKS: usize = 1;

    /// Sends requests for different locks. Returns a result for each of them, in their order.
    fn send_batch(
        &self,
        requests: Vec<Self::Request>,
    ) -> impl Future<Output = Result<Vec<Batched<Self::Answer>>, Self::Failure>> + Send;
}

/// The outcome of a request in a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Batched<A> {
    /// The server has answered it.
    Done(A),
    /// The caller must send it alone.
    Alone {
        /// Whether the batch may have applied it, or may still do so.
        unclear: bool,
    },
}

impl<A> Batched<A> {
    /// The request has had no effect.
    pub const LEFT_OUT: Self = Self::Alone { unclear: false };
}

type Reply<C> = Result<Batched<<C as SendBatch>::Answer>, <C as SendBatch>::Failure>;

/// Makes batches for one connection.
pub struct Batcher<C: SendBatch> {
    entries: mpsc::UnboundedSender<Entry<C>>,
    in_flight: AtomicUsize,
    /// Batches begin when more requests than this are in flight.
    threshold: usize,
    choice: PathChoice,
}

/// A request that is in flight, until this is dropped. Keep it while the task sends the request by itself.
pub struct InFlight<'a, C: SendBatch>(&'a Batcher<C>);

struct Entry<C: SendBatch> {
    lock: LockName,
    request: C::Request,
    caller: oneshot::Sender<Reply<C>>,
}

impl<C: SendBatch> Batcher<C> {
    /// Starts a task on the current runtime, which must go on running it. The task ends when the batcher is dropped.
    /// Without a connection, the batcher leaves out every request.
    pub fn start(connection: Option<Arc<C>>) -> Self {
        let (entries, received) = mpsc::unbounded_channel();
        let choice = PathChoice::of_new_client();
        if let Some(connection) = connection {
            task::spawn(gather(connection, received, choice));
        }
        let has_threads = Handle::try_current().is_ok_and(|runtime| runtime.metrics().num_workers() > 1);
        let threshold = if has_threads { C::FEW_TASKS } else { 1 };
        Self { entries, in_flight: AtomicUsize::new(0), threshold, choice }
    }

    /// Counts a request as in flight.
    pub fn begin(&self) -> InFlight<'_, C> {
        self.in_flight.fetch_add(1, Relaxed);
        InFlight(self)
    }
}

impl<C: SendBatch> InFlight<'_, C> {
    /// Whether no other task has a request in flight.
    pub fn is_alone(&self) -> bool {
        self.0.in_flight.load(Relaxed) == 1
    }

    /// Sends the request in a batch, if other tasks have requests too. `request` returns `None` if a batch cannot serve
    /// it.
    ///
    /// # Errors
    /// The failure of the whole batch.
    ///
    /// # Cancel safety
    /// As for a single request: the server may apply one that is on its way.
    pub async fn try_batch(&self, lock: &LockName, request: impl FnOnce() -> Option<C::Request>) -> Reply<C> {
        let entries = &self.0.entries;
        let is_busy = self.0.in_flight.load(Relaxed) > self.0.threshold;
        if !self.0.choice.acts_busy(is_busy) || entries.is_closed() {
            return Ok(Batched::LEFT_OUT);
        }
        let Some(request) = request() else { return Ok(Batched::LEFT_OUT) };
        let (caller, reply) = oneshot::channel();
        // Both channels fail only if the batcher's runtime ends.
        let _ = entries.send(Entry { lock: lock.clone(), request, caller });
        reply.await.unwrap_or(Ok(Batched::Alone { unclear: true }))
    }

    /// As [`try_batch`](Self::try_batch), and marks the outcome in `trail`. `None` if the caller must send the request
    /// alone.
    ///
    /// # Errors
    /// The failure of the whole batch.
    ///
    /// # Cancel safety
    /// A request that is on its way stays pending in the trail.
    pub async fn try_marking(
        &self,
        lock: &LockName,
        trail: &Trail,
        request: impl FnOnce() -> Option<C::Request>,
    ) -> Result<Option<C::Answer>, C::Failure>
    where
        for<'f> &'f C::Failure: Into<Outcome>,
    {
        let open = trail.begin();
        let (outcome, answer) = match self.try_batch(lock, request).await {
            Ok(Batched::Done(answer)) => (Outcome::Known, Ok(Some(answer))),
            Ok(Batched::Alone { unclear }) => (if unclear { Outcome::Pending } else { Outcome::Known }, Ok(None)),
            Err(failure) => ((&failure).into(), Err(failure)),
        };
        open.end(outcome);
        answer
    }
}

impl<C: SendBatch> Drop for InFlight<'_, C> {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Relaxed);
    }
}

impl<C: SendBatch> fmt::Debug for Batcher<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batcher").field("in_flight", &self.in_flight).finish_non_exhaustive()
    }
}

async fn gather<C: SendBatch>(connection: Arc<C>, mut entries: mpsc::UnboundedReceiver<Entry<C>>, choice: PathChoice) {
    while let Some(first) = entries.recv().await {
        if entries.is_empty() {
            tokio::task::yield_now().await; // the runtime may have put this task before others that are ready
        }
        let others = iter::from_fn(|| entries.try_recv().ok());
        task::spawn(send(connection.clone(), iter::once(first).chain(others).take(MAX_BATCH).collect(), choice));
    }
}

async fn send<C: SendBatch>(connection: Arc<C>, entries: Vec<Entry<C>>, choice: PathChoice) {
    let mut locks = HashSet::with_capacity(entries.len());
    let mut requests = Vec::with_capacity(entries.len());
    let mut callers = Vec::with_capacity(entries.len());
    let mut left_out = Vec::new();

    // A cancelled claim must not follow the release that undoes it (C1).
    for entry in entries.into_iter().filter(|entry| !entry.caller.is_closed()) {
        // A server may check all conditions before it changes anything, so two claims would both find one lock free.
        if locks.insert(entry.lock) {
            requests.push(entry.request);
            callers.push(entry.caller);
        } else {
            left_out.push(entry.caller);
        }
    }

    let is_sent = !requests.is_empty() && choice.acts_busy(requests.len() > 1);
    let answers = if is_sent { connection.send_batch(requests).await } else { Ok(Vec::new()) };
    let mut answers = answers.map(Vec::into_iter);
    // Callers whose requests were not sent come after the last answer, so they get `LEFT_OUT` unless the batch failed.
    for caller in callers.into_iter().chain(left_out) {
        // The caller may have left meanwhile.
        let _ = caller.send(match &mut answers {
            Ok(answers) => Ok(answers.next().unwrap_or(Batched::LEFT_OUT)),
            Err(failure) => Err(failure.clone()),
        });
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;
    use crate::{claim_path::ClaimPath, mutex::Mutex};

    /// Answers each request with its text, and remembers the batches.
    #[derive(Default)]
    struct Echo(Mutex<Vec<Vec<String>>>);

    impl SendBatch for Echo {
        type Request = String;
        type Answer = String;
        type Failure = &'static str;
        const FEW_TASKS: usize = 3;

        async fn send_batch(&self, requests: Vec<String>) -> Result<Vec<Batched<String>>, &'static str> {
            self.0.lock().push(requests.clone());
            match requests[0].as_str() {
                "fails" => Err("failed"),
                "panics" => panic!("the task of the batch ends"),
                _ => Ok(requests.into_iter().map(Batched::Done).collect()),
            }
        }
    }

    fn started() -> (Arc<Echo>, Batcher<Echo>) {
        let echo = Arc::new(Echo::default());
        (echo.clone(), Batcher::start(Some(echo)))
    }

    async fn ask(batcher: &Batcher<Echo>, lock: &str) -> Reply<Echo> {
        batcher.begin().try_batch(&LockName::new(lock).unwrap(), || Some(lock.to_owned())).await
    }

    #[tokio::test]
    async fn a_request_that_finds_no_other_is_left_to_its_task() {
        let (echo, batcher) = started();
        assert_eq!(ask(&batcher, "a").await, Ok(Batched::LEFT_OUT));
        let _earlier = batcher.begin();
        assert_eq!(ask(&batcher, "a").await, Ok(Batched::LEFT_OUT));
        assert!(echo.0.lock().is_empty());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn on_several_threads_few_tasks_make_no_batch() {
        let (_, batcher) = started();
        let _earlier = [batcher.begin(), batcher.begin()];
        let third = batcher.begin();
        let lock = LockName::new("a").unwrap();
        let is_offered = async |in_flight: &InFlight<'_, Echo>| {
            let mut is_offered = false;
            let request = || {
                is_offered = true;
                None
            };
            in_flight.try_batch(&lock, request).await.unwrap();
            is_offered
        };
        assert!(!is_offered(&third).await);
        assert!(is_offered(&batcher.begin()).await);
    }

    #[tokio::test]
    async fn a_forced_path_makes_a_batch_of_one() {
        ClaimPath::Fast.force();
        let (_, batcher) = started();
        assert_eq!(ask(&batcher, "a").await, Ok(Batched::Done("a".into())));
    }

    #[tokio::test]
    async fn a_batch_has_each_lock_once() {
        let (echo, batcher) = started();
        let _earlier = batcher.begin();
        let answers = tokio::join!(ask(&batcher, "a"), ask(&batcher, "a"), ask(&batcher, "b"));
        assert_eq!(answers, (Ok(Batched::Done("a".into())), Ok(Batched::LEFT_OUT), Ok(Batched::Done("b".into()))));
        assert_eq!(*echo.0.lock(), [["a", "b"]]);
    }

    #[tokio::test]
    async fn c1_a_cancelled_request_is_not_sent() {
        let (echo, batcher) = started();
        let _earlier = batcher.begin();
        assert!(Box::pin(ask(&batcher, "a")).as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        tokio::try_join!(ask(&batcher, "b"), ask(&batcher, "c")).unwrap();
        assert_eq!(*echo.0.lock(), [["b", "c"]]);
    }

    impl From<&&str> for Outcome {
        fn from(_: &&str) -> Self {
            Self::Known
        }
    }

    #[tokio::test]
    async fn c2_a_batch_that_never_left_is_not_unclear() {
        ClaimPath::Fast.force();
        let (_, batcher) = started();
        let lock = LockName::new("a").unwrap();
        for (request, outcome) in [("fails", Outcome::Known), ("panics", Outcome::Pending)] {
            let trail = Trail::default();
            let _ = batcher.begin().try_marking(&lock, &trail, || Some(request.to_owned())).await;
            assert_eq!(trail.outcome(), outcome, "{request}");
        }
    }

    #[tokio::test]
    async fn c2_every_caller_learns_that_its_batch_has_failed() {
        let (_, batcher) = started();
        let _earlier = batcher.begin();
        for (first, outcome) in [("fails", Err("failed")), ("panics", Ok(Batched::Alone { unclear: true }))] {
            assert_eq!(tokio::join!(ask(&batcher, first), ask(&batcher, "b")), (outcome.clone(), outcome));
        }
    }
}
