//! Each store opens the records that earlier releases have written: a result, the holders of locks, and the last fence.
//!
//! Never change a record in the fixture to make a test pass, because users have it in their stores.

use std::fs;

use fencepost_servers::{
    EtcdCluster, KubernetesServer, MysqlServer, ObjectServer, RedisServer, StoreServer, ZooKeeperServer,
};

use crate::world::World;

const RECORDS: &str = include_str!("../../../../tests/stored-data/records.txt");
/// The last fence of the lock `x`. It is far ahead of the clock, so only a store that has read it issues a higher one.
const LAST_FENCE: u64 = 8_401_806_950_400_000_000;
const ALL_KINDS: &[&str] = &["held", "readers", "pool"];

#[test]
fn in_a_directory() {
    let world = World::new();
    let namespace = world.directory.path().join("locks/fencepost");
    fs::create_dir_all(namespace.join(".cells")).unwrap();
    plant("directory", |record| fs::write(namespace.join(record[0]), record[1]).unwrap());
    assert_opens(&world, &[], 0);
}

#[test]
#[ignore = "needs Redis"]
fn in_redis() {
    let server = RedisServer::start();
    plant("redis", |command| {
        server.command(command);
        server.command(&["EXPIRE", command[1], "3600"]);
    });
    let world = World::on(server.url() + "?fence=clock");
    assert_eq!(world.who("held")["waiters"][0]["pid"], 16775);
    assert_opens(&world, ALL_KINDS, LAST_FENCE);
}

#[test]
#[ignore = "needs MariaDB"]
fn in_mysql() {
    let server = MysqlServer::start();
    server.sql("DROP TABLE fencepost_locks, fencepost_cells");
    plant("mysql", |sql| drop(server.sql(&sql[0].replace('\\', "\\\\"))));
    assert_opens(&World::on(server.url()), ALL_KINDS, LAST_FENCE);
}

#[test]
#[ignore = "needs etcd"]
fn in_etcd() {
    let server = EtcdCluster::start(1);
    let granted = server.etcdctl(&["lease", "grant", "3600"]);
    let lease = granted.split(' ').nth(1).unwrap();
    plant("etcd", |record| drop(server.etcdctl(&["put", "--lease", lease, record[0], record[1]])));
    assert_opens(&World::on(server.url()), ALL_KINDS, 0);
}

#[test]
#[ignore = "needs ZooKeeper"]
fn in_zookeeper() {
    let server = ZooKeeperServer::start();
    let admin = server.admin();
    plant("zookeeper", |node| admin.create(node[0], node.get(1).unwrap_or(&"").as_bytes()).unwrap());
    assert_opens(&World::on(server.url()), &[], 0);
}

#[test]
#[ignore = "needs MinIO, Azurite"]
fn in_a_bucket() {
    for server in [ObjectServer::minio(), ObjectServer::azurite()] {
        plant("bucket", |object| {
            server
                .request("PUT", &format!("bucket/app/fencepost/{}", object[0]), &["--data-binary", object[1]])
                .unwrap();
        });
        assert_opens(&World::on(server.url()), &["held", "readers"], LAST_FENCE);
    }
}

#[test]
#[ignore = "needs Kubernetes"]
fn in_kubernetes() {
    let server = KubernetesServer::start();
    plant("kubernetes", |lease| drop(server.create("/apis/coordination.k8s.io/v1/namespaces/locks/leases", lease[0])));
    assert_opens(&World::on(server.url() + "&timeout=20s"), &["held"], LAST_FENCE);
}

/// Calls `write` with the fields of each record of this store.
fn plant(store: &str, write: impl Fn(&[&str])) {
    let of = |store| RECORDS.lines().filter_map(move |line| line.strip_prefix(store)?.strip_prefix('\t'));
    let result = of("result").next().unwrap();
    for record in of(store) {
        write(&Vec::from_iter(record.replace('␊', "\n").replace("$RESULT", result).split('\t')));
    }
}

fn assert_opens(world: &World, held: &[&str], last_fence: u64) {
    let repeated = world.finish(&["once", "--fingerprint", "job", "invoice", "--", "echo", "again"]).with_code(0);
    assert_eq!(repeated.stdout, "first\n");

    for name in held {
        assert_eq!(world.who(name)["holders"][0]["pid"], 16775, "{name}");
        let permits: &[_] = if *name == "pool" { &["--permits", "2", "--of", "2"] } else { &[] };
        world.finish(&[&["run", "--wait", "0s"], permits, &[name, "--", "true"]].concat()).with_code(75);
    }

    let fence = world.finish(&["run", "x", "--", "printenv", "FENCEPOST_FENCE"]).with_code(0).stdout;
    assert!(fence.trim().parse::<u64>().unwrap() > last_fence, "{fence}");
}
