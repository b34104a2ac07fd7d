//! The installation of a strict table at every start of a service.

use fencepost_core::url::StoreUrl;
use fencepost_postgres::fenced::FencedTable;
use fencepost_servers::{ClientLog, PostgresServer};

use super::{BASIC, ORDERS, PARTITIONS, connected};

/// All that an installation makes. It leaves the function of a basic table, which other tables may use.
const INSTALLED: &str = "\
    SELECT pg_get_triggerdef(oid) || tgenabled::text FROM pg_trigger WHERE tgname LIKE 'fencepost%' UNION ALL \
    SELECT concat(proname, md5(pg_get_functiondef(oid)), proacl) FROM pg_proc \
    WHERE proname LIKE 'fencepost%' AND proname <> 'fencepost_refuse_stale_fence' UNION ALL \
    SELECT table_name || '.' || column_name FROM information_schema.columns WHERE table_schema = 'public' ORDER BY 1";

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn installing_a_table_that_is_up_to_date_takes_no_lock_on_it() {
    let server = PostgresServer::start();
    let children = format!(
        "{ORDERS}; CREATE TABLE child () INHERITS (orders); CREATE VIEW shown AS TABLE orders; \
         CREATE TRIGGER own BEFORE UPDATE ON orders FOR EACH ROW WHEN (OLD.id > 0) \
         EXECUTE FUNCTION suppress_redundant_updates_trigger()"
    );
    let times = "CREATE TABLE orders (id timestamptz, part int, PRIMARY KEY (part, id))";
    for (database, schema) in [("children", &*children), ("partitions", PARTITIONS), ("times", times)] {
        server.sql("postgres", &format!("CREATE DATABASE {database}"));
        server.sql(database, schema);
        let table = FencedTable::new("orders").unwrap().strict().lock("orders/{id}").unwrap();
        let url = StoreUrl::parse(&format!("{}?timeout=20s", server.url(database))).unwrap();
        table.install(url.clone()).await.unwrap();

        // This mode conflicts with every lock, and it covers partitions and children.
        let blocker = connected(&server.url(database)).await;
        blocker.batch_execute("BEGIN; LOCK orders IN ACCESS EXCLUSIVE MODE").await.unwrap();
        table.install(url).await.expect(database);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn installing_again_repairs_each_kind_of_damage() {
    let server = PostgresServer::start();
    server.sql("postgres", PARTITIONS);
    let client = connected(&server.url("postgres")).await;
    let table = FencedTable::new("orders").unwrap();
    let install = table.strict().lock("orders/{id}").unwrap().install_statements().join(";");
    client.batch_execute(&install).await.unwrap();
    let intact = server.sql("postgres", INSTALLED);

    for damage in [
        "DROP TRIGGER fencepost_before ON orders",
        "DROP TRIGGER fencepost_after ON orders",
        "DROP TRIGGER fencepost_before ON orders; DROP TRIGGER fencepost_after ON orders",
        "DROP TRIGGER fencepost_a_move ON orders",
        "DROP TRIGGER fencepost_truncate ON one",
        "ALTER TABLE one DISABLE TRIGGER fencepost_before",
        "DROP TRIGGER fencepost_before ON orders; \
         CREATE TRIGGER fencepost_before BEFORE UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION fencepost_deleted_orders()",
        "ALTER TABLE orders DROP fence",
        "DROP TABLE fencepost_deleted_orders",
        "DROP TABLE fencepost_former_orders",
        "DROP FUNCTION fencepost_add_fence",
        "DROP FUNCTION fencepost_visit_rows",
        "ALTER FUNCTION fencepost_check_rows SECURITY DEFINER",
        "ALTER FUNCTION fencepost_advance_rows RESET search_path",
        "ALTER FUNCTION fencepost_set_fence RESET search_path",
        "ALTER FUNCTION fencepost_deleted_orders SECURITY INVOKER",
        "ALTER FUNCTION fencepost_deleted_orders RESET search_path",
        "GRANT EXECUTE ON FUNCTION fencepost_deleted_orders TO PUBLIC",
        &table.strict().lock("other/{id}").unwrap().install_statements().join(";"),
        BASIC,
    ] {
        client.batch_execute(damage).await.unwrap();
        assert_ne!(server.sql("postgres", INSTALLED), intact, "{damage}");
        client.batch_execute(&install).await.unwrap();
        assert_eq!(server.sql("postgres", INSTALLED), intact, "{damage}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn installing_again_keeps_any_declared_lock() {
    let server = PostgresServer::start();
    server.sql("postgres", r#"CREATE TABLE accounts (id int PRIMARY KEY, "a ""b""' || c" date)"#);
    let client = connected(&server.url("postgres")).await;
    let table = FencedTable::new("accounts").unwrap().strict();
    let installed = async |statements: Vec<String>| {
        client.batch_execute(&statements.join(";")).await.unwrap();
        server.sql("postgres", INSTALLED)
    };
    let undeclared = installed(table.install_statements()).await;

    for lock in ["settle", "accounts/{id}", r#"it's OLD."id"::text; $1 \ 100% é/{a "b"' || c}{id}"#] {
        let declared = installed(table.clone().lock(lock).unwrap().install_statements()).await;
        assert_ne!(declared, undeclared);
        server.sql("postgres", "DROP TRIGGER fencepost_before ON accounts; DROP TRIGGER fencepost_after ON accounts");
        assert_eq!(installed(table.install_statements()).await, declared, "{lock}");
    }

    server.sql("postgres", r#"ALTER TABLE accounts RENAME "a ""b""' || c" TO day"#);
    let error = table.install(StoreUrl::parse(&server.url("postgres")).unwrap()).await.unwrap_err();
    assert!(error.to_string().contains("does not exist"), "{error}");
    server.sql("postgres", r#"ALTER TABLE accounts RENAME day TO "a ""b""' || c""#);
    assert_eq!(installed(table.without_lock().install_statements()).await, undeclared);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn two_tables_can_get_their_shared_functions_at_the_same_time() {
    let server = PostgresServer::start();
    server.sql("postgres", &format!("{ORDERS}; CREATE TABLE items (id int PRIMARY KEY)"));
    let install = |table| FencedTable::new(table).unwrap().strict().install_statements().join(";");
    let (first, second) = (connected(&server.url("postgres")).await, connected(&server.url("postgres")).await);

    first.batch_execute(&format!("BEGIN; {}", install("orders"))).await.unwrap();
    let commit = async {
        while first.query("SELECT FROM pg_locks WHERE NOT granted", &[]).await.unwrap().is_empty() {}
        first.batch_execute("COMMIT").await.unwrap();
    };
    let items = install("items");
    tokio::join!(second.batch_execute(&items), commit).0.unwrap();
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_temporal_key_is_refused_unless_its_table_is_strict_already() {
    let server = PostgresServer::start();
    // PostgreSQL has such keys from version 18 on. On an older server, the key only gets their mark in the catalog.
    let orders = if server.value("postgres", "SELECT current_setting('server_version_num')::int >= 180000") == "t" {
        "CREATE TABLE orders (id int4range, valid daterange, PRIMARY KEY (id, valid WITHOUT OVERLAPS))"
    } else {
        "CREATE TABLE orders (id int PRIMARY KEY); UPDATE pg_index SET indisexclusion = true WHERE indrelid = 'orders'::regclass"
    };
    server.sql("postgres", orders);
    let table = FencedTable::new("orders").unwrap().strict();
    let url = StoreUrl::parse(&format!("{}?timeout=1m", server.url("postgres"))).unwrap();

    let refusal = table.install(url.clone()).await.unwrap_err().to_string();
    assert!(refusal.contains("is not fenced: its key is WITHOUT OVERLAPS"), "{refusal}");

    server.sql("postgres", include_str!("../strict_0_2_0.sql"));
    let log = ClientLog::begin();
    table.install(url).await.unwrap();
    assert!(log.text().contains("the primary key is WITHOUT OVERLAPS"), "{}", log.text());
    server.sql("postgres", "SELECT 'fencepost_advance_rows'::regproc");
}
