//! The times that follow from a job's schedule: the TTL of its lock, and the limit of its background processes.
//!
//! # Design
//!
//! **A job with one attempt has a long TTL, and the renewals of a short one.** Nobody waits to take over its run, so
//! the lease may as well outlast an outage. Rejected: renewing after a third of that TTL. An outage could then begin
//! with a third of the lease gone, and on some stores a `break` would take minutes to stop the run.

use std::{convert::Infallible, future::pending, iter::successors, time::Duration};

use fencepost::{
    Efficiency, Lease, Ttl,
    clock::{self, Clock},
    lock::AnyMode,
    scheduler::Schedule,
};

use super::options::Options;
use crate::output::exit::millis;

/// Enough for an outage of three minutes, and for a client that needs a while to find the store again.
const LONG_TTL: Duration = Duration::from_secs(5 * 60);
/// How long before a tick the background processes of an earlier run get TERM.
const TERM_AHEAD_MS: u64 = 1000;

/// The TTL for a run that starts now.
pub(super) fn ttl(schedule: &Schedule, options: &Options, now_unix_ms: u64) -> Duration {
    if options.ttl.is_some() || options.attempts > Some(1) {
        return options.ttl.unwrap_or(Ttl::DEFAULT).get();
    }
    // The lock of a dead host may delay the next tick, but must not last until the one after it.
    let next = schedule.next_tick(now_unix_ms).filter(|_| options.runs_at_once() == 1);
    let interval = next.zip(schedule.latest_tick(now_unix_ms)).map(|(next, latest)| next - latest);
    interval.map_or(LONG_TTL, Duration::from_millis).clamp(Ttl::DEFAULT.get(), LONG_TTL)
}

/// Renews a lease that [`ttl`] has made long, as often as one with the default TTL.
pub(super) async fn renew_often(
    lease: &Lease<Efficiency, AnyMode>,
    options: &Options,
    clock: &dyn Clock,
) -> Infallible {
    while is_long(lease, options) {
        clock::sleep(clock, Ttl::DEFAULT.get() / 3).await;
        let _ = lease.renew().await; // the lease itself reports a loss, with the last error
    }
    pending().await
}

/// Waits out an outage under a lease that [`ttl`] has made long. The record of a run's end waits only a minute, and
/// finished work would then count as vanished.
pub(super) async fn await_store(lease: &Lease<Efficiency, AnyMode>, options: &Options, clock: &dyn Clock) {
    while is_long(lease, options) && lease.renew().await.is_err() && lease.check().is_ok() {
        clock::sleep(clock, Duration::from_secs(2)).await;
    }
}

fn is_long(lease: &Lease<Efficiency, AnyMode>, options: &Options) -> bool {
    options.ttl.is_none() && lease.ttl() > Some(Ttl::DEFAULT.get())
}

/// When the background processes of a tick's run get TERM: just before the first tick that they could hold up. After a
/// shell that has exited late, they still have the grace time, or half the time between those ticks if that is less.
pub(super) fn background_limit(
    schedule: &Schedule,
    runs_at_once: usize,
    tick_unix_ms: u64,
    exited_unix_ms: u64,
    grace: Duration,
) -> u64 {
    let ticks = successors(Some(tick_unix_ms), |tick| schedule.next_tick(*tick));
    let held_up = ticks.take(runs_at_once + 1).last().unwrap_or(tick_unix_ms);
    let span = held_up - tick_unix_ms;
    (held_up - TERM_AHEAD_MS.min(span / 10)).max(exited_unix_ms + millis(grace).min(span / 2))
}

#[cfg(test)]
mod tests {
    use std::{ops::Range, pin::pin, sync::Arc};

    use fencepost::{
        Error, ErrorKind, Locks,
        claim::{Claim, Mode, Renewal},
        clock::{ManualClock, Moment},
        error::Operation,
        store::{BoxFuture, Store},
    };
    use fencepost_core::layer::StoreLayer;

    use super::*;
    use crate::commands::cron::options::Comment;

    /// 2027-01-01 at 03:00 UTC.
    const TICK: u64 = 1_798_772_400_000;
    const SECOND: Duration = Duration::from_secs(1);
    const GRACE: Duration = Duration::from_secs(5);

    fn schedule(expression: &str) -> Schedule {
        Schedule::new(expression, "UTC").unwrap()
    }

