//! Hold while connected: the answer is a stream of events, and its end releases the lock.

use std::time::Duration;

use axum::{Extension, response::IntoResponse};
use fencepost::{
    Attempt, Efficiency, Error, Fence, LockName, Wait,
    any::{AnyLease, AnyWatcher, Options},
    claim::{Contention, Mode},
    clock::{self, Moment},
    lock::{AnyMode, LockRequest},
};
use serde::Serialize;
use utoipa::ToSchema;

use crate::{
    app::App,
    auth::Access,
    caller::Caller,
    connection::{Peer, VANISHED_AFTER},
    events::{self, EventSender},
    force::BreakRecord,
    input::{self, Named, Params, Taking},
    labels,
    problem::{self, Problem},
    token_file::{HandlesRevocation, Revocation},
    view::{Party, millis},
};

/// The service sends `losing` when the TTL divided by this number is left. While the store answers, it renews before
/// that.
const LOSING_AT: u32 = 4;

/// The first try gets at least this long, even if `wait` is shorter.
const SLOW_ANSWER: Duration = Duration::from_secs(1);

/// `waiting`: another client holds the lock.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Waiting {
    /// The lock.
    name: String,
    /// A holder, if the store knows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    holder: Option<Party>,
}

/// `held`: the client holds the lock.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Held {
    /// The lock.
    name: String,
    /// The leader's term, if the lock is an election.
    #[serde(skip_serializing_if = "Option::is_none")]
    term: Option<u64>,
    /// `term` as a string, for programs that round large numbers.
    #[serde(skip_serializing_if = "Option::is_none")]
    term_str: Option<String>,
    /// The fence of this grant, if the store issues fences. Send it with every write to the resource.
    #[serde(skip_serializing_if = "Option::is_none")]
    fence: Option<u64>,
    /// `fence` as a string, for programs that round large numbers.
    #[serde(skip_serializing_if = "Option::is_none")]
    fence_str: Option<String>,
    /// The owner token. It is enough to release the lock.
    owner: String,
    /// The numbers of the permits, from 0.
    #[serde(skip_serializing_if = "<[u32]>::is_empty")]
    slots: Vec<u32>,
    /// The TTL that counts: a minute at most, and the store may grant less than you asked for. Stop your work if no
    /// line comes for half of it.
    ttl_ms: u64,
}

/// `losing`: the lock will be lost.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Losing {
    /// The lock.
    name: String,
    /// Why.
    reason: &'static str,
    /// How long the client still holds it.
    remaining_ms: u64,
}

/// `lost`: the client does not hold the lock any more.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Lost {
    /// The lock.
    name: String,
    /// Why.
    reason: String,
}

/// Take a lock and hold it while the connection is open
///
/// The answer is a stream of events. `waiting`: another client holds the lock. `held`: you hold it. `losing`: you will
/// lose it, unless `held` or another `losing` comes. `lost`: stop your work. `busy` and `failed`: you did not get it;
/// the data is a problem document. `broken` can follow `lost`, and says who broke the lock. Closing the connection
/// releases the lock.
#[utoipa::path(post, path = "/v1/locks/{name}/hold", tag = "locks",
    params(Named, Taking),
    responses(
        (status = 200, content_type = "text/event-stream", body = String,
            description = "Events whose data are `Waiting`, `Held`, `Losing`, `Lost`, `BreakRecord` or a `Problem`"),
        Problem,
    ))]
pub(crate) async fn hold(
    Caller { app, name, access, peer }: Caller,
    revocation: Revocation,
    Params(taking): Params<Taking>,
) -> Result<impl IntoResponse, Problem> {
    let request = Request::new(name, &taking, &peer, access)?;
    let wait_for = taking.wait.map(Duration::from);
    let (first, limit) = first_try(&app, &request.name, wait_for, request.of(&app, Wait::Once).attempt()).await?;
    peer.vanishes_within(request.ttl / 2);

    let revocation = revocation.for_name(&request.name);
    let stream = events::stream(move |client| async move {
        let lease = match first {
            Attempt::Acquired(lease) => Some(lease),
            Attempt::Busy(busy) => {
                let acquire = request.of(&app, limit).attempt();
                wait(&app, &request.name, request.ttl, &busy, &client, revocation.clone(), acquire).await
            }
        };

        if let Some(lease) = lease {
            keep(&app, lease.into(), request.ttl, &client, revocation).await;
        }
    });
    Ok((Extension(HandlesRevocation), stream))
}

