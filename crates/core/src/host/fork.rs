//! Support for programs that fork without `exec`, as Python's `multiprocessing` and many servers do.
//!
//! A forked child has a copy of all memory, but only the thread that forked. The threads behind timers, file events and
//! runtimes are missing, and a mutex that another thread held stays locked forever. So the child must call [`in_child`]
//! first, after which it can open stores and take locks of its own.
//!
//! The stores and leases that the parent opened still belong to the parent. The child must neither use nor drop them,
//! because a drop would release the parent's locks, so pass them to [`std::mem::forget`].
//!
//! A child that closes all its descriptors, as a daemon does, must not be built with Tokio's features `signal` or
//! `process`. With them, each new runtime reads from a socket that the parent opened, by a number that the child may
//! have reused.
//!
//! ```
//! use fencepost_core::fork::{self, PerProcess};
//!
//! static SOCKETS: PerProcess<Vec<String>> = PerProcess::new(|| vec!["opened here".to_owned()]);
//!
//! let parents = SOCKETS.get();
//! // if fork() == 0 {
//! # fastrand::seed(1);
//! fork::in_child();
//! # assert_ne!(fastrand::get_seed(), 1, "the child draws numbers of its own");
//! assert!(!std::ptr::eq(SOCKETS.get(), parents));
//! ```

use std::sync::{
    OnceLock,
    atomic::{AtomicUsize, Ordering},
};

/// The forks between the process that loaded this library and this one.
static FORKS: AtomicUsize = AtomicUsize::new(0);

/// Makes the library usable in the child of a fork. Call it in the child, before any other thread starts.
pub fn in_child() {
    FORKS.fetch_add(1, Ordering::Relaxed);
    // Otherwise all children of one parent draw the same numbers. No secret comes from them.
    fastrand::seed(getrandom::u64().unwrap_or_else(|_| std::process::id().into()));
}

/// Returns how many forks lie between the process that loaded this library and this one.
///
/// A value that was created in a different generation belongs to an ancestor.
pub fn generation() -> usize {
    FORKS.load(Ordering::Relaxed)
}

/// A value that is created afresh in each forked child. You can use it in a `static` or anywhere else.
#[derive(Debug)]
pub struct PerProcess<T> {
    make: fn() -> T,
    first: Generation<T>,
}

/// A list with one slot per [`generation`]. A child uses the slot after its parent's, so it never has to replace the
/// parent's value, or wait for one that a thread of the parent was creating during the fork.
#[derive(Debug)]
struct Generation<T> {
    value: OnceLock<T>,
    next: OnceLock<Box<Generation<T>>>,
}

impl<T> Generation<T> {
    const fn new() -> Self {
        Self { value: OnceLock::new(), next: OnceLock::new() }
    }
}

impl<T> PerProcess<T> {
    /// A value that `make` makes at its first use in each process.
    pub const fn new(make: fn() -> T) -> Self {
        Self { make, first: Generation::new() }
    }

    /// The value of this process.
    pub fn get(&self) -> &T {
        let mut own = &self.first;
        for _ in 0..generation() {
            own = own.next.get_or_init(|| Box::new(Generation::new()));
        }
        own.value.get_or_init(self.make)
    }
}

/// In the child of a fork, the value of its parent is not dropped.
impl<T> Drop for PerProcess<T> {
    fn drop(&mut self) {
        let mut other = &mut self.first;
        for _ in 0..generation() {
            std::mem::forget(other.value.take());
            let Some(next) = other.next.get_mut() else { return };
            other = next;
        }
    }
}
