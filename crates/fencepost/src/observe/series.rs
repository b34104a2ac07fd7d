//! The labels of a lock's metrics, and the calls to the recorders.
//!
//! # Design
//!
//! **Each value goes to `metrics` 0.24 and to 0.25,** since each version has its own recorder. Rejected: a version
//! range, for which Cargo can choose 0.25 beside a program's 0.24; a feature, without which the metrics would silently
//! be missing.

use std::{cmp::Reverse, sync::Arc, time::Duration};

use fencepost_core::{name::LockName, secret::masked};

/// The group of the names that begin with none of the prefixes.
const OTHER: &str = "other";

/// The groups of names that the user has listed.
#[derive(Debug)]
pub(super) struct Groups {
    /// The longest prefix comes first.
    by_prefix: Vec<(String, Arc<Series>)>,
    other: Arc<Series>,
}

impl Groups {
    pub(super) fn new(store: &'static str, mut prefixes: Vec<String>) -> Self {
        let of_store = Series::of_store(store);
        let series = |group: &str| Arc::new(of_store.with("group", group));
        prefixes.sort_by_key(|prefix| Reverse(prefix.len()));
        let by_prefix: Vec<_> = prefixes.iter().map(|prefix| (prefix.clone(), series(prefix))).collect();

        // Without groups there is no such label, so the series keep the names that dashboards know.
        let other = if by_prefix.is_empty() { Arc::new(of_store) } else { series(OTHER) };
        Self { by_prefix, other }
    }

    pub(super) fn of(&self, name: &LockName) -> &Arc<Series> {
        let found = self.by_prefix.iter().find(|(prefix, _)| name.as_str().starts_with(prefix));
        found.map_or(&self.other, |(_, series)| series)
    }
}

/// The metrics with one set of labels.
#[derive(Debug)]
pub(crate) struct Series {
    labels_0_24: Vec<metrics_0_24::Label>,
    labels_0_25: Arc<[metrics::Label]>,
}

impl Series {
    pub(crate) fn of_store(store: &'static str) -> Self {
        Self {
            labels_0_24: vec![metrics_0_24::Label::new("store", store)],
            labels_0_25: [metrics::Label::new("store", store)].into(),
        }
    }

    pub(super) fn of_election(name: &LockName) -> Self {
        Self { labels_0_24: Vec::new(), labels_0_25: Arc::default() }.with("election", name.as_str())
    }

    pub(crate) fn of_job(name: &str) -> Self {
        Self { labels_0_24: Vec::new(), labels_0_25: Arc::default() }.with("name", name)
    }

    /// The metrics with one more label.
    pub(super) fn with(&self, key: &'static str, value: &str) -> Self {
        let value = Arc::<str>::from(masked(value));
        Self {
            labels_0_24: self
                .labels_0_24
                .iter()
                .cloned()
                .chain([metrics_0_24::Label::new(key, value.clone())])
                .collect(),
            labels_0_25: self.labels_0_25.iter().cloned().chain([metrics::Label::new(key, value)]).collect(),
        }
    }

    /// Raises a counter by one.
    pub(super) fn increment(&self, name: &'static str) {
        metrics_0_24::counter!(name, self.labels_0_24.clone()).increment(1);
        metrics::counter!(name, self.labels_0_25.clone()).increment(1);
    }

    /// Adds a duration to a histogram.
    pub(super) fn record(&self, name: &'static str, duration: Duration) {
        metrics_0_24::histogram!(name, self.labels_0_24.clone()).record(duration);
        metrics::histogram!(name, self.labels_0_25.clone()).record(duration);
    }

    /// Makes a gauge appear, at zero if it is new.
    pub(super) fn register_gauge(&self, name: &'static str) {
        metrics_0_24::gauge!(name, self.labels_0_24.clone()).increment(0);
        metrics::gauge!(name, self.labels_0_25.clone()).increment(0);
    }

    /// Sets a gauge.
    pub(crate) fn set(&self, name: &'static str, value: f64) {
        metrics_0_24::gauge!(name, self.labels_0_24.clone()).set(value);
        metrics::gauge!(name, self.labels_0_25.clone()).set(value);
    }

    /// Raises a gauge by one, until the result is dropped.
    pub(super) fn count_in(&self, name: &'static str) -> Counted {
        let gauge_0_24 = metrics_0_24::gauge!(name, self.labels_0_24.clone());
        let gauge_0_25 = metrics::gauge!(name, self.labels_0_25.clone());
        gauge_0_24.increment(1);
        gauge_0_25.increment(1);
        Counted { gauge_0_24, gauge_0_25 }
    }
}

/// One unit of a gauge.
#[derive(Debug)]
pub(super) struct Counted {
    gauge_0_24: metrics_0_24::Gauge,
    gauge_0_25: metrics::Gauge,
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.gauge_0_24.decrement(1);
        self.gauge_0_25.decrement(1);
    }
}
