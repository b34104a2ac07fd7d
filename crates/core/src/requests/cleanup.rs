//! Decides when a client removes old records. The work is divided into *steps*, each of which examines the next
//! [`STEP`] records and removes those that `prune` would. A store supplies the [`Steps`], and [`Cleanup`] counts the
//! client's requests and runs the steps that they make due in the background.
//!
//! # Design
//!
//! **Requests for new names drive the steps.** A step examines twice as many records as the client can have created
//! since the last one, so the store levels off at any rate. A client that repeats its names makes a step a minute, and
//! an idle one makes none. Rejected: a timer, which keeps an idle client's database awake; an elected cleaner, which
//! short commands cannot be.
//!
//! **The store keeps the position of the steps.** So all clients continue one pass. Rejected: an index of the times,
//! which every grant would have to update.
//!
//! **A client that closes makes a step by chance.** Rejected: asking the store whether one is due, which costs every
//! short command a round trip.

mod leftovers;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join;
use tokio::runtime::Handle;

pub use self::leftovers::{CHECK, Leftovers, Removal};
use crate::{
    claim::Claim,
    clock::{self, BootClock, Clock, Moment},
    error::{Error, ErrorKind},
    mutex::Mutex,
    name::LockName,
    requests::presence::Presence,
    store::BoxFuture,
    url::StoreUrl,
};
pub use crate::{engine::Kind, os::names_from};

/// The record of a lock stays for this long after its last grant.
pub const UNUSED_FOR: Duration = Duration::from_secs(30 * 24 * 3600);
/// The most records that a step examines.
pub const STEP: usize = 250;

/// So many new names make a step due.
const NAMES_PER_STEP: usize = STEP / 2;
/// A client counts no more new names than this, so that a burst of them causes a bounded number of steps.
const MAX_NAMES: usize = 16 * NAMES_PER_STEP;
/// A client that closes counts at least so many new names. So one short command in 16 makes a step.
const MIN_NAMES_AT_CLOSE: usize = 8;
/// The steps at the close get this long. The facade waits a second for a store to close.
const AT_CLOSE_WITHIN: Duration = Duration::from_millis(700);

/// After this time, any request makes a step due.
const INTERVAL: Duration = Duration::from_secs(60);
/// The same after a step that has removed something.
const BACKLOG_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a step that found another one, or a locked row, in its way.
const PAUSE_IF_BUSY: Duration = Duration::from_millis(250);
/// The pause after a step that lacked a permission or a function.
const PAUSE_IF_REFUSED: Duration = Duration::from_secs(3600);

/// The steps begin when the client has made no request for this long,
const QUIET: Duration = Duration::from_millis(10);
/// or after so many such waits.
const MAX_WAITS: u32 = 10;

/// How many names the client remembers, to tell new ones from repeated ones.
const REMEMBERED: usize = 1024;

/// Takes the option `cleanup` from a URL, and returns whether the client removes old records.
///
/// # Errors
/// [`ErrorKind::InvalidInput`] if it is neither yes nor no.
pub fn take_option(url: &mut StoreUrl) -> Result<bool, Error> {
    Ok(url.take_switch("cleanup")?.unwrap_or(true))
}

/// A number from 0 up to 1. It comes from the clock, since the children of a fork would all draw the same random one.
pub fn chance() -> f64 {
    (hash(BootClock.now().as_nanos()) >> 11) as f64 / (1_u64 << 53) as f64
}

/// How a store removes old records.
pub trait Steps: Send + Sync + 'static {
    /// Examines the next [`STEP`] records of a kind, and removes those that `prune` would remove for [`UNUSED_FOR`].
    /// `None` if another client is making a step.
    fn step(self: Arc<Self>, kind: Kind) -> BoxFuture<'static, Result<Option<Examined>, Error>>;

    /// The runtime for steps in the background.
    fn runtime(&self) -> Handle {
        Handle::current()
    }
}

/// The counts for a part of the records of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Examined {
    /// How many records the part has.
    pub records: u64,
    /// How many of them were removed, or would be in a dry run.
    pub removed: u64,
    /// Whether more records may follow.
    pub has_more: bool,
}

/// The cleanup of one client. It ends when this is dropped.
pub struct Cleanup(Arc<Shared>);

struct Shared {
    steps: Arc<dyn Steps>,
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

struct State {
    is_enabled: bool,
    is_closed: bool,
    is_running: bool,
    requests: u64,
    /// Hashes of recent names. Each name has one place, and replaces the name that is there.
    recent: [u16; REMEMBERED],
    /// For locks and for cells: the new names for which no step was made yet.
    new_names: [usize; 2],
    /// From this moment on, any request makes a step due, even without new names.
    due: Moment,
    /// For locks and for cells.
    paused_until: [Moment; 2],
}

impl Cleanup {
    /// Starts no task.
    pub fn new(steps: Arc<dyn Steps>, clock: Arc<dyn Clock>) -> Self {
        let state = State {
            is_enabled: true,
            is_closed: false,
            is_running: false,
            requests: 0,
            recent: [0; REMEMBERED],
            new_names: [0; 2],
            due: clock.now().after(INTERVAL),
            paused_until: [Moment::default(); 2],
        };
        Self(Arc::new(Shared { steps, clock, state: Mutex::new(state) }))
    }

    /// Makes no further steps, for `cleanup=no`.
    pub fn disable(&self) {
        self.0.state.lock().is_enabled = false;
    }

    /// Whether the user wants the cleanup.
    pub fn is_enabled(&self) -> bool {
        self.0.state.lock().is_enabled
    }

