//! Tables that are not strict: those with the weaker trigger of old releases, and those with only a column.

use std::assert_matches;

use fencepost_core::{error::ErrorKind, fence::Fence};
use fencepost_postgres::fenced::{FencedTable, Refused, STALE_FENCE};
use fencepost_servers::PostgresServer;

use super::{TTL, claim, client, connected, granted, migrated};

/// The case that fences exist for: a paused holder writes after the next holder has read.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_stale_holders_write_is_refused_by_the_row() {
    let server = migrated(&[]).await;
    server.sql(
        "postgres",
        "CREATE TABLE orders (id bigint PRIMARY KEY, balance bigint); INSERT INTO orders VALUES (1, 100), (2, 0)",
    );
    let table = FencedTable::new("orders").unwrap();
    server.sql("postgres", include_str!("basic_0_1_9.sql"));

    let store = client(&server).await;
    let first = claim("orders/1", TTL);
    let second = claim("orders/1", TTL);
    let stale = granted(&store, &first).await.fence.unwrap();
    let data = connected(&server.url("postgres")).await;
    let id: i64 = 1;
    let read: i64 = table.advance(&data, "id = $2", &[&id], stale).await.unwrap().get("balance");

    // The first holder is paused here, and the lock passes on.
    store.force(first.name(), None).await.unwrap();
    let fence = granted(&store, &second).await.fence.unwrap();
    let row = table.advance(&data, "id = $2", &[&id], fence).await.unwrap();
    let seen: i64 = row.get("balance");
    let write = "UPDATE orders SET balance = $1, fence = $2 WHERE id = 1";
    let late = data.execute(write, &[&(read - 10), &(stale.get() as i64)]).await.unwrap_err();
    assert_eq!(late.code().unwrap().code(), STALE_FENCE);
    assert_matches!(Refused::of(late), Refused::Stale { seen } if seen == fence.get());
    data.execute(write, &[&(seen - 30), &(fence.get() as i64)]).await.unwrap();
    assert_eq!(server.value("postgres", "SELECT balance FROM orders WHERE id = 1"), "70");

    let stale_look = table.advance(&data, "id = $2", &[&id], stale).await.unwrap_err();
    assert!(matches!(stale_look, Refused::Stale { seen } if seen == fence.get()), "{stale_look}");
    assert_matches!(table.advance(&data, "id = $2", &[&9_i64], fence).await, Err(Refused::Missing));

    // Other rows are not concerned, and the same fence may write again and again.
    for _ in 0..2 {
        data.execute("UPDATE orders SET balance = 1, fence = 1 WHERE id = 2", &[]).await.unwrap();
    }
}

#[test]
fn names_that_postgres_would_change_are_refused() {
    for bad in ["", ".", "a.", "a.b.c", "a\nb", &"x".repeat(64)] {
        assert_eq!(FencedTable::new(bad).unwrap_err().kind(), ErrorKind::InvalidInput, "{bad:?}");
    }
}

/// A column that the user has added may allow NULL, and a row with NULL accepts its first fence.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_an_advance_compares_any_column_as_a_number() {
    let server = PostgresServer::start();
    server.sql(
        "postgres",
        "CREATE TABLE t (id bigint, fence bigint, words text, decimals numeric); INSERT INTO t VALUES (1)",
    );
    let data = connected(&server.url("postgres")).await;
    for column in ["fence", "words", "decimals"] {
        let table = FencedTable::new("t").unwrap().column(column).unwrap();
        let advance = async |fence| table.advance(&data, "id = 1", &[], Fence::new(fence).unwrap()).await;
        assert!(advance(9).await.is_ok() && advance(10).await.is_ok());
        assert_matches!(advance(9).await, Err(Refused::Stale { seen: 10 }));
    }

    // The row is inserted right after the update has missed it.
    server.sql(
        "postgres",
        "CREATE FUNCTION late() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO t VALUES (3, 0); RETURN NULL; END'; \
         CREATE TRIGGER late AFTER UPDATE ON t EXECUTE FUNCTION late()",
    );
    let missed = FencedTable::new("t").unwrap().advance(&data, "id = $2", &[&3_i64], Fence::new(5).unwrap()).await;
    assert!(matches!(missed, Err(Refused::Missing)), "{missed:?}");
}
