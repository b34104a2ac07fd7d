//! MariaDB's snapshot isolation, which is on by default from 11.6.2. Once a transaction has made a plain read, it rejects
//! a write to any row that has changed since, with error 1020.

use fencepost_mysql::fenced::FencedTable;
use fencepost_servers::MysqlServer;
use mysql_async::prelude::Queryable;

use super::{connect, install};

const CALLS: [&str; 4] = ["add_fence('a', 1)", "advance('a', 1)", "set_fence(1)", "bypass_fence()"];

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn a_fence_does_not_make_a_write_to_a_busy_row_fail() {
    let server = MysqlServer::start_with(&["innodb_snapshot_isolation=ON"]);
    server.sql(
        "CREATE TABLE orders (id INT PRIMARY KEY, total INT); INSERT INTO orders VALUES (1, 0); \
         CREATE TABLE counter (n INT); INSERT INTO counter VALUES (0); \
         CREATE USER app; GRANT SELECT, INSERT, UPDATE, DELETE ON test.* TO app",
    );

    // The procedures as they were up to 0.1.9.
    let statements = FencedTable::new("orders").unwrap().strict().install_statements().join(" //\n");
    let older = statements.replace("/*M! COMMENT 'opens no snapshot' */", "").replace("/*M! LOCK IN SHARE MODE */", "");
    server.sql(&format!("DELIMITER //\n{} //", older.replace("LOCK IN SHARE MODE", "")));
    for (name, _) in CALLS.iter().filter_map(|call| call.split_once('(')) {
        server.sql(&format!("GRANT EXECUTE ON PROCEDURE fencepost_{name} TO app"));
    }
    assert!(write_after_another(&server, CALLS[0]).await.unwrap_err().to_string().contains("1020"));

    install(&server, "orders").await.unwrap();
    for call in CALLS {
        write_after_another(&server, call).await.expect(call);
    }
}

/// Runs every trigger, and then writes a row that another transaction has changed meanwhile.
async fn write_after_another(server: &MysqlServer, call: &str) -> mysql_async::Result<()> {
    let mut app = connect(server, "app").await;
    app.query_drop("BEGIN").await?;
    for statement in [
        &*format!("CALL fencepost_{call}"),
        "UPDATE orders SET total = 1 WHERE id = 1",
        "UPDATE orders SET id = 2 WHERE id = 1",
        "DELETE FROM orders WHERE id = 2",
        "INSERT INTO orders (id) VALUES (1)",
    ] {
        app.query_drop(statement).await?;
    }
    server.sql("UPDATE counter SET n = n + 1");
    app.query_drop("UPDATE counter SET n = n + 1").await?;
    app.query_drop("COMMIT").await
}
