//! The page for people, in a real browser.

use std::{
    fs,
    process::{Command, Stdio},
    time::Duration,
};

use fencepost::{
    Efficiency, Lease, LockName,
    clock::{BootClock, wall_unix_ms},
};
use fencepost_core::cells::{Change, Expected};
use fencepost_servers::RedisServer;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::{records::guarded, world::World};

const HOUR_MS: u64 = 3_600_000;

#[test]
#[ignore = "needs Chromium"]
fn the_page_shows_locks_as_they_are_and_breaks_one_after_a_confirmation() {
    let world = World::on("memory:page").with_large_fences();
    let tokens = tempfile::NamedTempFile::new().unwrap();
    fs::write(tokens.path(), "guest 0123456789abcdef read jobs/\nwriter writer-789abcdef write\n").unwrap();
    let guarded = World::set_up(Some("memory:guarded-page"), |config| {
        config.tokens = Some(tokens.path().to_owned());
        config.namespace = Some("shop".into());
    });
    let _held = guarded.runtime.block_on(guarded.locks.lock("jobs/1").attempt()).unwrap();
    let _running = record_jobs(&guarded);
    look("live,tokens,many", [&world, &guarded], "-");
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_shows_jobs_leaders_and_breaks() {
    look_at_jobs("jobs,elections");
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_finds_jobs_by_their_state_and_keeps_the_focus_and_the_selection() {
    look_at_jobs("reading_jobs");
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_says_why_and_where_a_job_has_failed_and_finds_it_by_a_phrase() {
    look_at_failures("causes,search");
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_pauses_a_failed_job_and_gives_the_command_that_runs_it_again() {
    look_at_failures("command,pausing,retry");
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_warns_of_a_holders_other_locks_a_changed_token_and_an_outage() {
    let tokens = tempfile::NamedTempFile::new().unwrap();
    fs::write(&tokens, "writer writer-789abcdef write\n").unwrap();
    let guarded = World::set_up(Some("memory:warning-page"), |config| config.tokens = Some(tokens.path().to_owned()));
    let _held = ["left", "right"].map(|name| hold(&guarded, name));
    look("warnings", [&World::on("memory:outage-page"), &guarded], tokens.path().to_str().unwrap());
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_lets_no_lease_run_down_and_says_what_it_leaves_out() {
    let world = World::on("memory:honest-page");
    let (guarded, _tokens) = guarded("memory:honest-guarded-page");
    look("lease,address,limits", [&world, &guarded], "-");
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_hides_the_passwords_of_urls() {
    let world = World::on("memory:page-of-passwords");
    let secret = "pg://u:tulip77@h";
    let by = json!({"host": "web-1", "pid": 7, "user": "cron", "labels": [["client", secret]]});
    let run = json!({"by": by, "id": 1, "grant": 0, "outcome": "failed", "reason": secret, "stderr": secret,
        "started_unix_ms": 1, "ended_unix_ms": 2});
    store(&world, "jobs/all", &json!([secret]));
    let job = json!({"name": secret, "runs": [run], "schedule": "0 3 * * *", "time_zone": "UTC"});
    store(&world, &format!("job/{secret}"), &job);
    let (jobs, reason) = (world.locks.jobs(), format!("waits for {secret}"));
    world.runtime.block_on(jobs.pause(secret, Duration::from_secs(7200), Some(&reason))).unwrap();
    look("passwords", [&world, &world], "-");
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_shows_no_old_data_as_live_and_gives_each_answer_to_its_own_dialog() {
    let server = RedisServer::start();
    let earlier = World::on(&server.url());
    assert_eq!(earlier.post("/v1/locks/older/take", r#"{"ttl": "10m"}"#).status, 201);
    drop(earlier);
    let world = World::on(&server.url());
    look("restart,pending_break,outage", [&world, &world], &server.url());
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_admits_what_it_has_missed_in_a_dialog_a_hidden_tab_or_an_outage() {
    let server = RedisServer::start();
    let world = World::on(&server.url());
    look("late_change,background_tab,open_dialog", [&world, &world], &server.url());
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_finds_elections_and_names_in_a_long_list_and_forgets_what_a_revoked_token_saw() {
    let tokens = tempfile::NamedTempFile::new().unwrap();
    fs::write(&tokens, "full full-56789abcdef read\nwriter writer-789abcdef write\n").unwrap();
    let guarded = World::set_up(Some("memory:revoked-page"), |config| config.tokens = Some(tokens.path().to_owned()));
    let world = World::on("memory:long-page");
    look("unseen_election,names,revocation", [&world, &guarded], tokens.path().to_str().unwrap());
}

#[test]
fn the_service_says_whether_a_job_has_been_replaced() {
    let world = World::on("memory:replaced-job");
    let _running = record_jobs(&world);
    let [old, new] = ["invoices-c7cc1a8e", "invoices-0badcafe"].map(|name| LockName::new(name).unwrap());
    world.runtime.block_on(world.locks.jobs().replace(&old, &new, wall_unix_ms(&BootClock))).unwrap();
    let job = world.get("/v1/jobs/invoices-c7cc1a8e").json();
    assert_eq!((&job["replaced_by"], &job["unnamed_in_crontab"]), (&json!("invoices-0badcafe"), &json!(false)));
}

fn look_at_jobs(functions: &str) {
    let world = World::on(&format!("memory:page-of-{}", functions.replace([',', '_'], "-")));
    let _running = record_jobs(&world);
    let jobs = world.locks.jobs();
    world.runtime.block_on(jobs.pause("backup", Duration::from_secs(7200), Some("waits for <disk2>"))).unwrap();
    look(functions, [&world, &world], "-");
}

/// Stores jobs that failed an hour ago, each in its own way.
fn look_at_failures(functions: &str) {
    const NODE: &str = "[eval]:1\nthrow error\n^\nError: ECONNREFUSED warehouse\n    at [eval]:1:7 {\n  errno: -111\n}\nNode.js v26.15.1";
    const JAVA: &str = "java.lang.IllegalStateException\n\tat shop.Main.main(Main.java:3)\n\
        Caused by: java.net.ConnectException: refused\n\tat shop.Pool.open(Pool.java:7)\n\t... 12 more";
    // As a host of 0.2.0 stores colours.
    const PYTHON: &str =
        "Traceback (most recent call last):\n  File \"a.py\"\n\u{fffd}[1;35mKeyError\u{fffd}[0m: 'price'";

    let world = World::on(&format!("memory:page-of-{}", functions.replace(',', "-")));
    let (_running, grant) = hold(&world, "again");
    let now = wall_unix_ms(&BootClock);
    let run = |host, id: u32, started: u64| {
        json!({"by": {"host": host, "pid": 7, "user": "cron"}, "id": id, "grant": 0, "outcome": "running",
            "started_unix_ms": started, "tick_unix_ms": started})
    };
    let failed = |exit_code: u8, stderr: Option<&str>| {
        let mut run = run("web-1", 1, now - HOUR_MS);
        (run["outcome"], run["ended_unix_ms"]) = (json!("failed"), json!(now - HOUR_MS + 900));
        (run["exit_code"], run["stderr"]) = (json!(exit_code), json!(stderr));
        run
    };
    let mut stopped = failed(76, Some(JAVA));
    stopped["reason"] = json!("the time limit --max-hold is over");
    let mut quiet = failed(4, None);
    quiet["is_stderr_empty"] = json!(true);
    let mut running = run("web-2", 2, now);
    running["grant"] = json!(grant);

    let jobs = [
        ("node", Some("/etc/fencepost/crontab"), vec![failed(1, Some(NODE))]),
        ("java", None, vec![stopped]),
        ("python", None, vec![failed(137, Some(PYTHON))]),
        ("again", None, vec![running, failed(3, None)]),
        ("quiet", None, vec![quiet]),
        ("gone", None, vec![run("web-1", 1, now - HOUR_MS - 60_000)]),
        (r"-it's  $(a) `b` \ <i>", Some("/etc/my jobs/it's; echo"), vec![failed(7, None)]),
    ];
    store(&world, "jobs/all", &json!(jobs.each_ref().map(|(name, ..)| name)));
    let schedule = format!("0 {} * * *", (now / HOUR_MS + 12) % 24);
    for (name, crontab, runs) in jobs {
        let mut job = json!({"name": name, "runs": runs, "crontab": crontab, "schedule": schedule, "time_zone": "UTC"});
        if name.starts_with('-') {
            job["origin"] = json!({"subcommand": "cron", "directory": "-", "flags": ["--store=evil", "--ttl=$(a)"]});
        }
        store(&world, &format!("job/{name}"), &job);
    }
    world.runtime.block_on(world.locks.jobs().pause("python", Duration::from_secs(7200), Some("new disk"))).unwrap();
    look(functions, [&world, &world], "-");
}

/// Calls these functions of page.py and the files before it, with a service for everybody and one with tokens.
fn look(functions: &str, [world, guarded]: [&World; 2], argument: &str) {
    let browser = browser().expect("the package chromium must be installed");
    let script = concat!(
        include_str!("../../../laboratory/lab/tests/lab/browser.py"),
        "\n\n",
        include_str!("page_incidents.py"),
        "\n\n",
        include_str!("page_on_call.py"),
        "\n\n",
        include_str!("page.py")
    );
    let pages = format!("{functions} http://{} http://{} {argument}", world.address, guarded.address);
    // To look at the page oneself: a folder for pictures of what the browser showed.
    let pictures = std::env::var_os("PICTURES");
    let looked = Command::new("python3").args(["-c", script, browser, &pages]).args(pictures).output();
    let looked = looked.expect("the package python3 must be installed");
    assert!(looked.status.success(), "{}", String::from_utf8_lossy(&looked.stderr));
    assert_eq!(String::from_utf8_lossy(&looked.stdout), "");
}

/// Stores daily runs, the newest first: `s` has succeeded, `f` failed, `l` lost its lease, `v` vanished, and `r` is
/// running. `m` is a short manual run. Returns the lease of the running one.
fn record_jobs(world: &World) -> Lease<Efficiency> {
    let jobs = [
        ("backup", 3, "ssssssssssssfsssssss"),
        ("invoices-c7cc1a8e", 50, "msss"),
        ("jobs/sync", 2, "sssvssssssslssssssss"),
        ("nightly-report", 6, "lssssssffsssss"),
        ("reindex", 4, "rssssss"),
    ];

    let (running, grant) = hold(world, "reindex");
    store(world, "jobs/all", &json!(jobs.map(|(name, ..)| name)));

    for (name, hours_ago, outcomes) in jobs {
        let last_hour = wall_unix_ms(&BootClock) / HOUR_MS - hours_ago;
        let run = |(day, letter): (u64, char)| {
            let started = (last_hour - day * 24) * HOUR_MS;
            let (outcome, exit_code, minutes) = match letter {
                's' => ("succeeded", Some(0), 20 + day * 7 % 11),
                'm' => ("succeeded", Some(0), 0),
                'f' => ("failed", Some(3), 9),
                'l' => ("lease_lost", Some(76), 45),
                _ => ("running", None, 0),
            };

            let host = if letter == 'f' { "<b>db</b>" } else { "web-1" };
            json!({"by": {"host": host, "pid": 7, "user": "cron"}, "id": day, "outcome": outcome, "exit_code": exit_code,
                "grant": if letter == 'r' { grant } else { 0 },
                "reason": (letter == 'l').then_some("the time limit --max-hold is over"),
                "stderr": (letter == 'f').then_some("printing\n<i>no paper</i>"),
                "tick_unix_ms": (letter != 'm' && name != "jobs/sync").then_some(started),
                "started_unix_ms": started, "ended_unix_ms": exit_code.map(|_| started + minutes * 60_000 + 900)})
        };

        let runs: Vec<_> = (0..).zip(outcomes.chars()).map(run).collect();
        let success = runs.iter().find(|run| run["outcome"] == "succeeded");
        let mut job = json!({"name": name, "runs": runs, "last_success": success});
        job["crontab"] = json!("/etc/fencepost/crontab");
        if name == "jobs/sync" {
            job["period_ms"] = json!(20 * HOUR_MS);
        } else {
            (job["schedule"], job["time_zone"]) = (json!(format!("0 {} * * *", last_hour % 24)), json!("UTC"));
        }
        store(world, &format!("job/{name}"), &job);
    }

    running
}

/// Returns the lease, and the number by which a run refers to it.
fn hold(world: &World, name: &str) -> (Lease<Efficiency>, u64) {
    let lease = world.runtime.block_on(world.locks.lock(name).attempt()).unwrap().acquired().unwrap();
    let digest = Sha256::digest(lease.owner().as_bytes());
    (lease, digest[..6].iter().fold(0, |number, &byte| number << 8 | u64::from(byte)))
}

fn store(world: &World, key: &str, value: &Value) {
    let change = Change::write(LockName::new(key).unwrap(), Expected::Absent, value.to_string().as_bytes()).unwrap();
    world.runtime.block_on(world.locks.store().cells().unwrap().change(&change)).unwrap();
}

fn browser() -> Option<&'static str> {
    ["chromium", "chromium-browser", "google-chrome"].into_iter().find(|name| {
        let asked = Command::new(name).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
        asked.is_ok_and(|status| status.success())
    })
}
