//! Keys that are built beside and swapped in: what readers see while builders publish, give up and are killed.

use std::{
    assert_matches,
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use fencepost_patterns::atomic::redis::{SHADOW_LASTS, Shadow};
use fencepost_servers::{ClientLog, RedisServer, Reply, WallClock};
use redis::aio::MultiplexedConnection;
use serde::{Deserialize, Serialize};

use crate::{
    fenced::connection,
    processes::{self, eight_of_which_two_are_killed, lines, note},
};

const KEY: &str = "prices";
const PARTS: usize = 10;
const ROUNDS: usize = 60;

/// Builds over and over, reads what is in place meanwhile, and gives up each third one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    url: String,
    worker: u32,
    log: PathBuf,
}

impl Job {
    pub(crate) async fn work(self) {
        let mut redis = connection(&self.url).await;
        for round in 0..ROUNDS {
            let shadow = Shadow::of(KEY).unwrap();
            let content = format!("{}-{round}", self.worker);
            for part in 0..PARTS {
                write_part(&mut redis, &shadow, part, &content).await;
                in_place(&mut redis).await;
            }
            if round % 3 == 0 {
                note(&self.log, &format!("abandoned {}", shadow.key()));
            } else {
                assert!(shadow.publish(&mut redis).await.unwrap());
                note(&self.log, &format!("published {content}"));
            }
        }
    }
}

async fn write_part(redis: &mut MultiplexedConnection, shadow: &Shadow, part: usize, content: &str) {
    let filled = shadow.write(redis, |pipeline, key| {
        pipeline.hset(key, part, content);
    });
    filled.await.unwrap();
}

/// What a reader sees: all parts, of one builder.
async fn in_place(redis: &mut MultiplexedConnection) -> String {
    let parts: Vec<(usize, String)> = redis::cmd("HGETALL").arg(KEY).query_async(redis).await.unwrap();
    assert_eq!(parts.len(), PARTS, "half of it was seen: {parts:?}");
    assert!(parts.iter().all(|(_, content)| *content == parts[0].1), "two were mixed: {parts:?}");
    parts[0].1.clone()
}

/// The rest of each line of the log that begins with this word.
fn noted(log: &Path, word: &str) -> BTreeSet<String> {
    lines(log).iter().filter_map(|line| Some(line.strip_prefix(word)?.trim().to_owned())).collect()
}

/// The server counts how often a key was put in its place: once for each publication that was acknowledged, and at most
/// once more for each builder that was killed. Abandoned shadows, and those of killed builders, expire.
#[test]
#[ignore = "needs PostgreSQL, Redis"]
fn all_is_swapped_or_nothing_and_what_was_abandoned_goes_while_builders_are_killed() {
    let clock = Arc::new(WallClock::new().unwrap());
    let server = RedisServer::start_on(&clock);
    for part in 0..PARTS {
        server.command(&["HSET", KEY, &part.to_string(), "at first"]);
    }
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let job = |worker| processes::Job::Shadows(Job { url: server.url(), worker, log: log.clone() });
    eight_of_which_two_are_killed(job, 30, || lines(&log).len());

    let published = noted(&log, "published");
    let abandoned = noted(&log, "abandoned");
    assert_eq!(published.len() + abandoned.len(), lines(&log).len(), "each once");
    assert!(published.len() >= 6 * ROUNDS * 2 / 3);
    let swaps = server.calls("rename") as usize;
    assert!((published.len()..=published.len() + 2).contains(&swaps), "{swaps} for {}", published.len());

    let mut left = shadows(&server);
    left.retain(|key| !key.contains(":receipts:"));
    assert!(abandoned.is_subset(&left), "gone too early: {:?}", abandoned.difference(&left));
    assert!(left.len() <= abandoned.len() + 2, "{} are left of {}", left.len(), abandoned.len());
    clock.stand_apart(SHADOW_LASTS.as_secs() as i64 + 1).unwrap();
    assert_eq!(shadows(&server).len(), 0, "what was abandoned stays");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async { in_place(&mut connection(&server.url()).await).await });
}

