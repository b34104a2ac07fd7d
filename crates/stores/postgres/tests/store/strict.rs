//! Tables that check every write against the fence of its transaction.

mod functions;
mod games;
mod installing;
mod kinds;
mod model;
mod relatives;
mod releases;
mod settings;
mod statements;

use std::assert_matches;

use fencepost_core::{error::ErrorKind, fence::Fence, url::StoreUrl};
use fencepost_postgres::fenced::{FencedTable, NO_FENCE, Refused, STALE_FENCE, WRONG_LOCK};
use fencepost_servers::{PgBouncer, PostgresServer};
use tokio_postgres::Client;

use super::{connected, stories};

const ACCEPTED: &str = "accepted";
const GAMES: usize = 60;
const ORDERS: &str = "CREATE TABLE orders (id int PRIMARY KEY, total int); INSERT INTO orders VALUES (1, 0), (2, 0)";
const PARTITIONS: &str = "CREATE TABLE orders (id int PRIMARY KEY) PARTITION BY LIST (id); \
    CREATE TABLE one PARTITION OF orders FOR VALUES IN (1)";

/// The weaker trigger of old releases, which the installation replaces.
const BASIC: &str = include_str!("basic_0_1_9.sql");

/// A server on which the table `orders` of `schema` has become strict, and a connection to it.
async fn strict(schema: &str) -> (PostgresServer, Client) {
    let server = PostgresServer::start();
    server.sql("postgres", schema);
    let url = server.url("postgres");
    let table = FencedTable::new("orders").unwrap();
    server.sql("postgres", BASIC);
    table.strict().install(StoreUrl::parse(&url).unwrap()).await.unwrap();
    table.strict().install(StoreUrl::parse(&url).unwrap()).await.expect("it can be run again");
    (server, connected(&url).await)
}

/// The SQLSTATE of the statements, which run as one transaction.
async fn outcome(client: &Client, sql: &str) -> String {
    client.batch_execute(sql).await.map_or_else(|error| error.code().unwrap().code().to_owned(), |()| ACCEPTED.into())
}