    /// Counts a claim, and starts the steps that are due in the background.
    pub fn note_claim(&self, claim: &Claim) {
        claim.holding.wants().iter().for_each(|want| self.note(Kind::Lock, &want.name));
    }

    /// The same for the change of a cell.
    pub fn note_change(&self, key: &LockName) {
        self.note(Kind::Cell, key);
    }

    fn note(&self, kind: Kind, name: &LockName) {
        let now = self.0.clock.now();
        let hash = hash((kind, name));
        let mut state = self.0.state.lock();
        state.count(kind, hash);
        let is_due = now >= state.due || state.new_names[kind as usize] >= NAMES_PER_STEP;
        if !is_due || state.is_running || !state.may_step(kind, now) || Handle::try_current().is_err() {
            return;
        }

        state.is_running = true;
        drop(state);
        let shared = self.0.clone();
        // Also if the runtime drops the task.
        let running = Presence::until(move || shared.state.lock().is_running = false);
        let shared = self.0.clone();
        crate::host::task::spawn_on(&self.0.steps.runtime(), async move {
            let _running = running;
            shared.until_quiet().await;
            shared.make_due_steps().await;
        });
    }

    /// Makes the steps for the remaining new names, and ends the cleanup. A fraction of a step is rounded at random, so
    /// a client with the names for a tenth of a step makes a whole one in one case out of ten.
    pub fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.close_with(chance()))
    }

    async fn close_with(&self, chance: f64) {
        let steps = self.0.state.lock().close(self.0.clock.now(), chance);
        if steps == [0, 0] {
            return;
        }
        let make_steps = async |kind: Kind| {
            for _ in 0..steps[kind as usize] {
                if !self.0.step(kind).await.is_some_and(|examined| examined.has_more) {
                    break;
                }
            }
        };
        clock::within(&BootClock, AT_CLOSE_WITHIN, join(make_steps(Kind::Lock), make_steps(Kind::Cell))).await;
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        self.0.state.lock().is_closed = true;
    }
}

impl fmt::Debug for Cleanup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cleanup").finish_non_exhaustive()
    }
}

impl Shared {
    /// A step shares the connection with the client's requests, so it begins between them if it can.
    async fn until_quiet(&self) {
        for _ in 0..MAX_WAITS {
            let before = self.state.lock().requests;
            tokio::time::sleep(QUIET).await;
            if self.state.lock().requests == before {
                return;
            }
        }
    }

    async fn make_due_steps(&self) {
        let due = self.state.lock().due_steps(self.clock.now());
        for (kind, steps) in [Kind::Lock, Kind::Cell].into_iter().zip(due) {
            for _ in 0..steps {
                if !self.state.lock().may_step(kind, self.clock.now()) {
                    break;
                }
                if !self.step(kind).await.is_some_and(|examined| examined.has_more) {
                    break;
                }
            }
        }
    }

    /// `None` if the step was not made. Its new names then count for the next one.
    async fn step(&self, kind: Kind) -> Option<Examined> {
        let outcome = self.steps.clone().step(kind).await;
        let now = self.clock.now();
        let pause = match outcome {
            Ok(Some(examined)) => {
                self.state.lock().record(kind, &examined, now);
                return Some(examined);
            }
            Ok(None) => PAUSE_IF_BUSY,
            Err(error) => {
                let is_refused = matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::Misconfigured);
                let pause = if is_refused { PAUSE_IF_REFUSED } else { INTERVAL };
                tracing::debug!("the cleanup of old records pauses for {pause:?}: {error}");
                pause
            }
        };
        self.state.lock().paused_until[kind as usize] = now.after(pause);
        None
    }
}

impl State {
    fn may_step(&self, kind: Kind, now: Moment) -> bool {
        self.is_enabled && !self.is_closed && now >= self.paused_until[kind as usize]
    }

    /// Returns the number of last steps for locks and for cells. Adding `chance`, from 0 up to 1, rounds at random.
    fn close(&mut self, now: Moment, chance: f64) -> [usize; 2] {
        let steps = [Kind::Lock, Kind::Cell].map(|kind| {
            let steps = self.new_names[kind as usize].max(MIN_NAMES_AT_CLOSE) as f64 / NAMES_PER_STEP as f64;
            if self.requests > 0 && self.may_step(kind, now) { (steps + chance) as usize } else { 0 }
        });
        self.is_closed = true;
        steps
    }

    fn count(&mut self, kind: Kind, hash: u64) {
        self.requests += 1;
        let tag = (hash >> 48) as u16;
        if std::mem::replace(&mut self.recent[hash as usize % REMEMBERED], tag) != tag {
            let new_names = &mut self.new_names[kind as usize];
            *new_names = MAX_NAMES.min(*new_names + 1);
        }
    }

    /// The number of steps for locks and for cells.
    fn due_steps(&mut self, now: Moment) -> [usize; 2] {
        let by_time = now >= self.due;
        if by_time {
            self.due = now.after(INTERVAL);
        }
        self.new_names.map(|names| (names / NAMES_PER_STEP).max(by_time.into()))
    }

    fn record(&mut self, kind: Kind, examined: &Examined, now: Moment) {
        let new_names = &mut self.new_names[kind as usize];
        *new_names = if examined.has_more { new_names.saturating_sub(NAMES_PER_STEP) } else { 0 };
        if examined.has_more && examined.removed > 0 {
            self.due = self.due.min(now.after(BACKLOG_INTERVAL));
        }
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