fn shadows(server: &RedisServer) -> BTreeSet<String> {
    let Reply::List(keys) = server.command(&["KEYS", "*shadow*"]) else { panic!("no list of keys") };
    let text = |key| match key {
        Reply::Text(key) => key,
        other => panic!("{other:?}"),
    };
    keys.into_iter().map(text).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_shadow_is_published_once_and_goes_by_itself_or_when_it_is_discarded() {
    let server = RedisServer::start();
    let mut redis = connection(&server.url()).await;
    let shadow = Shadow::of(KEY).unwrap();
    write_part(&mut redis, &shadow, 0, "one").await;
    assert!(shadow.publish(&mut redis).await.unwrap());
    assert!(!shadow.publish(&mut redis).await.unwrap(), "it is in its place");
    assert_eq!(server.command(&["TTL", KEY]), Reply::Number(-1), "it was made to expire");

    // Abandoned, it goes by itself.
    let abandoned = Shadow::of(KEY).unwrap();
    write_part(&mut redis, &abandoned, 0, "two").await;
    assert_matches!(server.command(&["TTL", abandoned.key()]), Reply::Number(3000..=3600));
    server.command(&["PEXPIRE", abandoned.key(), "1"]);
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!abandoned.publish(&mut redis).await.unwrap(), "it published nothing");

    write_part(&mut redis, &abandoned, 0, "half").await;
    server.command(&["DEL", abandoned.key()]); // as after a pause of an hour
    write_part(&mut redis, &abandoned, 1, "half").await;
    assert!(!abandoned.publish(&mut redis).await.unwrap(), "it lacks a part");
    write_part(&mut redis, &abandoned, 0, "again").await;
    assert!(abandoned.publish(&mut redis).await.unwrap(), "it was built again");

    let discarded = Shadow::of(KEY).unwrap();
    write_part(&mut redis, &discarded, 0, "three").await;
    discarded.discard(&mut redis).await.unwrap();
    assert_eq!(server.command(&["KEYS", "*shadow*"]), Reply::List(vec![]));
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_build_of_which_a_crash_has_lost_a_part_is_not_published() {
    let server = RedisServer::start_with(&["--appendonly", "no"]);
    let mut redis = connection(&server.url()).await;
    let shadow = Shadow::of(KEY).unwrap();
    server.command(&["HSET", KEY, "0", "old"]);
    write_part(&mut redis, &shadow, 0, "new").await;
    server.command(&["SAVE"]);
    write_part(&mut redis, &shadow, 1, "lost").await;
    server.kill();
    server.launch();

    // The server runs this write, and the client sees an error. It must not make up for the lost one.
    let mut redis = connection(&server.url()).await;
    shadow.write(&mut redis, |pipeline, key| _ = pipeline.sadd(key, 1)).await.unwrap_err();
    write_part(&mut redis, &shadow, 2, "new").await;
    assert!(!shadow.publish(&mut redis).await.unwrap());
    assert_eq!(server.command(&["HGET", KEY, "0"]), Reply::Text("old".into()));
    assert_eq!(shadows(&server).len(), 0);

    // The next build has a write that never runs, and concurrent ones.
    shadow.write(&mut redis, |pipeline, _| _ = pipeline.cmd("HSET")).await.unwrap_err();
    let mut other = connection(&server.url()).await;
    tokio::join!(write_part(&mut redis, &shadow, 0, "again"), write_part(&mut other, &shadow, 1, "again"));
    assert!(shadow.publish(&mut redis).await.unwrap());
    assert_eq!(server.command(&["HLEN", KEY]), Reply::Number(2));
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_build_that_is_evicted_between_concurrent_writes_is_not_published() {
    let server = RedisServer::start();
    let mut redis = connection(&server.url()).await;
    let patient = redis::AsyncConnectionConfig::new().set_response_timeout(None);
    let client = redis::Client::open(server.url()).unwrap();
    let mut slow = client.get_multiplexed_async_connection_with_config(&patient).await.unwrap();
    let shadow = Shadow::of(KEY).unwrap();

    // Both writes begin at once, but the server runs the second only after the first one's key is gone.
    let mut gate = slow.clone();
    let hold_back = async { redis::cmd("BLPOP").arg("gate").arg(0).exec_async(&mut gate).await.unwrap() };
    let write_and_evict = async {
        write_part(&mut redis, &shadow, 0, "new").await;
        server.command(&["DEL", shadow.key()]);
        server.command(&["LPUSH", "gate", "open"]);
    };
    tokio::join!(biased; hold_back, write_part(&mut slow, &shadow, 1, "new"), write_and_evict);
    assert!(!shadow.publish(&mut redis).await.unwrap());

    // A build may empty its key and begin again.
    write_part(&mut redis, &shadow, 0, "dropped").await;
    shadow.write(&mut redis, |pipeline, key| _ = pipeline.del(key)).await.unwrap();
    write_part(&mut redis, &shadow, 1, "new").await;
    assert!(shadow.publish(&mut redis).await.unwrap());
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_shadow_warns_and_works_without_the_permissions_for_receipts() {
    let server = RedisServer::start();
    let log = ClientLog::begin();
    let rules =
        "reset on >s3cret ~prices ~{prices}:shadow:* +multi +exec +exists +expire +eval +evalsha +persist +rename";
    for (more, warnings) in [("+setbit +bitcount", 0), ("", 1), ("+setbit", 1), ("+bitcount", 1)] {
        server.command(&format!("ACL SETUSER shop {rules} +rpush {more}").split_whitespace().collect::<Vec<_>>());
        let mut redis = connection(&format!("redis://shop:s3cret@{}", server.address())).await;
        let shadow = Shadow::of(KEY).unwrap();
        for part in 0..3 {
            shadow.write(&mut redis, |pipeline, key| _ = pipeline.rpush(key, part)).await.unwrap();
        }

        assert!(shadow.publish(&mut redis).await.unwrap(), "{more}");
        assert_eq!(server.command(&["LLEN", KEY]), Reply::Number(3), "{more}");
        assert_eq!(shadows(&server).len(), 0, "{more}");
        assert_eq!(log.warnings("+setbit +bitcount"), warnings, "{more}");
    }
}
