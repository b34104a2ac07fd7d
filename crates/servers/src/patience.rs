//! Servers take their time to start and to agree. A process that was asked to end does not wait for them any more.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static GIVEN_UP: AtomicBool = AtomicBool::new(false);

/// Starts no more servers, and waits for none. A thread that is about to do so fails, mostly by a panic, and takes its servers and files
/// with him.
pub fn give_up() {
    GIVEN_UP.store(true, Relaxed);
}

pub(crate) fn given_up() -> bool {
    GIVEN_UP.load(Relaxed)
}

/// So many looks at what a server is to do.
pub fn looks(count: usize) -> impl Iterator<Item = usize> {
    (0..count).take_while(|_| !given_up())
}
