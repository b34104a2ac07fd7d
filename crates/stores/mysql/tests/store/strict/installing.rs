//! The installation of a strict table beside its writers.

use std::process::Command;

use fencepost_core::url::StoreUrl;
use fencepost_mysql::fenced::{FencedTable, NO_FENCE, STALE_FENCE, StrictTable};
use fencepost_servers::{MysqlServer, manual};
use mysql_async::{Conn, prelude::Queryable};

use super::{ACCEPTED, connect, outcome, play, stories, under};

pub(super) async fn an_upgrade_keeps_the_records_of_0_1_3(server: &MysqlServer) {
    let old = include_str!("../strict_0_1_3.sql");
    server.sql(&format!("CREATE DATABASE recent; USE recent; {};\n{old}", stories::TABLES));
    server.sql("GRANT SELECT, INSERT, UPDATE, DELETE, EXECUTE ON recent.* TO app");
    play(server, "recent", stories::UNDER_0_1_3).await;
    let records = "USE recent; SELECT *, fencepost_lock, fencepost_advanced FROM accounts; \
                   SELECT key_1, fence, lock_name, deleted_at FROM fencepost_accounts_deleted; \
                   SELECT key_1, fence, HEX(lock_hash), left_at FROM fencepost_accounts_former";
    let before = server.sql(records);

    // An older installation was interrupted, and the next user lacks the permission `LOCK TABLES`.
    server.sql(&format!("USE recent;\n{}", old.split_once("DROP TRIGGER IF EXISTS").unwrap().0));
    server.sql(
        "SET GLOBAL log_bin_trust_function_creators = 1; CREATE USER owner; \
         GRANT SELECT, INSERT, UPDATE, DELETE, CREATE, DROP, ALTER, REFERENCES, TRIGGER, CREATE ROUTINE, ALTER ROUTINE, EXECUTE \
         ON recent.* TO owner",
    );
    let url = StoreUrl::parse(&format!("mysql://owner@{}/recent?timeout=1m", server.address())).unwrap();
    FencedTable::new("accounts").unwrap().strict().install(url).await.unwrap();
    assert_eq!(server.sql(records), before);
    play(server, "recent", stories::AFTER_0_1_3).await;
}

/// So it does no harm if the connection of the installation ends.
pub(super) async fn the_table_checks_its_writes_after_each_step(server: &MysqlServer) {
    let old = include_str!("../strict_0_1_2.sql");
    server.sql(&format!("CREATE DATABASE steps; USE steps; {};\n{old}", stories::TABLES));
    let [installer, writer] = &mut [connect(server, "root").await, connect(server, "root").await];
    installer.query_drop("USE steps").await.unwrap();
    writer.query_drop("USE steps").await.unwrap();

    let statements = FencedTable::new("accounts").unwrap().strict().install_statements();
    for (statement, fence) in statements.iter().zip(100..) {
        installer.query_drop(statement).await.unwrap();
        let step = statement.lines().next().unwrap();
        let [deleted, moved, live] = [0, 1, 2].map(|row| 3 * fence + row);
        let writes = format!(
            "INSERT INTO accounts (id) VALUES ({deleted}), ({moved}); DELETE FROM accounts WHERE id = {deleted}; \
             UPDATE accounts SET id = {live} WHERE id = {moved}"
        );
        assert_eq!(under(writer, fence, &writes).await, ACCEPTED, "{step}");
        assert_eq!(outcome(writer, "INSERT INTO accounts (id) VALUES (0)").await, NO_FENCE, "{step}");

        for write in [
            format!("INSERT INTO accounts (id) VALUES ({deleted})"),
            format!("UPDATE accounts SET id = {moved} WHERE id = 1"),
            format!("UPDATE accounts SET balance = 1 WHERE id IN (2, {live})"),
            format!("DELETE FROM accounts WHERE id = {live}"),
        ] {
            assert_eq!(under(writer, fence - 1, &write).await, STALE_FENCE, "{write} after {step}");
        }
    }

    let written = server.sql("SELECT id FROM steps.accounts WHERE balance = 1 OR id > 8 AND id % 3 <> 2");
    assert_eq!(written, [""; 0], "the server must undo all of a rejected statement");
    assert_eq!(server.sql("SHOW TRIGGERS FROM steps").iter().filter(|row| row.starts_with("fencepost_")).count(), 5);
}

