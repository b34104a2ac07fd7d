//! Starts tasks in the background.
//!
//! # Design
//!
//! **The work is boxed.** `tokio::spawn` compiles a task's whole life again for each type of future, in each crate. These
//! functions compile it once, for one more allocation. Rejected: `tokio::spawn` everywhere, which makes every program that
//! uses a store larger and slower to build.

use tokio::{
    runtime::Handle,
    sync::oneshot,
    task::{JoinHandle, JoinSet},
};

use crate::store::BoxFuture;

/// As `tokio::spawn`: the task runs on the caller's runtime, and goes on if the handle is dropped.
pub fn spawn(work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_on(&Handle::current(), work)
}

/// As [`spawn`], on this runtime.
pub fn spawn_on(runtime: &Handle, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    #[inline(never)]
    fn boxed(runtime: &Handle, work: BoxFuture<'static, ()>) -> JoinHandle<()> {
        runtime.spawn(work)
    }
    boxed(runtime, Box::pin(work))
}

/// As `JoinSet::spawn`: the task ends when the set is dropped.
pub fn spawn_in(tasks: &mut JoinSet<()>, work: impl Future<Output = ()> + Send + 'static) {
    #[inline(never)]
    fn boxed(tasks: &mut JoinSet<()>, work: BoxFuture<'static, ()>) {
        tasks.spawn(work);
    }
    boxed(tasks, Box::pin(work));
}

/// Does `work` in a task of its own, which ends if the caller is dropped. `None` if the runtime ends first.
///
/// A caller can stop polling a future without dropping it, as `buffer_unordered` does while the body of its loop runs. So work that
/// renewals may have to wait for must not depend on a caller (R1).
pub async fn apart<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> Option<T> {
    let (mut tell, told) = oneshot::channel();
    spawn(async move {
        tokio::select! {
            biased;
            () = tell.closed() => {}
            done = work => drop(tell.send(done)),
        }
    });
    told.await.ok()
}

/// The runtime that opened a store. It runs the tasks that serve all callers, since a caller's runtime can end sooner.
#[derive(Debug)]
pub struct Home {
    runtime: Handle,
    /// Ends only with the runtime.
    witness: JoinHandle<()>,
}

impl Home {
    /// The caller's runtime.
    pub fn here() -> Self {
        Self { runtime: Handle::current(), witness: spawn(std::future::pending()) }
    }

    /// That runtime. If it has ended, as one that only starts a program does, the caller's.
    pub fn runtime(&self) -> Handle {
        if self.witness.is_finished() { Handle::current() } else { self.runtime.clone() }
    }

    /// As [`spawn`], on [that runtime](Home::runtime).
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        spawn_on(&self.runtime(), work);
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        self.witness.abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_runs_although_its_home_has_ended() {
        let runtime = || tokio::runtime::Builder::new_current_thread().build().unwrap();
        let home = runtime().block_on(async { Home::here() });
        runtime().block_on(async { home.runtime().spawn(async {}).await }).unwrap();
    }
}
