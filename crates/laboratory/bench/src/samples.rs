//! Durations, counted into a histogram.

use std::time::Duration;

use fencepost::{
    Error, ErrorKind,
    clock::{BootClock, Clock, Moment},
    error::Operation,
};
use hdrhistogram::Histogram;

use crate::report::Latency;

/// A histogram has room for this time from the start, since growing would count as the work that is measured.
const USUAL_NS: u64 = 100_000_000;
/// The time limit for a bare waiter, which would wait for ever if its message were lost.
const MESSAGE_WITHIN: Duration = Duration::from_secs(30);

/// The durations of one contestant's cycles.
#[derive(Clone, Debug)]
pub(crate) struct Samples(Histogram<u64>);

impl Default for Samples {
    fn default() -> Self {
        // The histogram counts nanoseconds with three significant digits, which the crate always accepts.
        let mut histogram = Histogram::new_with_max(USUAL_NS, 3).expect("three significant digits are allowed");
        histogram.auto(true);
        Self(histogram)
    }
}

impl Samples {
    pub(crate) fn record(&mut self, took: Duration) {
        // The histogram grows by itself, so it can record any duration of a run.
        let _ = self.0.record(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX).max(1));
    }

    /// Repeats `once` until this moment, and at least once. Records the time of each call.
    pub(crate) async fn fill(
        &mut self,
        until: Moment,
        mut once: impl AsyncFnMut() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut before = now();
        loop {
            once().await?;
            let after = now();
            self.record(after.since(before));
            if after >= until {
                return Ok(());
            }
            before = after;
        }
    }

    /// Records the time from the start of `release` to the end of `waiter`.
    pub(crate) async fn hand_over<R, W>(
        &mut self,
        release: impl Future<Output = Result<R, Error>>,
        waiter: impl Future<Output = Result<W, Error>>,
    ) -> Result<(), Error> {
        let lost = |_| Error::new(ErrorKind::Unavailable, Operation::Wait, "the bare waiter got no message");
        let waiter = async { tokio::time::timeout(MESSAGE_WITHIN, waiter).await.map_err(lost)?.map(|_| now()) };
        let sent = now();
        let (_, holds) = tokio::try_join!(release, waiter)?;
        self.record(holds.since(sent));
        Ok(())
    }

    pub(crate) fn add(&mut self, other: &Samples) {
        // The histogram grows by itself, so adding cannot fail.
        let _ = self.0.add(&other.0);
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.len()
    }

    pub(crate) fn p50_us(&self) -> f64 {
        self.0.value_at_quantile(0.5) as f64 / 1e3
    }

    pub(crate) fn latency(&self) -> Latency {
        let p99_us = self.0.value_at_quantile(0.99) as f64 / 1e3;
        Latency { p50_us: self.p50_us(), p99_us, samples: self.count() }
    }
}

/// The time on the clock of all measurements.
pub(crate) fn now() -> Moment {
    BootClock.now()
}

/// The median, or NaN if there are no values.
pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}
