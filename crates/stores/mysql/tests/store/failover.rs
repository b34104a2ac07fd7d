//! A primary and its replica on Oracle's MySQL, and former primaries.

use fencepost_core::{
    capabilities::Class,
    cells::{Change, Expected},
    claim::{Claimed, Mode, Patience},
    diagnosis::{Severity, class},
    error::Applied,
};
use fencepost_servers::MysqlServer;

use super::{
    Start, TTL, claim, claim_as, client, granted, name, open, queue, release, renewed, renewed_again, says, take,
    within,
};

fn executed(server: &MysqlServer) -> String {
    server.sql("SELECT @@gtid_executed").remove(0)
}

fn url_of_both(first: &MysqlServer, second: &MysqlServer) -> String {
    format!("mysql://root@{},{}/test", first.address(), second.address())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MySQL"]
async fn a_semi_synchronous_failover_loses_no_grant() {
    let [primary, replica] = MysqlServer::start_pair(&[]);
    primary.sql("SET GLOBAL rpl_semi_sync_source_enabled = ON");
    replica.sql("STOP REPLICA SQL_THREAD"); // it confirms what it receives, and applies it only after the crash
    let url = url_of_both(&primary, &replica);
    let store = open(&url).await.unwrap();
    let holder = claim("x", TTL * 5);
    let first = granted(&store, &holder).await;
    assert_eq!(class(Class::Correctness, &store.diagnose().await.unwrap()), Some(Class::Correctness));
    let confirmed = executed(&primary);

    replica.sql("STOP REPLICA IO_THREAD");
    let unconfirmed = store.claim(&claim("y", TTL), Patience::Once).await;
    assert_eq!(unconfirmed.expect_err("the replica lacks this grant").applied(), Applied::Unknown);
    primary.kill();
    replica.sql("START REPLICA SQL_THREAD");
    replica.make_writable(&confirmed);

    let rival = open(&url).await.unwrap();
    let turn = queue(&rival, &claim("x", TTL)).await;
    renewed_again(&store, &holder, TTL).await;
    _ = release(&store, &holder).await;
    assert!(within(TTL, "the turn comes", turn).await.unwrap().unwrap().fence > first.fence);
    take(&rival, "y", TTL).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MySQL"]
async fn no_client_uses_a_deposed_primary_until_it_has_caught_up() {
    let [old, new] = MysqlServer::start_pair(&[]);
    let url = url_of_both(&old, &new);
    let store = open(&url).await.unwrap();
    let early = take(&store, "early", TTL * 5).await;
    new.make_writable(&executed(&old));
    new.sql("STOP REPLICA; RESET REPLICA ALL");
    old.kill();
    renewed_again(&store, &early, TTL).await;
    let holder = take(&store, "x", TTL * 5).await;

    old.launch();
    let newcomer = open(&url).await.unwrap().claim(&claim("x", TTL), Patience::Once).await;
    new.sql("SET GLOBAL super_read_only = ON");
    let returned = store.claim(&claim("x", TTL), Patience::Once).await;
    assert!(matches!((&newcomer, &returned), (Ok(Claimed::Busy(_)), Err(_))), "{newcomer:?}\n{returned:?}");
    assert!(returned.unwrap_err().to_string().contains("former primary"));

    old.follow(&new);
    old.make_writable(&executed(&new));
    renewed_again(&store, &holder, TTL).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MySQL"]
async fn the_doctor_passes_no_server_that_it_cannot_judge() {
    let [primary, replica] = MysqlServer::start_pair(&[]);
    take(&client(&primary).await, "first", TTL).await;
    primary.sql("CREATE USER app; GRANT SELECT, INSERT, UPDATE ON test.* TO app");
    let findings = async |server: &MysqlServer| {
        open(&server.url().replace("root@", "app@")).await.unwrap().diagnose().await.unwrap()
    };
    for missing in ["REPLICATION CLIENT", "PROCESS"] {
        let blind = findings(&primary).await;
        assert_eq!(class(Class::Correctness, &blind), Some(Class::Efficiency));
        says(&blind, "replicas", Severity::Unseen, missing);
        primary.sql(&format!("GRANT {missing} ON *.* TO app"));
    }
    says(&findings(&primary).await, "replicas", Severity::Efficiency, "1 connected");
    replica.make_writable(&executed(&primary));
    says(&findings(&replica).await, "replicas", Severity::Efficiency, "is a replica, and takes writes");
}

on_both_servers!(a_read_only_server_serves_no_privileged_user);

/// The server lets `root` write in spite of `read_only`. A read may also reach such a server through a proxy.
async fn a_read_only_server_serves_no_privileged_user(start: Start) {
    let server = start(&[]);
    for what in ["take", "renew", "release", "cell", "read"] {
        server.sql("SET GLOBAL read_only = OFF");
        let store = client(&server).await;
        let holder = take(&store, what, TTL).await;
        let checksums = "SET GLOBAL read_only = ON; CHECKSUM TABLE fencepost_locks, fencepost_cells";
        let before = server.sql(checksums);
        let outcome = match what {
            "take" => store.claim(&claim("x", TTL), Patience::Once).await.map(drop),
            "renew" => renewed(&store, &holder).await.map(drop),
            "release" => store.release(&holder.holding).await.map(drop),
            "cell" => store
                .cells()
                .unwrap()
                .change(&Change::write(name("x"), Expected::Absent, *b"x").unwrap())
                .await
                .map(drop),
            _ => store.claim(&claim_as(what, TTL, Mode::Shared), Patience::Once).await.map(drop),
        };
        assert!(outcome.expect_err(what).to_string().contains("read-only"), "{what}");
        assert_eq!(server.sql(checksums), before, "{what}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn a_read_only_replica_can_repeat_the_statements() {
    let primary = MysqlServer::start_with(&["log_bin=binlog", "binlog_format=STATEMENT"]);
    let store = client(&primary).await;
    take(&store, "x", TTL).await;
    let logged = primary.sql("SHOW BINLOG EVENTS").concat();
    assert!(logged.contains("INSERT INTO fencepost_locks") && !logged.contains("@@global"), "{logged}");
    says(&store.diagnose().await.unwrap(), "read_only", Severity::Risk, "CONNECTION_ADMIN");
}

async fn epoch_after_a_write(server: &MysqlServer, lock: &str) -> String {
    take(&client(server).await, lock, TTL).await;
    server.sql("SELECT version FROM fencepost_cells WHERE name = 'epoch'").remove(0)
}

on_both_servers!(a_server_in_a_new_container_begins_no_epoch);

/// With a new epoch, a former primary would outrank its successor.
async fn a_server_in_a_new_container_begins_no_epoch(start: Start) {
    let [server, recreated] = [(); 2].map(|()| start(&["log_bin=binlog"]));
    let before = epoch_after_a_write(&server, "x").await;
    recreated.kill();
    recreated.restore(&server.back_up()).unwrap();
    recreated.launch();
    assert_eq!(epoch_after_a_write(&recreated, "y").await, before);
}

on_both_servers!(a_clone_with_the_same_host_name_begins_an_epoch);

async fn a_clone_with_the_same_host_name_begins_an_epoch(start: Start) {
    let server = start(&["log_bin=binlog"]);
    let before = epoch_after_a_write(&server, "x").await;
    if let Ok(uuid_file) = server.try_sql("SELECT CONCAT(@@datadir, 'auto.cnf') WHERE @@server_uuid <> ''") {
        server.kill();
        std::fs::remove_file(&uuid_file[0]).unwrap();
        server.launch();
    } else {
        server.sql("SET GLOBAL server_id = 2");
    }
    assert_ne!(epoch_after_a_write(&server, "y").await, before);
}
