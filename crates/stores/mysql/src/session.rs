//! One connection to one server. A task of its own owns it and sends one statement after the other, so a caller can
//! drop its future at any point without breaking the connection (C1).
//!
//! The statements wait in three [lanes](Lane), so that a flood of one kind doesn't keep the others waiting (R1).
//!
//! # Design
//!
//! **The task chooses the lane, not the statement.** A renewal reads and replaces records by the core's functions, as a
//! claim does. Rejected: a parameter through all of them, which only this store needs.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use fencepost_core::{
    answer_limit::AnswerLimit,
    clock::{Clock, Moment},
    exchange::{Delivery, Health, Silence},
    primary,
    store::BoxFuture,
    task,
};
use mysql_async::{Conn, prelude::Queryable};
use tokio::sync::{mpsc, oneshot};

use crate::{
    failure::{self, Cause, Failure},
    idle::Idle,
    liveness_lock::LivenessLock,
    prepared::{Statement, StatementCache},
    receipt::{self, Answer, column},
    server::Server,
    signal_lock::SignalLocks,
};

/// The most statements that wait in one lane.
const QUEUE: usize = 64;
/// So many releases go in a row, before the other statements have their turn again.
const RELEASES_IN_A_ROW: usize = 8;
/// After such a pause the server may have closed the connection.
const PAUSE: Duration = Duration::from_secs(1);
/// The time for a ping on a connection that the client doubts, beyond the three round trips of its set-up.
const PING_WITHIN: Duration = Duration::from_millis(250);

/// Where a statement waits for the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// It passes all others. This is for renewals, and for the peek of a claim whose wait timeout is running out.
    Urgent,
    /// It lets later statements pass, since a caller can release hundreds of locks at once. It passes no earlier one,
    /// which may acquire the signal lock that it releases.
    Release,
    Other,
}

tokio::task_local! {
    static LANE: Lane;
}

impl Lane {
    /// Puts all statements of `operation` into this lane.
    pub(crate) fn carry<F: Future>(self, operation: F) -> impl Future<Output = F::Output> {
        LANE.scope(self, operation)
    }
}

/// A connection. It ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Session {
    requests: mpsc::Sender<Request>,
    urgent: mpsc::Sender<Request>,
    releases: mpsc::Sender<Request>,
    health: Arc<Health>,
    pub(crate) server: Server,
    pub(crate) signal_locks: Arc<SignalLocks>,
    /// Whether the server's epoch names it as the primary, which it must before the first change.
    pub(crate) is_established: AtomicBool,
    /// In `mode=session`.
    pub(crate) liveness: Option<LivenessLock>,
}

#[derive(Debug)]
struct Request {
    statement: Statement,
    delivery: Delivery,
    is_urgent: bool,
    answer: Option<oneshot::Sender<Result<Answer, Failure>>>,
}

