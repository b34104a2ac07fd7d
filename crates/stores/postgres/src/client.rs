//! The state that all operations of one store share.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI32, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost_core::{
    batcher::{Batcher, InFlight},
    batches::RenewalLimit,
    cells::bells::Bells,
    claim::{Claim, Holding},
    claim_path::{ClaimPath, PathChoice},
    clock::{self, Clock},
    demand::Demand,
    error::Error,
    exchange::Trail,
    name::Namespace,
    particulars::Particulars,
    primary::Session as _,
    store::Losses,
    task::Home,
    wake_ups::WakeUps,
};
use tokio::sync::watch;
use tokio_postgres::Row;

use crate::{
    background::Extensions,
    batch::{BatchSender, Change, Situation, Take, path_of},
    claims::Claims,
    config::{Mode, PostgresConfig},
    connection::Connection,
    failure::{self, Failure},
    session::{Parameter, Session},
    statements::Statement,
    uncollected::Uncollected,
};

/// With `mode=session`, a holder trusts its grant for this long after the last reply on the session. With the timeouts
/// that the client sets, the server notices a vanished client after 35 s at the earliest. Only then can another client
/// get the lock.
pub(crate) const SESSION_LASTS: Duration = Duration::from_secs(15);

/// Clients without a session have numbers below this one. Sessions have this number or a higher one.
const FIRST_SESSION: i32 = 1 << 30;

/// How many locks one statement renews. Their rows stay locked until it commits, so a larger batch would delay
/// releases.
pub(crate) const RENEWED_TOGETHER: usize = 250;
/// How many full batches of renewals can be in flight at once.
const RENEWING: usize = 4;

#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) connection: Arc<Connection>,
    /// Carries the renewals while a locked row delays them on `connection`.
    pub(crate) second_connection: Arc<Connection>,
    /// Carries the long statement of a listing in a large table.
    pub(crate) scan_connection: Arc<Connection>,
    pub(crate) batcher: Batcher<BatchSender>,
    choice: PathChoice,
    pub(crate) renewing: RenewalLimit,
    pub(crate) namespace: Namespace,
    /// Grants last as long as the connection.
    pub(crate) in_session: bool,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) claims: Claims,
    pub(crate) uncollected: Uncollected,
    pub(crate) extensions: Extensions,
    /// The tasks that wait for a change of a cell.
    pub(crate) cells: Bells,
    pub(crate) details: Particulars,
    pub(crate) messages: watch::Sender<Messages>,
    pub(crate) home: Arc<Home>,
    pub(crate) demand: Demand,
    /// The listener runs, or a timer will start it if the client still holds a lock then.
    pub(crate) will_listen: AtomicBool,
    /// The callers that need messages, and are neither holders nor waiters.
    pub(crate) listening_callers: AtomicUsize,
    /// The listener has found a pooler.
    pub(crate) polls: AtomicBool,
    /// Names this client's channel.
    number: AtomicI32,
    pub(crate) losses: Losses,
    pub(crate) wake_ups: WakeUps,
}

/// Whether this client gets messages.
#[derive(Clone, Debug)]
pub(crate) enum Messages {
    /// The client does not listen. The failure is the reason, if the client knows one.
    Disconnected(Option<Failure>),
    /// Messages arrive on this session.
    Received(Arc<Session>),
    /// A pooler drops the messages, so the client polls.
    Dropped,
}

impl Messages {
    /// The session for messages, unless it has ended.
    pub(crate) fn session(&self) -> Option<&Arc<Session>> {
        match self {
            Self::Received(session) if !session.is_closed() => Some(session),
            _ => None,
        }
    }
}

impl Client {
    pub(crate) fn new(
        config: &PostgresConfig,
        namespace: &Namespace,
        clock: Arc<dyn Clock>,
    ) -> Result<Arc<Self>, Error> {
        let connection = Connection::closing_after(config, config.idle_timeout, clock.clone())?;
        let sender = BatchSender { connection: connection.clone(), namespace: namespace.clone() };

        Ok(Arc::new(Self {
            second_connection: connection.spare(),
            scan_connection: connection.spare(),
            home: connection.home.clone(),
            connection,
            choice: PathChoice::of_new_client(),
            batcher: Batcher::start((config.mode != Mode::Session).then(|| Arc::new(sender))),
            renewing: RenewalLimit::new(RENEWING, RENEWED_TOGETHER),
            namespace: namespace.clone(),
            in_session: config.mode == Mode::Session,
            uncollected: Uncollected::default(),
            extensions: Extensions::default(),
            claims: Claims::new(clock.clone()),
            clock,
            cells: Bells::default(),
            details: Particulars::default(),
            messages: watch::Sender::new(Messages::Disconnected(None)),
            demand: Demand::default(),
            will_listen: AtomicBool::new(false),
            listening_callers: AtomicUsize::new(0),
            polls: AtomicBool::new(false),
            number: AtomicI32::new(random_number()),
            losses: Losses::default(),
            wake_ups: WakeUps::default(),
        }))
    }

    /// The channel for messages to this client; `None` while it polls instead.
    pub(crate) fn number(&self) -> Option<i32> {
        (!self.polls.load(Relaxed)).then(|| self.number.load(Relaxed))
    }

    pub(crate) fn set_number(&self, number: i32) {
        self.number.store(number, Relaxed);
    }

    /// The session for messages, while there is one.
    pub(crate) fn session(&self) -> Option<Arc<Session>> {
        self.messages.borrow().session().cloned()
    }

    /// Sends a statement about grants. With `mode=session`, it uses only the session on which they depend, since the
    /// reply also shows that this session is alive.
    pub(crate) async fn call_for_grants(
        &self,
        statement: Statement,
        with: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Failure> {
        match (self.in_session, self.session()) {
            (false, _) => self.connection.call(statement, with).await,
            (true, Some(session)) => self.connection.send(&session, statement, with).await,
            (true, None) => Err(failure::session_ended()),
        }
    }

    /// Tries to take a lock in a batch, or without `take` to release it. Returns the fence; `None` if the caller must
    /// send its request alone.
    pub(crate) async fn try_batch(
        &self,
        in_flight: &InFlight<'_, BatchSender>,
        holding: &Holding,
        take: Option<Take>,
        trail: &Trail,
    ) -> Result<Option<i64>, Failure> {
        let name = holding.name();
        let situation = Situation {
            is_alone: in_flight.is_alone(),
            in_session: self.in_session,
            is_awaited: self.claims.is_awaited(name),
        };
        match path_of(holding.wants(), situation, self.choice) {
            ClaimPath::General => Ok(None),
            ClaimPath::Fast => {
                in_flight
                    .try_marking(name, trail, || Some(Change { name: name.clone(), owner: holding.owner, take }))
                    .await
            }
        }
    }

    /// How long a grant is valid, counted from when the client sent its request.
    pub(crate) fn grant_lasts(&self, claim: &Claim) -> Duration {
        if self.in_session { SESSION_LASTS } else { claim.ttl.get() }
    }

    pub(crate) async fn sleep(&self, span: Duration) {
        clock::sleep(&*self.clock, span).await;
    }

    /// Ends the background work.
    pub(crate) fn close(&self) {
        // The connection first: a waiter that wakes up must find it closed, or it would queue again and never be woken.
        self.connection.close();
        self.second_connection.close();
        self.scan_connection.close();
        self.claims.close();
        self.cells.ring_all();
    }
}

/// A number for a client without a session.
pub(crate) fn random_number() -> i32 {
    fastrand::i32(1..FIRST_SESSION)
}
