//! A token that is revoked while its requests are open.

use std::{
    fs,
    io::Read,
    time::{Duration, Instant},
};

use tempfile::NamedTempFile;

use crate::world::{World, eventually};

const OLD: &[&str] = &["Authorization: Bearer old-456789abcdef"];
const OTHER: &[&str] = &["Authorization: Bearer other-6789abcdef"];
const OTHER_LINE: &str = "other other-6789abcdef write\n";

fn world_with_tokens() -> (World, NamedTempFile) {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, format!("{OTHER_LINE}old old-456789abcdef write\n")).unwrap();
    (World::set_up(None, |config| config.tokens = Some(file.path().to_owned())), file)
}

#[test]
fn a_revoked_token_feeds_no_stream_and_waits_no_longer() {
    let (world, file) = world_with_tokens();
    let mut holder = world.listen_with("POST", "/v1/locks/a/hold", OTHER);
    holder.expect("held");
    let [mut changes, mut other_changes] = [OLD, OTHER].map(|token| world.listen_with("GET", "/v1/events", token));
    let mut follower = world.listen_with("GET", "/v1/elections/e/events", OLD);
    let mut waiter = world.listen_with("POST", "/v1/locks/a/hold", OLD);
    let mut taker =
        world.send("POST", "/v1/locks/a/take", &[OLD[0], "Content-Type: application/json"], r#"{"wait":"1h"}"#);
    follower.expect("leader");
    waiter.expect("waiting");
    let waiters = || world.ask("GET", "/v1/locks/a", OTHER, "").json()["waiters"].as_array().unwrap().len();
    eventually(|| waiters() == 2);

    fs::write(&file, OTHER_LINE).unwrap();
    assert_eq!(waiter.expect("failed")["type"], "/problems/unauthorized");
    let mut refusal = String::new();
    taker.read_to_string(&mut refusal).unwrap();
    assert!(refusal.contains(" 401 ") && refusal.contains("revoked"), "{refusal}");
    assert!(follower.has_ended());
    eventually(|| waiters() == 0);

    assert_eq!(world.ask("POST", "/v1/locks/later/take", OTHER, "").status, 201);
    while other_changes.next().1["name"] != "later" {}
    for event in std::iter::repeat_with(|| changes.block()).take_while(|event| !event.is_empty()) {
        assert!(!event.contains("later"), "{event}");
    }
}

#[test]
fn a_holder_learns_of_the_revocation_before_its_lock_is_free() {
    let (world, file) = world_with_tokens();
    let is_held =
        |name: &str| world.ask("GET", &format!("/v1/locks/{name}"), OTHER, "").json()["holders"][0].is_object();
    let mut leader = world.listen_with("POST", "/v1/elections/e/lead?ttl=1m", OLD);
    let mut deaf = world.listen_with("POST", "/v1/locks/a/hold?ttl=4s", OLD);
    leader.expect("held");
    deaf.expect("held");

    let revoked_at = Instant::now();
    fs::write(&file, OTHER_LINE).unwrap();
    assert!(leader.expect("lost")["reason"].as_str().unwrap().contains("revoked"));
    assert_eq!(leader.line_within(Duration::from_millis(300)), "");
    assert!(is_held("e"), "the leader may still be stopping its work");
    drop(leader);
    eventually(|| !is_held("e"));

    // A client that never reads `lost` stops after a silence of half its TTL. The revocation itself takes a second.
    eventually(|| !is_held("a"));
    assert!(revoked_at.elapsed() >= Duration::from_secs(3), "{:?}", revoked_at.elapsed());
}

#[test]
fn a_restricted_token_keeps_only_the_streams_that_it_may_still_open() {
    let (world, file) = world_with_tokens();
    let mut changes = world.listen_with("GET", "/v1/events", OLD);
    changes.expect("snapshot");
    let [mut inside, mut outside] =
        ["ci/1", "deploy"].map(|name| world.listen_with("POST", &format!("/v1/locks/{name}/hold?ttl=1m"), OLD));
    inside.expect("held");
    outside.expect("held");

    fs::write(&file, "old old-456789abcdef write ci/\n").unwrap();
    outside.expect("lost");
    assert!((0..3).any(|_| changes.has_ended()), "only the changes of the two locks come before the end");
    assert!(!inside.line_within(Duration::from_millis(300)).contains("lost"));

    fs::write(&file, "old old-456789abcdef read ci/\n").unwrap();
    inside.expect("lost");
}

#[test]
fn a_token_sees_only_the_elections_with_its_prefix() {
    let (world, file) = world_with_tokens();
    let _leaders =
        ["ci/1", "deploy"].map(|name| world.listen_with("POST", &format!("/v1/elections/{name}/lead"), OTHER));
    let listed = |token| world.ask("GET", "/v1/elections", token, "").json().as_array().unwrap().len();
    eventually(|| listed(OLD) == 2);
    fs::write(&file, format!("{OTHER_LINE}old old-456789abcdef read ci/\n")).unwrap();
    eventually(|| listed(OLD) == 1);
    assert_eq!(listed(OTHER), 2);
}
