//! Finding the server that takes writes, and commits that wait for a replica.

use std::assert_matches;

use fencepost_core::{
    cells::{Change, Changed, Expected},
    claim::Patience,
    error::{Applied, ErrorKind},
    store::Store,
};
use fencepost_servers::MysqlServer;

use super::{SOON, TTL, answered, claim, client, granted, granted_again, name, open, take, within};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn the_client_finds_the_server_that_takes_writes() {
    let primary = MysqlServer::start();
    let replica = MysqlServer::start_with(&["read-only=ON"]);
    let error = open(&replica.url()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Misconfigured, "{error}");
    assert!(error.to_string().contains("read-only"), "{error}");
    let both = format!("mysql://root@{},{}/test", replica.address(), primary.address());
    let store = open(&both).await.unwrap();
    granted(&store, &claim("x", TTL)).await;
    assert!(replica.sql("SELECT name FROM fencepost_locks").is_empty());

    // A planned failover: the two change places.
    primary.sql("SET GLOBAL read_only = ON; SET GLOBAL read_only = OFF");
    replica.sql("SET GLOBAL read_only = OFF");
    primary.kill();
    granted(&store, &claim("x", TTL)).await;
    assert_eq!(replica.sql("SELECT name FROM fencepost_locks"), ["x"]);

    // Back again. The former primary keeps its connections, and the client only waits for a cell.
    primary.launch();
    primary.sql("UPDATE fencepost_cells SET value = 'the other server' WHERE name = 'epoch'"); // as if replicated
    replica.sql("SET GLOBAL read_only = ON");
    let change = Change::write(name("cell"), Expected::Absent, *b"x").unwrap();
    client(&primary).await.cells().unwrap().change(&change).await.unwrap();
    within(SOON, "it sees the cell on the new primary", store.cells().unwrap().changed(&name("cell"), None))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn a_former_primary_confirms_no_holder() {
    let old = MysqlServer::start();
    let new = MysqlServer::start_with(&["read-only=ON"]);
    let store = open(&format!("mysql://root@{},{}/test", old.address(), new.address())).await.unwrap();
    let lost = take(&store, "x", TTL).await;
    let store: &dyn Store = &*store;
    assert!(store.holder(lost.name(), lost.owner()).await.unwrap().is_some());
    old.sql("SET GLOBAL read_only = ON");
    new.sql("SET GLOBAL read_only = OFF");
    assert_eq!(store.holder(lost.name(), lost.owner()).await.unwrap(), None);
}

/// It passes the check of a new connection, since `read_only` is off.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn the_client_leaves_a_server_that_refuses_its_writes() {
    let first = MysqlServer::start();
    let second = MysqlServer::start();
    take(&client(&first).await, "first", TTL).await;
    first.sql("SET GLOBAL TRANSACTION READ ONLY");
    let store = open(&format!("mysql://root@{},{}/test", first.address(), second.address())).await.unwrap();
    take(&store, "x", TTL).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn c4_a_server_whose_engine_is_read_only_is_a_wrong_setting() {
    let server = MysqlServer::start_with(&["innodb-read-only=ON"]);
    let error = open(&server.url()).await.unwrap_err();
    assert!(error.kind() == ErrorKind::Misconfigured && error.to_string().contains("is read-only"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn a_missing_replica_does_not_make_a_client_use_up_the_connections() {
    let server = MysqlServer::start_with(&["log-bin=binlog", "server-id=1"]);
    assert!(server.sql("SELECT VERSION()")[0].contains("MariaDB"), "MySQL has other names for these settings");
    take(&client(&server).await, "first", TTL).await;
    let store = open(&format!("{}?timeout=200ms", server.url())).await.unwrap();
    server.sql("SET GLOBAL rpl_semi_sync_master_timeout = 1000000, GLOBAL rpl_semi_sync_master_enabled = ON");
    for number in 0..15 {
        store.claim(&claim(&number.to_string(), TTL), Patience::Once).await.unwrap_err();
    }
    let waiting = server
        .sql("SELECT count(*) FROM information_schema.processlist WHERE info LIKE 'INSERT%' OR info LIKE 'UPDATE%'");
    assert!((1..=12).contains(&waiting[0].parse().unwrap()), "{waiting:?}");
    server.sql("SET GLOBAL rpl_semi_sync_master_enabled = OFF");
    granted_again(&store, &claim("x", TTL), SOON).await;
}

/// MariaDB shows the first try's row while its commit waits. After a failover, another client would make the same
/// change.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn a_repeated_change_of_a_cell_waits_for_the_replica_too() {
    let server = MysqlServer::start_with(&["log-bin=binlog", "server-id=1", "binlog-format=ROW"]);
    assert!(server.sql("SELECT VERSION()")[0].contains("MariaDB"), "MySQL has other names for these settings");
    take(&client(&server).await, "first", TTL).await;
    let store = open(&format!("{}?timeout=500ms", server.url())).await.unwrap();
    server.sql("SET GLOBAL rpl_semi_sync_master_timeout = 1000000, GLOBAL rpl_semi_sync_master_enabled = ON");
    let cells = store.cells().unwrap();
    let change = Change::write(name("c"), Expected::Absent, *b"1").unwrap();
    for _ in 0..3 {
        assert_eq!(cells.change(&change).await.unwrap_err().applied(), Applied::Unknown);
    }
    server.sql("SET GLOBAL rpl_semi_sync_master_enabled = OFF");
    assert_matches!(answered(SOON, "commits go on", async || cells.change(&change).await).await, Changed::Done(_));
}
