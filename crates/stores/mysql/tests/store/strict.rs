//! Tables that check every write against the fence of its transaction.

#[path = "../../../postgres/tests/store/strict/games.rs"]
mod games;
mod installing;
#[path = "../../../postgres/tests/store/strict/model.rs"]
mod model;
mod snapshots;

use fencepost_core::url::StoreUrl;
use fencepost_mysql::fenced::{FencedTable, NO_FENCE, STALE_FENCE, WRONG_LOCK};
use fencepost_servers::MysqlServer;
use mysql_async::{Conn, prelude::Queryable};

use super::stories;

const ACCEPTED: &str = "accepted";
const GAMES: usize = 60;
/// A double cannot tell these two apart.
const NEW: i64 = 1 << 62;
const OLD: i64 = NEW - 1;

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn strict_tables_on_mariadb() {
    let server = MysqlServer::start_with(&["log_bin=binlog"]);
    keeps_all_promises(&server).await;
    // To read the transaction's id is the costly step, and takes one savepoint.
    let bulk = format!("BEGIN; CALL fencepost_set_fence({NEW}); UPDATE old.accounts SET balance = 1");
    let savepoints = server.sql(&format!("USE old; {bulk}; SHOW SESSION STATUS LIKE 'Com_savepoint'"));
    assert_eq!(savepoints, ["Com_savepoint\t2"], "one for the call, and one for all rows");
    let traces = "SELECT 1 FROM mysql.transaction_registry UNION SELECT 1 FROM fencepost_probe FOR SYSTEM_TIME ALL";
    assert_eq!(server.sql(traces), [""; 0]);
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn strict_tables_on_mysql() {
    let server = MysqlServer::start_oracle(&["performance_schema=ON"]);
    keeps_all_promises(&server).await;
    play_games(&server, GAMES / 4).await;
    server.sql("UPDATE performance_schema.setup_instruments SET enabled = 'NO' WHERE name = 'transaction'");
    assert!(install(&server, "orders").await.unwrap_err().contains("performance_schema"));
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn without_performance_schema_the_error_names_the_setting() {
    let server = MysqlServer::start_oracle(&["performance_schema=OFF"]);
    server.sql("CREATE TABLE orders (id BIGINT PRIMARY KEY)");
    let error = install(&server, "orders").await.unwrap_err();
    assert!(error.contains("set performance_schema = ON"), "{error}");
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn random_writes_end_as_in_the_model() {
    play_games(&MysqlServer::start(), GAMES).await;
}

#[tokio::test]
#[ignore = "needs MariaDB; load"]
async fn many_random_writes_end_as_in_the_model() {
    play_games(&MysqlServer::start(), 20 * GAMES).await;
}

async fn play_games(server: &MysqlServer, count: usize) {
    let client = &mut connect(server, "root").await;
    for (name, declares_locks, count) in [("plain", false, count), ("declared", true, count / 4)] {
        client.query_drop(format!("CREATE TABLE {name} {}", games::COLUMNS)).await.unwrap();
        let table = FencedTable::new(name).unwrap().strict();
        let table = if declares_locks { table.lock(games::DECLARED_LOCK).unwrap() } else { table };
        for statement in table.install_statements() {
            client.query_drop(statement).await.unwrap();
        }
        let accepts = async |sql: &str| {
            let state = outcome(client, &format!("BEGIN; {sql}")).await;
            client.query_drop("COMMIT").await.unwrap();
            assert!([ACCEPTED, STALE_FENCE, WRONG_LOCK].contains(&&*state), "{state}: {sql}");
            state == ACCEPTED
        };
        games::play(&games::Table { name, declares_locks, call: "CALL" }, count, accepts).await;
    }
}

async fn keeps_all_promises(server: &MysqlServer) {
    server.sql(
        "CREATE TABLE orders (id INT PRIMARY KEY AUTO_INCREMENT, total INT); INSERT INTO orders VALUES (1, 0), (2, 0); \
         CREATE USER app; GRANT ALL ON orders TO app",
    );
    let url = StoreUrl::parse(&format!("{}?timeout=1m", server.url())).unwrap();
    let table = FencedTable::new("orders").unwrap();
    server.sql(include_str!("basic_0_1_9.sql"));
    install(server, "orders").await.unwrap();
    server.sql(&format!("DELIMITER //\n{} //", table.strict().install_statements().join(" //\n")));
    for routine in ["set_fence", "advance", "add_fence"] {
        server.sql(&format!("GRANT EXECUTE ON PROCEDURE fencepost_{routine} TO app"));
    }

    every_kind_of_write_needs_the_newest_fence(server).await;
    a_fence_lasts_as_long_as_its_transaction(server).await;
    a_fence_outlasts_savepoints_and_errors(server).await;
    fenced_transactions_do_not_wait_for_each_other(server).await;
    a_stale_insert_sees_a_delete_after_its_snapshot(server).await;
    an_upgraded_table_keeps_the_fences_of_different_locks_apart(server).await;
    installing::an_upgrade_keeps_the_records_of_0_1_3(server).await;
    installing::the_table_checks_its_writes_after_each_step(server).await;
    keys_compare_as_in_the_table(server).await;
    tables_with_unchecked_writes_are_refused(server).await;

    let log = server.sql("SHOW BINARY LOGS").pop().unwrap();
    let events = server.sql(&format!("SHOW BINLOG EVENTS IN '{}'", log.split('\t').next().unwrap()));
    let repeated = events.iter().find(|event| event.contains("\tQuery\t") && event.contains("UPDATE orders"));
    assert_eq!(repeated, None, "a replica would run the triggers without a fence");
    let set_back = "BEGIN; CALL fencepost_bypass_fence(); UPDATE orders SET fence = 0; COMMIT";
    assert_eq!(server.sql(&format!("{set_back}; SELECT MAX(fence) FROM orders")), ["0"]);
    table.strict().remove(url).await.unwrap();
    server.sql("UPDATE orders SET id = id + 100; DELETE FROM orders; INSERT INTO orders () VALUES (); TRUNCATE orders");
}

async fn every_kind_of_write_needs_the_newest_fence(server: &MysqlServer) {
    let client = &mut connect(server, "app").await;
    let newer = "UPDATE orders SET fence = fence WHERE id = 1; INSERT INTO orders (id) VALUES (3), (4), (6), (7); \
                 DELETE FROM orders WHERE id IN (3, 6); UPDATE orders SET id = 5 WHERE id = 4";
    assert_eq!(under(client, NEW, newer).await, ACCEPTED);

    for write in [
        "UPDATE orders SET total = 1 WHERE id = 1",
        "UPDATE IGNORE orders SET fence = fence + 9 WHERE id = 1",
        "INSERT INTO orders (id) VALUES (1) ON DUPLICATE KEY UPDATE total = 2",
        "REPLACE INTO orders (id) VALUES (1)",
        "INSERT INTO orders (id) VALUES (3)",
        "INSERT IGNORE INTO orders (id) VALUES (6)",
        "UPDATE orders SET id = 4 WHERE id = 2",
        "DELETE FROM orders WHERE id = 5",
        "DELETE IGNORE FROM orders WHERE id = 7",
    ] {
        let before = server.sql("SELECT * FROM orders");
        assert_eq!(outcome(client, write).await, NO_FENCE, "{write}");
        assert_eq!(under(client, 0, write).await, NO_FENCE, "{write}");
        assert_eq!(under(client, OLD, write).await, STALE_FENCE, "{write}");
        assert_eq!(server.sql("SELECT * FROM orders"), before, "{write}");
        assert_eq!(under(client, NEW, write).await, ACCEPTED, "{write}");
    }
    assert_eq!(under(client, 1, "INSERT INTO orders () VALUES ()").await, ACCEPTED, "another lock's row");
    assert!(server.try_sql("TRUNCATE orders").unwrap_err().contains("no_truncate"));
}

async fn a_fence_lasts_as_long_as_its_transaction(server: &MysqlServer) {
    let write = "UPDATE orders SET total = 3";
    let set = format!("CALL fencepost_set_fence({NEW})");
    for end in [
        "COMMIT",
        "ROLLBACK",
        "COMMIT AND CHAIN",
        "BEGIN",
        "SET autocommit = 0; SET autocommit = 1; SET autocommit = 0",
        "DROP TABLE IF EXISTS nothing",
    ] {
        for begin in [
            format!("SET autocommit = 0; {set}"),
            format!("SET timestamp = 1000; BEGIN; {set}"),
            format!("BEGIN; CALL fencepost_add_fence('a', {NEW}); CALL fencepost_add_fence('b', 1)"),
            "BEGIN; CALL fencepost_bypass_fence()".to_owned(),
        ] {
            let client = &mut connect(server, "root").await;
            let work = format!("{begin}; SAVEPOINT a; {write}; RELEASE SAVEPOINT a; SELECT 1");
            assert_eq!(outcome(client, &work).await, ACCEPTED, "{begin}");
            client.exec_drop("UPDATE orders SET total = ?", (4,)).await.unwrap();
            assert_eq!(outcome(client, end).await, ACCEPTED);
            assert_eq!(outcome(client, write).await, NO_FENCE, "{begin}; {end}");
            client.query_drop("ROLLBACK").await.unwrap();
        }
    }
    assert_eq!(outcome(&mut connect(server, "app").await, &set).await, NO_FENCE, "outside a transaction");

    // The server rolls the victim of a deadlock back, without a statement of the client.
    let mut clients = [connect(server, "app").await, connect(server, "app").await];
    let rows = [1, 3].map(|id| format!("{write} WHERE id = {id}"));
    for (client, row) in clients.iter_mut().zip(&rows) {
        assert_eq!(outcome(client, &format!("SET autocommit = 0; {set}; {row}")).await, ACCEPTED);
    }
    let [first, second] = &mut clients;
    let (state, _) = tokio::join!(outcome(first, &rows[1]), outcome(second, &rows[0]));
    let (winner, victim) = if state == ACCEPTED { (first, second) } else { (second, first) };
    winner.query_drop("COMMIT").await.unwrap();
    assert_eq!(outcome(victim, write).await, NO_FENCE);
}

async fn a_fence_outlasts_savepoints_and_errors(server: &MysqlServer) {
    server.sql("CREATE TABLE notes (id INT) ENGINE = MyISAM");
    let client = &mut connect(server, "root").await;
    let write = "UPDATE orders SET total = total + 1 WHERE id = 1";
    let work = format!("BEGIN; CALL fencepost_set_fence({NEW}); UPDATE orders SET total = 0; SAVEPOINT a; {write}");
    assert_eq!(outcome(client, &work).await, ACCEPTED);
    assert_eq!(outcome(client, "INSERT INTO orders (id) VALUES (1)").await, "23000");
    // MariaDB warns at each rollback to a savepoint after this insert. MySQL does not allow the insert.
    let note = "/*M! INSERT INTO notes */ SELECT 1";
    let rest = format!("ROLLBACK TO a; {write}; SET @a = 1; {write}; {note}; {write}; COMMIT");
    assert_eq!(outcome(client, &rest).await, ACCEPTED);
    assert_eq!(server.sql("SELECT total FROM orders WHERE id = 1"), ["3"]);
}

async fn fenced_transactions_do_not_wait_for_each_other(server: &MysqlServer) {
    for level in ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"] {
        let mut clients = [connect(server, "app").await, connect(server, "app").await, connect(server, "app").await];
        for (client, id) in clients.iter_mut().zip([3, 1, 4]) {
            let work = format!(
                "SET TRANSACTION ISOLATION LEVEL {level}; BEGIN; CALL fencepost_set_fence({NEW}); \
                 UPDATE orders SET total = 1 WHERE id = {id}; INSERT INTO orders (id) VALUES (10{id}); \
                 CALL fencepost_advance('a', {NEW}); UPDATE orders SET id = 20{id} WHERE id = 10{id}; \
                 CALL fencepost_add_fence('a', {NEW}); CALL fencepost_add_fence('b', {NEW}); \
                 INSERT INTO orders (id) VALUES (10{id}); UPDATE orders SET id = 30{id} WHERE id = 20{id}"
            );
            assert_eq!(outcome(client, &work).await, ACCEPTED, "{level}");
        }
        for client in &mut clients {
            client.query_drop("ROLLBACK").await.unwrap();
        }
    }
}

async fn an_upgraded_table_keeps_the_fences_of_different_locks_apart(server: &MysqlServer) {
    let url = StoreUrl::parse(&format!("mysql://root@{}/old?timeout=1m", server.address())).unwrap();
    server.sql(&format!("CREATE DATABASE old; USE old; {};\n{}", stories::TABLES, include_str!("strict_0_1_2.sql")));
    let grant = |routine: &str| server.sql(&format!("GRANT EXECUTE ON PROCEDURE old.fencepost_{routine} TO app"));
    server.sql("GRANT SELECT, INSERT, UPDATE, DELETE ON old.* TO app");
    grant("set_fence");
    grant("bypass_fence");
    play(server, "old", stories::BEFORE_THE_UPGRADE).await;

    let items = FencedTable::new("items").unwrap().strict();
    let error = items.clone().lock("{nothing}").unwrap().install(url.clone()).await.unwrap_err();
    assert!(error.to_string().contains("braces"), "{error}");
    items.lock(stories::ITEMS_LOCK).unwrap().install(url.clone()).await.unwrap();
    grant("advance");
    grant("add_fence");
    play(server, "old", stories::BESIDE_A_NEWER_TABLE).await;

    FencedTable::new("accounts").unwrap().strict().install(url).await.unwrap();
    play(server, "old", stories::AFTER_THE_UPGRADE).await;
    assert_eq!(server.sql("SELECT * FROM old.accounts WHERE id = 1"), ["1\t3\t200"]);
}

async fn play(server: &MysqlServer, database: &str, story: &'static str) {
    let client = &mut connect(server, "app").await;
    client.query_drop(format!("USE {database}")).await.unwrap();
    for step in stories::steps(story, "CALL", |text| format!("'{}'", text.replace('\\', r"\\").replace('\'', "''"))) {
        let state = outcome(client, &format!("BEGIN; {}", step.statements.join(";"))).await;
        client.query_drop("COMMIT").await.unwrap();
        let states = [(STALE_FENCE, "stale"), (NO_FENCE, "no fence"), (WRONG_LOCK, "wrong lock")];
        let name = states.iter().find(|known| known.0 == state).map_or(&*state, |known| known.1);
        assert_eq!(name, step.outcome, "{}", step.line);
    }
}

async fn a_stale_insert_sees_a_delete_after_its_snapshot(server: &MysqlServer) {
    let stale = &mut connect(server, "app").await;
    assert_eq!(
        outcome(stale, &format!("BEGIN; CALL fencepost_set_fence({OLD}); SELECT * FROM orders")).await,
        ACCEPTED
    );
    assert_eq!(under(&mut connect(server, "app").await, NEW, "DELETE FROM orders WHERE id = 1").await, ACCEPTED);
    let error = stale.query_drop("INSERT INTO orders (id) VALUES (1)").await.unwrap_err().to_string();
    // With snapshot isolation, MariaDB rejects the insert before the trigger can.
    let is_isolated = server.sql("SHOW VARIABLES LIKE 'innodb_snapshot_isolation'").concat().ends_with("ON");
    assert!(error.contains(if is_isolated { "1020" } else { STALE_FENCE }), "{error}");
}

async fn keys_compare_as_in_the_table(server: &MysqlServer) {
    server.sql("CREATE TABLE `a``b' //` (seen INT, `c d` VARCHAR(9), PRIMARY KEY (`c d`, seen))");
    install(server, "a`b' //").await.unwrap();
    let client = &mut connect(server, "root").await;
    assert_eq!(under(client, NEW, "INSERT INTO `a``b' //` VALUES (1, 'x', 0); DELETE FROM `a``b' //`").await, ACCEPTED);
    assert_eq!(under(client, OLD, "INSERT INTO `a``b' //` VALUES (1, 'X', 0)").await, STALE_FENCE);
    assert_eq!(under(client, OLD, "INSERT INTO `a``b' //` VALUES (2, 'x', 0)").await, ACCEPTED);

    let other = &mut connect(server, "root").await;
    for (client, id) in [(client, 3), (other, 4)] {
        let insert = format!("BEGIN; CALL fencepost_set_fence(1); INSERT INTO `a``b' //` VALUES ({id}, 'x', 0)");
        assert_eq!(outcome(client, &insert).await, ACCEPTED, "an insert locks only its own key");
    }
}

async fn tables_with_unchecked_writes_are_refused(server: &MysqlServer) {
    for (definition, message) in [
        ("(id INT)", "no primary key"),
        ("(id INT PRIMARY KEY) ENGINE = MyISAM", "InnoDB"),
        ("(id INT PRIMARY KEY) PARTITION BY HASH (id)", "partitions"),
        ("(id INT PRIMARY KEY, fence DOUBLE)", "BIGINT"),
        ("(id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES orders (id) ON DELETE CASCADE)", "CASCADE"),
    ] {
        server.sql(&format!("CREATE TABLE unfit {definition}"));
        let error = install(server, "unfit").await.unwrap_err();
        assert!(error.contains(message), "{error}");
        server.sql("DROP TABLE unfit");
    }
}

async fn install(server: &MysqlServer, table: &str) -> Result<(), String> {
    let url = StoreUrl::parse(&format!("{}?timeout=1m", server.url())).unwrap();
    FencedTable::new(table).unwrap().strict().install(url).await.map_err(|error| error.to_string())
}

async fn connect(server: &MysqlServer, user: &str) -> Conn {
    Conn::from_url(format!("mysql://{user}@{}/test?prefer_socket=false", server.address())).await.unwrap()
}

/// The SQLSTATE of the first statement that fails.
async fn outcome(client: &mut Conn, statements: &str) -> String {
    for statement in statements.split(';') {
        match client.query_drop(statement).await {
            Err(mysql_async::Error::Server(error)) => return error.state,
            other => other.unwrap(),
        }
    }
    ACCEPTED.to_owned()
}

/// Commits also after an error, as a careless client would.
async fn under(client: &mut Conn, fence: i64, statements: &str) -> String {
    let state = outcome(client, &format!("BEGIN; CALL fencepost_set_fence({fence}); {statements}")).await;
    client.query_drop("COMMIT").await.unwrap();
    state
}