/// All that an installation makes.
const INSTALLED: &str = "\
    SELECT trigger_name, action_order, SHA2(action_statement, 256), definer FROM information_schema.triggers \
    WHERE trigger_schema = DATABASE() ORDER BY 1; \
    SELECT routine_name FROM information_schema.routines WHERE routine_schema = DATABASE() ORDER BY 1; \
    SELECT table_name, column_name FROM information_schema.columns WHERE table_schema = DATABASE() ORDER BY 1, 2";

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn only_a_damaged_table_is_installed_again_on_mariadb() {
    only_a_damaged_table_is_installed_again(&MysqlServer::start()).await;
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn only_a_damaged_table_is_installed_again_on_mysql() {
    let server = MysqlServer::start_oracle(&["performance_schema=ON"]);
    only_a_damaged_table_is_installed_again(&server).await;
    server.sql("UPDATE performance_schema.setup_instruments SET enabled = 'NO' WHERE name = 'transaction'");
    assert!(super::install(&server, "plain").await.unwrap_err().contains("performance_schema"));
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn the_advice_on_a_missing_permission_lets_a_user_fence_its_table() {
    let server = MysqlServer::start();
    server.sql(
        "SET GLOBAL log_bin_trust_function_creators = 1; CREATE TABLE orders (id INT PRIMARY KEY); \
         CREATE USER shop; GRANT SELECT, INSERT, UPDATE, DELETE ON test.* TO shop",
    );
    let url = StoreUrl::parse(&format!("mysql://shop@{}/test?timeout=1m", server.address())).unwrap();
    let orders = FencedTable::new("orders").unwrap().strict();

    let error = orders.install(url.clone()).await.unwrap_err();
    assert!(error.to_string().contains("`GRANT ALL` on this database"), "{error}");
    server.sql("GRANT ALL ON test.* TO shop");
    orders.install(url).await.unwrap();
}

async fn only_a_damaged_table_is_installed_again(server: &MysqlServer) {
    server.sql(
        "CREATE TABLE orders (id INT PRIMARY KEY, customer INT); CREATE TABLE plain (a INT, b INT, PRIMARY KEY (b, a)); \
         CREATE USER owner; GRANT ALL ON test.* TO owner; CREATE USER leaver; GRANT ALL ON *.* TO leaver",
    );
    let url = |user: &str| StoreUrl::parse(&format!("mysql://{user}@{}/test?timeout=20s", server.address())).unwrap();
    let basic = FencedTable::new("orders").unwrap();
    let orders = basic.strict().lock("orders/{id}").unwrap();
    let plain = FencedTable::new("plain").unwrap().strict();
    orders.install(url("root")).await.unwrap();
    server.sql(&script(&plain.clone().key(&["b", "a"]).unwrap()));

    // A dump locks all tables, and a stalled writer keeps its transaction open.
    let dump = "LOCK TABLES orders READ, plain READ, fencepost_probe READ, fencepost_empty READ";
    let writer = "BEGIN; CALL fencepost_add_fence('a', 1); INSERT INTO orders (id) VALUES (1); SELECT * FROM plain";
    for statements in [dump, writer] {
        let mut blocker = connect(server, "root").await;
        assert_eq!(outcome(&mut blocker, statements).await, ACCEPTED);
        for user in ["root", "owner"] {
            orders.install(url(user)).await.expect(statements);
            plain.install(url(user)).await.expect(statements);
        }
        blocker.disconnect().await.unwrap();
    }

    let intact = server.sql(INSTALLED);
    for damage in [
        "DROP TRIGGER fencepost_orders_delete",
        "CREATE TRIGGER fencepost_orders_delete_2 BEFORE DELETE ON orders FOR EACH ROW PRECEDES fencepost_orders_delete DO 1",
        "ALTER TABLE orders DROP fencepost_lock, DROP fencepost_advanced",
        "DROP TABLE fencepost_orders_guard",
        "DROP TABLE fencepost_orders_former",
        "DROP PROCEDURE fencepost_reject",
        &script(&basic.strict().lock("other/{id}").unwrap()),
    ] {
        server.sql(damage);
        assert_ne!(server.sql(INSTALLED), intact, "{damage}");
        orders.install(url("root")).await.unwrap();
        assert_eq!(server.sql(INSTALLED), intact, "{damage}");
    }

    server.sql("DROP TRIGGER fencepost_orders_delete");
    orders.install(url("leaver")).await.unwrap();
    server.sql("DROP USER leaver");
    orders.install(url("root")).await.unwrap();
    assert_eq!(server.sql(INSTALLED), intact, "the triggers' definer is gone");

    installing_again_keeps_any_declared_lock(server).await;
    a_lost_account_is_never_a_success(server).await;

    server.sql("CREATE TABLE customers (id INT PRIMARY KEY)");
    server.sql("ALTER TABLE orders ADD FOREIGN KEY (customer) REFERENCES customers (id) ON DELETE CASCADE");
    assert!(orders.install(url("root")).await.unwrap_err().to_string().contains("CASCADE"));
}

async fn a_lost_account_is_never_a_success(server: &MysqlServer) {
    server.sql(
        "SET GLOBAL log_bin_trust_function_creators = 1; CREATE DATABASE shop; USE shop; \
         CREATE TABLE orders (id INT PRIMARY KEY); CREATE TABLE bills (id INT PRIMARY KEY, total INT NOT NULL); \
         CREATE USER first, second, third, fourth, admin, app; GRANT INSERT ON shop.* TO app; \
         GRANT ALL ON shop.* TO first, second, third, fourth, admin WITH GRANT OPTION; \
         GRANT SELECT ON performance_schema.* TO first, fourth, admin",
    );
    let [orders, bills] = ["orders", "bills"].map(|name| FencedTable::new(name).unwrap().strict());
    let url = |user: &str| StoreUrl::parse(&format!("mysql://{user}@{}/shop?timeout=20s", server.address())).unwrap();
    let definer =
        || server.sql("SELECT DISTINCT definer FROM information_schema.triggers WHERE event_object_table = 'bills'");
    let write = async || {
        let client = &mut connect(server, "root").await;
        let write =
            "USE shop; BEGIN; CALL fencepost_add_fence('a', 1); INSERT INTO bills (id, total) VALUES (1, 1); ROLLBACK";
        outcome(client, write).await
    };
    orders.install(url("first")).await.unwrap();
    bills.install(url("second")).await.unwrap();

    // Nobody takes over the triggers of an account that still works.
    let mut reader = connect(server, "root").await;
    reader.query_drop("BEGIN; SELECT * FROM shop.bills FOR UPDATE").await.unwrap();
    bills.install(url("third")).await.unwrap();
    reader.disconnect().await.unwrap();
    assert_eq!(definer(), ["second@%"]);
    assert!(server.sql("SHOW TABLES FROM shop LIKE 'fencepost_cells'").is_empty(), "the check made a store's tables");

    for (loss, heir) in [("DROP USER second", "third"), ("REVOKE ALL ON shop.* FROM third", "fourth")] {
        server.sql(loss);
        assert_ne!(write().await, ACCEPTED, "{loss}");
        bills.install(url(heir)).await.unwrap();
        assert_eq!(write().await, ACCEPTED, "{loss}");
    }

    // The procedures of this account keep working, so only a write shows that its triggers don't.
    server.sql("REVOKE TRIGGER ON shop.* FROM first");
    orders.install(url("fourth")).await.unwrap();
    assert_eq!(outcome(&mut connect(server, "root").await, "INSERT INTO shop.orders (id) VALUES (1)").await, NO_FENCE);

    // A rollback cannot undo everything that the user's own trigger does.
    server.sql(
        "USE shop; CREATE TRIGGER audit BEFORE INSERT ON bills FOR EACH ROW PRECEDES fencepost_bills_insert \
         INSERT INTO audit VALUES (); CREATE TABLE audit (id INT PRIMARY KEY AUTO_INCREMENT)",
    );
    // Only an account that cannot see whether the definer exists has a reason to warn.
    for (user, warnings) in [("admin", 1), ("root", 0)] {
        let log = fencepost_servers::ClientLog::begin();
        bills.install(url(user)).await.unwrap();
        assert_eq!(log.warnings("could not be checked"), warnings, "{user}");
    }
    assert_eq!(server.sql("USE shop; INSERT INTO audit VALUES (); SELECT id FROM audit; DROP TRIGGER audit"), ["1"]);

    // Nothing replaces the procedures by itself, since that would drop their grants.
    server.sql("DROP USER first");
    for user in ["fourth", "root"] {
        let error = bills.install(url(user)).await.unwrap_err().to_string();
        assert!(error.contains("'first'@'%'") && error.contains("#change-the-account"), "{error}");
    }
    let mut migration = connect(server, "root").await;
    let statements = format!("USE shop; {}", bills.install_statements().join(";\n"));
    let error = migration.query_iter(statements).await.unwrap().drop_result().await.unwrap_err().to_string();
    assert!(error.contains("'first'@'%'"), "{error}");
    migration.disconnect().await.unwrap();
    server.sql("DROP PROCEDURE shop.fencepost_install"); // on MySQL, only a system user may drop what root has left

    // The manual's recipe repairs that, and also prepares for the next drop.
    hand_over(server, "admin", &orders);
    hand_over(server, "fourth", &orders);
    server.sql("DROP USER admin");
    let app = &mut Conn::from_url(format!("mysql://app@{}/shop?prefer_socket=false", server.address())).await.unwrap();
    let insert = "INSERT INTO orders (id) VALUES (1)";
    assert_eq!(outcome(app, insert).await, NO_FENCE);
    assert_eq!(outcome(app, &format!("BEGIN; CALL fencepost_add_fence('a', 1); {insert}; COMMIT")).await, ACCEPTED);
    assert_eq!(write().await, ACCEPTED);
}

/// Runs the manual's recipe as this user. This crate has no CLI, so a function prints the SQL in its place.
fn hand_over(server: &MysqlServer, user: &str, table: &StrictTable) {
    let recipe = manual::example("reference/strict-tables.md", "DROP PROCEDURE");
    let login = format!("--no-defaults --skip-ssl -h 127.0.0.1 -P {} -u {user}", server.address().port());
    let recipe = recipe.replace("mysql -h 10.0.0.5 -u admin", &format!("mariadb {login}"));
    let program =
        format!(r#"cd "$(mktemp -d)"; trap 'rm -r "$PWD"' EXIT; fencepost() {{ printf %s "$SQL"; }}; {recipe}"#);
    let ended =
        Command::new("sh").args(["-ec", &program]).env("SQL", script(table) + "\nDELIMITER ;\n").output().unwrap();
    assert!(ended.status.success(), "{ended:?}");
}

fn script(table: &StrictTable) -> String {
    format!("DELIMITER //\n{} //", table.install_statements().join(" //\n"))
}

async fn installing_again_keeps_any_declared_lock(server: &MysqlServer) {
    server.sql("CREATE TABLE carts (id INT PRIMARY KEY, `a b` DATE)");
    let url = StoreUrl::parse(&format!("{}?timeout=20s", server.url())).unwrap();
    let table = FencedTable::new("carts").unwrap().strict();
    let installed = async |table: &StrictTable| {
        table.install(url.clone()).await.unwrap();
        server.sql(INSTALLED)
    };
    let undeclared = installed(&table).await;

    for lock in ["settle", "carts/{id}", "it's \\ é/{a b}{id}.x"] {
        let declared = installed(&table.clone().lock(lock).unwrap()).await;
        assert_ne!(declared, undeclared);
        assert!(server.try_sql(&script(&table)).unwrap_err().contains("--no-lock"), "the SQL cannot read the lock");
        server.sql("DROP TRIGGER fencepost_carts_update");
        assert_eq!(installed(&table).await, declared, "{lock}");
    }
    assert_eq!(installed(&table.without_lock()).await, undeclared);
}
