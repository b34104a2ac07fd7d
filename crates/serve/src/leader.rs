//! `GET /leader` and `GET /metrics` beside a candidate: whether it leads, for load balancers, probes and Prometheus.
//!
//! # Design
//!
//! **The answer comes from memory and the clock.** Load balancers ask every second, and a store that is unreachable
//! must not hold their probes up. Each answer reads the deadline of the lease, so a process that wakes from a pause
//! does not claim to lead. Rejected: asking the store for each probe; a flag that a timer clears, which is still set
//! after a pause.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use axum::{
    Json,
    response::{IntoResponse, Response},
};
use fencepost::{
    Efficiency, Error, LeaseWatcher, LockName, Locks,
    clock::{self, BootClock, Clock, Moment, wall_unix_ms},
    election::{Election, Leader},
};
use fencepost_core::{mutex::Mutex, task};
use futures_util::future::BoxFuture;
use serde::Serialize;
use tokio::task::JoinSet;

use crate::{
    jobs::metrics::CONTENT_TYPE,
    leaderships::{self, Gauges, family},
    probes::{self, Pages},
    problem::{NO_LEADER, Problem},
    view::{self, millis},
};

/// The page asks the store for the leader at least this often.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// The pause after a store did not answer.
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// A client has this long to ask and to take the answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// Answers `GET /leader` while this process is a candidate: 200 with its value while it leads, else 503 with the
/// leader. `GET /metrics` has the same answer as [gauges](fencepost::observe) for Prometheus. It also says how long the
/// store has been silent.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use fencepost::{LockName, Locks};
/// use fencepost_serve::LeaderPage;
///
/// let mut page = LeaderPage::open("127.0.0.1:8081".parse()?, LockName::new("scheduler")?).await?;
/// let locks = Locks::open("redis://10.0.0.5").await?.for_efficiency();
/// page.observe(&locks)?;
/// let leadership = locks.election("scheduler")?.campaign("10.0.0.5:8080").await?;
/// page.leads(leadership.lease().watcher(), leadership.term(), "10.0.0.5:8080", Duration::from_secs(5));
/// leadership.run(async { /* lead */ }).await?;
/// page.leads_no_more();
/// leadership.resign().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "the page ends when it is dropped"]
pub struct LeaderPage {
    address: SocketAddr,
    known: Arc<Known>,
    tasks: JoinSet<()>,
}

/// The state from which the page responds.
#[derive(Debug)]
struct Known {
    name: LockName,
    /// This process's leadership, also after its end.
    ours: Mutex<Option<Ours>>,
    seen: Mutex<Option<Seen>>,
    /// When the page began to ask the store.
    observed_since: OnceLock<Moment>,
    /// `None` if this process has no health check.
    health: Mutex<Option<Health>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Health {
    healthy_until: Moment,
    /// Over all terms.
    unhealthy: Duration,
    /// How many terms the check has ended.
    unhealthy_terms: u32,
}

#[derive(Debug)]
struct Ours {
    /// `None` after its end.
    lease: Option<LeaseWatcher>,
    term: u64,
    word: String,
    ends_early: Duration,
    won_unix_ms: u64,
}

impl Ours {
    fn lasts(&self) -> bool {
        // `remaining` is `None` on stores without a TTL.
        self.lease.as_ref().is_some_and(|lease| lease.remaining().is_none_or(|left| left > self.ends_early))
    }
}

/// The store's last reply about the leader.
#[derive(Clone, Debug)]
struct Seen {
    leader: Option<Leader>,
    since_unix_ms: Option<u64>,
    at: Moment,
}

impl LeaderPage {
    /// Listens, and answers from now on.
    ///
    /// # Errors
    /// If the address is in use or not of this host.
    pub async fn open(address: SocketAddr, name: LockName) -> io::Result<Self> {
        let (listener, address) = probes::bind(address).await?;
        let known = Arc::new(Known {
            name,
            ours: Mutex::default(),
            seen: Mutex::default(),
            observed_since: OnceLock::new(),
            health: Mutex::default(),
        });
        let mut tasks = JoinSet::new();
        task::spawn_in(&mut tasks, probes::serve(listener, known.clone(), ANSWER_WITHIN));
        Ok(Self { address, known, tasks })
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Begins to watch who else leads.
    ///
    /// # Errors
    /// [`Unsupported`](fencepost::ErrorKind::Unsupported) if the store has no elections.
    pub fn observe(&mut self, locks: &Locks<Efficiency>) -> Result<(), Error> {
        let election = locks.election(self.known.name.as_str())?;
        self.known.observed_since.get_or_init(|| BootClock.now());
        task::spawn_in(&mut self.tasks, observe(self.known.clone(), locks.clone(), election));
        Ok(())
    }

    /// This process leads with this leader value, until the lease has only `ends_early` left. Call it once for each
    /// term.
    pub fn leads(&self, lease: LeaseWatcher, term: u64, word: impl Into<String>, ends_early: Duration) {
        if let Some(health) = &mut *self.known.health.lock() {
            health.healthy_until = BootClock.now(); // a check of an earlier term says nothing about this one
        }
        let won_unix_ms = wall_unix_ms(&BootClock);
        *self.known.ours.lock() = Some(Ours { lease: Some(lease), term, word: word.into(), ends_early, won_unix_ms });
    }

    /// For `fencepost elect`: the leader counts as healthy for the next `healthy_for`, and has been unhealthy for a
    /// further `unhealthy`. The metrics of the health check exist from the first call on.
    #[doc(hidden)]
    pub fn note_check(&self, healthy_for: Duration, unhealthy: Duration) {
        let mut health = self.known.health.lock();
        let health = health.get_or_insert_default();
        health.healthy_until = BootClock.now().after(healthy_for);
        health.unhealthy += unhealthy;
    }

    /// For `fencepost elect`: the health check ends this term.
    #[doc(hidden)]
    pub fn note_unhealthy_term(&self) {
        self.known.health.lock().get_or_insert_default().unhealthy_terms += 1;
    }

    /// This process has ended its work as the leader.
    pub fn leads_no_more(&self) {
        if let Some(ours) = &mut *self.known.ours.lock() {
            ours.lease = None;
        }
    }
}

/// Keeps `known.seen` up to date. Each round starts a new observer, whose first `next` returns the current leader. The
/// second `next` only ends the pause early if the leader changes.
async fn observe(known: Arc<Known>, locks: Locks<Efficiency>, election: Election<Efficiency>) {
    loop {
        let looked = async {
            let mut observer = election.observe();
            let at = BootClock.now();
            known.saw(observer.next().await?, at, &locks).await;
            clock::within(&BootClock, LOOK_EVERY, observer.next()).await.transpose()
        };
        if let Err(error) = looked.await {
            tracing::debug!(%error, "it is not known who leads");
            clock::sleep(&BootClock, LOOK_AGAIN_AFTER).await;
        }
    }
}

impl Pages for Known {
    fn paths(&self) -> &[&str] {
        &["/leader", "/metrics"]
    }

