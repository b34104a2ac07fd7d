//! Rates: eight processes share one limit, and no window's edge allows a second burst.

use std::{assert_matches, path::PathBuf, time::Duration};

use fencepost::clock::{BootClock, Clock};
use fencepost_patterns::rate::{self, Decision, Rate};
use fencepost_servers::{ClientLog, RedisServer, Reply};
use redis::aio::MultiplexedConnection;
use serde::{Deserialize, Serialize};
use tokio_postgres::Client;

use crate::{
    database::{Database, client},
    fenced::connection,
    processes::{self, eight_of_which_two_are_killed, lines, note},
};

/// Sends requests for a while. After a denial, it waits for `retry_in`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    place: Where,
    log: PathBuf,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Where {
    Redis(String),
    Postgres(String),
    File(PathBuf),
}

enum Limiter {
    Redis(MultiplexedConnection),
    Postgres(Client),
    File(rate::file::Rates),
}

impl Limiter {
    async fn at(place: &Where) -> Self {
        match place {
            Where::Redis(url) => Self::Redis(connection(url).await),
            Where::Postgres(url) => Self::Postgres(client(url).await),
            Where::File(directory) => Self::File(rate::file::Rates::open(directory).unwrap()),
        }
    }

    async fn ask(&mut self, key: &str, rate: Rate, count: u32) -> Decision {
        self.try_ask(key, rate, count).await.unwrap()
    }

    async fn try_ask(&mut self, key: &str, rate: Rate, count: u32) -> Result<Decision, String> {
        match self {
            Self::Redis(redis) => rate::redis::ask(redis, key, rate, count).await.map_err(|error| error.to_string()),
            Self::Postgres(client) => {
                let asked = rate::postgres::Rates::of("rates").ask(client, key, rate, count).await;
                asked.map_err(|error| format!("{error:?}"))
            }
            Self::File(rates) => rates.ask(key, rate, count).map_err(|error| error.to_string()),
        }
    }
}

/// Twenty in a second, five of them at once.
fn twenty() -> Rate {
    Rate::new(20, Duration::from_secs(1), 5).unwrap()
}

impl Job {
    pub(crate) async fn work(self) {
        let mut limiter = Limiter::at(&self.place).await;
        let until = BootClock.now().after(Duration::from_secs(3));
        while BootClock.now() < until {
            let before = BootClock.now();
            match limiter.ask("shared", twenty(), 1).await {
                Decision::Through { .. } => {
                    note(&self.log, &format!("{} {}", before.as_nanos(), BootClock.now().as_nanos()));
                }
                // All come back at the same moment, in which one gets through.
                Decision::Denied { retry_in } => tokio::time::sleep(retry_in).await,
            }
        }
    }
}

/// In any stretch of time no more get through than the burst and the steady rate allow. Two that were killed may have
/// got through unnoted.
fn no_more_get_through(place: Where) {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let job = |_| processes::Job::Rates(Job { place: place.clone(), log: log.clone() });
    eight_of_which_two_are_killed(job, 8, || lines(&log).len());

    // Each was let through at some moment between the two that are noted.
    let through = lines(&log).into_iter().map(|line| {
        let (before, after) = line.split_once(' ').unwrap();
        (before.parse().unwrap(), after.parse().unwrap())
    });
    let through: Vec<(u64, u64)> = through.collect();
    for (began, _) in &through {
        for (_, ended) in through.iter().filter(|(_, ended)| ended > began) {
            let inside = through.iter().filter(|(before, after)| before >= began && after <= ended).count();
            let evenly = (ended - began) / twenty_apart();
            assert!(inside <= 5 + evenly as usize + 1, "{inside} in {} ns", ended - began);
        }
    }
    assert!(through.len() >= 20, "only {} got through in three seconds", through.len());
}

fn twenty_apart() -> u64 {
    Duration::from_millis(50).as_nanos() as u64
}