/// A lock that a client asks for.
pub(crate) struct Request {
    pub(crate) name: LockName,
    mode: Mode,
    pub(crate) ttl: Duration,
    max_hold: Option<Duration>,
    labels: Vec<(&'static str, String)>,
}

impl Request {
    pub(crate) fn new(name: LockName, taking: &Taking, peer: &Peer, access: Access) -> Result<Self, Problem> {
        let mode = taking.mode()?;
        let ttl = input::ttl(taking.ttl)?.get();
        let max_hold = input::max_hold(taking.max_hold)?;
        let mut labels = peer.labels(taking.client.as_deref(), access)?;
        labels.extend(max_hold.map(labels::max_hold));
        Ok(Self { name, mode, ttl, max_hold, labels })
    }

    /// Makes this a request for a detached lease. Returns the TTL of the client's renewals.
    pub(crate) fn detach(&mut self, app: &App) -> Duration {
        let ttl = self.ttl;
        self.labels.extend(labels::detached(&**app.locks.store(), ttl));
        // No watchdog ends a detached lease at `max_hold`, so its TTL in the store must not be longer.
        self.ttl = self.max_hold.map_or(ttl, |most| ttl.min(most));
        ttl
    }

    pub(crate) fn of(&self, app: &App, wait: Wait) -> LockRequest<Efficiency, AnyMode> {
        app.locks.lock_in(self.name.as_str(), self.mode).with(self.options()).wait(wait)
    }

