//! The functions of fenced transactions, called as any driver would. `tests/database-cases` covers them through the clients.

use fencepost_core::url::StoreUrl;
use fencepost_postgres::fenced::{FencedTable, STALE_FENCE, WRONG_LOCK};
use fencepost_servers::{ClientLog, PostgresServer};
use tokio_postgres::Client;

use super::{ACCEPTED, ORDERS, connected, outcome, strict};

const WITHOUT_FUNCTIONS: &str = include_str!("../strict_0_2_0.sql");
const NEWER_HOLDER: &str = "SELECT fencepost_advance('a', 8)";

/// A call under the fence 7 of the lock `a`. `row` and `options` are fields in JSON.
fn call(row: &str, options: &str) -> String {
    format!(r#"{{{options} "rows": [{{"lock": "a", "fence": 7, {row}}}]}}"#)
}

fn order(id: u8, options: &str) -> String {
    call(&format!(r#""table": "orders", "key": {{"id": {id}}}"#), options)
}

/// Returns the function's result, or the SQLSTATE of its error.
async fn run(client: &Client, function: &str, argument: &str) -> Result<Option<String>, String> {
    let row = client.query_one(&format!("SELECT {function}($1)"), &[&argument]).await;
    row.map(|row| row.get(0)).map_err(|error| error.code().unwrap().code().to_owned())
}

/// Advances the rows and begins the work. Returns the argument of the check.
async fn begin(client: &Client, call: &str) -> String {
    let advanced = run(client, "fencepost_advance_rows", call).await.unwrap().unwrap();
    client.batch_execute("BEGIN").await.unwrap();
    run(client, "fencepost_begin_work", &advanced).await.unwrap();
    advanced
}

/// Returns the doubts of the check or its SQLSTATE, and rolls back.
async fn verdict(client: &Client, advanced: &str) -> String {
    let verdict = run(client, "fencepost_check_rows", advanced).await;
    client.batch_execute("ROLLBACK").await.unwrap();
    verdict.map_or_else(|code| code, |doubts| doubts.unwrap_or_else(|| ACCEPTED.to_owned()))
}

async fn install(server: &PostgresServer, role: &str, table: &str) -> String {
    let log = ClientLog::begin();
    let url = StoreUrl::parse(&format!("postgres://{role}@{}/postgres?timeout=1m", server.address())).unwrap();
    FencedTable::new(table).unwrap().strict().install(url).await.unwrap();
    log.text()
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_check_rejects_a_late_reader_and_keeps_a_newer_holder_out_until_the_commit() {
    let (server, client) = strict(ORDERS).await;
    let advanced = begin(&client, &order(1, "")).await;
    server.sql("postgres", &format!("{NEWER_HOLDER}; UPDATE orders SET total = 1 WHERE id = 1"));
    assert_eq!(verdict(&client, &advanced).await, STALE_FENCE);

    let advanced = begin(&client, &order(2, "")).await;
    let overtake = format!("SET lock_timeout = 1; {NEWER_HOLDER}; UPDATE orders SET total = 1 WHERE id = 2");
    assert_eq!(run(&client, "fencepost_check_rows", &advanced).await, Ok(None));
    assert!(server.try_sql("postgres", &overtake).unwrap_err().contains("lock timeout"));
    assert_eq!(outcome(&client, "COMMIT").await, ACCEPTED);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_work_cannot_commit_unless_the_check_has_passed() {
    let (server, client) = strict(ORDERS).await;
    let advanced = begin(&client, &order(1, "")).await;
    assert_eq!(outcome(&client, "UPDATE orders SET total = 5 WHERE id = 1; COMMIT").await, "FP016");
    assert_eq!(verdict(&client, &advanced).await, "FP016", "the transaction has ended");

    // A savepoint hides the failure of the check.
    let advanced = begin(&client, &order(1, "")).await;
    server.sql("postgres", &format!("{NEWER_HOLDER}; UPDATE orders SET fence = fence WHERE id = 1"));
    client.batch_execute("INSERT INTO orders VALUES (3, 5); SAVEPOINT retry").await.unwrap();
    assert_eq!(run(&client, "fencepost_check_rows", &advanced).await.unwrap_err(), STALE_FENCE);
    assert_eq!(outcome(&client, "ROLLBACK TO retry; COMMIT").await, "FP016");
    assert_eq!(server.value("postgres", "SELECT sum(total) FROM orders"), "0");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_row_that_is_gone_passes_only_for_a_caller_that_asks_the_store() {
    let (server, client) = strict(ORDERS).await;
    for (id, options, expected) in [(1, "", "FP012"), (2, r#""can_ask_store": true,"#, r#"{"a": "gone"}"#)] {
        let advanced = begin(&client, &order(id, options)).await;
        server.sql("postgres", &format!("{NEWER_HOLDER}; DELETE FROM orders WHERE id = {id}"));
        assert_eq!(verdict(&client, &advanced).await, expected);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_named_row_cannot_be_created_under_another_lock_than_its_declared_one() {
    let (server, client) = strict(ORDERS).await;
    let new_order = call(r#""table": "orders", "key": {"id": 3}, "missing_ok": true"#, "");
    for (lock, expected) in [("a", r#"{"a": "new"}"#), ("orders/{id}", WRONG_LOCK)] {
        let table = FencedTable::new("orders").unwrap().strict().lock(lock).unwrap();
        server.sql("postgres", &table.install_statements().join(";"));
        let advanced = begin(&client, &new_order).await;
        client.batch_execute("INSERT INTO orders VALUES (3, 0)").await.unwrap();
        assert_eq!(verdict(&client, &advanced).await, expected);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_row_that_comes_to_match_a_condition_does_not_hide_a_deleted_one() {
    let (server, client) = strict(
        "CREATE TABLE orders (shop int, id int, total int, PRIMARY KEY (shop, id)); \
         INSERT INTO orders VALUES (1, 1, 0), (1, 2, 0), (2, 1, 0)",
    )
    .await;
    let open_orders =
        |totals| call(&format!(r#""table": "orders", "key": {{"total": {totals}}}, "expect": "each""#), "");
    assert_eq!(run(&client, "fencepost_advance_rows", &open_orders("[0, 9]")).await.unwrap_err(), "FP013");

    let advanced = begin(&client, &open_orders("0")).await;
    client.batch_execute("UPDATE orders SET total = 1").await.unwrap();
    assert_eq!(verdict(&client, &advanced).await, ACCEPTED, "the work may change what the condition reads");

    let advanced = begin(&client, &open_orders("0")).await;
    client.batch_execute("INSERT INTO orders VALUES (2, 2, 0)").await.unwrap();
    server.sql("postgres", &format!("{NEWER_HOLDER}; DELETE FROM orders WHERE (shop, id) = (1, 2)"));
    assert_eq!(verdict(&client, &advanced).await, "FP012");

    let some_missing = r#""table": "orders", "key": {"shop": 2, "id": [1, 9]}, "expect": "each", "missing_ok": true"#;
    let advanced = begin(&client, &call(some_missing, "")).await;
    client.batch_execute("INSERT INTO orders VALUES (2, 9, 0)").await.unwrap();
    server.sql("postgres", &format!("{NEWER_HOLDER}; DELETE FROM orders WHERE (shop, id) = (2, 1)"));
    assert_eq!(verdict(&client, &advanced).await, "FP012");

    let advanced = begin(&client, &open_orders("0")).await;
    client.batch_execute("INSERT INTO orders VALUES (3, 1, 0)").await.unwrap();
    server.sql("postgres", &format!("{NEWER_HOLDER}; DELETE FROM orders WHERE (shop, id) = (1, 1)"));
    assert_eq!(verdict(&client, &advanced).await, "FP012", "also if the condition has matched only one row");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_check_during_a_commit_tells_the_works_own_deletes_from_those_of_a_newer_holder() {
    let (server, client) = strict(
        "CREATE TABLE orders (id int PRIMARY KEY, total int) PARTITION BY LIST (id); \
         CREATE TABLE odd PARTITION OF orders FOR VALUES IN (1, 3); CREATE TABLE even PARTITION OF orders DEFAULT; \
         INSERT INTO orders SELECT generate_series(1, 4), 0",
    )
    .await;
    let orders = |ids| {
        call(&format!(r#""table": "orders", "key": {{"id": {ids}}}, "expect": "each""#), r#""on_commit": "check","#)
    };

    begin(&client, &orders("[1, 2]")).await;
    let own = "SAVEPOINT inner_work; UPDATE orders SET total = 1 WHERE id = 1; RELEASE inner_work; DELETE FROM orders WHERE id = 2";
    assert_eq!(outcome(&client, &format!("{own}; COMMIT")).await, ACCEPTED);

    begin(&client, &orders("[3, 4]")).await;
    server.sql("postgres", &format!("{NEWER_HOLDER}; DELETE FROM orders WHERE id = 4"));
    assert_eq!(outcome(&client, "UPDATE orders SET total = 1 WHERE id = 3; COMMIT").await, "FP012");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_row_that_an_earlier_holder_has_inserted_meanwhile_gets_our_fence() {
    let (server, client) = strict(ORDERS).await;
    let advanced = begin(&client, &call(r#""table": "orders", "key": {"id": 3}, "missing_ok": true"#, "")).await;
    server.sql("postgres", "SELECT fencepost_add_fence('a', 6); INSERT INTO orders VALUES (3, 0)");
    run(&client, "fencepost_check_rows", &advanced).await.unwrap();
    client.batch_execute("COMMIT").await.unwrap();
    assert_eq!(server.value("postgres", "SELECT fence FROM orders WHERE id = 3"), "7");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_view_is_locked_and_does_not_take_the_fence_of_another_lease_for_its_own() {
    let (server, client) = strict(ORDERS).await;
    server.sql(
        "postgres",
        "CREATE VIEW joined AS SELECT orders.* FROM orders JOIN orders AS twin USING (id); \
         CREATE VIEW grouped AS SELECT id, max(fence) AS fence FROM orders GROUP BY id; \
         CREATE FUNCTION pass_on() RETURNS trigger LANGUAGE plpgsql AS \
         'BEGIN UPDATE orders SET fence = fence WHERE id = OLD.id; RETURN NEW; END'; \
         CREATE TRIGGER pass_on INSTEAD OF UPDATE ON joined FOR EACH ROW EXECUTE FUNCTION pass_on(); \
         CREATE TRIGGER pass_on INSTEAD OF UPDATE ON grouped FOR EACH ROW EXECUTE FUNCTION pass_on()",
    );
    for (view, is_locked) in [("joined", true), ("grouped", false)] {
        let advanced = begin(&client, &call(&format!(r#""table": "{view}", "key": {{"id": 1}}"#), "")).await;
        run(&client, "fencepost_check_rows", &advanced).await.unwrap();
        let probe = server.try_sql("postgres", "SELECT FROM orders WHERE id = 1 FOR UPDATE NOWAIT");
        assert_eq!(probe.is_err(), is_locked, "{view}");
        client.batch_execute("ROLLBACK").await.unwrap();
    }

    let two_leases = r#"[{"lock": "b", "fence": 8}, {"lock": "a", "fence": 7, "table": "joined", "key": {"id": 2}}]"#;
    let advanced = begin(&client, two_leases).await;
    server.sql("postgres", &format!("{NEWER_HOLDER}; UPDATE orders SET total = 1 WHERE id = 2"));
    assert_eq!(verdict(&client, &advanced).await, STALE_FENCE);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_row_with_a_misspelt_field_is_refused_and_not_left_out() {
    let (_server, client) = strict(ORDERS).await;
    let rows = r#"[{"lock": "a", "fence": 7, "table": "orders", "key": {"id": 1}},
        {"lock": "a", "fence": 7, "Table": "orders", "Key": {"id": 2}}]"#;
    assert_eq!(run(&client, "fencepost_advance_rows", rows).await.unwrap_err(), "FP015");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_call_that_names_no_row_is_refused() {
    let (_server, client) = strict(ORDERS).await;
    for rows in [r#"[{"lock": "a", "fence": 7}]"#, r#"{"rows": [], "shares_lease": false}"#] {
        assert_eq!(run(&client, "fencepost_advance_rows", rows).await.unwrap_err(), "FP015", "{rows}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_key_can_have_a_composite_type() {
    let (_server, client) =
        strict("CREATE TYPE pair AS (a int, b text); CREATE TABLE orders (id pair PRIMARY KEY); INSERT INTO orders VALUES ('(1,x)')").await;
    let advanced = begin(&client, &call(r#""table": "orders", "key": {"id": "(1,x)"}"#, "")).await;
    assert_eq!(verdict(&client, &advanced).await, ACCEPTED);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_trigger_that_skips_or_forbids_the_update_does_not_hide_a_newer_holder() {
    for action in ["RETURN NULL", "RAISE 'it is paid'"] {
        let (server, client) = strict(&format!(
            "{ORDERS}; CREATE FUNCTION freeze_paid() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {action}; END $$; \
             CREATE TRIGGER a_first BEFORE UPDATE ON orders FOR EACH ROW WHEN (OLD.total > 0) EXECUTE FUNCTION freeze_paid()"
        ))
        .await;
        let advanced = begin(&client, &order(1, r#""can_ask_store": true,"#)).await;
        server.sql("postgres", &format!("{NEWER_HOLDER}; UPDATE orders SET total = 1 WHERE id = 1"));
        assert_eq!(verdict(&client, &advanced).await, STALE_FENCE, "{action}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn calls_under_one_lease_take_turns_but_a_successor_does_not_wait() {
    let (server, first) = strict(ORDERS).await;
    let second = connected(&server.url("postgres")).await;
    let hurried = order(1, r#""wait_ms": 20,"#);
    begin(&first, &order(1, "")).await;

    for step in ["fencepost_advance_rows", "fencepost_begin_work"] {
        assert_eq!(run(&second, step, &hurried).await.unwrap_err(), "FP017", "{step}");
    }
    run(&second, "fencepost_advance_rows", &hurried.replace(": 7", ": 8")).await.unwrap();

    // This snapshot is older than the end of the first call.
    second.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ").await.unwrap();
    let end_first = async {
        while first.query("SELECT FROM pg_locks WHERE NOT granted", &[]).await.unwrap().is_empty() {}
        first.batch_execute("ROLLBACK").await.unwrap();
    };
    let patient = order(1, "");
    assert_eq!(tokio::join!(run(&second, "fencepost_begin_work", &patient), end_first).0.unwrap_err(), "40001");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_refresh_outlasts_the_installation_of_an_older_release() {
    let server = PostgresServer::start();
    server.sql("postgres", &format!("{ORDERS}; {WITHOUT_FUNCTIONS}; {NEWER_HOLDER}; DELETE FROM orders WHERE id = 2"));
    let client = connected(&server.url("postgres")).await;
    assert_eq!(run(&client, "fencepost_advance_rows", &order(1, "")).await.unwrap_err(), "42883");

    install(&server, "postgres", "orders").await;
    for damage in ["", "DROP TRIGGER fencepost_after ON orders;"] {
        server.sql("postgres", &format!("{damage} {WITHOUT_FUNCTIONS}"));
        let advanced = begin(&client, &order(1, "")).await;
        assert_eq!(verdict(&client, &advanced).await, ACCEPTED);
    }
    let late_insert = "SELECT fencepost_add_fence('a', 7); INSERT INTO orders VALUES (2)";
    assert_eq!(outcome(&client, late_insert).await, STALE_FENCE, "the refresh has kept the tombstone");

    // The functions are there now, but these triggers ignore the names of locks.
    let oldest = include_str!("../strict_0_1_2.sql");
    server.sql(
        "postgres",
        &format!("CREATE TABLE accounts (id int PRIMARY KEY); INSERT INTO accounts VALUES (1); {oldest}"),
    );
    let account = call(r#""table": "accounts", "key": {"id": 1}"#, "");
    assert_eq!(run(&client, "fencepost_advance_rows", &account).await.unwrap_err(), "FP014");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_role_needs_only_its_rights_on_a_view_in_another_schema() {
    let server = PostgresServer::start();
    server.sql(
        "postgres",
        "CREATE ROLE shop LOGIN; CREATE ROLE app; CREATE SCHEMA data AUTHORIZATION shop; CREATE SCHEMA api; \
         ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC; \
         CREATE TABLE data.orders (id int PRIMARY KEY, fence bigint); ALTER TABLE data.orders OWNER TO shop; \
         INSERT INTO data.orders VALUES (1, 0); CREATE VIEW api.orders AS TABLE data.orders; \
         GRANT USAGE ON SCHEMA api TO app; GRANT SELECT, UPDATE ON api.orders TO app",
    );
    assert!(install(&server, "shop", "data.orders").await.contains("in the schema api, because this role may not"));
    assert!(!install(&server, "postgres", "data.orders").await.contains("WARN"));

    let client = connected(&server.url("postgres")).await;
    client.batch_execute("SET ROLE app; SET search_path = api").await.unwrap();
    let advanced = begin(&client, &order(1, "")).await;
    assert_eq!(verdict(&client, &advanced).await, r#"{"a": "hidden"}"#);

    server.sql("postgres", "REVOKE UPDATE ON api.orders FROM app");
    assert_eq!(run(&client, "fencepost_advance_rows", &order(1, "")).await.unwrap_err(), "42501");

    server.sql("postgres", "ALTER FUNCTION data.fencepost_check_rows OWNER TO app");
    assert!(install(&server, "shop", "data.orders").await.contains("belong to the role app"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_printed_condition_keeps_the_advance_out_of_a_history_and_no_real_write() {
    let triggers = |condition: &str| {
        format!(
            "DROP TRIGGER IF EXISTS bump ON orders; DROP TRIGGER IF EXISTS audit ON orders; \
             CREATE TRIGGER bump BEFORE UPDATE ON orders FOR EACH ROW {condition} EXECUTE FUNCTION bump(); \
             CREATE TRIGGER audit AFTER INSERT OR UPDATE ON orders FOR EACH ROW {condition} EXECUTE FUNCTION audit()"
        )
    };
    let (server, client) = strict(&format!(
        "{ORDERS}; ALTER TABLE orders ADD version int DEFAULT 0; CREATE TABLE history (id int, version int, PRIMARY KEY (id, version)); \
         CREATE FUNCTION bump() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.version := OLD.version + 1; RETURN NEW; END'; \
         CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO history VALUES (NEW.id, NEW.version); RETURN NULL; END'; \
         CREATE TRIGGER by_column BEFORE UPDATE OF id ON orders FOR EACH ROW EXECUTE FUNCTION bump(); {}",
        triggers("")
    ))
    .await;
    let history =
        || server.value("postgres", "SELECT string_agg(id || '.' || version, ' ' ORDER BY id, version) FROM history");
    let warnings = install(&server, "postgres", "orders").await;
    assert!(
        warnings.contains("trigger bump") && warnings.contains("trigger audit") && !warnings.contains("by_column"),
        "{warnings}"
    );
    let advanced = begin(&client, &order(1, "")).await;
    assert_eq!((verdict(&client, &advanced).await, history()), (ACCEPTED.to_owned(), "1.1".to_owned()));

    server.sql("postgres", &triggers(warnings.split('`').nth(1).unwrap()));
    assert!(!install(&server, "postgres", "orders").await.contains("trigger"));
    let advanced = begin(&client, &order(1, "")).await;
    assert_eq!((verdict(&client, &advanced).await, history()), (ACCEPTED.to_owned(), "1.1".to_owned()));

    // Even a write in the transaction of the advance is recorded.
    client.batch_execute("BEGIN").await.unwrap();
    run(&client, "fencepost_advance_rows", &order(1, "")).await.unwrap();
    client.batch_execute("UPDATE orders SET total = 5 WHERE id = 1; COMMIT").await.unwrap();
    assert_eq!(history(), "1.1 1.2");
}
