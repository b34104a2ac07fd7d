//! Lets the tasks that want to read the same lock at the same time share one read.
//!
//! A task uses only a read that began after it asked, so the result is as fresh as that of a read of its own.

use fencepost_core::{
    clock::{Clock, Moment},
    name::LockName,
    per_lock::PerLock,
};
use tokio::sync::Mutex;

use crate::failure::Failure;

/// The last read of each lock, for as long as any task waits for its turn there. The task that reads holds the mutex.
#[derive(Default)]
pub(crate) struct SharedReads<T>(PerLock<Mutex<Option<LastRead<T>>>>);

struct LastRead<T> {
    result: Result<T, Failure>,
    /// The result serves the tasks that asked before this moment.
    serves_until: Moment,
}

impl<T: Clone> SharedReads<T> {
    /// Awaits `read`, unless another task's read serves this one too. If the caller is dropped, the next task reads.
    pub(crate) async fn read(
        &self,
        name: &LockName,
        clock: &dyn Clock,
        read: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let asked = clock.now();
        let last = self.0.get(name);
        let mut last = last.lock().await;
        if let Some(last) = last.as_ref().filter(|last| asked < last.serves_until) {
            return last.result.clone();
        }

        let began = clock.now();
        let result = read.await;
        // All that have waited for a failure get it, or they would wait out a second time limit (C2).
        let serves_until = if result.is_ok() { began } else { clock.now() };
        *last = Some(LastRead { result: result.clone(), serves_until });
        result
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, time::Duration};

    use fencepost_core::clock::ManualClock;
    use futures_util::future::join_all;

    use super::*;

    /// Three tasks ask, the last two while the first one reads. Returns their results, and the number of reads.
    async fn three_tasks(result_of: fn(u32) -> Result<u32, Failure>) -> (Vec<Option<u32>>, u32) {
        let shared = SharedReads::default();
        let name = LockName::new("a").unwrap();
        let clock = ManualClock::new();
        let reads = Cell::new(0);
        let read = async || {
            reads.set(reads.get() + 1);
            clock.advance(Duration::from_millis(1));
            tokio::task::yield_now().await;
            clock.advance(Duration::from_millis(1));
            result_of(reads.get())
        };
        let results = join_all((0..3).map(|_| shared.read(&name, &clock, read()))).await;
        (results.into_iter().map(Result::ok).collect(), reads.get())
    }

    #[tokio::test]
    async fn tasks_that_ask_during_a_read_share_the_next_one() {
        assert_eq!(three_tasks(Ok).await, (vec![Some(1), Some(2), Some(2)], 2));
    }

    #[tokio::test]
    async fn c2_no_task_waits_for_two_failures() {
        assert_eq!(three_tasks(|_| Err(Failure::closed())).await, (vec![None; 3], 1));
    }
}
