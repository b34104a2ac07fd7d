//! The baseline of a directory: the bare system calls on a file in it.

use std::{path::Path, process::Command, sync::mpsc, thread};

use fencepost::{Error, Namespace, clock::Moment, lock::Owner};
use rustix::{
    fs::{FlockOperation, flock},
    io::{Errno, pwrite},
};

use crate::{
    baseline::{
        Baseline, Measured, PeerCommand,
        files::{FALLS_ASLEEP, failed, opened},
    },
    os,
    report::Goal,
    samples::{Samples, now},
};

/// Uses its own namespace, which the run removes at the end: a lock's file stays for its fence, and a run creates
/// thousands.
pub(super) fn open(base: &str) -> Result<(Baseline, Namespace), Error> {
    let namespace = Namespace::new(format!("bench-{}", Owner::random()?))?;
    // The name has only letters, digits and a hyphen, so the directory store uses it unchanged for the directory.
    let directory = Path::new(base).join(namespace.as_str());
    let file = {
        let directory = directory.clone();
        move |name: &str| directory.join(format!("floor-{}", name.replace('/', "-")))
    };
    let hand_over = os::hand_over(file.clone());
    let of_waiter = file.clone();

    let calls = Measured::new("open, flock, pwrite of a counter, close", async move |name, until, samples| {
        let path = file(name);
        let mut counter = 0_u64;
        let calls = async || {
            counter += 1;
            let file = opened(&path).map_err(failed)?;
            // This blocks only while a child that another thread has just forked still has the previous descriptor.
            flock(&file, FlockOperation::LockExclusive).map_err(failed)?;
            pwrite(&file, &counter.to_le_bytes(), 0).map_err(failed)?;
            drop(file);
            Ok(())
        };
        samples.fill(until, calls).await
    });

    let message = Measured::new("a thread that waits in flock", async move |name, until, samples| {
        unlock(&of_waiter(name), until, samples).map_err(failed)
    });
    let flock = directory.join("floor-start");
    let beside = move |_: &str| {
        let mut command = Command::new("flock");
        command.arg(&flock).arg("true");
        PeerCommand { what: "flock x true", command, goal: Some(Goal::AtMost(1.5)) }
    };

    let baseline = Baseline {
        hand_over,
        uncounted: "no commands to count: the store has no server",
        beside: Some(Box::new(beside)),
        leftovers: Some(directory),
        ..Baseline::new(vec![calls.time_at_most(1.5)], message.time_at_most(5.0).one_at_a_time(), async || Ok(None))
    };
    Ok((baseline, namespace))
}

/// Measures from the unlocking to the moment at which another thread has the lock.
fn unlock(path: &Path, until: Moment, samples: &mut Samples) -> Result<(), Errno> {
    let (ask, asked) = mpsc::channel::<()>();
    let (report, reports) = mpsc::channel();
    let theirs = opened(path)?;

    let waiter = thread::spawn(move || {
        while asked.recv().is_ok() {
            let got = flock(&theirs, FlockOperation::LockExclusive).map(|()| now());
            let unlocked = flock(&theirs, FlockOperation::Unlock);
            if report.send(got.and_then(|at| unlocked.map(|()| at))).is_err() {
                break;
            }
        }
    });
    let ours = opened(path)?;

    loop {
        flock(&ours, FlockOperation::LockExclusive)?;
        // If the waiter is gone, the `recv` below fails.
        let _ = ask.send(());
        thread::sleep(FALLS_ASLEEP);
        let before = now();
        flock(&ours, FlockOperation::Unlock)?;
        samples.record(reports.recv().unwrap_or(Err(Errno::INTR))?.since(before));
        if now() >= until {
            break;
        }
    }
    drop(ask);

    // The waiter has no result left to report, so its panic does not matter.
    let _ = waiter.join();
    Ok(())
}
