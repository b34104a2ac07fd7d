//! A program's own metrics raise the shipped alerts for its jobs.

use std::{
    collections::BTreeMap,
    fs,
    process::Command,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use fencepost::{Correctness, Locks, clock::ManualClock};
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use serde_json::json;

use super::{
    HOUR, SECOND, hourly,
    timer::{Host, Work},
};
use crate::faults::{pass, settle};

/// The value of each series.
type Scrape = BTreeMap<String, f64>;

#[test]
#[ignore = "needs Prometheus"]
fn a_failed_job_alerts_across_a_restart_until_another_host_succeeds() {
    let gauges = Gauges::default();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let scrapes = metrics::with_local_recorder(&gauges, || runtime.block_on(fail_restart_and_recover(&gauges)));

    // Each scrape stands for ten minutes.
    let values = |series: &String| {
        let value = |scrape: &Scrape| scrape.get(series).filter(|value| !value.is_nan()).map(f64::to_string);
        Vec::from_iter(scrapes.iter().map(|scrape| format!("{} ", value(scrape).unwrap_or("stale".into())).repeat(10)))
    };
    let names = scrapes.iter().flat_map(Scrape::keys).collect::<std::collections::BTreeSet<_>>();
    let series =
        Vec::from_iter(names.into_iter().map(|name| json!({"series": name, "values": values(name).concat().trim()})));
    let failed =
        json!([{"labels": r#"ALERTS{alertname="FencepostJobFailed",alertstate="firing",name="report"}"#, "value": 1}]);
    let expected =
        [("9m", json!([])), ("19m", failed.clone()), ("29m", failed), ("39m", json!([])), ("49m", json!([]))];
    let checks = expected.map(|(time, alerts)| json!({"expr": "ALERTS", "eval_time": time, "exp_samples": alerts}));

    let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/prometheus/jobs.yml");
    let tests = json!([{"interval": "1m", "input_series": series, "promql_expr_test": checks}]);
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, json!({"rule_files": [rules], "tests": tests}).to_string()).unwrap();
    let tested = Command::new("promtool").args(["test", "rules"]).arg(file.path()).output().unwrap();
    assert!(tested.status.success(), "{}{scrapes:#?}", String::from_utf8_lossy(&tested.stderr));
    assert!(scrapes[4][r#"fencepost_job_failed{name="report"}"#].is_nan(), "a forgotten job has no state");
}

async fn fail_restart_and_recover(gauges: &Gauges) -> [Scrape; 5] {
    let clock = ManualClock::new();
    let builder = || Locks::builder("memory:job-metrics").clock(Arc::new(clock.clone()));
    let observed = async || -> Locks<Correctness> { builder().observed().open().await.unwrap().fenced().unwrap() };
    let scrape = async || {
        settle().await;
        pass(&clock, SECOND * 31).await;
        gauges.scrape()
    };

    clock.advance(SECOND);
    let first = observed().await;
    let host = Host::start(&hourly(&first), Work::Fails).await;
    let healthy = scrape().await;
    clock.advance(HOUR);
    let failed = scrape().await;

    drop((host, first));
    scrape().await;
    gauges.0.lock().unwrap().clear();
    let second = observed().await;
    let host = Host::start(&hourly(&second), Work::Fails).await;
    let restarted = scrape().await;

    let other = builder().open().await.unwrap().fenced().unwrap();
    let mut lease = other.lock("report").await.unwrap();
    lease.record_run(None).finish(fencepost::jobs::Outcome::Succeeded, None).await;
    _ = lease.release().await.unwrap();
    let recovered = scrape().await;
    drop(host);
    other.jobs().forget("report").await.unwrap();
    [healthy, failed, restarted, recovered, scrape().await]
}

/// A recorder that keeps only gauges.
#[derive(Default)]
struct Gauges(Mutex<BTreeMap<String, Arc<AtomicU64>>>);

impl Gauges {
    fn scrape(&self) -> Scrape {
        self.0
            .lock()
            .unwrap()
            .iter()
            .map(|(series, bits)| (series.clone(), f64::from_bits(bits.load(Relaxed))))
            .collect()
    }
}

impl Recorder for Gauges {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
        Counter::noop()
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        let labels = Vec::from_iter(key.labels().map(|label| format!("{}={:?}", label.key(), label.value())));
        let series = format!("{}{{{}}}", key.name(), labels.join(","));
        Gauge::from_arc(self.0.lock().unwrap().entry(series).or_default().clone())
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}
