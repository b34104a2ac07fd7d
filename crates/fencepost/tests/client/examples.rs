//! The examples that need no server end as they say, and the manual quotes the web service as it is.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use fencepost::Locks;
use fencepost_servers::manual;
use serde_json::Value;

fn output_of(example: &str, arguments: &[&str]) -> String {
    let output = Command::new(crate::example(example)).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}: {}", output.status, String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_page_on_web_services_quotes_the_ticket_shop() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let unindented = |text: &str| text.lines().flat_map(|line| ["\n", line.trim()]).chain(["\n"]).collect::<String>();
    let files = fs::read_dir(root.join("examples/tickets/src")).unwrap();
    let source: String = files.map(|file| unindented(&fs::read_to_string(file.unwrap().path()).unwrap())).collect();

    let blocks = manual::blocks(&manual::page("languages/rust-web-service.md"));
    assert!(!blocks.is_empty());
    for code in blocks.into_iter().map(|block| block.text) {
        assert!(source.contains(&unindented(&code)), "examples/tickets does not have this code:\n{code}");
    }
}

#[test]
#[ignore = "timed"]
fn the_late_write_is_refused_where_fences_are_checked() {
    assert!(
        output_of("late", &[])
            .contains("so the lock has passed on, or another lock has written there; nothing was written")
    );
}

#[test]
#[ignore = "timed"]
fn a_second_owner_shuts_out_the_first() {
    assert!(output_of("single_writer", &[]).contains("the first one is refused: Err("));
}

#[test]
#[ignore = "timed"]
fn f1_every_job_of_a_killed_worker_is_taken_over_and_each_has_one_owner_at_a_time() {
    let report: Value = serde_json::from_str(&output_of("workers", &["--json"])).unwrap();
    let jobs = report["jobs"].as_object().unwrap();
    assert_eq!(jobs.keys().collect::<Vec<_>>(), ["A", "B", "C", "D", "E", "F"]);
    for (job, stretches) in jobs {
        let stretches = stretches.as_array().unwrap();
        let mut next = 1;
        let mut fence = 0;
        for stretch in stretches {
            assert_eq!(stretch["first"], next, "{job}: {report}");
            assert!(stretch["fence"].as_u64() > Some(fence), "{job}: {report}");
            (next, fence) = (stretch["last"].as_u64().unwrap() + 1, stretch["fence"].as_u64().unwrap());
        }
        assert_eq!(next, 61, "{job} is done: {report}");
    }
    // It had begun A and cannot have finished it.
    assert_eq!(jobs["A"][0]["worker"], report["killed"], "{report}");
    assert_ne!(jobs["A"].as_array().unwrap().last().unwrap()["worker"], report["killed"], "{report}");
}

/// The test above needs no exclusion, since the earlier owner of a job is dead.
#[tokio::test]
#[ignore = "timed"]
async fn a_worker_begins_a_job_only_when_its_last_owner_has_released_it() {
    let directory = tempfile::tempdir().unwrap();
    let journals = directory.path();
    let store = format!("file:{}/locks", journals.display());
    let locks = Locks::open(&store).await.unwrap().fenced().unwrap();
    let mut job_a = locks.lock(format!("{}/shard/0", journals.display())).await.unwrap();
    let _workers = ["worker-1", "worker-2", "worker-3"].map(|name| {
        let mut command = tokio::process::Command::new(crate::example("workers"));
        command.args(["--worker", name, "--store", &store, "--journals"]).arg(journals);
        command.stdin(Stdio::piped()).kill_on_drop(true).spawn().unwrap()
    });

    until_done(&journals.join("B")).await;
    assert!(!journals.join("A").exists(), "job A has two owners");

    _ = job_a.release().await.unwrap();
    until_done(&journals.join("A")).await;
}

async fn until_done(journal: &Path) {
    let done = async {
        while fs::read_to_string(journal).unwrap_or_default().lines().count() < 60 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), done).await.unwrap();
}