async fn decides_as_it_says(place: &Where) {
    let mut limiter = Limiter::at(place).await;
    let slow = Rate::new(3, Duration::from_secs(3 * 3600), 3).unwrap();
    assert_eq!(limiter.ask("a", slow, 4).await, Decision::Denied { retry_in: Duration::MAX });
    assert_eq!(limiter.ask("a", slow, 0).await, Decision::Through { left: 3 });
    for left in [2, 1, 0] {
        assert_eq!(limiter.ask("a", slow, 1).await, Decision::Through { left });
    }

    let Decision::Denied { retry_in } = limiter.ask("a", slow, 1).await else { panic!("a fourth got through") };
    assert!(retry_in > Duration::from_secs(3500) && retry_in <= Duration::from_secs(3600), "{retry_in:?}");
    let Decision::Denied { retry_in } = limiter.ask("a", slow, 2).await else { panic!("two got through") };
    assert!(retry_in > Duration::from_secs(7100) && retry_in <= Duration::from_secs(7200), "{retry_in:?}");
    assert_eq!(limiter.ask("b", slow, 2).await, Decision::Through { left: 1 }, "another key");
    assert_matches!(limiter.ask("b", slow, 2).await, Decision::Denied { .. }, "all or none");
    assert_eq!(limiter.ask("b", slow, 1).await, Decision::Through { left: 0 }, "what was denied was not counted");

    // No edge: after a burst it goes on evenly.
    let quick = Rate::new(10, Duration::from_secs(1), 2).unwrap();
    assert_eq!(limiter.ask("c", quick, 2).await, Decision::Through { left: 0 });
    let Decision::Denied { retry_in } = limiter.ask("c", quick, 1).await else { panic!("a second burst") };
    tokio::time::sleep(retry_in + Duration::from_millis(5)).await;
    assert_matches!(limiter.ask("c", quick, 1).await, Decision::Through { .. }, "`retry_in` has passed");
    // The stored time of this key is hours ahead, as after the clock was set back.
    let Decision::Denied { retry_in } = limiter.ask("a", quick, 1).await else { panic!("the burst is used") };
    tokio::time::sleep(retry_in + Duration::from_millis(5)).await;
    assert_matches!(limiter.ask("a", quick, 1).await, Decision::Through { .. }, "for no longer than a burst");
}

fn put_to_the_test(place: Where) {
    tokio::runtime::Runtime::new().unwrap().block_on(decides_as_it_says(&place));
    no_more_get_through(place);
}

