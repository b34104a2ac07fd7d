//! Tells whether the caller of a claim still polls it.
//!
//! # Design
//!
//! **A future that is woken and not polled counts as gone.** Its node lives as long as the session, and would keep all other clients
//! out (W1). Rejected: a regular sign of life from each waiter, which costs 10,000 waiters as many timers.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Wake, Waker},
};

use fencepost_core::{
    clock::{Clock, Moment},
    mutex::Mutex,
};

/// The task that waits for a claim.
#[derive(Debug)]
pub(crate) struct Caller {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    task: Waker,
    /// When the task was woken first after its last poll.
    woken: Option<Moment>,
}

impl Caller {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self { clock, state: Mutex::new(State { task: Waker::noop().clone(), woken: None }) })
    }

    /// Awaits `work`, and notes each wake-up and each poll.
    pub(crate) async fn awaits<F: Future>(self: &Arc<Self>, mut work: Pin<&mut F>) -> F::Output {
        let waker = Waker::from(self.clone());
        poll_fn(|context| {
            self.note_poll(context.waker());
            work.as_mut().poll(&mut Context::from_waker(&waker))
        })
        .await
    }

    /// Since when the task has had a reason to poll, and has not done so.
    pub(crate) fn absent_since(&self) -> Option<Moment> {
        self.state.lock().woken
    }

    fn note_poll(&self, task: &Waker) {
        let mut state = self.state.lock();
        state.task.clone_from(task);
        state.woken = None;
    }
}

impl Wake for Caller {
    fn wake(self: Arc<Self>) {
        let mut state = self.state.lock();
        state.woken.get_or_insert_with(|| self.clock.now());
        let task = state.task.clone();
        drop(state);
        task.wake();
    }
}
