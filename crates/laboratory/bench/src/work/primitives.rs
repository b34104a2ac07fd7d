//! Acquires and releases each primitive without contention, next to the plain lock of the same store.

use std::time::Duration;

use fencepost::{Efficiency, Error, Locks};

use super::steps::granted;
use crate::{
    baseline::{Cycle, cycle},
    report::{Figure, Outcome},
    rounds::contest,
    target::Target,
};

pub(super) async fn measure(target: &Target, mut outcome: Outcome, span: Duration) -> Result<Outcome, Error> {
    let locks = target.client().await?;
    let store = locks.capabilities();
    let kinds = [Kind::Lock, Kind::Reader, Kind::Permit, Kind::Downgraded, Kind::Three];
    let possible = kinds.into_iter().filter(|kind| match kind {
        Kind::Reader | Kind::Downgraded => store.shared,
        Kind::Permit => store.permits,
        Kind::Lock | Kind::Three => true,
    });
    let ours: Vec<_> = possible.map(|kind| (kind, taking(&locks, kind))).collect();
    let contestants: Vec<&dyn Cycle> = ours.iter().map(|(_, taking)| taking as &dyn Cycle).collect();
    let series = contest(span, &target.names(1), &contestants).await?;
    outcome.latency = Some(series[0].samples.latency());
    outcome.per_second = Some(series[0].per_second());

    for ((kind, _), series_of) in ours.iter().zip(&series).skip(1) {
        let name = format!("{}, times a plain lock", kind.words());
        outcome.figures.push(Figure::new(name, series_of.latency_ratio(&series[0]), ""));
    }

    if !(store.shared && store.permits) {
        outcome.notes.push("the store has no shared locks, or no permits".into());
    }
    locks.close().await;
    Ok(outcome)
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Lock,
    Reader,
    Permit,
    Downgraded,
    Three,
}

impl Kind {
    fn words(self) -> &'static str {
        match self {
            Kind::Lock => "a lock",
            Kind::Reader => "a reader",
            Kind::Permit => "one of 100 permits",
            Kind::Downgraded => "a writer that becomes a reader",
            Kind::Three => "three locks at once",
        }
    }
}

fn taking(locks: &Locks<Efficiency>, kind: Kind) -> impl Cycle {
    cycle(async move |name, until, samples| {
        // Each kind uses its own name, so that the records that it leaves behind do not slow the next kind.
        let name = format!("{name}/{kind:?}");
        let three = [1, 2, 3].map(|number| format!("{name}/{number}"));
        let read_write = locks.read_write(&name);
        let semaphore = locks.semaphore(&name, 100);

        let take = async || match kind {
            Kind::Lock => granted(locks.lock(&name).attempt().await?)?.release().await.map(drop),
            Kind::Reader => granted(read_write.read().attempt().await?)?.release().await.map(drop),
            Kind::Permit => granted(semaphore.permits(1).attempt().await?)?.release().await.map(drop),
            Kind::Downgraded => {
                let writer = granted(locks.lock(&name).attempt().await?)?;
                writer.downgrade().await?.release().await.map(drop)
            }
            Kind::Three => granted(locks.several(&three).attempt().await?)?.release().await.map(drop),
        };
        samples.fill(until, take).await
    })
}
