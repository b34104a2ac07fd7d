//! What `doctor` reports.

use fencepost_core::diagnosis::{Finding, Severity};
use fencepost_servers::MysqlServer;
use futures_util::future::join_all;
use mysql_async::{Conn, prelude::Queryable};

use super::{SOON, Start, TTL, client, eventually, ms, open, says, take};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn the_doctor_sees_what_a_failover_can_lose() {
    let server = MysqlServer::start_with(&["log-bin=binlog", "server-id=1", "max-allowed-packet=1M"]);
    let store = client(&server).await;
    let severity = async |check: &str| {
        let findings = store.diagnose().await.unwrap();
        findings.into_iter().find(|finding| finding.check == check).unwrap().severity
    };
    assert_eq!(severity("flush").await, Severity::Efficiency, "the tests' servers do not wait for the disk");

    server.sql("SET GLOBAL innodb_flush_log_at_trx_commit = 1, GLOBAL sync_binlog = 0");
    assert_eq!(severity("flush").await, Severity::Efficiency, "the binary log can lose a commit");
    server.sql("SET GLOBAL sync_binlog = 1");
    assert_eq!(severity("flush").await, Severity::Ok);
    assert_eq!(severity("replicas").await, Severity::Ok);

    if server.try_sql("SET GLOBAL rpl_semi_sync_master_enabled = ON").is_err() {
        // In MySQL it is a plugin, with other names.
        server.sql("INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so'");
        server.sql("SET GLOBAL rpl_semi_sync_source_enabled = ON");
    }
    assert_eq!(severity("replicas").await, Severity::Efficiency, "no replica answers");
    assert_eq!((severity("packets").await, severity("rights").await), (Severity::Risk, Severity::Ok));

    server.sql("CREATE USER looks; GRANT SELECT ON test.* TO looks");
    let looks = open(&server.url().replace("root@", "looks@")).await.unwrap();
    let findings = looks.diagnose().await.unwrap();
    assert!(findings.iter().any(|finding| finding.check == "rights" && finding.severity == Severity::Unusable));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn the_doctor_sees_replicas_of_mariadb_without_a_right() {
    let server = MysqlServer::start_with(&["log-bin=binlog", "server-id=1"]);
    assert!(server.sql("SELECT VERSION()")[0].contains("MariaDB"), "MySQL shows replicas only to a user with PROCESS");
    server.sql("CREATE USER app; GRANT SELECT, INSERT, UPDATE ON test.* TO app");
    let app = open(&server.url().replace("root@", "app@")).await.unwrap();
    let becomes = async |severity: Severity, words: &str| {
        let says = |finding: &Finding| finding.severity == severity && finding.to_string().contains(words);
        eventually(SOON, words, async || app.diagnose().await.unwrap().iter().any(says)).await;
    };

    let replica = MysqlServer::start_with(&["server-id=2", "rpl-semi-sync-slave-enabled=ON"]);
    let primary = format!("MASTER_HOST = '127.0.0.1', MASTER_PORT = {}, MASTER_USER = 'root'", server.address().port());
    replica.sql(&format!("CHANGE MASTER TO {primary}; START SLAVE IO_THREAD"));
    becomes(Severity::Efficiency, "1 connected").await;
    server.sql("SET GLOBAL rpl_semi_sync_master_enabled = ON, GLOBAL rpl_semi_sync_master_timeout = 100");
    becomes(Severity::Risk, "if no replica answers for 100 ms").await;
    server.sql("SET GLOBAL rpl_semi_sync_master_wait_no_slave = OFF");
    becomes(Severity::Risk, "as soon as no replica is connected").await;
    server.sql("SET GLOBAL rpl_semi_sync_master_wait_no_slave = ON");
    replica.freeze();
    server.sql("CREATE TABLE test.unconfirmed (a INT)");
    becomes(Severity::Efficiency, "commits do not wait now").await;

    let upstream = MysqlServer::start_with(&["log-bin=binlog", "server-id=3"]);
    let from = format!("MASTER_HOST = '127.0.0.1', MASTER_PORT = {}, MASTER_USER = 'root'", upstream.address().port());
    server.sql(&format!("CHANGE MASTER TO {from}; START SLAVE"));
    becomes(Severity::Efficiency, "is a replica, and takes writes").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn the_doctor_sees_a_second_server_that_takes_writes() {
    let first = MysqlServer::start();
    let second = MysqlServer::start();
    let primaries = async |other: &MysqlServer| {
        let url = format!("mysql://root@{},{}/test", first.address(), other.address());
        let findings = open(&url).await.unwrap().diagnose().await.unwrap();
        findings.into_iter().find(|finding| finding.check == "primaries").map(|finding| finding.severity)
    };
    assert_eq!(primaries(&second).await, Some(Severity::Efficiency));
    assert_eq!(primaries(&first).await, None, "one server under two addresses");
    second.sql("SET GLOBAL read_only = ON");
    assert_eq!(primaries(&second).await, None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn a_table_without_its_primary_key_is_reported() {
    let server = MysqlServer::start();
    let store = client(&server).await;
    take(&store, "first", TTL).await;
    assert!(store.diagnose().await.unwrap().iter().all(|finding| finding.check != "tables"));
    server.sql("ALTER TABLE test.fencepost_locks DROP PRIMARY KEY");
    says(&store.diagnose().await.unwrap(), "tables", Severity::Unusable, "no primary key");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB, Galera"]
async fn the_doctor_names_a_node_of_galera() {
    let address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let server = MysqlServer::start_with(&[
        "wsrep_on=ON",
        "wsrep_provider=/usr/lib/galera/libgalera_smm.so",
        "wsrep_cluster_address=gcomm://",
        "wsrep_node_address=127.0.0.1",
        &format!("wsrep_provider_options=gmcast.listen_addr=tcp://{address};gcache.size=8M"),
        "binlog_format=ROW",
    ]);
    let store = client(&server).await;
    take(&store, "x", TTL).await;
    says(&store.diagnose().await.unwrap(), "cluster", Severity::Ok, "Galera");
}

on_both_servers!(the_doctor_sees_a_full_server_and_an_old_snapshot);

async fn the_doctor_sees_a_full_server_and_an_old_snapshot(start: Start) {
    let server = start(&["max_connections=20", "default-time-zone=+05:30"]);
    let store = client(&server).await;
    take(&store, "first", TTL).await;
    says(&store.diagnose().await.unwrap(), "connections", Severity::Ok, "of 20 connections are in use");

    server.sql("CREATE USER app WITH MAX_USER_CONNECTIONS 1; GRANT ALL ON test.* TO app");
    let app = open(&format!("{}?sslmode=disable", server.url().replace("root@", "app@"))).await.unwrap();
    let findings = app.diagnose().await.unwrap();
    says(&findings, "connections", Severity::Risk, "1 of the 1 that this user may have");
    says(&findings, "snapshot", Severity::Unseen, "PROCESS");

    let mut dump = Conn::from_url(server.url()).await.unwrap();
    dump.query_drop("START TRANSACTION WITH CONSISTENT SNAPSHOT; SELECT 1 FROM fencepost_locks").await.unwrap();
    // For this user, it is an hour later.
    let later = server.sql("SELECT UNIX_TIMESTAMP() + 3600").remove(0);
    server.sql("CREATE USER late; GRANT ALL ON test.* TO late; GRANT PROCESS ON *.* TO late");
    server.sql(&format!("SET GLOBAL init_connect = 'SET timestamp = {later}'"));
    let late = open(&server.url().replace("root@", "late@")).await.unwrap();
    tokio::time::sleep(ms(200)).await; // the server shows its transactions from a cache
    says(&late.diagnose().await.unwrap(), "snapshot", Severity::Risk, &format!("KILL {}", dump.id()));
    says(&store.diagnose().await.unwrap(), "snapshot", Severity::Ok, "the oldest transaction");

    let _crowd = join_all((0..13).map(|_| Conn::from_url(server.url()))).await;
    says(&store.diagnose().await.unwrap(), "connections", Severity::Risk, "raise `max_connections`");
}
