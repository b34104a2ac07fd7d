//! Many clients connect at once, and again after their server has restarted. `FENCEPOST_CROWD=200` sets their number.

use std::time::Duration;

use fencepost::{
    Locks,
    clock::{BootClock, Clock},
    url::StoreUrl,
};
use fencepost_servers::{EtcdCluster, MysqlServer, PostgresServer, RedisServer, STORES, ZooKeeperServer};
use futures_util::future::join_all;

use crate::held;

const WAIT: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn on_redis() {
    let server = RedisServer::start();
    all_get_a_lock(&format!("{}?fence=clock", server.url()), || server.kill(), || server.launch()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn on_postgres() {
    let server = PostgresServer::start_with(&["max_connections=450"]);
    let url = server.url("postgres");
    fencepost_postgres::migrate_url(StoreUrl::parse(&url).unwrap()).await.unwrap();
    all_get_a_lock(&url, || server.kill(), || server.launch()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn on_mysql() {
    let server = MysqlServer::start_with(&["max_connections=450"]);
    all_get_a_lock(&server.url(), || server.kill(), || server.launch()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn on_etcd_with_logins() {
    let cluster = EtcdCluster::start_with(1, &["--bcrypt-cost=10"]); // etcd's default
    for step in ["user add root:secret", "user grant-role root root", "auth enable"] {
        cluster.etcdctl(&step.split(' ').collect::<Vec<_>>());
    }
    all_get_a_lock(&format!("etcd://root:secret@{}", cluster.address(0)), || cluster.kill(0), || cluster.launch(0))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ZooKeeper"]
async fn on_zookeeper() {
    let server = ZooKeeperServer::start_with(&["maxClientCnxns=0".to_owned()]);
    all_get_a_lock(&server.url(), || server.kill(), || server.launch()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn on_each_described_store() {
    for store in STORES {
        println!("on {}", store.title);
        let server = (store.start)();
        all_get_a_lock(&server.url(), || server.kill(), || server.launch()).await;
    }
}

async fn all_get_a_lock(url: &str, kill: impl FnOnce(), launch: impl FnOnce()) {
    let crowd = std::env::var("FENCEPOST_CROWD").map_or(10, |number| number.parse().unwrap());
    let began = BootClock.now();
    let holders = join_all((0..crowd).map(async |number| {
        let locks = Locks::builder(url).wait(WAIT).open().await.unwrap().fenced().unwrap();
        let lease = held(locks.lock(format!("before/{number}")).wait(WAIT).attempt().await.unwrap());
        (locks.lock(format!("after/{number}")).wait(WAIT), lease)
    }));
    let (requests, _leases): (Vec<_>, Vec<_>) = holders.await.into_iter().unzip();
    println!("{crowd} clients had a lock after {:.1?}", BootClock.now().since(began));

    kill();
    let waiters: Vec<_> = requests.into_iter().map(|request| tokio::spawn(request.attempt())).collect();
    launch();
    let began = BootClock.now();
    for attempt in join_all(waiters).await {
        drop(held(attempt.unwrap().unwrap()));
    }
    println!("and another one {:.1?} after the restart", BootClock.now().since(began));
}