async fn under(client: &Client, fence: i64, sql: &str) -> String {
    outcome(client, &format!("SELECT fencepost_set_fence({fence}); {sql}")).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn every_kind_of_write_needs_the_newest_fence() {
    let (server, client) = strict(&format!(
        "CREATE TABLE customers (id int PRIMARY KEY); INSERT INTO customers VALUES (1); {ORDERS}; \
         ALTER TABLE orders ADD customer int DEFAULT 1 REFERENCES customers ON DELETE CASCADE; \
         CREATE ROLE app; GRANT ALL ON orders, customers TO app"
    ))
    .await;
    client.batch_execute("SET ROLE app").await.unwrap();
    let newer = "UPDATE orders SET fence = fence WHERE id = 1; INSERT INTO orders VALUES (3), (4); \
                 DELETE FROM orders WHERE id = 3; UPDATE orders SET id = 5 WHERE id = 4";
    assert_eq!(under(&client, 10, newer).await, ACCEPTED);

    for write in [
        "UPDATE orders SET total = 1 WHERE id = 1",
        "UPDATE orders SET fence = 99 WHERE id = 1",
        "INSERT INTO orders VALUES (1) ON CONFLICT (id) DO UPDATE SET total = 2",
        "INSERT INTO orders VALUES (3)",
        "UPDATE orders SET id = 4 WHERE id = 2",
        "DELETE FROM orders WHERE id = 5",
        "DELETE FROM customers",
    ] {
        assert_eq!(outcome(&client, write).await, NO_FENCE, "{write}");
        assert_eq!(under(&client, 0, write).await, NO_FENCE, "{write}");
        assert_eq!(under(&client, 9, write).await, STALE_FENCE, "{write}");
        assert_eq!(under(&client, 10, write).await, ACCEPTED, "{write}");
    }
    assert_eq!(under(&client, 1, "INSERT INTO orders VALUES (6, 0, NULL)").await, ACCEPTED, "another lock's row");
    assert_eq!(under(&client, 10, "TRUNCATE customers CASCADE").await, NO_FENCE);
    assert_eq!(outcome(&client, "SELECT fencepost_bypass_fence(); UPDATE orders SET fence = 0").await, ACCEPTED);
    assert_eq!(server.value("postgres", "SELECT fence FROM orders"), "0");
    assert_eq!(outcome(&client, "SELECT fencepost_bypass_fence(); TRUNCATE orders").await, ACCEPTED);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn random_writes_end_as_in_the_model() {
    play_games(GAMES).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; load"]
async fn many_random_writes_end_as_in_the_model() {
    play_games(20 * GAMES).await;
}

async fn play_games(count: usize) {
    let server = PostgresServer::start();
    let client = connected(&server.url("postgres")).await;
    let partitions = "PARTITION BY HASH (id); \
        CREATE TABLE even PARTITION OF split FOR VALUES WITH (MODULUS 2, REMAINDER 0); \
        CREATE TABLE odd PARTITION OF split FOR VALUES WITH (MODULUS 2, REMAINDER 1)";

    for (name, declares_locks, count) in
        [("plain", false, count), ("split", false, count), ("declared", true, count / 4)]
    {
        let rest = if name == "split" { partitions } else { "" };
        client.batch_execute(&format!("CREATE TABLE {name} {} {rest}", games::COLUMNS)).await.unwrap();
        let table = FencedTable::new(name).unwrap().strict();
        let table = if declares_locks { table.lock(games::DECLARED_LOCK).unwrap() } else { table };
        client.batch_execute(&table.install_statements().join(";")).await.unwrap();
        let accepts = async |sql: &str| {
            let state = outcome(&client, sql).await;
            assert!([ACCEPTED, STALE_FENCE, WRONG_LOCK].contains(&&*state), "{state}: {sql}");
            state == ACCEPTED
        };
        games::play(&games::Table { name, declares_locks, call: "SELECT" }, count, accepts).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_upgraded_table_keeps_the_fences_of_different_locks_apart() {
    let server = PostgresServer::start();
    let url = StoreUrl::parse(&server.url("postgres")).unwrap();
    // The owner of the tables is not the administrator who upgrades them, and the writer is neither.
    server.sql("postgres", "CREATE ROLE shop; CREATE ROLE app; GRANT ALL ON SCHEMA public TO shop");
    let old = include_str!("strict_0_1_2.sql");
    server.sql("postgres", &format!("SET ROLE shop; {}; {old} GRANT ALL ON accounts, items TO app", stories::TABLES));
    let client = connected(&server.url("postgres")).await;
    client.batch_execute("SET ROLE app").await.unwrap();
    play(&client, stories::BEFORE_THE_UPGRADE).await;

    let items = FencedTable::new("items").unwrap().strict();
    for wrong in ["", "a/{", "a/{}", "}a{", "{{a}}", "a\n"] {
        assert_eq!(items.clone().lock(wrong).unwrap_err().kind(), ErrorKind::InvalidInput, "{wrong}");
    }
    let error = items.clone().lock("{nothing}").unwrap().install(url.clone()).await.unwrap_err();
    assert!(error.kind() == ErrorKind::Misconfigured && error.to_string().contains("nothing"), "{error:?}");
    items.lock(stories::ITEMS_LOCK).unwrap().install(url.clone()).await.unwrap();
    play(&client, stories::BESIDE_A_NEWER_TABLE).await;

    FencedTable::new("accounts").unwrap().strict().install(url).await.unwrap();
    play(&client, stories::AFTER_THE_UPGRADE).await;
    assert_eq!(client.query_one("SELECT * FROM accounts LIMIT 1", &[]).await.unwrap().len(), 3);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_upgrade_keeps_the_records_of_0_1_3() {
    let server = PostgresServer::start();
    let old = include_str!("strict_0_1_3.sql");
    server.sql("postgres", &format!("{}; {old}", stories::TABLES));
    let client = connected(&server.url("postgres")).await;
    play(&client, stories::UNDER_0_1_3).await;
    let tables = ["accounts", "fencepost_deleted_accounts", "fencepost_former_accounts"];
    let records = || tables.map(|table| server.sql("postgres", &format!("TABLE {table} ORDER BY 1, 2")));
    let before = records();

    let url = StoreUrl::parse(&server.url("postgres")).unwrap();
    FencedTable::new("accounts").unwrap().strict().install(url).await.unwrap();
    assert_eq!(records(), before);
    play(&client, stories::AFTER_0_1_3).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_declared_lock_is_the_same_for_all_writers() {
    let (server, client) =
        strict("CREATE TABLE orders (at timestamptz PRIMARY KEY); INSERT INTO orders VALUES ('2020-01-02 00:00Z')")
            .await;
    let url = StoreUrl::parse(&server.url("postgres")).unwrap();
    let orders = FencedTable::new("orders").unwrap().strict();
    let error = orders.clone().lock("orders/{fence}").unwrap().install(url.clone()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Misconfigured, "{error}");

    orders.lock("orders/{at}").unwrap().install(url).await.unwrap();
    client.batch_execute("SET TimeZone = 'Europe/Berlin'").await.unwrap();
    let write = |time| format!("SELECT fencepost_add_fence('orders/2020-01-02 {time}', 1); UPDATE orders SET at = at");
    assert_eq!(outcome(&client, &write("01:00:00+01")).await, WRONG_LOCK);
    assert_eq!(outcome(&client, &write("00:00:00+00")).await, ACCEPTED);
}

async fn play(client: &Client, story: &'static str) {
    for step in stories::steps(story, "SELECT", |text| format!("'{}'", text.replace('\'', "''"))) {
        let state = outcome(client, &step.statements.join(";")).await;
        let states = [(STALE_FENCE, "stale"), (NO_FENCE, "no fence"), (WRONG_LOCK, "wrong lock")];
        let name = states.iter().find(|known| known.0 == state).map_or(&*state, |known| known.1);
        assert_eq!(name, step.outcome, "{}", step.line);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_test_suite_can_flush_its_tables() {
    let (server, client) = strict(ORDERS).await;
    let insert = "INSERT INTO orders VALUES (1)";
    assert_eq!(outcome(&client, "TRUNCATE orders").await, NO_FENCE);
    assert_eq!(under(&client, 10, "DELETE FROM orders").await, ACCEPTED);
    assert_eq!(outcome(&client, "TRUNCATE orders").await, ACCEPTED, "it is empty");
    assert_eq!(under(&client, 9, insert).await, STALE_FENCE, "the tombstones stay");

    let early = connected(&server.url("postgres")).await;
    early.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await.unwrap();
    assert_eq!(under(&client, 10, "INSERT INTO orders VALUES (2)").await, ACCEPTED);
    assert_eq!(outcome(&early, "TRUNCATE orders").await, NO_FENCE, "its snapshot hides the row");
    early.batch_execute("ROLLBACK").await.unwrap();

    assert_eq!(outcome(&client, "SELECT fencepost_bypass_fence(); TRUNCATE orders").await, ACCEPTED);
    assert_eq!(under(&client, 1, insert).await, ACCEPTED, "the next test counts from 1 again");
}

#[tokio::test]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn no_fence_reaches_the_next_user_of_a_pooled_connection() {
    let (server, _) = strict(ORDERS).await;
    let pooler = PgBouncer::before(server.address(), 1, &[]);
    let first = connected(&pooler.url("postgres")).await;
    let next = connected(&pooler.url("postgres")).await;
    for earlier in [
        "BEGIN; SELECT fencepost_set_fence(5); UPDATE orders SET total = 1; COMMIT",
        "BEGIN; SELECT fencepost_set_fence(5); ROLLBACK",
        "SELECT fencepost_bypass_fence()",
        "SELECT fencepost_add_fence('a', 5), fencepost_add_fence('b', 5)",
        "SET fencepost.fence = 5",
        "SELECT set_config('fencepost.fence', txid_current() || ':5', false)",
    ] {
        first.batch_execute(earlier).await.unwrap();
        assert_eq!(outcome(&next, "UPDATE orders SET total = 2").await, NO_FENCE, "{earlier}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_stale_insert_that_waits_for_the_delete_is_rejected() {
    let (server, newer) = strict(ORDERS).await;
    for (id, level, state) in [(1, "READ COMMITTED", STALE_FENCE), (2, "REPEATABLE READ", "40001")] {
        let stale = connected(&server.url("postgres")).await;
        stale.batch_execute(&format!("BEGIN ISOLATION LEVEL {level}")).await.unwrap();
        assert_eq!(under(&newer, 10, &format!("BEGIN; DELETE FROM orders WHERE id = {id}")).await, ACCEPTED);
        let commit = async {
            while newer.query("SELECT FROM pg_locks WHERE NOT granted", &[]).await.unwrap().is_empty() {}
            newer.batch_execute("COMMIT").await.unwrap();
        };
        let insert = format!("INSERT INTO orders VALUES ({id})");
        let raced = tokio::time::timeout(super::TTL, async { tokio::join!(under(&stale, 9, &insert), commit) });
        assert_eq!(raced.await.unwrap().0, state);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn partitions_and_child_tables_are_strict_until_the_removal() {
    for schema in [
        "CREATE TABLE orders (id int PRIMARY KEY); CREATE TABLE part () INHERITS (orders)",
        "CREATE TABLE orders (id int PRIMARY KEY) PARTITION BY LIST (id); \
         CREATE TABLE one PARTITION OF orders FOR VALUES IN (1); CREATE TABLE part PARTITION OF orders DEFAULT",
    ] {
        let (server, client) = strict(schema).await;
        assert_eq!(under(&client, 10, "INSERT INTO part VALUES (2); UPDATE orders SET id = 1").await, ACCEPTED);
        assert_eq!(under(&client, 9, "INSERT INTO part VALUES (2)").await, STALE_FENCE);
        assert_eq!(outcome(&client, "TRUNCATE part").await, if schema.contains("LIST") { ACCEPTED } else { NO_FENCE });
        assert_eq!(under(&client, 10, "INSERT INTO part VALUES (3)").await, ACCEPTED);
        assert_eq!(outcome(&client, "TRUNCATE part").await, NO_FENCE);
        let moved = "SELECT fencepost_advance('a', 11); DELETE FROM orders WHERE id = 1; UPDATE orders SET id = 1";
        assert_eq!(outcome(&client, moved).await, ACCEPTED);

        for (lease, state) in [("'a', 10", STALE_FENCE), ("'b', 99", WRONG_LOCK), ("'a', 11", ACCEPTED)] {
            assert_eq!(
                outcome(&client, &format!("SELECT fencepost_add_fence({lease}); DELETE FROM orders")).await,
                state
            );
        }

        server.sql("postgres", "ALTER TABLE orders RENAME TO archive; CREATE TABLE orders (id int PRIMARY KEY)");
        let url = StoreUrl::parse(&server.url("postgres")).unwrap();
        for (table, message) in [("orders", "a renamed table"), ("nowhere", "there is no table")] {
            let error = FencedTable::new(table).unwrap().strict().install(url.clone()).await.unwrap_err();
            assert!(error.kind() == ErrorKind::Misconfigured && error.to_string().contains(message), "{error:?}");
        }
        FencedTable::new("archive").unwrap().strict().remove(url).await.unwrap();
        assert_eq!(outcome(&client, "INSERT INTO part VALUES (2); TRUNCATE part").await, ACCEPTED);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_holder_advances_a_row_of_a_table_with_odd_names() {
    let server = PostgresServer::start();
    let quoted = r#""My Shop"."$fencepost$ %s '\""#;
    let columns = r#"(seen int, "$body$" text, PRIMARY KEY (seen, "$body$"))"#;
    server.sql("postgres", &format!(r#"CREATE SCHEMA "My Shop"; CREATE TABLE {quoted} {columns}"#));
    let table = FencedTable::new(r"My Shop.$fencepost$ %s '\").unwrap().column("$$ %I'").unwrap();
    table.strict().install(StoreUrl::parse(&server.url("postgres")).unwrap()).await.unwrap();
    let mut client = connected(&server.url("postgres")).await;
    let transaction = client.transaction().await.unwrap();
    let [old, new] = [9, 10].map(|number| Fence::new(number).unwrap());
    let set_fence =
        async |fence| transaction.batch_execute(&format!("SELECT \"My Shop\".fencepost_set_fence({fence})")).await;
    set_fence(old).await.unwrap();
    transaction.batch_execute(&format!("INSERT INTO {quoted} VALUES (1, 'a')")).await.unwrap();
    set_fence(new).await.unwrap();
    table.advance(&transaction, "seen = 1", &[], new).await.unwrap();
    set_fence(old).await.unwrap();
    let error = transaction.batch_execute(&format!("DELETE FROM {quoted}")).await.unwrap_err();
    assert_matches!(Refused::of(error), Refused::Stale { seen: 10 });
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn other_drivers_advance_a_row_with_a_declared_lock_and_tell_the_errors_apart() {
    let (server, mut client) = strict(ORDERS).await;
    let table = FencedTable::new("orders").unwrap();
    let url = StoreUrl::parse(&server.url("postgres")).unwrap();
    table.strict().lock("orders/{id}").unwrap().install(url).await.unwrap();

    let transaction = client.transaction().await.unwrap();
    transaction.execute("SELECT fencepost_advance($1, $2)", &[&"orders/1", &10_i64]).await.unwrap();
    table.advance(&transaction, "id = $2", &[&1_i32], Fence::new(10).unwrap()).await.unwrap();
    transaction.commit().await.unwrap();

    // Diesel shows the name of the constraint, but no SQLSTATE.
    for (call, constraint) in [
        ("1", "fencepost_no_fence"),
        ("fencepost_add_fence('orders/1', 9)", "fencepost_stale"),
        ("fencepost_add_fence('orders/2', 11)", "fencepost_wrong_lock"),
        ("fencepost_set_fence(11)", "fencepost_wrong_lock"),
    ] {
        let write = format!("SELECT {call}; UPDATE orders SET total = 1 WHERE id = 1");
        let error = client.batch_execute(&write).await.unwrap_err();
        assert_eq!(error.as_db_error().unwrap().constraint(), Some(constraint), "{call}");
    }
}
