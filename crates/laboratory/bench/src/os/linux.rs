//! The baseline for a hand-over on Linux. Its waiter can be cancelled (C1) and has a place in a queue (W3). A thread
//! that blocks in `flock` offers neither.

use std::{
    mem::MaybeUninit,
    path::{Path, PathBuf},
    thread,
};

use fencepost::Error;
use rustix::{
    fd::OwnedFd,
    fs::{
        FlockOperation, flock,
        inotify::{self, CreateFlags, WatchFlags},
        unlink,
    },
    io::{Errno, pwrite},
};
use tokio::sync::mpsc;

use crate::{
    baseline::{
        Measured,
        files::{FALLS_ASLEEP, failed, opened},
    },
    samples::now,
};

pub(super) fn measured(file: impl Fn(&str) -> PathBuf + 'static) -> Measured {
    Measured::new("close, file event, flock, pwrite, unlink", async move |name, until, samples| {
        let path = file(name);
        let ticket = file("ticket");
        let waiter = opened(&path).map_err(failed)?;

        // `closed` is dropped before `waiter`. Closing `waiter` then causes the event that ends the thread.
        let mut closed = closings(&path).map_err(failed)?;
        loop {
            let holder = opened(&path).map_err(failed)?;
            let place = opened(&ticket).map_err(failed)?;
            flock(&holder, FlockOperation::LockExclusive).map_err(failed)?;
            thread::sleep(FALLS_ASLEEP);
            let turn = async {
                closed.recv().await;
                flock(&waiter, FlockOperation::LockExclusive).map_err(failed)?;
                pwrite(&waiter, &[0; 8], 0).map_err(failed)?;
                unlink(&ticket).map(|()| drop(place)).map_err(failed)
            };

            samples.hand_over(release(holder), turn).await?;
            flock(&waiter, FlockOperation::Unlock).map_err(failed)?;
            if now() >= until {
                return Ok(());
            }
        }
    })
}

/// Unlocks the file and closes it.
async fn release(holder: OwnedFd) -> Result<(), Error> {
    flock(holder, FlockOperation::Unlock).map_err(failed)
}

/// A thread reports each time that somebody closes the file.
fn closings(path: &Path) -> Result<mpsc::UnboundedReceiver<()>, Errno> {
    let watch = inotify::init(CreateFlags::CLOEXEC)?;
    inotify::add_watch(&watch, path, WatchFlags::CLOSE_WRITE)?;
    let (report, closed) = mpsc::unbounded_channel();
    thread::spawn(move || {
        let mut buffer = [MaybeUninit::uninit(); 512];
        let mut events = inotify::Reader::new(watch, &mut buffer);
        while events.next().is_ok() && report.send(()).is_ok() {}
    });
    Ok(closed)
}
