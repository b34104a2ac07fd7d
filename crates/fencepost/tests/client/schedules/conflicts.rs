//! Hosts that disagree about a job's time zone or its crontab. The clock starts at 01:00 on a day in 1970.

use fencepost::{
    Correctness, ErrorKind, LockName, Locks,
    clock::wall_unix_ms,
    jobs::CrontabNote,
    scheduler::{Schedule, Scheduled},
};
use fencepost_core::cells::{Change, Expected};

use super::{
    HOUR, SECOND, ended, job, open,
    operating::{NONE, problems},
    start,
    timer::{Host, Work},
};

const NIGHTLY: &str = "0 3 * * *";

fn implied(locks: &Locks<Correctness>, expression: &str, zone: &str) -> Scheduled<Correctness> {
    locks.on_schedule("report", Schedule::in_implied_zone(expression, zone).unwrap()).unwrap()
}

#[tokio::test]
async fn a_host_whose_implied_zone_gives_other_ticks_refuses_the_job_and_raises_the_alarm() {
    let (locks, clock) = open("zone-refused").await;
    clock.advance(24 * HOUR);
    let host = Host::start(&implied(&locks, NIGHTLY, "UTC"), Work::Succeeds).await;
    assert_eq!(problems(&locks).await, NONE);

    let tokyo = implied(&locks, NIGHTLY, "Asia/Tokyo");
    let work = async |_: &_, _: &_| Err::<(), _>("it has run");
    for error in [tokyo.run_forever(work).await.unwrap_err(), tokyo.run(work).await.unwrap_err()] {
        assert_eq!(error.kind(), ErrorKind::Mismatch);
        assert!(error.to_string().contains("CRON_TZ=UTC"), "{error}");
    }
    assert_eq!(problems(&locks).await, ["conflict"]);
    assert_eq!(locks.jobs().get("report").await.unwrap().time_zone.as_deref(), Some("UTC"));

    clock.advance(2 * HOUR);
    assert_eq!((host.runs().await.len(), problems(&locks).await), (1, vec!["conflict"]));
    let _named = Host::start(&job(&locks, NIGHTLY, "UTC"), Work::Succeeds).await;
    assert_eq!(problems(&locks).await, NONE);
}

#[tokio::test]
async fn an_implied_zone_that_gives_the_same_ticks_is_accepted() {
    for (place, (expression, zone, is_accepted)) in [
        (NIGHTLY, "Etc/UTC", true),
        ("*/5 * * * *", "Asia/Kolkata", true),
        ("0 * * * *", "Europe/Berlin", true),
        ("CRON_TZ=Asia/Tokyo 0 3 * * *", "Asia/Tokyo", true),
        ("0 * * * *", "Asia/Kolkata", false),
        ("* 0-22 * * *", "+01:00", false),
        ("* * * * MON-FRI", "+01:00", false),
    ]
    .into_iter()
    .enumerate()
    {
        let (locks, clock) = open(&format!("zone-same-{place}")).await;
        clock.advance(48 * HOUR);
        assert_eq!(ended(start(&job(&locks, "@daily", "UTC"), Ok)).await, Ok(Ok(1)));
        let ran = implied(&locks, expression, zone).run(async |_, _| Ok::<_, ()>(())).await;
        assert_eq!(ran.is_ok(), is_accepted, "{expression} in {zone}");
    }
}

#[tokio::test]
async fn a_host_that_names_its_zone_changes_that_of_the_job_and_ends_no_other_timer() {
    let (locks, clock) = open("zone-changed").await;
    clock.advance(24 * HOUR);
    let old = Host::start(&implied(&locks, NIGHTLY, "UTC"), Work::Succeeds).await;
    clock.advance(SECOND);
    let new = Host::start(&job(&locks, NIGHTLY, "+01:00"), Work::Succeeds).await;
    for _ in 0..2 {
        clock.advance(HOUR);
        assert_eq!((old.runs().await.len(), new.runs().await.len()), (0, 1));
    }
    assert_eq!(problems(&locks).await, ["conflict"]);

    // After a rollback, the old host still has its timer.
    drop(new);
    drop(Host::start(&job(&locks, NIGHTLY, "UTC"), Work::Succeeds).await);
    clock.advance(24 * HOUR);
    assert_eq!((old.runs().await.len(), problems(&locks).await), (1, vec![]));
}

#[tokio::test]
async fn a_stored_schedule_that_is_ambiguous_still_opens() {
    let (locks, _clock) = open("stored-ambiguous").await;
    let stored = r#"{"name":"report","period_ms":null,"schedule":"0 0 9 ? * 5","time_zone":"UTC","runs":[],
        "last_success":null,"loaded":{"schedule":"0 0 9 ? * 5","time_zone":"UTC","since_unix_ms":5}}"#;
    let change = Change::write(LockName::new("job/report").unwrap(), Expected::Absent, stored.as_bytes()).unwrap();
    locks.store().cells().unwrap().change(&change).await.unwrap();
    let friday_at_nine = 33 * 3_600_000;
    assert_eq!(locks.jobs().get("report").await.unwrap().health(5).next_due_unix_ms, Some(friday_at_nine));
}

#[tokio::test]
async fn two_releases_of_a_crontab_conflict_only_if_both_outlast_a_rollout() {
    let (locks, clock) = open("crontabs").await;
    let jobs = locks.jobs();
    let name = LockName::new("report").unwrap();
    let note = async |digest: &str, path: &str| {
        let until_unix_ms = wall_unix_ms(&clock) + 2 * 3_600_000;
        jobs.note_crontab(&name, &CrontabNote { digest: digest.into(), path: path.into(), until_unix_ms })
            .await
            .unwrap()
    };

    assert_eq!([note("a", "/srv/r41/crontab").await, note("b", "/srv/r42/crontab").await], [None, None]);
    clock.advance(HOUR);
    assert_eq!(note("b", "/srv/r42/crontab").await, None, "the old host may have died");
    assert!(note("a", "/srv/r41/crontab").await.unwrap().contains("/srv/r42/crontab"));
    clock.advance(2 * HOUR);
    assert_eq!(jobs.get("report").await.unwrap().conflict(wall_unix_ms(&clock)), None);
}