    #[test]
    fn only_a_job_with_one_attempt_and_no_ttl_gets_a_long_one() {
        for (expression, flags, seconds) in [
            ("0 3 * * *", "", 300),
            ("0 3 * * *", "--attempts 1", 300),
            ("0 3 * * *", "--attempts 2", 30),
            ("0 3 * * *", "--ttl 10s", 10),
            ("0,2 3 * * *", "", 120),
            ("* * * * *", "", 60),
            ("* * * * *", "--overlap", 300),
            ("* * * * * *", "", 30),
        ] {
            let options = Comment::read(flags).unwrap().options;
            assert_eq!(ttl(&schedule(expression), &options, TICK + 7), SECOND * seconds, "{expression} {flags}");
        }
    }

    #[test]
    fn background_processes_end_before_the_tick_that_they_would_hold_up() {
        for (expression, runs_at_once, exited_ms, limit_ms) in [
            ("0 3 * * *", 1, 10, 86_399_000),
            ("* * * * *", 1, 10, 59_000),
            ("* * * * *", 3, 10, 179_000),
            ("* * * * *", 1, 130_000, 135_000),
            ("* * * * * *", 1, 10, 900),
        ] {
            let limit = background_limit(&schedule(expression), runs_at_once, TICK, TICK + exited_ms, GRACE);
            assert_eq!(limit - TICK, limit_ms, "{expression} {runs_at_once} {exited_ms}");
        }
    }

    #[derive(Debug)]
    struct Outage(Arc<dyn Store>, ManualClock, Range<Moment>);

    impl StoreLayer for Outage {
        fn inner(&self) -> &dyn Store {
            &*self.0
        }

        fn renew<'a>(&'a self, claims: &'a [Arc<Claim>]) -> BoxFuture<'a, Vec<Result<Renewal, Error>>> {
            if !self.2.contains(&self.1.now()) {
                return self.0.renew(claims);
            }
            Box::pin(async { vec![Err(Error::new(ErrorKind::Unavailable, Operation::Renew, "unreachable"))] })
        }
    }

    #[tokio::test]
    async fn a_run_outlasts_an_outage_whenever_it_begins() {
        let options = Options::default();
        for (expression, lasts) in [("0 3 * * *", 240), ("* * * * *", 30)] {
            for begins in (0..110).step_by(7) {
                let (clock, lease) = lease_with_outage(expression, begins..begins + lasts).await;
                let mut renewing = pin!(renew_often(&lease, &options, &clock));
                for _ in 0..begins + lasts + 60 {
                    for_a_second(&clock, &mut renewing).await;
                    let left = lease.remaining();
                    assert!(left > Some(GRACE), "{expression}: an outage from {begins} s on left {left:?}");
                }
            }
        }
    }

    #[tokio::test]
    async fn the_end_of_a_run_waits_for_the_store_while_its_lease_lasts() {
        let options = Options::default();
        for (lasts, expected) in [(0, 0..1), (180, 180..185), (900, 295..300)] {
            let (clock, lease) = lease_with_outage("0 3 * * *", 0..lasts).await;
            let mut waiting = pin!(await_store(&lease, &options, &clock));
            let mut seconds = 0;
            while for_a_second(&clock, &mut waiting).await.is_none() && seconds < 1000 {
                seconds += 1;
            }
            assert!(expected.contains(&seconds), "{seconds} s in an outage of {lasts} s");
        }
    }

    /// The lease of a run, on a store that is unreachable during these seconds.
    async fn lease_with_outage(expression: &str, seconds: Range<u32>) -> (ManualClock, Lease<Efficiency, AnyMode>) {
        let clock = ManualClock::new();
        let outage = clock.now().after(SECOND * seconds.start)..clock.now().after(SECOND * seconds.end);
        let url = format!("memory:outage-{}-{}", seconds.start, seconds.end);
        let its_clock = clock.clone();
        let builder = Locks::builder(&url).clock(Arc::new(clock.clone()));
        let locks = builder.layer(|store| Outage(store, its_clock, outage)).open().await.unwrap().for_efficiency();
        let request = locks.lock_in("a", Mode::Exclusive).ttl(ttl(&schedule(expression), &Options::default(), TICK));
        (clock, request.attempt().await.unwrap().into_result().unwrap())
    }

    /// Lets `work` and the client's tasks run, and then moves the clock.
    async fn for_a_second<T>(clock: &ManualClock, mut work: impl Future<Output = T> + Unpin) -> Option<T> {
        for _ in 0..4 {
            tokio::select! {
                biased;
                result = &mut work => return Some(result),
                () = tokio::task::yield_now() => {}
            }
        }
        clock.advance(SECOND);
        None
    }
}
