//! Strict tables with partitions, keys of unusual types, and triggers of their own.

use fencepost_postgres::fenced::{FencedTable, STALE_FENCE, WRONG_LOCK};
use futures_util::StreamExt;
use tokio_postgres::{AsyncMessage, Client, NoTls};

use super::{ACCEPTED, outcome, strict};

/// Runs transactions. Each one has its calls, its statements and the expected outcome.
async fn expect(client: &Client, steps: &[(&str, &str, &str)]) {
    for (calls, sql, expected) in steps {
        let calls: String = calls.split("; ").map(|call| format!("SELECT fencepost_{call}; ")).collect();
        assert_eq!(outcome(client, &format!("{calls}{sql}")).await, *expected, "{calls}{sql}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn rows_keep_their_locks_when_they_move_to_another_partition() {
    // The user's trigger changes the state after Fencepost's has run, and writes other rows in the middle of each move.
    let (_server, client) = strict(
        "CREATE TABLE orders (id int, state text DEFAULT 'new', paid int, PRIMARY KEY (id, state)) PARTITION BY LIST (state);
         CREATE TABLE open PARTITION OF orders FOR VALUES IN ('new'); CREATE TABLE rest PARTITION OF orders DEFAULT;
         INSERT INTO orders VALUES (1), (2), (3);
         CREATE FUNCTION pay() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             IF TG_OP = 'UPDATE' AND NEW.paid > 0 THEN NEW.state := 'paid'; END IF;
             IF TG_OP = 'DELETE' THEN INSERT INTO orders VALUES (-OLD.id, TG_WHEN); END IF;
             RETURN coalesce(NEW, OLD);
         END $$;
         CREATE TRIGGER pay BEFORE UPDATE OR DELETE ON open FOR EACH ROW EXECUTE FUNCTION pay();
         CREATE TRIGGER paid AFTER DELETE ON open FOR EACH ROW EXECUTE FUNCTION pay()",
    )
    .await;
    let touch = |id: i32| format!("UPDATE orders SET paid = paid WHERE id = {id}");
    let merge = "WITH gone AS (DELETE FROM orders WHERE id = 1 RETURNING id) INSERT INTO orders SELECT 4 FROM gone";

    let steps = [
        ("advance('one', 6)", &*touch(1), ACCEPTED),
        ("advance('two', 3)", &touch(2), ACCEPTED),
        ("add_fence('account', 100); add_fence('one', 6); add_fence('two', 3)", "UPDATE orders SET paid = 1", ACCEPTED),
        ("advance('one', 5)", &touch(1), STALE_FENCE),
        ("advance('two', 2)", &touch(2), STALE_FENCE),
        ("advance('account', 99)", &touch(3), STALE_FENCE),
        ("add_fence('other', 1)", &touch(1), WRONG_LOCK),
        ("add_fence('two', 3)", &touch(2), ACCEPTED),
        ("add_fence('other', 1)", &touch(-1), ACCEPTED),
        // A delete and an insert in one statement are no move.
        ("add_fence('one', 6)", merge, ACCEPTED),
        ("add_fence('other', 1)", &touch(4), ACCEPTED),
    ];
    expect(&client, &steps).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn keys_compare_by_the_operators_of_their_types() {
    let (_server, client) = strict(
        "CREATE SCHEMA types; CREATE EXTENSION citext SCHEMA types; CREATE EXTENSION ltree SCHEMA types;
         CREATE DOMAIN mail AS types.citext; CREATE TYPE kind AS ENUM ('x');
         CREATE TABLE orders (name mail, path types.ltree DEFAULT 'a.b', kind kind DEFAULT 'x', code varchar(3) DEFAULT '',
             parts int[] DEFAULT '{}', PRIMARY KEY (name, path, kind, code, parts) INCLUDE (total), total int)",
    )
    .await;
    let touch = "UPDATE orders SET total = 1 WHERE name::text = 'A'";
    let steps = [
        ("add_fence('a', 1)", "INSERT INTO orders SELECT generate_series(1, 200)::text UNION SELECT 'a'", ACCEPTED),
        ("add_fence('a', 1)", "DELETE FROM orders WHERE name::text = 'a'; INSERT INTO orders VALUES ('A')", ACCEPTED),
        ("advance('a', 2)", touch, ACCEPTED),
        ("add_fence('b', 100)", touch, WRONG_LOCK),
        ("add_fence('a', 2)", "UPDATE orders SET path = 'c' WHERE name::text = 'A'", ACCEPTED),
        ("add_fence('a', 1)", touch, STALE_FENCE),
    ];
    expect(&client, &steps).await;

    let reads =
        "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relname = 'fencepost_deleted_orders'";
    let reads = async || client.query_one(reads, &[]).await.unwrap().get::<_, i64>(0);
    client.batch_execute("BEGIN; SELECT fencepost_add_fence('a', 2)").await.unwrap();
    let before = reads().await;
    client.batch_execute(touch).await.unwrap();
    assert_eq!(reads().await - before, 1);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_trigger_of_the_user_can_update_the_row_before_it_is_recorded() {
    let (_server, client) = strict(
        "CREATE TABLE orders (id int PRIMARY KEY, total int, tax int);
         CREATE FUNCTION add_tax() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             UPDATE orders SET tax = total / 10 WHERE id = NEW.id;
             RETURN NULL;
         END $$;
         CREATE TRIGGER add_tax AFTER INSERT OR UPDATE OF total ON orders FOR EACH ROW EXECUTE FUNCTION add_tax()",
    )
    .await;

    let steps = [
        ("add_fence('customer', 100)", "INSERT INTO orders VALUES (1), (2)", ACCEPTED),
        ("add_fence('order', 6)", "UPDATE orders SET total = 1 WHERE id = 1", ACCEPTED),
        ("advance('customer', 99)", "UPDATE orders SET total = 1 WHERE id = 1", STALE_FENCE),
        ("add_fence('order', 200)", "UPDATE orders SET total = 1 WHERE id = 2", ACCEPTED),
        ("advance('customer', 100)", "UPDATE orders SET total = 1 WHERE id = 2", ACCEPTED),
        ("add_fence('order', 6)", "DELETE FROM orders WHERE id = 1", ACCEPTED),
        ("add_fence('order', 5)", "INSERT INTO orders VALUES (1)", STALE_FENCE),
    ];
    expect(&client, &steps).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_generated_column_can_name_the_lock() {
    let (_server, client) =
        strict("CREATE TABLE orders (id int PRIMARY KEY, shard int GENERATED ALWAYS AS (id % 2) STORED)").await;
    let orders = FencedTable::new("orders").unwrap().strict().lock("{shard}").unwrap();
    client.batch_execute(&orders.install_statements().join(";")).await.unwrap();
    let steps = [
        ("add_fence('customer', 100); add_fence('1', 5)", "INSERT INTO orders VALUES (1)", ACCEPTED),
        ("advance('0', 200)", "UPDATE orders SET id = id", WRONG_LOCK),
        ("advance('1', 6)", "UPDATE orders SET id = id", ACCEPTED),
    ];
    expect(&client, &steps).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_installation_warns_of_tables_that_it_cannot_protect() {
    let (server, _) = strict("CREATE TABLE orders (id int PRIMARY KEY)").await;
    let tables =
        [("id int PRIMARY KEY, shard int", ""), ("id int PRIMARY KEY DEFERRABLE, shard int", "NOT DEFERRABLE")];

    for (columns, cure) in tables {
        let (client, mut connection) = tokio_postgres::connect(&server.url("postgres"), NoTls).await.unwrap();
        let messages =
            tokio::spawn(futures_util::stream::poll_fn(move |cx| connection.poll_message(cx)).collect::<Vec<_>>());
        let install =
            FencedTable::new("rare").unwrap().strict().lock("{shard}").unwrap().install_statements().join(";");
        client.batch_execute(&format!("BEGIN; CREATE TABLE rare ({columns}); {install}; ROLLBACK")).await.unwrap();
        drop(client);

        let mut warnings = String::new();
        for message in messages.await.unwrap() {
            match message.unwrap() {
                AsyncMessage::Notice(notice) if notice.severity() == "WARNING" => warnings += notice.message(),
                _ => {}
            }
        }
        assert!(warnings.contains(cure) && warnings.is_empty() == cure.is_empty(), "{columns}: {warnings}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_lock_can_be_named_by_a_generated_column_only_if_that_is_stored() {
    let (server, client) = strict("CREATE TABLE orders (id int PRIMARY KEY)").await;
    let install = FencedTable::new("rare").unwrap().strict().lock("{shard}").unwrap().install_statements().join(";");
    let script = |kind| {
        let table = format!("CREATE TABLE rare (id int PRIMARY KEY, shard int GENERATED ALWAYS AS (id % 2) {kind})");
        format!("BEGIN; {table}; {install}; ROLLBACK")
    };

    client.batch_execute(&script("STORED")).await.unwrap();
    if server.value("postgres", "SELECT current_setting('server_version_num')::int >= 180000") == "t" {
        let error = client.batch_execute(&script("VIRTUAL")).await.unwrap_err();
        assert!(error.as_db_error().unwrap().message().contains("virtual column shard"), "{error:?}");
    }
}
