//! Decides which thread drives the runtime of the blocking calls.
//!
//! # Design
//!
//! **A thread that waits for an answer drives the runtime itself.** It then sends its request and reads the reply
//! without a change of threads, which would cost more than a round trip to a store nearby. A thread in the background
//! drives the runtime while nobody waits, so that leases are renewed. Rejected: a worker thread that always drives.
//! Each call then needs two changes of threads.

use std::{
    future::Future,
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

use fencepost_core::clock::{BootClock, Clock, Moment};
use tokio::{
    runtime::{Handle, Runtime},
    sync::Notify,
    task::JoinHandle,
};

/// How long the background thread leaves the runtime alone after a call, since another one may follow.
const PAUSE: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct Driver {
    runtime: Runtime,
    state: Mutex<State>,
    changed: Condvar,
    /// A caller wants to drive.
    wanted: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Threads that wait for an answer. One of them drives.
    callers: usize,
    /// Counts all calls, so that the background thread can tell whether one has begun during its pause.
    calls: u64,
    /// When the runtime's tasks are next due for a turn. A call that is ready at once runs no task, so a series of such
    /// calls would stop all renewals. The first caller after this time therefore clears it, and spawns a task that sets
    /// it again. Until that task has run, each caller yields to the tasks before it begins its call.
    tasks_due_at: Option<Moment>,
    background: Background,
}

/// What the background thread is doing.
#[derive(Debug, Default, PartialEq, Eq)]
enum Background {
    #[default]
    Missing,
    Drives,
    /// It looks again after [`PAUSE`].
    Pauses,
    /// It sleeps until the last caller has left.
    Sleeps,
}

impl Driver {
    pub(super) fn start() -> std::io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let state = Mutex::new(State { tasks_due_at: Some(BootClock.now()), ..State::default() });
        Ok(Self { runtime, state, changed: Condvar::new(), wanted: Notify::new() })
    }

    pub(super) fn handle(&'static self) -> &'static Handle {
        self.start_background(&mut self.state());
        self.runtime.handle()
    }

    pub(super) fn wait<F: Future>(&'static self, call: F) -> F::Output {
        let caller = self.enter();
        self.runtime.block_on(async {
            if caller.runs_tasks_first {
                tokio::task::yield_now().await;
            }
            call.await
        })
    }

    pub(super) fn spawn<T: Send + 'static>(
        &'static self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        let task = self.runtime.spawn(work);
        let mut state = self.state();
        self.start_background(&mut state);
        if state.callers == 0 && state.background == Background::Pauses {
            state.background = Background::Drives;
            self.changed.notify_one();
        }
        task
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enter(&'static self) -> Caller {
        let mut state = self.state();
        state.callers += 1;
        state.calls += 1;
        self.start_background(&mut state);
        if state.background == Background::Drives {
            self.wanted.notify_one();
        }
        if state.tasks_due_at.take_if(|due| *due <= BootClock.now()).is_some() {
            self.runtime.spawn(async {
                tokio::task::yield_now().await; // until the runtime has looked at its sockets
                self.state().tasks_due_at = Some(BootClock.now().after(PAUSE));
            });
        }
        Caller { driver: self, runs_tasks_first: state.tasks_due_at.is_none() }
    }

    fn start_background(&'static self, state: &mut State) {
        if state.background == Background::Missing {
            let started = thread::Builder::new().name("fencepost".into()).spawn(|| self.drive_in_background());
            // Without a thread, leases are renewed only while somebody waits. The next call tries again.
            if started.is_ok() {
                state.background = Background::Pauses;
            }
        }
    }

    fn drive_in_background(&self) {
        let mut state = self.state();
        loop {
            // Stay out of the way until a whole pause passes without a new call, or `spawn` asks this thread to drive.
            let calls = state.calls;
            if state.background != Background::Drives {
                state.background = Background::Pauses;
                state = self.changed.wait_timeout(state, PAUSE).unwrap_or_else(PoisonError::into_inner).0;
            }
            if state.background != Background::Drives && state.calls != calls {
                continue;
            }

            if state.callers > 0 {
                state.background = Background::Sleeps;
                while state.callers > 0 {
                    state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
                }
            }

            // Drive until a caller wants to take over.
            state.background = Background::Drives;
            drop(state);
            self.runtime.block_on(async {
                self.wanted.notified().await;
                while self.state().callers == 0 {
                    self.wanted.notified().await; // the caller is gone already
                }
            });
            state = self.state();
            state.background = Background::Pauses;
        }
    }
}

/// A thread that waits for an answer.
struct Caller {
    driver: &'static Driver,
    runs_tasks_first: bool,
}

impl Drop for Caller {
    fn drop(&mut self) {
        let mut state = self.driver.state();
        state.callers -= 1;
        if state.callers == 0 && state.background == Background::Sleeps {
            self.driver.changed.notify_one();
        }
    }
}
