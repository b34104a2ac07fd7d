//! Keeps the metrics of this process, and passes their changes on if Python has a hook for them.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use fencepost::fork::PerProcess;
use fencepost_core::secret::masked;
use indexmap::IndexMap;
use metrics::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};
use pyo3::prelude::*;

use crate::{locked, monitoring};

/// The index of a series is its number.
static SERIES: PerProcess<Mutex<IndexMap<Key, Arc<Series>>>> = PerProcess::new(Mutex::default);
/// The child of a fork inherits this, as it inherits the hook.
static HAS_HOOK: AtomicBool = AtomicBool::new(false);
/// Whether the program has called `metrics()`.
static WAS_READ: AtomicBool = AtomicBool::new(false);

/// Whether the program uses its metrics. Until it does, those of its jobs are worth no requests to the store.
pub(crate) fn is_in_use() -> bool {
    HAS_HOOK.load(Relaxed) || WAS_READ.load(Relaxed)
}

/// Collects metrics from now on.
pub(crate) fn install() {
    // This cannot fail, since nobody else installs one: the module has its own copy of the library.
    let _ = metrics::set_global_recorder(ToPython);
}

/// All metrics of this process, named as in Prometheus.
#[pyfunction]
pub(crate) fn metrics_now() -> BTreeMap<String, f64> {
    WAS_READ.store(true, Relaxed);
    let mut values = BTreeMap::new();
    for (key, series) in locked(SERIES.get()).iter() {
        let labels: Vec<_> = key.labels().map(|label| format!("{}={:?}", label.key(), masked(label.value()))).collect();
        let name = key.name();
        let labels = labels.join(",");
        let Totals { count, sum } = *locked(&series.totals);
        if series.kind == Kind::Histogram {
            values.insert(format!("{name}_count{{{labels}}}"), count);
            values.insert(format!("{name}_sum{{{labels}}}"), sum);
        } else if !sum.is_nan() {
            values.insert(format!("{name}{{{labels}}}"), sum);
        }
    }
    values
}

/// Turns the samples of `next_records` on or off.
#[pyfunction]
pub(crate) fn want_samples(has_hook: bool) {
    HAS_HOOK.store(has_hook, Relaxed);
}

type Description = (String, &'static str, BTreeMap<String, String>);

/// The name, the kind and the labels of the series with this number.
#[pyfunction]
pub(crate) fn describe_series(number: usize) -> Option<Description> {
    let all = locked(SERIES.get());
    let (key, series) = all.get_index(number)?;
    let labels = key.labels().map(|label| (label.key().to_owned(), masked(label.value()).into_owned()));
    let kind = match series.kind {
        Kind::Counter => "counter",
        Kind::Gauge => "gauge",
        Kind::Histogram => "histogram",
    };
    Some((key.name().to_owned(), kind, labels.collect()))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Counter,
    Gauge,
    Histogram,
}

struct Series {
    number: usize,
    kind: Kind,
    totals: Mutex<Totals>,
}

/// How many values a series has got, and their sum.
#[derive(Clone, Copy, Default)]
struct Totals {
    count: f64,
    sum: f64,
}

impl Series {
    fn of(key: &Key, kind: Kind) -> Arc<Self> {
        let mut all = locked(SERIES.get());
        if let Some(series) = all.get(key) {
            return series.clone();
        }
        let series = Arc::new(Self { number: all.len(), kind, totals: Mutex::default() });
        all.insert(key.clone(), series.clone());
        series
    }

    /// `step` gets the sum so far, and returns what to add.
    fn add(&self, step: impl FnOnce(f64) -> f64) {
        // The mutex also keeps the samples of a gauge in order.
        let mut totals = locked(&self.totals);
        let value = step(totals.sum);
        *totals = Totals { count: totals.count + 1.0, sum: totals.sum + value };
        if HAS_HOOK.load(Relaxed) {
            monitoring::post((self.number, if self.kind == Kind::Gauge { totals.sum } else { value }));
        }
    }
}

impl CounterFn for Series {
    fn increment(&self, by: u64) {
        self.add(|_| by as f64);
    }

    fn absolute(&self, count: u64) {
        self.add(|sum| (count as f64 - sum).max(0.0));
    }
}

impl GaugeFn for Series {
    fn increment(&self, by: f64) {
        self.add(|_| by);
    }

    fn decrement(&self, by: f64) {
        self.add(|_| -by);
    }

    fn set(&self, value: f64) {
        // A difference would never recover from NaN, which stands for a gauge without a value.
        let mut totals = locked(&self.totals);
        totals.sum = value;
        if HAS_HOOK.load(Relaxed) {
            monitoring::post((self.number, value));
        }
    }
}

impl HistogramFn for Series {
    fn record(&self, value: f64) {
        self.add(|_| value);
    }
}

struct ToPython;

impl Recorder for ToPython {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(Series::of(key, Kind::Counter))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(Series::of(key, Kind::Gauge))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(Series::of(key, Kind::Histogram))
    }
}
