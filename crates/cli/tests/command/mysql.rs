//! What the command does only on MySQL.

use fencepost_servers::MysqlServer;
use serde_json::{Value, json};

use crate::world::{World, nobodys_address};

#[test]
#[ignore = "needs MariaDB"]
fn locks_need_the_tables_of_migrate_or_of_its_printed_sql() {
    let server = MysqlServer::start();
    server.sql("CREATE DATABASE shop");
    let world = World::on(server.url().replace("/test", "/shop"));
    let run = ["run", "x", "--", "true"];
    let missing = world.finish(&run).with_code(78).stderr;
    assert!(missing.contains("fencepost migrate"), "{missing}");
    for expected in ["are created", "are up to date"] {
        let message = world.finish(&["migrate"]).with_code(0).stderr;
        assert!(message.contains(expected), "{message}");
    }
    world.finish(&run).with_code(0);

    let printed = world.finish(&["migrate", "--print"]).with_code(0).stdout;
    server.sql(&format!("DROP DATABASE shop; CREATE DATABASE shop; USE shop;\n{printed}"));
    world.finish(&run).with_code(0);
}

#[test]
#[ignore = "needs MySQL"]
fn the_doctor_does_not_call_good_what_it_cannot_see() {
    let server = MysqlServer::start_oracle(&["innodb_flush_log_at_trx_commit=1"]);
    server.sql("CREATE USER app; GRANT ALL ON test.* TO app");
    let world = World::on(server.url().replace("root@", "app@"));
    let blind = world.finish(&["doctor", "--need", "correctness"]);
    assert_eq!(blind.code, 78);
    assert!(blind.stdout.starts_with("MySQL: cannot see") && !blind.stdout.contains("good"), "{}", blind.stdout);
    let report: Value = serde_json::from_str(&world.finish(&["--json", "doctor"]).stdout).unwrap();
    assert_eq!(report["cannot_see"], json!(["replicas"]));
    server.sql("GRANT PROCESS, REPLICATION CLIENT ON *.* TO app");
    world.finish(&["doctor", "--need", "correctness"]).with_code(0);
}

#[test]
#[ignore = "needs MariaDB"]
fn two_servers_that_take_writes_cause_a_warning() {
    let servers = [MysqlServer::start(), MysqlServer::start()];
    let world = World::on(format!("mysql://root@{},{}/test", servers[0].address(), servers[1].address()));
    let ran = world.finish(&["run", "x", "--", "true"]);
    assert!(ran.code == 0 && ran.stderr.contains("several servers take writes"), "{}", ran.stderr);
}

#[test]
#[ignore = "needs MariaDB"]
fn the_printed_sql_makes_a_table_strict() {
    let server = MysqlServer::start();
    server.sql("CREATE TABLE orders (shop INT, number INT, PRIMARY KEY (shop, number))");
    let world = World::on(server.url());
    let print = ["fence-table", "--strict", "orders", "--print"];
    assert!(server.try_sql(&world.finish(&print).stdout).unwrap_err().contains("45FP4"));
    server.sql(&world.finish(&[&print[..], &["--key", "shop,number"]].concat()).stdout);
    let unfenced = || server.try_sql("INSERT INTO orders VALUES (1, 1, 0)");
    assert!(unfenced().unwrap_err().contains("no fence is set"));
    let message = world.finish(&["fence-table", "--strict", "--remove", "orders"]).with_code(0).stderr;
    assert!(message.contains("no check at all"), "{message}");
    unfenced().unwrap();
}

#[test]
#[ignore = "needs MariaDB"]
fn an_unreachable_host_may_be_the_new_primary() {
    let server = MysqlServer::start_with(&["innodb_flush_log_at_trx_commit=1"]);
    let old = server.address();
    let (new, _socket) = nobodys_address();
    for hosts in [format!("{old},{new}"), format!("{new},{old}")] {
        let world = World::on(format!("mysql://root@{hosts}/test"));
        let warning = world.finish(&["run", "x", "--", "true"]).with_code(0).stderr;
        assert!(warning.contains("cannot see") && warning.contains(&new.to_string()), "{warning}");
        let report = world.finish(&["--json", "doctor", "--need", "correctness"]).with_code(78).stdout;
        assert_eq!(serde_json::from_str::<Value>(&report).unwrap()["cannot_see"], json!(["primaries"]));
    }
}

#[test]
#[ignore = "needs MariaDB"]
fn fence_table_neither_tightens_nor_loosens_a_table_unasked() {
    let server = MysqlServer::start();
    server.sql("CREATE TABLE orders (id INT PRIMARY KEY); INSERT INTO orders VALUES (1)");
    server.sql(include_str!("../../../stores/mysql/tests/store/basic_0_1_9.sql"));
    crate::postgres::changes_only_what_is_asked(&World::on(server.url()), "CALL", |sql| server.try_sql(sql).map(drop));
}

#[test]
#[ignore = "needs MariaDB"]
fn doctor_advises_no_delete_grant_to_a_user_that_only_reads() {
    let server = MysqlServer::start();
    World::on(server.url()).finish(&["run", "x", "--", "true"]).with_code(0);
    server.sql("CREATE USER viewer; GRANT SELECT ON test.* TO viewer");
    let report = World::on(server.url().replace("root@", "viewer@")).finish(&["doctor"]).stdout;
    assert!(report.contains("leftovers") && !report.contains("DELETE"), "{report}");
}