#[test]
#[ignore = "needs Redis"]
fn a_rate_in_redis_lets_no_more_through() {
    let server = RedisServer::start();
    put_to_the_test(Where::Redis(server.url()));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_rate_in_postgres_lets_no_more_through() {
    let server = Database::new();
    for _ in 0..2 {
        server.sql(&rate::postgres::Rates::of("rates").script());
    }
    put_to_the_test(Where::Postgres(server.url()));
}

#[test]
fn a_rate_in_a_directory_lets_no_more_through() {
    let directory = tempfile::tempdir().unwrap();
    put_to_the_test(Where::File(directory.path().join("rates")));
}

fn hourly() -> Rate {
    Rate::new(1, Duration::from_secs(3600), 1).unwrap()
}

/// Its keys expire at once.
fn fleeting() -> Rate {
    Rate::new(1, Duration::from_micros(1), 1).unwrap()
}

#[test]
fn the_files_of_expired_keys_level_off() {
    let directory = tempfile::tempdir().unwrap();
    let files = || std::fs::read_dir(&directory).unwrap().count();
    let rates = rate::file::Rates::open(directory.path()).unwrap();
    let is_through = |rates: &rate::file::Rates, key: String, rate| {
        matches!(rates.ask(&key, rate, 1).unwrap(), Decision::Through { .. })
    };
    std::fs::write(directory.path().join("foreign"), "some 0").unwrap();
    let keeping = rates.clone().without_cleanup();
    assert!((0..300).all(|key| is_through(&keeping, format!("live-{key}"), hourly())));
    assert!((0..1000).all(|key| is_through(&keeping, format!("old-{key}"), fleeting())));
    assert_eq!(files(), 1301);
    assert!((0..4000).all(|key| is_through(&rates, format!("new-{key}"), fleeting())));
    assert!(files() < 1800, "{} files", files());
    assert!(!(0..300).any(|key| is_through(&rates, format!("live-{key}"), hourly())));
    assert!(directory.path().join("foreign").exists());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_rows_of_expired_keys_level_off() {
    let server = Database::new();
    let name = r"it's $$ \ rates";
    let table = format!("\"{name}\"");
    let rates = rate::postgres::Rates::of(name);
    let client = client(&server.url()).await;
    client.batch_execute(&rates.script()).await.unwrap();

    let rates = rates.prepare(&client).await.unwrap();
    let rows = async || client.query_one(&format!("SELECT count(*) FROM {table}"), &[]).await.unwrap().get::<_, i64>(0);
    let new_keys = async |rates: &rate::postgres::Rates<_>, prefix: &str, count: u32| {
        for key in 0..count {
            let decision = rates.ask(&client, &format!("{prefix}-{key}"), fleeting(), 1).await.unwrap();
            assert_matches!(decision, Decision::Through { .. });
        }
    };
    assert_matches!(rates.ask(&client, "live", hourly(), 1).await.unwrap(), Decision::Through { .. });

    new_keys(&rates.clone().without_cleanup(), "kept", 300).await;
    client.batch_execute("BEGIN").await.unwrap();
    new_keys(&rates, "in a transaction", 300).await;
    let deny = format!("COMMIT; CREATE ROLE app; GRANT SELECT, INSERT, UPDATE ON {table} TO app; SET ROLE app");
    client.batch_execute(&deny).await.unwrap();
    new_keys(&rates, "denied", 300).await;
    assert_eq!(rows().await, 901);

    client.batch_execute("RESET ROLE").await.unwrap();
    new_keys(&rates, "new", 3000).await;
    assert!(rows().await < 1500, "{} rows", rows().await);
    assert_matches!(rates.ask(&client, "live", hourly(), 1).await.unwrap(), Decision::Denied { .. });
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_foreign_value_in_redis_stays() {
    let server = RedisServer::start();
    let mut redis = connection(&server.url()).await;
    let micros = "1700000000000000";
    let expiring =
        ["41", "", "text", "1700000000000", micros, "4111111111111111"].map(|value| vec![value, "EX", "600"]);
    for set in expiring.into_iter().chain([vec!["41"], vec![micros]]) {
        server.command(&[&["SET", "user:7"], set.as_slice()].concat());
        let error = rate::redis::ask(&mut redis, "user:7", hourly(), 1).await.unwrap_err();
        assert!(error.to_string().contains("a key of its own"), "{set:?}: {error}");
        assert_eq!(server.command(&["GET", "user:7"]), Reply::Text(set[0].into()));
    }

    // A change of the rate needs no permission for PTTL.
    server.command(&"ACL SETUSER shop on >s3cret ~* +eval +evalsha +time +get +set".split(' ').collect::<Vec<_>>());
    let mut limiter = Limiter::at(&Where::Redis(format!("redis://shop:s3cret@{}", server.address()))).await;
    assert_matches!(limiter.ask("rate", hourly(), 1).await, Decision::Through { .. });
    assert_matches!(limiter.ask("rate", twenty(), 1).await, Decision::Denied { .. });
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_rate_accepts_its_own_value_after_the_application_has_set_an_expiry() {
    let server = RedisServer::start();
    let mut redis = connection(&server.url()).await;
    let rate = Rate::new(1, Duration::from_secs(60), 1).unwrap();
    assert_matches!(rate::redis::ask(&mut redis, "rate", rate, 1).await.unwrap(), Decision::Through { .. });

    // The key outlives its time by two minutes, and then by a month.
    for seconds in [180_u64, 30 * 86_400] {
        server.command(&["EXPIRE", "rate", "3600"]);
        server.command(&["DECRBY", "rate", &(seconds * 1_000_000).to_string()]);
        assert_matches!(rate::redis::ask(&mut redis, "rate", rate, 1).await.unwrap(), Decision::Through { .. });
        server.command(&["EXPIRE", "rate", "3600"]);
        assert_matches!(rate::redis::ask(&mut redis, "rate", rate, 1).await.unwrap(), Decision::Denied { .. });
    }

    // Older clients refuse anything but 16 digits.
    let stored = server.command(&["GET", "rate"]);
    assert_matches!(stored, Reply::Text(time) if time.len() == 16 && time.parse::<u64>().is_ok());
}

#[test]
fn a_foreign_file_stays() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("counter");
    let rates = rate::file::Rates::open(directory.path()).unwrap();
    for text in ["41", "visits 41\n"] {
        std::fs::write(&path, text).unwrap();
        let error = rates.ask("counter", hourly(), 1).unwrap_err();
        assert!(error.to_string().contains("a directory of their own"), "{error}");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
    }

    std::fs::write(&path, [0; 57]).unwrap(); // as after a power failure
    assert_matches!(rates.ask("counter", hourly(), 1).unwrap(), Decision::Through { .. });
}

#[tokio::test]
#[ignore = "needs PostgreSQL, Redis"]
async fn two_rates_on_one_key_are_refused_and_a_changed_rate_goes_on() {
    let server = RedisServer::start();
    let database = Database::new();
    database.sql(&rate::postgres::Rates::of("rates").script());
    let directory = tempfile::tempdir().unwrap();
    let places = [Where::Redis(server.url()), Where::Postgres(database.url()), Where::File(directory.path().into())];
    let daily = Rate::new(5, Duration::from_secs(86_400), 5).unwrap();

    for (place, count) in places.iter().zip(7..) {
        let log = ClientLog::begin();
        let mut limiter = Limiter::at(place).await;
        let short = Rate::new(count, Duration::from_secs(60), 1).unwrap(); // a process warns once for each rate
        for _ in 0..7 {
            let _ = limiter.ask("minute", short, 1).await;
            let _ = limiter.ask("day", daily, 1).await;
        }
        assert_eq!(log.warnings("a key of its own"), 0, "{place:?}");

        for rate in [daily, short, daily, short, short] {
            let _ = limiter.ask("changed", rate, 1).await;
        }
        assert_eq!(log.warnings("a key of its own"), 1, "{place:?}");

        for rate in [short, daily, short, daily, short, daily] {
            let _ = limiter.ask("both", rate, 1).await;
        }
        for rate in [short, daily] {
            let error = limiter.try_ask("both", rate, 1).await.unwrap_err();
            assert!(error.contains("two rates on one key"), "{place:?}: {error}");
        }
    }
}
