//! Many clients of one name: readers that all hold the lock, and waiters for one of a hundred permits.

use std::time::Duration;

use fencepost::{
    Efficiency, Error, Lease, Locks,
    clock::Moment,
    lock::{Counted, Shared},
};
use tokio::task::JoinSet;

use super::steps::{broken, granted, queued};
use crate::{
    report::{Figure, Outcome},
    samples::{median, now},
    target::Target,
};

const PERMITS: u32 = 100;

pub(super) async fn measure(target: &Target, mut outcome: Outcome, span: Duration) -> Result<Outcome, Error> {
    let locks = target.client().await?;
    let store = locks.capabilities().clone();
    let until = now().after(span);
    let mut came = Vec::new();
    let mut left = Vec::new();
    let mut handed = Vec::new();
    let mut commands = Vec::new();

    loop {
        if store.shared {
            let (each_came, each_left) = readers(target, &locks, outcome.size).await?;
            came.push(each_came);
            left.push(each_left);
        }

        if store.permits {
            let before = target.commands().await?;
            handed.push(waiters(target, outcome.size).await?);
            if let (Some(after), Some(before)) = (target.commands().await?, before) {
                commands.push(after.since(before).all as f64 / outcome.size as f64);
            }
        }
        if now() >= until || !(store.shared || store.permits) {
            break;
        }
    }

    let mut figure = |name: String, values: Vec<f64>, unit| {
        if !values.is_empty() {
            outcome.figures.push(Figure::new(name, median(values), unit));
        }
    };
    figure("a reader comes in beside the others, each".into(), came, "µs");
    figure("a reader leaves, each".into(), left, "µs");
    figure(format!("a permit of {PERMITS} goes to the next who waits, each"), handed, "µs");
    figure(format!("{} for each of them, listings included", target.counted()[1]), commands, "");
    if outcome.figures.is_empty() {
        outcome.notes.push("the store has neither shared locks nor permits".into());
    }
    locks.close().await;
    Ok(outcome)
}

/// The time for each reader to acquire the lock, when all come at once, and the time to release it.
async fn readers(target: &Target, locks: &Locks<Efficiency>, count: usize) -> Result<(f64, f64), Error> {
    let shared = locks.read_write(target.name());
    let began = now();
    let mut coming = JoinSet::new();
    for _ in 0..count {
        coming.spawn(shared.read().attempt());
    }
    let mut held: Vec<Lease<Efficiency, Shared>> = Vec::new();
    while let Some(came) = coming.join_next().await {
        held.push(granted(came.map_err(|error| broken(error.to_string()))??)?);
    }

    let came = each(began, count);
    let began = now();
    let mut leaving = JoinSet::new();
    for mut lease in held {
        leaving.spawn(async move { lease.release().await });
    }
    while let Some(left) = leaving.join_next().await {
        _ = left.map_err(|error| broken(error.to_string()))??;
    }
    Ok((came, each(began, count)))
}

/// The time for each waiter to get a permit and release it, a hundred at a time.
async fn waiters(target: &Target, count: usize) -> Result<f64, Error> {
    let holders = target.client().await?;
    let waiters = target.client().await?;
    let name = target.name();
    let mut held: Vec<Lease<Efficiency, Counted>> = Vec::new();
    for _ in 0..PERMITS {
        held.push(granted(holders.semaphore(&name, PERMITS).permits(1).attempt().await?)?);
    }

    let mut waiting = JoinSet::new();
    for _ in 0..count {
        let request = waiters.semaphore(&name, PERMITS).permits(1);
        waiting.spawn(async move {
            let mut lease = granted(request.attempt().await?)?;
            lease.release().await
        });
    }

    queued(&waiters, &name, count).await?;
    let began = now();
    for mut lease in held {
        _ = lease.release().await?;
    }

    while let Some(served) = waiting.join_next().await {
        _ = served.map_err(|error| broken(error.to_string()))??;
    }
    let took = each(began, count);
    holders.close().await;
    waiters.close().await;
    Ok(took)
}

fn each(began: Moment, count: usize) -> f64 {
    now().since(began).as_secs_f64() * 1e6 / count as f64
}
