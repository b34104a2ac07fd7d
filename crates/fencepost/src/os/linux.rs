//! Linux, where a client can prove that a holder's process has ended (O5).

pub(crate) mod claim_list;
pub(crate) mod descendants;

use std::{future::pending, os::fd::OwnedFd, sync::mpsc, thread};

use fencepost_core::{fork::PerProcess, mutex::Mutex, store::BoxFuture};
use tokio::{
    net::unix::pipe::Receiver,
    runtime::{Builder, Handle},
};

/// The runtime that watches the descriptors of processes. The caller's runtime may have no I/O driver.
fn watcher() -> Option<Handle> {
    static WATCHER: PerProcess<Mutex<Option<Handle>>> = PerProcess::new(Mutex::default);
    let mut watcher = WATCHER.get().lock();
    if watcher.is_none() {
        *watcher = start_watcher();
    }
    watcher.clone()
}

/// Starts the watcher's runtime. `None` if the process has no thread or descriptor left.
fn start_watcher() -> Option<Handle> {
    let (started, handle) = mpsc::channel();
    let watch = move || {
        if let Ok(runtime) = Builder::new_current_thread().enable_io().build()
            && started.send(runtime.handle().clone()).is_ok()
        {
            runtime.block_on(pending::<()>());
        }
    };
    thread::Builder::new().name("fencepost-ends".to_owned()).spawn(watch).ok()?;
    handle.recv().ok()
}

/// Returns a future that completes when the process ends. `None` if the process cannot be watched.
pub(crate) fn end_of(process: OwnedFd) -> Option<BoxFuture<'static, ()>> {
    let watcher = watcher()?;
    let _there = watcher.enter();
    // Tokio's type for pipes can watch any descriptor for readability.
    let process = Receiver::from_owned_fd_unchecked(process).ok()?;
    Some(Box::pin(async move {
        if process.readable().await.is_err() {
            pending::<()>().await; // an error is no proof of an end
        }
    }))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn o5_a_runtime_without_io_learns_of_an_end() {
        let (reader, writer) = std::io::pipe().unwrap();
        Builder::new_current_thread().build().unwrap().block_on(async {
            let end = end_of(reader.into()).unwrap().shared();
            assert!(end.clone().now_or_never().is_none());
            drop(writer);
            end.await;
        });
    }
}
