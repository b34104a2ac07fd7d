//! What belongs to the process that made it.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use fencepost::fork;

/// The process that has last looked whether it is the child of a fork.
static PROCESS: AtomicU32 = AtomicU32::new(0);

/// Python's hooks for forks are not enough: uWSGI does not run them, and Python drops the values of the parent's other threads before it does.
pub(crate) fn notice_fork() {
    let process = std::process::id();
    if ![0, process].contains(&PROCESS.swap(process, Relaxed)) {
        fork::in_child();
    }
}

/// A value that the child of a fork can neither use nor drop: either would reach the parent's locks and connections.
pub(crate) struct Own<T> {
    value: Option<T>,
    made_in: usize,
}

impl<T> Own<T> {
    pub(crate) fn new(value: T) -> Self {
        notice_fork();
        Self { value: Some(value), made_in: fork::generation() }
    }

    /// The value, in the process that made it.
    pub(crate) fn get(&self) -> Option<&T> {
        notice_fork();
        self.value.as_ref().filter(|_| self.made_in == fork::generation())
    }
}

impl<T> Drop for Own<T> {
    fn drop(&mut self) {
        notice_fork();
        if self.made_in != fork::generation() {
            std::mem::forget(self.value.take());
        }
    }
}