    pub(crate) fn options(&self) -> Options {
        let labels = self.labels.iter().map(|(key, value)| ((*key).to_owned(), value.clone())).collect();
        Options { ttl: Some(self.ttl), wait: None, max_hold: self.max_hold, labels }
    }
}

/// Tries once before the stream begins, so that the client learns whether it waits. Also returns what is left of the
/// wait timeout.
pub(crate) async fn first_try<L>(
    app: &App,
    name: &LockName,
    wait: Option<Duration>,
    once: impl Future<Output = Result<Attempt<L>, Error>>,
) -> Result<(Attempt<L>, Wait), Problem> {
    let clock = app.locks.clock();
    let wait = wait.map_or(Wait::Forever, Wait::from);
    let began = clock.now();
    let late = || Problem::new(problem::UNAVAILABLE, "the store did not answer within the wait timeout");
    let first = match wait {
        Wait::AtMost(span) => clock::within(&**clock, span.max(SLOW_ANSWER), once).await.ok_or_else(late)??,
        Wait::Once | Wait::Forever => once.await?,
    };

    app.stopping.refuse()?; // the try may have been slow
    let took = clock.now().since(began);
    match (first, wait.left_after(took)) {
        (Attempt::Busy(busy), _) if wait == Wait::Once => Err(Problem::busy(name.as_str(), &busy)),
        // A wait this short could time out before the store answers, and a busy lock would then look like an outage.
        // So the client gets one more try instead, which the wait timeout does not cut short.
        (first, Wait::AtMost(left)) if left < SLOW_ANSWER.min(2 * took) => Ok((first, Wait::Once)),
        (first, left) => Ok((first, left)),
    }
}

/// Sends `waiting`, and awaits `acquire`. If the client does not get the lock, it sends the reason and returns `None`.
pub(crate) async fn wait<L>(
    app: &App,
    name: &LockName,
    ttl: Duration,
    busy: &Contention,
    client: &EventSender,
    revocation: Revocation,
    acquire: impl Future<Output = Result<Attempt<L>, Error>>,
) -> Option<L> {
    let holder = busy.holder.as_ref().map(Party::holding);
    client.send("waiting", &Waiting { name: name.to_string(), holder }).await;
    let heartbeats = async {
        loop {
            clock::sleep(&**app.locks.clock(), heartbeat_interval(ttl).max(Duration::from_millis(50))).await; // a wait can be long
            client.send_heartbeat();
        }
    };

    let attempt = tokio::select! {
        attempt = app.stopping.unless_begun(acquire) => attempt,
        problem = revocation.revoked() => Err(problem),
        never = heartbeats => never,
    };
    match attempt {
        Ok(Attempt::Acquired(held)) => return Some(held),
        Ok(Attempt::Busy(busy)) => client.send("busy", &Problem::busy(name.as_str(), &busy)).await,
        Err(problem) => client.send("failed", &problem).await,
    }
    None
}

/// The time between two heartbeats. With them, the service notices a vanished client within the TTL.
/// If the heartbeats stop because the lease nears its end, `losing` comes before the client takes the silence for a
/// hang.
fn heartbeat_interval(ttl: Duration) -> Duration {
    (ttl / 8).clamp(Duration::from_millis(1), Duration::from_secs(15))
}

/// Holds the lease until it is lost or the service stops, and sends its events to the client. If the client closes the
/// connection, this future is dropped.
pub(crate) async fn keep(app: &App, mut lease: AnyLease, ttl: Duration, client: &EventSender, revocation: Revocation) {
    send_events(app, &lease, ttl, client, revocation).await;
    // Release only after the client has got `lost`.
    if let Err(error) = lease.release().await {
        tracing::debug!(%error, "the lock is released in the background");
    }
}

/// Completes after the event `lost`.
///
/// The library renews the lease, so this function only watches how much of it is left. `warn` sends `losing` when that
/// falls to `warn_at`, and `held` again once it exceeds `recovered_at`. When the service begins to stop, `stop`
/// replaces `warn` with `warn_of_stop`, and completes at the end of the grace. `heartbeats` runs beside them all along.
async fn send_events(app: &App, lease: &AnyWatcher, ttl: Duration, client: &EventSender, revocation: Revocation) {
    let (name, owner, fence) = lease.grants().next().expect("a lease has a lock");
    let clock = &**app.locks.clock();
    // The store may have granted a shorter TTL.
    let ttl = lease.remaining().map_or(ttl, |left| left.min(ttl));
    // A client that is cut off must stop before the system closes its connection, which releases the lock.
    let announced_ttl = ttl.min(VANISHED_AFTER * 2);
    // After each line, the client works for this long, even if the service hangs. So the service sends a line only if
    // the lease lasts longer, or if the line says when it ends.
    let silence_limit = announced_ttl / 2;
    let warn_at = ttl / LOSING_AT;
    let recovered_at = silence_limit.max(warn_at);
    let check_every = (ttl / 100).max(Duration::from_millis(10));

    let held = Held {
        name: name.to_string(),
        term: lease.term(),
        term_str: lease.term().map(|term| term.to_string()),
        fence: fence.map(Fence::get),
        fence_str: fence.map(|fence| fence.to_string()),
        owner: owner.to_string(),
        slots: lease.slots().to_vec(),
        ttl_ms: millis(announced_ttl),
    };

    let hold_until = lease.hold_until().unwrap_or(Moment::END);
    let losing = async |reason, left| {
        client.send("losing", &Losing { name: held.name.clone(), reason, remaining_ms: millis(left) }).await;
    };

    let warn = async {
        loop {
            let mut left = lasts_at_most(app, lease, warn_at).await;
            // A late renewal can add so little that the client is still losing the lock, only later.
            while left <= recovered_at {
                // If `max_hold` is nearly over, it is the likely reason, although the store may be silent as well.
                let too_long = hold_until.since(clock.now()) <= ttl / 2;
                let why =
                    if too_long { "the longest time to hold it is nearly over" } else { "the store does not answer" };
                losing(why, left).await;
                left = renewed(app, lease, left, check_every).await;
            }
            client.send("held", &held).await;
        }
    };

    let stop = async {
        let end = tokio::select! {
            biased;
            end = app.stopping.begun() => end,
            never = warn => never,
        };

        let warn_of_stop = async {
            loop {
                let left = end.min(hold_until).since(clock.now());
                // A lease that is nearly over may not be renewed again.
                let ends_sooner = lease.remaining().filter(|lasts| *lasts <= recovered_at && *lasts < left);
                losing("the service is stopping", ends_sooner.unwrap_or(left)).await;
                // The end moves after a renewal, or when the lease nears its end before the grace does.
                match ends_sooner {
                    Some(lasts) => renewed(app, lease, lasts, check_every).await,
                    None if lease.remaining().is_none_or(|lasts| lasts >= left) => std::future::pending().await,
                    None => lasts_at_most(app, lease, warn_at).await,
                };
            }
        };

        tokio::select! {
            biased;
            never = warn_of_stop => never,
            () = app.stopping.over(clock) => {}
        }
    };

    let heartbeats = async {
        loop {
            clock::sleep(clock, heartbeat_interval(ttl)).await;
            while lasts_for(app, lease) <= silence_limit {
                clock::sleep(clock, check_every).await;
            }
            client.send_heartbeat();
        }
    };

    let released = app.streams.until_released(name.clone(), *owner);
    client.send("held", &held).await;
    let (reason, was_released) = tokio::select! {
        biased;
        (_, reason) = lease.lost() => (lease.explain(&reason), false),
        () = released => ("somebody released it by its owner token".to_owned(), true),
        () = stop => ("the service has stopped".to_owned(), false),
        _ = revocation.revoked() => return dismiss(app, lease, &held.name, silence_limit, client).await,
        never = heartbeats => never,
    };
    client.send("lost", &Lost { name: held.name.clone(), reason }).await;

    // `broken` is a separate event, since `lost` must not wait for the store. It can also follow a release, because a
    // break with `if_holders` may release the holders by their owner tokens.
    let entry = if was_released { app.locks.breaks().wait_for(owner).await } else { lease.broken_by().await };
    if let Some(entry) = entry {
        client.send("broken", &BreakRecord::from(entry)).await;
    }
}

/// Sends `lost` to a client whose token was revoked, and nothing after it. The lease lasts until that client closes the
/// connection, or for `silence_limit`, after which it stops working even if the event never reaches it.
async fn dismiss(app: &App, lease: &AnyWatcher, name: &str, silence_limit: Duration, client: &EventSender) {
    let clock = &**app.locks.clock();
    client.send("lost", &Lost { name: name.to_owned(), reason: "its token was revoked".to_owned() }).await;
    tokio::select! {
        () = clock::sleep(clock, silence_limit) => {}
        _ = lease.lost() => {}
        () = app.stopping.over(clock) => {}
    }
}

/// Completes when at most `span` of the lease is left, and returns how much.
async fn lasts_at_most(app: &App, lease: &AnyWatcher, span: Duration) -> Duration {
    loop {
        let Some(left) = lease.remaining() else { return std::future::pending().await };
        match left.checked_sub(span) {
            None | Some(Duration::ZERO) => return left,
            Some(until_then) => clock::sleep(&**app.locks.clock(), until_then).await,
        }
    }
}

/// Completes when the store has renewed a lease of which `left` was left, and returns how much is left then.
async fn renewed(app: &App, lease: &AnyWatcher, mut left: Duration, check_every: Duration) -> Duration {
    loop {
        clock::sleep(&**app.locks.clock(), check_every).await;
        let before = std::mem::replace(&mut left, lease.remaining().unwrap_or(Duration::MAX));
        if left > before {
            return left;
        }
    }
}

/// How long the client holds the lock at least, without another renewal.
fn lasts_for(app: &App, lease: &AnyWatcher) -> Duration {
    let until_stop = app.stopping.at().unwrap_or(Moment::END).since(app.locks.clock().now());
    lease.remaining().map_or(until_stop, |left| left.min(until_stop))
}
