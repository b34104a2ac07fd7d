//! Records of runs.

use std::{
    future::pending,
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost::{
    Correctness, ErrorKind, LockName, Locks,
    breaks::Note,
    clock::ManualClock,
    jobs::{MAX_JOBS, MAX_RUNS, Outcome},
};
use fencepost_core::cells::{Change, Expected};
use futures_util::future::join_all;

use crate::{
    faults::{Call, Fate, Faulty, settle},
    held,
};

const HOUR: Duration = Duration::from_secs(3600);

async fn open(space: &str) -> Locks<Correctness> {
    Locks::open(&format!("memory:jobs-{space}")).await.unwrap().fenced().unwrap()
}

/// Other tasks run during each call of the store. `refusal` sees the call first, and can make it fail.
async fn open_slow(
    space: &str,
    refusal: impl Fn(Call<'_>) -> Option<ErrorKind> + Send + Sync + 'static,
) -> Locks<Correctness> {
    let slow = || Fate::AnsweredAfter(Box::pin(tokio::task::yield_now()));
    let fate = move |call: Call<'_>| refusal(call).map_or_else(slow, Fate::Refused);
    let clock = Arc::new(ManualClock::new());
    Faulty::new(&format!("jobs-{space}"), clock.clone(), fate).await.locks(clock)
}

/// Also returns the number of calls so far that `counts` selects.
async fn open_counting(space: &str, counts: fn(Call<'_>) -> bool) -> (Locks<Correctness>, Arc<AtomicUsize>) {
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = calls.clone();
    let count = move |call: Call<'_>| {
        counted.fetch_add(counts(call).into(), Relaxed);
        None
    };
    (open_slow(space, count).await, calls)
}

fn numbered_names(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

async fn record(locks: &Locks<Correctness>, name: &str, outcome: Outcome) {
    held(locks.lock(name).attempt().await.unwrap()).record_run(None).finish(outcome, None).await;
}

async fn outcomes(locks: &Locks<Correctness>, name: &str) -> Vec<Outcome> {
    settle().await;
    locks.jobs().get(name).await.unwrap().runs.iter().map(|run| run.outcome).collect()
}

async fn store(locks: &Locks<Correctness>, key: &str, json: &str) {
    let change = Change::write(LockName::new(key).unwrap(), Expected::Absent, json.as_bytes()).unwrap();
    locks.store().cells().unwrap().change(&change).await.unwrap();
}

#[tokio::test]
async fn periodic_work_records_how_it_ended_and_nothing_if_it_is_not_due() {
    let locks = open("periodic").await;
    let job = |name| locks.once_per(name, HOUR).unwrap();
    assert_eq!(job("good").run_if_due(async { io::Result::Ok(1) }).await.unwrap(), Some(1));
    assert_eq!(job("good").run_if_due(async { io::Result::Ok(2) }).await.unwrap(), None);
    let failed = job("bad").run_if_due(async { Err::<(), _>(io::Error::other("no paper")) }).await;
    assert_eq!(failed.unwrap_err().to_string(), "no paper");
    let breaking = async {
        locks.store().force(&LockName::new("broken").unwrap(), None).await.unwrap();
        pending::<io::Result<()>>().await
    };
    job("broken").run_if_due(breaking).await.unwrap_err();
    for (name, outcome) in [("good", Outcome::Succeeded), ("bad", Outcome::Failed), ("broken", Outcome::LeaseLost)] {
        assert_eq!(outcomes(&locks, name).await, [outcome]);
    }
}

/// How many of the calls run, if each comes this many milliseconds after the last.
async fn runs_of_hourly_work(space: &str, pauses_ms: impl Iterator<Item = u64>) -> usize {
    let clock = ManualClock::new();
    let work = crate::open_on(space, &clock).await.once_per("a", HOUR).unwrap();
    let mut runs = 0;
    for pause_ms in pauses_ms {
        clock.advance(Duration::from_millis(pause_ms));
        runs += work.run_if_due(async { io::Result::Ok(()) }).await.unwrap().iter().count();
    }
    runs
}

#[tokio::test]
async fn a_timer_whose_interval_equals_the_period_loses_no_run_to_jitter_or_drift() {
    let jitter = [3_659_000, 3_541_000].into_iter().cycle().take(100);
    assert_eq!(runs_of_hourly_work("period-jitter", jitter).await, 100);
    assert_eq!(runs_of_hourly_work("period-drift", std::iter::repeat_n(3_597_000, 100)).await, 100);
}

#[tokio::test]
async fn callers_that_come_too_often_do_not_shorten_the_period() {
    assert_eq!(runs_of_hourly_work("period-too-early", [0, 3_539_000].into_iter()).await, 1);
    // Each call is 50 s early, so the second one in a row is beyond the margin.
    assert_eq!(runs_of_hourly_work("period-too-often", [0, 3_550_000, 3_550_000].into_iter()).await, 2);
}

#[tokio::test]
async fn a_later_grant_of_the_same_process_does_not_keep_a_run_alive() {
    let locks = open("vanished").await;
    let lease = held(locks.lock("a").attempt().await.unwrap());
    let recording = lease.record_run(None);
    assert_eq!(outcomes(&locks, "a").await, [Outcome::Running]);
    drop(lease);
    let _next = held(locks.lock("a").attempt().await.unwrap());
    assert_eq!(outcomes(&locks, "a").await, [Outcome::Vanished]);
    drop(recording);
    assert_eq!(outcomes(&locks, "a").await, [Outcome::Failed]);
}

#[tokio::test]
async fn the_last_success_outlasts_the_limit_of_runs() {
    let locks = open("bounded").await;
    let stored = r#"{"name":"a","period_ms":9,"runs":[],"last_success":{"by":{"host":"h","pid":7,"user":"u"},
        "started_unix_ms":1,"ended_unix_ms":2,"outcome":"succeeded","exit_code":0,"fence":3,"id":4,"grant":5}}"#;
    store(&locks, "job/a", stored).await;
    for _ in 0..=MAX_RUNS {
        record(&locks, "a", Outcome::Failed).await;
    }
    let job = locks.jobs().get("a").await.unwrap();
    assert_eq!((job.runs.len(), job.period_ms, job.last_success.unwrap().by.pid), (MAX_RUNS, Some(9), 7));
}

#[tokio::test]
async fn later_runs_push_out_a_vanished_run_and_never_a_running_one() {
    let locks = open("hanging").await;
    let permit = async || locks.semaphore("a", 4).permits(1).attempt().await.unwrap().acquired().unwrap();
    let hanging = permit().await;
    let dying = permit().await;
    let recording = hanging.record_run(None);
    let _unfinished = dying.record_run(None);
    assert_eq!(outcomes(&locks, "a").await, [Outcome::Running; 2]);
    drop(dying);

    for _ in 0..MAX_RUNS {
        let mut short = permit().await;
        let recording = short.record_run(None);
        settle().await;
        recording.finish(Outcome::Succeeded, None).await;
        _ = short.release().await.unwrap();
    }
    assert_eq!(outcomes(&locks, "a").await[MAX_RUNS..], [Outcome::Running]);

    let stored = locks.store().cells().unwrap().read(&LockName::new("job/a").unwrap()).await.unwrap().unwrap();
    assert_eq!(String::from_utf8_lossy(&stored.value).matches("running").count(), 1);
    recording.finish(Outcome::Failed, None).await;
    assert_eq!(outcomes(&locks, "a").await[MAX_RUNS..], [Outcome::Failed]);
}

#[tokio::test]
async fn a_run_that_loses_its_lease_records_why() {
    let locks = open("reasons").await;
    let broken = held(locks.lock("broken").attempt().await.unwrap());
    let limited = held(locks.lock("limited").max_hold(Duration::from_millis(500)).attempt().await.unwrap());
    let runs = [(&broken, "hangs on NFS"), (&limited, "maximum hold time")];
    let runs = runs.map(|(lease, reason)| (lease, lease.record_run(None), reason));
    locks.breaks().force(broken.name(), None, &Note::new(Some("hangs on NFS")).unwrap()).await.unwrap();
    for (lease, recording, reason) in runs {
        lease.lost().await;
        recording.finish(Outcome::LeaseLost, None).await;
        let run = locks.jobs().get(lease.name().as_str()).await.unwrap().runs.remove(0);
        assert!(run.reason.as_ref().is_some_and(|recorded| recorded.contains(reason)), "{run:?}");
    }
}

#[tokio::test]
async fn a_full_list_takes_a_new_job_after_another_is_forgotten() {
    let locks = open("full").await;
    store(&locks, "jobs/all", &serde_json::to_string(&numbered_names(MAX_JOBS)).unwrap()).await;
    record(&locks, "new", Outcome::Failed).await;
    assert!(locks.jobs().forget("7").await.unwrap());
    record(&locks, "new", Outcome::Succeeded).await;
    assert_eq!(outcomes(&locks, "new").await, [Outcome::Succeeded]);
}

/// As at the first tick of a long crontab. With an update each, most jobs lost their records on PostgreSQL.
#[tokio::test]
async fn new_jobs_that_start_together_share_their_updates_of_the_list() {
    let is_update = |call: Call<'_>| matches!(call, Call::Change(change) if change.key.as_str() == "jobs/all");
    let (locks, updates) = open_counting("together", is_update).await;
    let names = numbered_names(MAX_JOBS + 5);
    let runs = join_all(names.iter().map(|name| record(&locks, name, Outcome::Failed)));
    tokio::time::timeout(Duration::from_secs(60), runs).await.expect("no update waits after a conflict");
    let jobs = locks.jobs().list().await.unwrap();
    assert_eq!(jobs.len(), MAX_JOBS);
    assert!(jobs.iter().all(|job| job.runs.iter().map(|run| run.outcome).eq([Outcome::Failed])));
    // The runtime starts the jobs in several rounds.
    assert!(updates.load(Relaxed) <= names.len() / 20, "{updates:?} updates");
}

/// With a read each, they would use up the time that the jobs behind them have for their records.
#[tokio::test]
async fn jobs_that_a_full_list_refuses_share_their_reads_of_it() {
    let (locks, reads) = open_counting("refused", |call| matches!(call, Call::Read)).await;
    let names = numbered_names(2 * MAX_JOBS);
    let (listed, refused) = names.split_at(MAX_JOBS);
    store(&locks, "jobs/all", &serde_json::to_string(listed).unwrap()).await;
    join_all(refused.iter().map(|name| record(&locks, name, Outcome::Failed))).await;
    assert!(reads.load(Relaxed) <= refused.len() / 20, "{reads:?} reads");
    for name in refused {
        assert!(locks.jobs().get(name).await.unwrap().runs.is_empty(), "{name}");
    }
}

#[tokio::test]
async fn a_listed_job_keeps_its_record_if_the_store_refuses_a_longer_list() {
    let refusal = |call: Call<'_>| {
        let Call::Change(change) = call else { return None };
        (change.key.as_str() == "jobs/all" && change.expected != Expected::Absent).then_some(ErrorKind::Unsupported)
    };
    let locks = open_slow("unwritable", refusal).await;
    store(&locks, "jobs/all", r#"["old"]"#).await;
    join_all(["old", "new"].map(|name| record(&locks, name, Outcome::Failed))).await;
    assert_eq!(outcomes(&locks, "old").await, [Outcome::Failed]);
    assert_eq!(outcomes(&locks, "new").await, []);
}
