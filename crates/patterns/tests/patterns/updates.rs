//! One way to update a value: the same steps run on every store.

use std::{assert_matches, collections::BTreeSet, fmt::Debug, path::PathBuf};

use fencepost::Locks;
use fencepost_patterns::{
    atomic::{
        Refusal, postgres,
        redis::{Scripted, Watching},
    },
    update::{CompareAndSet, Edit, Set, Update},
};
use fencepost_servers::{EtcdCluster, RedisServer, ZooKeeperServer};
use serde::{Deserialize, Serialize};

use crate::{
    database::{Database, client},
    fenced::connection,
    processes::{self, eight_of_which_two_are_killed, lines, note},
};

/// Two users of one value that is not there yet. `remembers` says whether a value that was changed and changed back
/// counts as changed.
async fn is_updated<V>(
    mut one: impl CompareAndSet<Value = V, Error: Debug, Seen: Debug>,
    mut other: impl CompareAndSet<Value = V, Error: Debug, Seen: Debug>,
    remembers: bool,
) where
    V: From<Number> + Into<Number> + Clone + Debug + PartialEq + Send + Sync,
{
    let value = |number: i64| V::from(Number(number));
    let read = |old: Option<V>| old.map(|old| old.into().0);

    // Both clients find no value, and only one creates it.
    let seen = one.read().await.unwrap().unwrap();
    assert!(seen.value.is_none());
    let made = other.update(|old| Edit::Write(value(read(old).unwrap_or(5)))).await.unwrap();
    assert_eq!(made, Update::Written { value: value(5), conflicts: 0 });
    assert_matches!(one.set(seen.seen, Some(&value(7))).await.unwrap(), Set::Conflict(_), "it was made by another");

    // A change succeeds unless the other client has written first.
    let seen = one.read().await.unwrap().unwrap();
    assert_eq!(read(seen.value), Some(5));
    other.update(|_| Edit::Write(value(6))).await.unwrap().into_result().unwrap();
    assert_matches!(one.set(seen.seen, Some(&value(7))).await.unwrap(), Set::Conflict(_), "another was faster");
    let mut shown = Vec::new();
    let taken = one.update(|old| {
        shown.push(read(old));
        Edit::Write(value(2))
    });
    assert_eq!(taken.await.unwrap().written(), Ok(Some((value(2), 0))));
    assert_eq!(shown, [Some(6)]);

    // Refused and left.
    let short = Refusal::Insufficient { has: 2 };
    let refused = one.update(|old| Edit::Refuse(Refusal::Insufficient { has: read(old).unwrap() })).await.unwrap();
    assert_eq!(refused, Update::Refused(short.clone()));
    assert_eq!(refused.written(), Err(short));
    assert_eq!(one.update(|_| Edit::Leave).await.unwrap(), Update::Left);
    assert_eq!(read(other.read().await.unwrap().unwrap().value), Some(2), "it is as it was");

    // Removed, and made again as it was.
    let mut anew = async || {
        for _ in 0..2 {
            assert_eq!(other.update(|_| Edit::Remove).await.unwrap(), Update::Removed { conflicts: 0 });
        }
        other.update(|_| Edit::Write(value(2))).await.unwrap().into_result().unwrap();
    };
    anew().await;
    let seen = one.read().await.unwrap().unwrap();
    anew().await;
    let late = one.set(seen.seen, Some(&value(2))).await.unwrap();
    assert_eq!(matches!(late, Set::Conflict(_)), remembers);

    // Both at once.
    let both = tokio::join!(adding(&mut one, |_| ()), adding(&mut other, |_| ()));
    assert_eq!(read(one.read().await.unwrap().unwrap().value), Some(2 + 2 * i64::from(ADDITIONS)), "{both:?}");
}

const ADDITIONS: u32 = 25;

/// Adds 1 repeatedly, and reports each sum. Returns the number of conflicts.
async fn adding<V: From<Number> + Into<Number> + Debug>(
    place: &mut impl CompareAndSet<Value = V, Error: Debug, Seen: Debug>,
    report: impl Fn(i64),
) -> u32 {
    let mut all = 0;
    for _ in 0..ADDITIONS {
        let add = |old: Option<V>| Edit::Write(V::from(Number(old.map_or(0, |old| old.into().0) + 1)));
        let updated = place.update(add).await.unwrap();
        let Update::Written { value, conflicts } = updated else { panic!("{updated:?}") };
        report(value.into().0);
        all += conflicts;
    }
    all
}

/// A number as the stores keep it.
struct Number(i64);

impl From<Number> for i64 {
    fn from(number: Number) -> Self {
        number.0
    }
}

impl From<i64> for Number {
    fn from(number: i64) -> Self {
        Number(number)
    }
}

impl From<Number> for Vec<u8> {
    fn from(number: Number) -> Self {
        number.0.to_string().into_bytes()
    }
}

