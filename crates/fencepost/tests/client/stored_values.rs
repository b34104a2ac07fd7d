//! What earlier releases have stored in cells and files still opens. These values are the same on every store.
//!
//! Never change a value here to make a test pass, because users have it in their stores. If you add a field, add a value.

use std::{assert_matches, convert::Infallible, fs, time::Duration};

use fencepost::{
    Correctness, Fence, LockName, Locks, Wait,
    barrier::Passage,
    once::{Ran, Refusal},
    patterns::fenced::{DirectoryObjects, FencedFile, FencedObject, Refused},
};
use fencepost_core::cells::{Change, Expected};
use serde_json::{Value, json};

fn by() -> Value {
    json!({"host": "vm", "pid": 7, "user": "root"})
}

async fn store_with(space: &str, cells: &[(&str, Value)]) -> Locks<Correctness> {
    let locks = crate::open(&format!("stored-{space}")).await;
    for (key, value) in cells {
        let change = Change::write(LockName::new(key).unwrap(), Expected::Absent, value.to_string().as_bytes());
        locks.store().cells().unwrap().change(&change.unwrap()).await.unwrap();
    }
    locks
}

#[tokio::test]
async fn the_values_of_the_primitives_open() {
    let member = json!({"claimant": by(), "incarnation": "5", "beat": 3, "ttl_ms": 3_600_000});
    let cells = [
        ("once/paid", json!({"by": by(), "at_unix_ms": 5, "outcome": {"result": "receipt"}})),
        ("once/long", json!({"by": by(), "at_unix_ms": 5, "outcome": "not_kept"})),
        ("cell/stock", json!(41)),
        ("latch/ready", json!({"parties": 3, "arrived": ["a"]})),
        ("barrier/round", json!({"parties": 2, "waiting": ["a"]})),
        ("election/importer", json!({"term": 9, "claimant": by(), "word": "one"})),
        ("groups/all", json!(["workers"])),
        ("members/workers", json!({"members": {"a": member}})),
        ("breaks/all", json!([{"name": "x", "by": "root@vm", "at_unix_ms": 5, "reason": "stuck", "grants": [1, 2]}])),
    ];
    let locks = store_with("primitives", &cells).await;

    let once = async |key| locks.once(key).run(async { Ok::<_, Infallible>("again".to_owned()) }).await.unwrap();
    assert_matches!(once("paid").await, Ran::Repeated(kept) if kept.value == "receipt");
    assert_matches!(once("long").await, Ran::Refused(Refusal::ResultNotKept { .. }));
    assert_eq!(locks.cell::<u32>("stock").unwrap().read().await.unwrap(), Some(41));
    assert_eq!(locks.latch("ready", 3).unwrap().missing().await.unwrap(), 2);
    assert_eq!(locks.barrier("round", 2).unwrap().wait(Wait::Once).await.unwrap(), Passage::Open { last: true });
    let leader = locks.election("importer").unwrap().observe().next().await.unwrap().unwrap();
    assert_eq!((leader.term, leader.word.as_str()), (9, "one"));
    let member = &locks.groups().await.unwrap()[0].members[0];
    assert_eq!((member.id.as_str(), member.ttl), ("a", Duration::from_secs(3600)));
    assert_eq!(json!(locks.breaks().list().await.unwrap()), cells[8].1);
}

/// Every release has only added optional fields, so the first record and one with all fields cover those in between.
#[tokio::test]
async fn a_job_keeps_every_field_of_its_record() {
    let run = json!({
        "by": by(), "started_unix_ms": 5, "ended_unix_ms": 6, "outcome": "succeeded", "exit_code": 0, "fence": 3,
        "id": 1, "grant": 2,
    });
    let first = json!({"name": "first", "period_ms": 3_600_000, "runs": [run], "last_success": run});

    let run = json!({
        "by": by(), "started_unix_ms": 5, "ended_unix_ms": 6, "outcome": "lease_lost", "exit_code": null, "fence": null,
        "id": 1, "grant": 2, "tick_unix_ms": 0, "attempt": 1, "reason": "broken", "max_hold_ms": 9, "is_untimed": true,
        "stderr": "full", "can_overlap": true, "has_background_work": true, "shown_attempt": 2, "interrupted_unix_ms": 6,
    });
    let loaded = json!({
        "schedule": "0 * * * *", "time_zone": "UTC", "since_unix_ms": 4,
        "change": {"allowed_delay_ms": 8, "missed_unix_ms": 0},
    });
    let full = json!({
        "name": "full", "period_ms": null, "runs": [run], "last_success": null, "schedule": "0 * * * *",
        "time_zone": "UTC", "allowed_delay_ms": 8, "loaded": loaded, "loaded_before": loaded, "tried_unix_ms": 3,
        "replaced": {"by": "first", "at_unix_ms": 7, "paused_until_unix_ms": 9},
        "asked": [{"loaded": loaded, "first_unix_ms": 4, "last_unix_ms": 5, "is_confirmed": true}],
    });
    let cells = [("job/first", first), ("job/full", full), ("jobs/all", json!(["first", "full"]))];

    for (_, record) in &cells[..2] {
        assert_eq!(json!(serde_json::from_value::<fencepost::jobs::Job>(record.clone()).unwrap()), *record);
    }
    let jobs = store_with("jobs", &cells).await.jobs();
    assert_eq!(jobs.get("full").await.unwrap().runs[0].attempt, Some(2));
    let listed = Vec::from_iter(jobs.list().await.unwrap().into_iter().map(|job| job.name));
    assert_eq!(listed, ["first"], "the other job has been replaced");
}

