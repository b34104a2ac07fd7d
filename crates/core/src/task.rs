//! Starts tasks in the background.
//!
//! # Design
//!
//! **The work is boxed.** `tokio::spawn` compiles a task's whole life again for each type of future, in each crate. These
//! functions compile it once, for one more allocation. Rejected: `tokio::spawn` everywhere, which makes every program that
//! uses a store larger and slower to build.

use tokio::{
    runtime::Handle,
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
