//! The labels of a lock's metrics.

use std::{cmp::Reverse, sync::Arc};

use fencepost_core::name::LockName;
use metrics::{Counter, Gauge, Histogram, Label, SharedString};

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
        let series = |group: Option<&str>| {
            let group = group.map(|group| Label::new("group", Arc::<str>::from(group)));
            Arc::new(Series([Label::new("store", store)].into_iter().chain(group).collect()))
        };
        prefixes.sort_by_key(|prefix| Reverse(prefix.len()));
        let by_prefix: Vec<_> = prefixes.iter().map(|prefix| (prefix.clone(), series(Some(prefix)))).collect();
        // Without groups there is no such label, so the series keep the names that dashboards know.
        Self { other: series((!by_prefix.is_empty()).then_some(OTHER)), by_prefix }
    }

    pub(super) fn of(&self, name: &LockName) -> &Arc<Series> {
        let found = self.by_prefix.iter().find(|(prefix, _)| name.as_str().starts_with(prefix));
        found.map_or(&self.other, |(_, series)| series)
    }
}

/// The metrics of one group.
#[derive(Debug)]
pub(super) struct Series(Vec<Label>);

impl Series {
    pub(super) fn counter(&self, name: &'static str) -> Counter {
        metrics::counter!(name, self.0.clone())
    }

    /// A counter with one more label.
    pub(super) fn counter_by(&self, name: &'static str, key: &'static str, value: impl Into<SharedString>) -> Counter {
        metrics::counter!(name, [&self.0[..], &[Label::new(key, value)]].concat())
    }

    pub(super) fn histogram(&self, name: &'static str) -> Histogram {
        metrics::histogram!(name, self.0.clone())
    }

    /// Raises a gauge by one, until the result is dropped.
    pub(super) fn count_in(&self, name: &'static str) -> Counted {
        let gauge = metrics::gauge!(name, self.0.clone());
        gauge.increment(1);
        Counted(gauge)
    }
}

/// One unit of a gauge.
#[derive(Debug)]
pub(super) struct Counted(Gauge);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.decrement(1);
    }
}