#[tokio::test]
async fn a_tick_log_keeps_its_pause_and_every_field_of_its_ticks() {
    let first = json!({
        "tick_unix_ms": 0, "attempt": 1, "schedule": "0 * * * *", "time_zone": "UTC", "by": by(), "grant": 5,
        "end": {"succeeded": false, "at_unix_ms": 9, "given_back": true},
    });
    let full = json!({
        "tick_unix_ms": 3_600_000, "attempt": 2, "attempts": 3, "stops": 1, "schedule": "0 * * * *", "time_zone": "UTC",
        "by": by(), "grant": 6, "end": null,
    });
    let pause = json!({
        "tick_unix_ms": 4_102_444_800_160_u64, "attempt": 0, "schedule": "0 * * * *", "time_zone": "UTC", "grant": 7,
        "by": {"host": "vm", "pid": 7, "user": "root", "labels": [["reason", "repair"], ["inherited", "old"]]},
        "end": null,
    });
    let ticks = [vec![first, full], vec![pause; 6]].concat();
    let job = json!({"name": "report", "runs": [], "schedule": "0 * * * *", "time_zone": "UTC"});
    let locks = store_with("ticks", &[("job/report", job), ("ticks/report", json!({"ticks": ticks}))]).await;

    let job = locks.jobs().get("report").await.unwrap();
    let pause = job.health(0).pause.unwrap();
    assert_eq!((pause.reason.as_deref(), pause.inherited_from.as_deref()), (Some("repair"), Some("old")));
    // This writes the log again.
    assert!(locks.jobs().resume("report").await.unwrap());
    let cell = locks.store().cells().unwrap().read(&LockName::new("ticks/report").unwrap()).await.unwrap().unwrap();
    let log: Value = serde_json::from_slice(&cell.value).unwrap();
    assert_eq!(log["ticks"].as_array().unwrap()[..2], ticks[..2]);
}

#[tokio::test]
async fn a_job_keeps_its_origin_and_its_reruns() {
    let run = json!({
        "by": by(), "started_unix_ms": 5, "ended_unix_ms": 6, "outcome": "failed", "exit_code": 1, "fence": null,
        "id": 1, "grant": 2, "tick_unix_ms": 0, "attempt": 2, "is_rerun": true, "is_stderr_empty": true,
    });
    let job = json!({
        "name": "report", "period_ms": null, "runs": [run], "last_success": null, "schedule": "0 * * * *",
        "time_zone": "UTC", "origin": {"subcommand": "run", "directory": "/srv", "flags": ["--max-hold=2h"]},
    });
    assert_eq!(json!(serde_json::from_value::<fencepost::jobs::Job>(job.clone()).unwrap()), job);

    let rerun = json!({"tick_unix_ms": 0, "failed": 2, "until_unix_ms": 9});
    let locks =
        store_with("rerun", &[("job/report", job), ("ticks/report", json!({"ticks": [], "rerun": rerun}))]).await;
    // This writes the log again.
    locks.jobs().pause("report", Duration::from_secs(1), None).await.unwrap();
    let cell = locks.store().cells().unwrap().read(&LockName::new("ticks/report").unwrap()).await.unwrap().unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&cell.value).unwrap()["rerun"], rerun);
}

#[tokio::test]
async fn a_job_keeps_its_crontab_and_who_has_paused_and_resumed_it() {
    let labels = json!([["client", "ada at 10.0.0.7"], ["reason", "repair"], ["resumed", "bob at 10.0.0.8"]]);
    let pause = json!({
        "tick_unix_ms": 1500, "attempt": 0, "schedule": "0 * * * *", "time_zone": "UTC", "grant": 7, "end": null,
        "by": {"host": "vm", "pid": 7, "user": "root", "labels": labels},
    });
    let job = json!({"name": "a", "runs": [], "schedule": "0 * * * *", "time_zone": "UTC", "crontab": "/etc/crontab"});
    let locks = store_with("operated", &[("job/a", job), ("ticks/a", json!({"ticks": [pause]}))]).await;

    let job = locks.jobs().get("a").await.unwrap();
    assert_eq!(job.health(0).pause.unwrap().by.to_string(), "root@vm pid 7 client=ada at 10.0.0.7");
    assert_eq!((job.crontab.as_deref(), job.resumed()), (Some("/etc/crontab"), Some(("bob at 10.0.0.8", 1500))));
}

#[tokio::test]
async fn a_fenced_file_and_a_fenced_object_keep_their_fences() {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("file", "content"),
        (".file.fence", "00000000000000000007 5ae1d780\n"),
        ("object", "fencepost-object 1 7 1\ncontent"),
    ] {
        fs::write(folder.path().join(name), text).unwrap();
    }
    let file = FencedFile::at(folder.path().join("file"));
    let object = FencedObject::new(DirectoryObjects::at(folder.path()), "object");
    let [stale, stored] = [6, 7].map(|fence| Fence::new(fence).unwrap());

    for advanced in [file.advance(stale), object.advance(stale).await] {
        assert_matches!(advanced, Err(Refused::Stale { seen }) if seen == stored);
    }
    for advanced in [file.advance(stored), object.advance(stored).await] {
        assert_eq!(advanced.unwrap().unwrap(), b"content");
    }
}
