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
    Correctness, LockName, Locks,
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

async fn record(locks: &Locks<Correctness>, name: &str, outcome: Outcome) {
    held(locks.lock(name).acquire().await.unwrap()).record_run(None).finish(outcome, None).await;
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

#[tokio::test]
async fn a_later_grant_of_the_same_process_does_not_keep_a_run_alive() {
    let locks = open("vanished").await;
    let lease = held(locks.lock("a").acquire().await.unwrap());
    let recording = lease.record_run(None);
    assert_eq!(outcomes(&locks, "a").await, [Outcome::Running]);
    drop(lease);
    let _next = held(locks.lock("a").acquire().await.unwrap());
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
    let permit = async || locks.semaphore("a", 4).permits(1).acquire().await.unwrap().acquired().unwrap();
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
        short.release().await.unwrap();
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
    let broken = held(locks.lock("broken").acquire().await.unwrap());
    let limited = held(locks.lock("limited").max_hold(Duration::from_millis(500)).acquire().await.unwrap());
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
    let names: Vec<_> = (0..MAX_JOBS).map(|number| number.to_string()).collect();
    store(&locks, "jobs/all", &serde_json::to_string(&names).unwrap()).await;
    record(&locks, "new", Outcome::Failed).await;
    assert!(locks.jobs().forget("7").await.unwrap());
    record(&locks, "new", Outcome::Succeeded).await;
    assert_eq!(outcomes(&locks, "new").await, [Outcome::Succeeded]);
}

/// As at the first tick of a long crontab. With an update each, most jobs lost their records on PostgreSQL.
#[tokio::test]
async fn new_jobs_that_start_together_share_their_updates_of_the_list() {
    let updates = Arc::new(AtomicUsize::new(0));
    let counted = updates.clone();
    let fate = move |call: Call<'_>| {
        if matches!(call, Call::Change(change) if change.key.as_str() == "jobs/all") {
            counted.fetch_add(1, Relaxed);
        }
        Fate::AnsweredAfter(Box::pin(tokio::task::yield_now()))
    };
    let clock = Arc::new(ManualClock::new());
    let locks = Faulty::new("jobs-together", clock.clone(), fate).await.locks(clock);
    let names: Vec<_> = (0..MAX_JOBS + 5).map(|number| number.to_string()).collect();
    let runs = join_all(names.iter().map(|name| record(&locks, name, Outcome::Failed)));
    tokio::time::timeout(Duration::from_secs(60), runs).await.expect("no update waits after a conflict");
    let jobs = locks.jobs().list().await.unwrap();
    assert_eq!(jobs.len(), MAX_JOBS);
    assert!(jobs.iter().all(|job| job.runs.iter().map(|run| run.outcome).eq([Outcome::Failed])));
    assert!(updates.load(Relaxed) <= 50, "{updates:?} updates");
}
