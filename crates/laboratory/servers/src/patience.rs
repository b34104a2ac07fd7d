//! Waits for servers to start and to agree. After [`give_up`], the waits end at once.

use std::{
    iter,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::Duration,
};

static GIVEN_UP: AtomicBool = AtomicBool::new(false);

/// Makes all later starts of servers and all waits fail, mostly by a panic. A thread that fails drops its servers and
/// files.
pub fn give_up() {
    GIVEN_UP.store(true, Relaxed);
}

pub(crate) fn given_up() -> bool {
    GIVEN_UP.load(Relaxed)
}

/// The pauses between checks, `limit` in all. They grow with the wait, since a check costs a starting server a
/// connection or a process, which slows it further on a busy machine.
pub(crate) fn pauses(limit: Duration) -> impl Iterator<Item = Duration> {
    let mut waited = Duration::ZERO;
    let pauses = iter::from_fn(move || {
        let pause = (waited / 4).clamp(Duration::from_millis(10), Duration::from_millis(100));
        waited += pause;
        (waited <= limit).then_some(pause)
    });
    pauses.take_while(|_| !given_up())
}

/// Polls the condition until it holds. Returns `false` if it does not hold within `limit`.
pub fn happens_within(limit: Duration, mut is_so: impl FnMut() -> bool) -> bool {
    for pause in pauses(limit) {
        if is_so() {
            return true;
        }
        thread::sleep(pause);
    }
    false
}

/// Polls a condition that no event announces, such as the agreement of several servers. Panics after 30 s.
#[track_caller]
pub(crate) fn wait_until(what: &str, is_so: impl FnMut() -> bool) {
    assert!(happens_within(Duration::from_secs(30), is_so), "not within 30 s: {what}");
}

/// Polls the condition until it holds. Panics after 30 s.
#[track_caller]
pub fn eventually(is_so: impl FnMut() -> bool) {
    wait_until("what the test waits for", is_so);
}