    fn get<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Response> {
        Box::pin(async move { if path == "/metrics" { self.metrics() } else { self.leader() } })
    }
}

impl Known {
    async fn saw(&self, leader: Option<Leader>, at: Moment, locks: &Locks<Efficiency>) {
        let before = self.seen.lock().clone().filter(|before| before.leader == leader);
        let since_unix_ms = match (&leader, before.and_then(|before| before.since_unix_ms)) {
            (Some(leader), None) => self.since(leader, locks).await,
            (_, since) => since,
        };
        *self.seen.lock() = Some(Seen { leader, since_unix_ms, at });
    }

    /// When the leader got the lock of the election.
    async fn since(&self, leader: &Leader, locks: &Locks<Efficiency>) -> Option<u64> {
        let states = locks.store().inspect(Some(&self.name)).await.ok()?;
        let mut holders = states.iter().flat_map(|state| &state.holders);
        holders.find(|holder| holder.claimant.without_process() == leader.claimant)?.since_unix_ms
    }

    fn metrics(&self) -> Response {
        let ours = self.ours.lock();
        let gauges = Gauges {
            name: &self.name,
            is_leading: ours.as_ref().is_some_and(Ours::lasts),
            won_unix_ms: ours.as_ref().map(|ours| ours.won_unix_ms),
        };

        let now = BootClock.now();
        let health = *self.health.lock();
        let healthy = health.map(|health| f64::from(gauges.is_leading && now < health.healthy_until));
        let unhealthy = health.map(|health| health.unhealthy.as_secs_f64().floor());
        let terms = health.map(|health| f64::from(health.unhealthy_terms));
        let answered = self.seen.lock().as_ref().map(|seen| seen.at).or(self.observed_since.get().copied());
        let silent = answered.map(|at| now.since(at).as_secs_f64().floor());

        let gauges = [gauges];
        let families = [
            leaderships::to_text(&gauges),
            family(&gauges, "healthy", "Whether this process leads and passes its health check", |_| healthy),
            family(&gauges, "unhealthy_seconds_total", "How long it has led without passing", |_| unhealthy),
            family(&gauges, "unhealthy_terms_total", "How many of its terms the health check has ended", |_| terms),
            family(&gauges, "store_silent_seconds", "How long ago the store last answered", |_| silent),
        ];
        ([CONTENT_TYPE], families.concat()).into_response()
    }

    fn leader(&self) -> Response {
        let ended = match &*self.ours.lock() {
            Some(ours) if ours.lasts() => return ours.word.clone().into_response(),
            ours => ours.as_ref().map(|ours| ours.term),
        };
        NotLeading::new(&self.name, self.seen.lock().clone(), ended).into_response()
    }
}

/// Why a probe gets no 200.
#[derive(Debug, Serialize)]
struct NotLeading {
    #[serde(flatten)]
    problem: Problem,
    /// Who leads; `null` if nobody does, or it is not known.
    leader: Option<view::Leader>,
    /// The age of `leader`; `null` if the store has not answered yet.
    age_ms: Option<u64>,
}

impl NotLeading {
    /// `ended` is the term of this process's own past leadership, which the store may still show.
    fn new(name: &LockName, seen: Option<Seen>, ended: Option<u64>) -> Self {
        let Some(Seen { leader, since_unix_ms, at }) = seen else {
            let message = format!("it is not known yet who leads {name}, because the store has not answered");
            return Self { problem: Problem::new(NO_LEADER, message), leader: None, age_ms: None };
        };
        let leader = leader.filter(|leader| Some(leader.term) != ended);
        let message = match &leader {
            Some(leader) => format!("{name} is led by {}, term {}", leader.claimant, leader.term),
            None => format!("nobody leads {name}"),
        };
        Self {
            problem: Problem::new(NO_LEADER, message),
            leader: leader.map(|leader| view::Leader::of(leader, since_unix_ms)),
            age_ms: Some(millis(BootClock.now().since(at))),
        }
    }
}

impl IntoResponse for NotLeading {
    fn into_response(self) -> Response {
        let head = self.problem.clone().into_response().into_parts().0;
        Response::from_parts(head, Json(self).into_response().into_body())
    }
}
