//! Lets the tasks of one client change a record one after the other.
//!
//! # Design
//!
//! **A task stands in line after its first conflict.** Of tasks that read a record at the same time, only one can
//! replace it. If all tried again at once, n tasks would need n² requests. Rejected: a line before the first try, which
//! a free lock would pay for.
//!
//! **While a line stands still, its tasks pass one at a time.** The first in line may be a claim that its caller has
//! stopped polling, and must not hold up a release (C1).

use std::{
    pin::pin,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use tokio::sync::{Mutex, MutexGuard};

use crate::{
    clock::{self, Clock},
    name::LockName,
    per_lock::PerLock,
};

/// A task passes a line that has not moved for this long.
const STALLED: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
struct Line {
    /// This mutex is the line itself, since it serves tasks in the order of their arrival. Its value says whether the
    /// store has failed one of them.
    has_failed: Mutex<bool>,
    /// How many tasks have had their turn, or have passed.
    moves: AtomicUsize,
}

/// One line for each record that tasks of this client contend for.
#[derive(Debug, Default)]
pub struct Lines(PerLock<Line>);

impl Lines {
    /// Whether a task is in this line.
    #[doc(hidden)] // for the MySQL store
    pub fn is_used(&self, name: &LockName) -> bool {
        self.0.find(name).is_some()
    }

    /// Makes a change after those that came before. After a failure, the others go at once: one after the other, each
    /// would wait out the time limit of a silent server (C2).
    ///
    /// # Errors
    /// That of `change`.
    #[doc(hidden)] // for the MySQL store
    pub async fn in_turn<T, E>(
        &self,
        name: &LockName,
        clock: &dyn Clock,
        change: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let line = self.0.get(name);
        let Some(mut has_failed) = line.turn(clock).await else { return change.await };
        if *has_failed {
            drop(has_failed);
            drop(line);
            return change.await;
        }
        change.await.inspect_err(|_| *has_failed = true)
    }
}

impl Line {
    /// `None` if the task may pass.
    async fn turn(&self, clock: &dyn Clock) -> Option<MutexGuard<'_, bool>> {
        let mut first = pin!(self.has_failed.lock());
        loop {
            let moves = self.moves.load(Relaxed);
            let turn = clock::within(clock, STALLED, &mut first).await;
            if turn.is_some() || self.moves.load(Relaxed) == moves {
                self.moves.fetch_add(1, Relaxed);
                return turn;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::{sync::Barrier, task::yield_now};

    use super::*;
    use crate::clock::ManualClock;

    #[test]
    fn c1_tasks_pass_a_stalled_one_singly() {
        let lines = Lines::default();
        let name = LockName::new("x").unwrap();
        let clock = ManualClock::new();
        let mut stalled = pin!(lines.in_turn(&name, &clock, std::future::pending::<Result<(), ()>>()));
        assert_eq!(stalled.as_mut().now_or_never(), None);
        let mut behind: Vec<_> =
            (0..2).map(|_| Box::pin(lines.in_turn(&name, &clock, async { Ok::<_, ()>(()) }))).collect();
        for left in [2, 1, 0] {
            behind.retain_mut(|task| task.now_or_never().is_none());
            assert_eq!(behind.len(), left);
            clock.advance(STALLED);
        }
    }

    #[tokio::test]
    async fn c2_after_a_failure_no_task_waits_for_another() {
        let lines = Lines::default();
        let name = LockName::new("x").unwrap();
        let together = Barrier::new(2);
        let clock = ManualClock::new();
        let fails = lines.in_turn(&name, &clock, async {
            yield_now().await;
            Err::<(), _>("silent")
        });
        let meets = || lines.in_turn(&name, &clock, async { Ok::<_, ()>(together.wait().await) });
        let all = async { tokio::join!(fails, meets(), meets()) };
        assert!(tokio::time::timeout(Duration::from_secs(10), all).await.is_ok());
    }
}
