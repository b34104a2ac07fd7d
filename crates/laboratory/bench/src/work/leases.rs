//! Measures the memory and the renewals of one client that holds many leases.

use std::{sync::Arc, time::Duration};

use fencepost::{
    Efficiency, Error, Lease, Locks,
    clock::{self, BootClock},
    store::Store,
};
use futures_util::future::join_all;

use super::steps::granted;
use crate::{
    baseline::Commands,
    counted::Counted,
    process,
    report::{Figure, Goal, Outcome},
    samples::now,
    target::Target,
};

/// The number of concurrent acquires and releases.
const TAKERS: usize = 64;
/// Some stores open a connection for messages only once a lease has lasted for a while.
const WARM_UP: Duration = Duration::from_millis(400);
/// The usual TTL, and the longest used here.
const TTL: Duration = Duration::from_secs(30);

pub(super) async fn measure(target: &Target, mut outcome: Outcome, span: Duration) -> Result<Outcome, Error> {
    let began = now();
    let store = Arc::new(Counted::new(target.store().await?));
    let expires = store.capabilities().expires;
    let wanted = outcome.size;
    if !expires {
        outcome.size = wanted.min(process::files_to_spare());
    }
    if outcome.size < wanted {
        outcome.notes.push(format!("the limit of open files allows {} leases instead of {wanted}", outcome.size));
    }

    let locks = Locks::with_store(store.clone(), BootClock::shared())?;
    // A renewal comes after a third of the TTL: every lease is renewed about once in the time that is left.
    let ttl = span.mul_f64(2.0).clamp(Duration::from_millis(500), TTL);
    // A warm-up, so that memory which all leases share does not count for each lease.
    // It awaits the releases, since releases in the background would count as renewals.
    let mut first = take(target, &locks, TAKERS, ttl).await?;
    clock::sleep(&BootClock, WARM_UP).await;
    release(&mut first).await?;

    let memory = process::resident_kib();
    let mut leases = take(target, &locks, outcome.size, ttl).await?;
    if let Some((before, after)) = memory.zip(process::resident_kib()) {
        let each = after.saturating_sub(before) as f64 * 1024.0 / outcome.size as f64;
        outcome.figures.push(Figure::new("memory per lease", each, "bytes").with(Goal::AtMost(600.0)));
    }

    // A store may grant more than was asked for, whole seconds for instance.
    let granted = leases.iter().filter_map(Lease::remaining).max().map_or(ttl, |left| left.max(ttl));
    let window = span.saturating_sub(now().since(began)).max(granted.mul_f64(0.5));
    let watched = watch(target, &store, window).await?;
    // A lease is renewed three times in a TTL, but the window has only about one renewal of each. So scale by the
    // number of renewals.
    let period = granted.as_secs_f64() / 3.0 * watched.renewed as f64 / outcome.size as f64;
    let share = watched.cpu.as_secs_f64() / if watched.renewed > 0 { period } else { window.as_secs_f64() } * 100.0;
    outcome.figures.push(Figure::new("processor", share, "% of a core").with(Goal::AtMost(2.0)));
    if expires {
        renewals(&mut outcome, &watched, granted, window);
    } else {
        outcome.notes.push("nothing to renew: its grants do not expire".into());
    }

    let lost = leases.iter().filter(|lease| lease.check().is_err()).count();
    outcome.figures.push(Figure::new("leases lost", lost as f64, "").with(Goal::AtMost(0.0)));
    release(&mut leases).await?;
    locks.close().await;
    Ok(outcome)
}

fn renewals(outcome: &mut Outcome, watched: &Watched, ttl: Duration, window: Duration) {
    outcome.figures.push(Figure::new("renewals", watched.renewed as f64, ""));
    outcome.notes.push(format!("watched for {window:.1?} at a TTL of {ttl:.1?}"));
    if watched.not_renewed > 0 {
        outcome.notes.push(format!("{} renewals failed or came too late", watched.not_renewed));
    }
    if let Some(commands) = watched.commands {
        let each = commands.scripts as f64 / watched.renewed as f64 * 100.0;
        outcome.figures.push(Figure::new("commands sent per 100 renewals", each, "").with(Goal::AtMost(1.0)));
    }
}

struct Watched {
    renewed: u64,
    not_renewed: u64,
    cpu: Duration,
    commands: Option<Commands>,
}

/// Reads the counters before and after a window in which the client only renews.
async fn watch(target: &Target, store: &Counted, window: Duration) -> Result<Watched, Error> {
    let before = target.commands().await?;
    let renewed = store.renewed();
    let not_renewed = store.not_renewed();
    let cpu = process::cpu_time();
    clock::sleep(&BootClock, window).await;
    let cpu = process::cpu_time().saturating_sub(cpu);
    let renewed = store.renewed() - renewed;
    let not_renewed = store.not_renewed() - not_renewed;
    let commands = target.commands().await?.zip(before).map(|(after, before)| after.since(before));
    Ok(Watched { renewed, not_renewed, cpu, commands })
}

async fn take(
    target: &Target,
    locks: &Locks<Efficiency>,
    count: usize,
    ttl: Duration,
) -> Result<Vec<Lease<Efficiency>>, Error> {
    let mut leases = Vec::with_capacity(count);
    while leases.len() < count {
        let names = target.names(TAKERS.min(count - leases.len()));
        for attempt in join_all(names.iter().map(|name| locks.lock(name).ttl(ttl).attempt())).await {
            leases.push(granted(attempt?)?);
        }
    }
    Ok(leases)
}

async fn release(leases: &mut [Lease<Efficiency>]) -> Result<(), Error> {
    for some in leases.chunks_mut(TAKERS) {
        for released in join_all(some.iter_mut().map(|lease| lease.release())).await {
            _ = released?;
        }
    }
    Ok(())
}