impl From<Vec<u8>> for Number {
    fn from(text: Vec<u8>) -> Self {
        Number(String::from_utf8(text).unwrap().parse().unwrap())
    }
}

/// A cell, by two clients.
async fn a_cell_is_updated(url: &str) {
    let one = Locks::open(url).await.unwrap();
    let other = Locks::open(url).await.unwrap();
    is_updated(one.cell::<i64>("number").unwrap(), other.cell::<i64>("number").unwrap(), true).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_value_in_redis_is_updated_by_script_by_watch_and_as_a_cell() {
    let server = RedisServer::start();
    let mut one = connection(&server.url()).await;
    let mut other = connection(&server.url()).await;
    is_updated(Scripted::on(&mut one).key("script"), Scripted::on(&mut other).key("script"), false).await;
    let client = redis::Client::open(server.url()).unwrap();
    let mut one = Watching::open(&client).await.unwrap();
    let mut other = Watching::open(&client).await.unwrap();
    is_updated(one.key("watch"), other.key("watch"), true).await;
    a_cell_is_updated(&server.url()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_value_in_postgres_is_updated_by_version_and_as_a_cell() {
    let database = Database::of_locks().await;
    database.sql(NUMBERS);
    let numbers = numbers();
    let one = client(&database.url()).await;
    let other = client(&database.url()).await;
    is_updated::<i64>(numbers.row(&one, &7_i64), numbers.row(&other, &7_i64), true).await;
    a_cell_is_updated(&database.url()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cell_in_a_directory_and_in_memory_is_updated() {
    let directory = tempfile::tempdir().unwrap();
    a_cell_is_updated(&format!("file:{}", directory.path().display())).await;
    a_cell_is_updated("memory:updates").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_cell_in_etcd_is_updated() {
    a_cell_is_updated(&EtcdCluster::start(1).url()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ZooKeeper"]
async fn a_cell_in_zookeeper_is_updated() {
    a_cell_is_updated(&ZooKeeperServer::shared().url()).await;
}

const NUMBERS: &str = "CREATE TABLE numbers (id bigint PRIMARY KEY, number bigint NOT NULL, version bigint NOT NULL)";

fn numbers() -> postgres::Versioned {
    postgres::Versioned::of("numbers", "id", "number", "version")
}

/// A process that counts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    way: Way,
    url: String,
    log: PathBuf,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Way {
    Cell,
    Script,
    Version,
    Watch,
}

impl Job {
    pub(crate) async fn work(self) {
        let report = |count: i64| note(&self.log, &count.to_string());
        let url = &*self.url;
        match self.way {
            Way::Cell => adding(&mut Locks::open(url).await.unwrap().cell::<i64>("count").unwrap(), report).await,
            Way::Script => adding(&mut Scripted::on(&mut connection(url).await).key("count"), report).await,
            Way::Version => adding::<i64>(&mut numbers().row(&client(url).await, &7_i64), report).await,
            Way::Watch => {
                let mut watching = Watching::open(&redis::Client::open(url).unwrap()).await.unwrap();
                adding(&mut watching.key("count"), report).await
            }
        };
    }
}

/// Each update returns another count. Each killed process can leave one count that it has not logged.
fn nobody_is_counted_twice_or_left_out(way: Way, url: &str) {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let job = |_| processes::Job::Updates(Job { way, url: url.to_owned(), log: log.clone() });
    eight_of_which_two_are_killed(job, 15, || lines(&log).len());
    processes::start(&job(8)).ended(); // logs the last count
    let reported: BTreeSet<i64> = lines(&log).iter().map(|count| count.parse().unwrap()).collect();
    assert_eq!(reported.len(), lines(&log).len(), "two updates returned the same count");
    assert!(reported.len() >= 7 * ADDITIONS as usize);
    let count = *reported.last().unwrap() as usize;
    assert!((reported.len()..=reported.len() + 2).contains(&count), "{count} for {} logged counts", reported.len());
}

#[test]
#[ignore = "needs etcd"]
fn a_cell_in_etcd_counts_everybody_once_while_processes_are_killed() {
    nobody_is_counted_twice_or_left_out(Way::Cell, &EtcdCluster::start(1).url());
}

#[test]
#[ignore = "needs ZooKeeper"]
fn a_cell_in_zookeeper_counts_everybody_once_while_processes_are_killed() {
    nobody_is_counted_twice_or_left_out(Way::Cell, &ZooKeeperServer::shared().url());
}

#[test]
#[ignore = "needs Redis"]
fn a_key_in_redis_counts_everybody_once_while_processes_are_killed() {
    for way in [Way::Script, Way::Watch] {
        nobody_is_counted_twice_or_left_out(way, &RedisServer::start().url());
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_row_in_postgres_counts_everybody_once_while_processes_are_killed() {
    let database = Database::new();
    database.sql(NUMBERS);
    nobody_is_counted_twice_or_left_out(Way::Version, &database.url());
}