impl Session {
    /// Sets up a new connection, and checks that the server takes writes.
    pub(crate) async fn start(
        mut connection: Conn,
        address: &str,
        timeout: Duration,
        silence: Arc<Silence>,
        idle: Arc<Idle>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Failure> {
        let began = clock.now();
        let server = Server::set_up(&mut connection, address).await.map_err(Failure::not_applied)?;
        let (requests, others) = mpsc::channel(QUEUE);
        let (urgent, first) = mpsc::channel(QUEUE);
        let (releases, last) = mpsc::channel(QUEUE);
        let health = Arc::new(Health::queued(AnswerLimit::new(timeout)));
        let signal_locks =
            Arc::new(if server.has_signal_locks() { SignalLocks::enabled() } else { SignalLocks::disabled() });
        let cache = StatementCache::new(&server);
        let used = clock.now();
        let ping_within = (PING_WITHIN + used.since(began)).min(timeout);
        let idle_check = clock.sleep_until(idle.next_check(used, used).unwrap_or(Moment::END));

        task::spawn(drive(
            connection,
            cache,
            signal_locks.clone(),
            Queue { first, others, last, round: VecDeque::new(), idle, idle_check, used, ping_within },
            health.clone(),
            silence,
            clock,
        ));

        Ok(Self {
            requests,
            urgent,
            releases,
            health,
            is_established: server.is_established().into(),
            server,
            signal_locks,
            liveness: None,
        })
    }

    /// Takes a new liveness lock, unless other clients could not see it.
    pub(crate) async fn with_liveness_lock(self) -> Result<Self, Failure> {
        if self.server.has_peers {
            let message = "the server is one of several primaries of Galera or Group Replication, and the others cannot see that a session lives";
            return Err(Failure::misconfigured(message).advise("use `mode=lease`"));
        }
        let liveness = LivenessLock::random()?;
        self.send(format!("SELECT GET_LOCK({liveness}, 0)").into(), Delivery::Repeatable).await?;
        if !self.holds(liveness).await? {
            let message = "the connection did not keep its `GET_LOCK`, as behind a proxy that shares connections";
            return Err(Failure::misconfigured(message).advise("connect directly to the server, or use `mode=lease`"));
        }
        Ok(Self { liveness: Some(liveness), ..self })
    }

    /// Whether this connection holds the liveness lock where others look for it: on the server that takes writes.
    pub(crate) async fn holds(&self, liveness: LivenessLock) -> Result<bool, Failure> {
        match self
            .send(format!("SELECT IS_USED_LOCK({liveness}) <=> CONNECTION_ID()").into(), Delivery::Repeatable)
            .await
        {
            Err(failure) if failure.cause == Cause::ReadOnly => Ok(false),
            answer => column(answer?.rows.first().ok_or_else(failure::unexpected_answer)?, 0),
        }
    }

    /// Queues a statement whose reply nobody needs. Drops it if the queue is full.
    pub(crate) fn post(&self, statement: Statement) {
        let _ = self.requests.try_send(Request {
            statement,
            delivery: Delivery::Repeatable,
            is_urgent: false,
            answer: None,
        });
    }

    /// Sends a statement and waits for its answer.
    pub(crate) async fn send(&self, statement: Statement, delivery: Delivery) -> Result<Answer, Failure> {
        let (answer, answered) = oneshot::channel();
        let lane = LANE.try_get().unwrap_or(Lane::Other);
        let queue = match lane {
            Lane::Urgent => &self.urgent,
            Lane::Release => &self.releases,
            Lane::Other => &self.requests,
        };
        let is_urgent = lane == Lane::Urgent;
        if queue.send(Request { statement, delivery, is_urgent, answer: Some(answer) }).await.is_err() {
            return Err(failure::broken_before());
        }
        answered.await.unwrap_or_else(|_| Err(failure::broken()))
    }
}

impl AsRef<Health> for Session {
    fn as_ref(&self) -> &Health {
        &self.health
    }
}

impl primary::Session for Session {
    type Cause = Cause;

    const READ_ONLY: Cause = Cause::ReadOnly;

    fn is_closed(&self) -> bool {
        self.requests.is_closed()
    }

    /// [`Session::start`] refuses a replica.
    fn is_read_only(&self) -> bool {
        self.server.only_reads
    }
}

/// The statements that wait for the connection.
struct Queue {
    first: mpsc::Receiver<Request>,
    others: mpsc::Receiver<Request>,
    last: mpsc::Receiver<Request>,
    /// The statements that go next, unless an urgent one comes: those that were in `others`, and then some releases.
    round: VecDeque<Request>,
    idle: Arc<Idle>,
    /// Set anew only when it fires, so that a statement costs no timer.
    idle_check: BoxFuture<'static, ()>,
    /// When the last statement ended.
    used: Moment,
    ping_within: Duration,
}

impl Queue {
    /// `None` once the session is dropped, or has been idle for too long.
    async fn next(&mut self, clock: &dyn Clock) -> Option<Request> {
        loop {
            tokio::select! {
                biased;
                Some(request) = self.first.recv() => return Some(request),
                () = std::future::ready(()), if !self.round.is_empty() => return self.round.pop_front(),
                Some(release) = self.last.recv() => return self.begin_round(release),
                request = self.others.recv() => return request,
                () = &mut self.idle_check => {}
            }
            self.idle_check = clock.sleep_until(self.idle.next_check(self.used, clock.now())?);
        }
    }

    /// Returns the first statement of a round that has this release.
    fn begin_round(&mut self, release: Request) -> Option<Request> {
        let more = std::iter::from_fn(|| self.last.try_recv().ok());
        self.round.extend(std::iter::once(release).chain(more).take(RELEASES_IN_A_ROW));
        let releases = self.round.len();
        self.round.extend(std::iter::from_fn(|| self.others.try_recv().ok()).take(QUEUE));
        self.round.rotate_left(releases);
        self.round.pop_front()
    }

    /// The time limit for a ping before a statement, if the client must send one. A renewal does not risk its
    /// connection on a server that may be just slow, and full.
    fn ping_before(&self, request: &Request, now: Moment) -> Option<Duration> {
        if self.idle.doubts(self.used, now) && !request.is_urgent {
            return Some(self.ping_within);
        }
        (request.delivery == Delivery::Once && now.since(self.used) > PAUSE).then_some(Duration::MAX)
    }

    fn close(&mut self) {
        self.first.close();
        self.others.close();
        self.last.close();
    }

    /// Refuses the statements that are left. Dropping the queue would miss one that a caller adds at that moment.
    async fn drain(mut self) {
        self.close();
        let refuse = |Request { answer, .. }| {
            let _ = answer.map(|caller| caller.send(Err(failure::broken_before()))); // the caller may have gone
        };
        let drain = async |queue: &mut mpsc::Receiver<Request>| {
            while let Some(request) = queue.recv().await {
                refuse(request);
            }
        };
        self.round.drain(..).for_each(refuse);
        tokio::join!(drain(&mut self.first), drain(&mut self.others), drain(&mut self.last));
    }
}

async fn drive(
    mut connection: Conn,
    mut cache: StatementCache,
    signal_locks: Arc<SignalLocks>,
    mut queue: Queue,
    health: Arc<Health>,
    silence: Arc<Silence>,
    clock: Arc<dyn Clock>,
) {
    while let Some(request) = queue.next(&*clock).await {
        let ping = queue.ping_before(&request, clock.now());
        let Request { mut statement, answer, .. } = request;
        if answer.as_ref().is_some_and(oneshot::Sender::is_closed) {
            continue; // the caller has gone before it was sent
        }

        let is_change = receipt::is_change(statement.text());
        let signal = statement.retain_signal(|signal| signal_locks.allows(*signal));
        let exchange = async {
            if let Some(limit) = ping
                && !matches!(tokio::time::timeout(limit, connection.ping()).await, Ok(Ok(())))
            {
                return Err(failure::broken_before());
            }
            cache.exchange(&mut connection, statement).await
        };

        // Without an answer in time, the connection is of no use: a firewall that forgot it drops packets silently.
        let outcome = health.serve(&silence, is_change, exchange, |answer| answer.changed > 0).await;
        let outcome = outcome.unwrap_or_else(|| Err(failure::no_answer()));
        let used = clock.now();
        queue.used = used;
        if let Some(signal) = signal {
            signal_locks.record(signal, outcome.as_ref().ok().map(|answer| !is_change || answer.changed > 0), used);
        }

        let is_broken = matches!(&outcome, Err(failure) if matches!(failure.cause, Cause::Broken | Cause::Mismatch));
        if is_broken {
            queue.close(); // before the caller knows, so that it finds the connection closed
        }
        let _ = answer.map(|caller| caller.send(outcome)); // the caller may have gone
        if is_broken {
            drop(connection);
            return queue.drain().await;
        }
    }

    queue.drain().await;
    let _ = connection.disconnect().await; // the server would also notice by itself
}
