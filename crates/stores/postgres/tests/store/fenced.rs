//! Tables that refuse stale fences.

use assert_matches::assert_matches;
use fencepost_core::url::StoreUrl;
use fencepost_core::{error::ErrorKind, fence::Fence};
use fencepost_postgres::fenced::{FencedTable, Refused, STALE_FENCE, fence_table_url};
use fencepost_servers::PostgresServer;

use super::{TTL, claim, client, connected, granted, migrated};

/// The case that fences exist for: a paused holder writes after the next holder has read.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_stale_holders_write_is_refused_by_the_row() {
    let server = migrated(&[]).await;
    server.sql(
        "postgres",
        "CREATE TABLE accounts (id bigint PRIMARY KEY, balance bigint); INSERT INTO accounts VALUES (1, 100), (2, 0)",
    );
    let table = FencedTable::new("accounts").unwrap();
    fence_table_url(StoreUrl::parse(&server.url("postgres")).unwrap(), &table).await.unwrap();
    fence_table_url(StoreUrl::parse(&server.url("postgres")).unwrap(), &table).await.expect("it can be run again");

    let store = client(&server).await;
    let first = claim("accounts/1", TTL);
    let second = claim("accounts/1", TTL);
    let stale = granted(&store, &first).await.fence.unwrap();
    let data = connected(&server.url("postgres")).await;
    let id: i64 = 1;
    let read: i64 = table.advance(&data, "id = $2", &[&id], stale).await.unwrap().get("balance");

    // The first holder is paused here, and the lock passes on.
    store.force(first.name(), None).await.unwrap();
    let fence = granted(&store, &second).await.fence.unwrap();
    let row = table.advance(&data, "id = $2", &[&id], fence).await.unwrap();
    let seen: i64 = row.get("balance");
    let write = "UPDATE accounts SET balance = $1, fence = $2 WHERE id = 1";
    let late = data.execute(write, &[&(read - 10), &(stale.get() as i64)]).await.unwrap_err();
    assert_eq!(late.code().unwrap().code(), STALE_FENCE);
    assert_matches!(Refused::of(late), Refused::Stale { seen } if seen == fence.get());
    data.execute(write, &[&(seen - 30), &(fence.get() as i64)]).await.unwrap();
    assert_eq!(server.value("postgres", "SELECT balance FROM accounts WHERE id = 1"), "70");

    let stale_look = table.advance(&data, "id = $2", &[&id], stale).await.unwrap_err();
    assert!(matches!(stale_look, Refused::Stale { seen } if seen == fence.get()), "{stale_look}");
    assert_matches!(table.advance(&data, "id = $2", &[&9_i64], fence).await, Err(Refused::Missing));

    // Other rows are not concerned, and the same fence may write again and again.
    for _ in 0..2 {
        data.execute("UPDATE accounts SET balance = 1, fence = 1 WHERE id = 2", &[]).await.unwrap();
    }
}

/// An upsert is an update where the row exists.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn upserts_and_odd_names_are_fenced_too() {
    let server = PostgresServer::start();
    server
        .sql("postgres", "CREATE SCHEMA \"My Shop\"; CREATE TABLE \"My Shop\".\"Order \"\"s\" (id bigint PRIMARY KEY)");
    let table = FencedTable::new("My Shop.Order \"s").unwrap().column("sæen:argument by'").unwrap();
    fence_table_url(StoreUrl::parse(&server.url("postgres")).unwrap(), &table).await.unwrap();
    let data = connected(&server.url("postgres")).await;
    let upsert = "INSERT INTO \"My Shop\".\"Order \"\"s\" VALUES (1, $1) ON CONFLICT (id) DO UPDATE SET \"sæen:argument by'\" = excluded.\"sæen:argument by'\"";
    for (fence, passes) in [(5_i64, true), (7, true), (6, false), (7, true)] {
        assert_eq!(data.execute(upsert, &[&fence]).await.is_ok(), passes, "{fence}");
    }

    let fence = |number| Fence::new(number).unwrap();
    table.advance(&data, "id = $2", &[&1_i64], fence(8)).await.unwrap();
    assert!(table.advance(&data, "id = $2", &[&1_i64], fence(7)).await.is_err());
    for bad in ["", ".", "a.", "a.b.c", "a\nb", &"x".repeat(64)] {
        assert_eq!(FencedTable::new(bad).unwrap_err().kind(), ErrorKind::InvalidInput, "{bad:?}");
    }
    let missing =
        fence_table_url(StoreUrl::parse(&server.url("postgres")).unwrap(), &FencedTable::new("nowhere").unwrap()).await;
    assert_eq!(missing.unwrap_err().kind(), ErrorKind::Misconfigured);
}

/// An existing column may allow NULL. Writing NULL must not bypass the fence, and a row with NULL accepts its first
/// fence.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_a_fence_is_not_taken_away() {
    let server = PostgresServer::start();
    server.sql("postgres", "CREATE TABLE t (id bigint, fence bigint); INSERT INTO t VALUES (1, NULL), (2, 9)");
    let table = FencedTable::new("t").unwrap();
    fence_table_url(StoreUrl::parse(&server.url("postgres")).unwrap(), &table).await.unwrap();
    let data = connected(&server.url("postgres")).await;
    table.advance(&data, "id = $2", &[&1_i64], Fence::new(5).unwrap()).await.expect("it has seen none");
    for fence in [None, Some(4_i64)] {
        let late = data.execute("UPDATE t SET fence = $1 WHERE id = 1", &[&fence]).await.unwrap_err();
        assert!(matches!(Refused::of(late), Refused::Stale { seen: 5 }), "{fence:?}");
    }

    // The row is inserted right after the update has missed it.
    server.sql(
        "postgres",
        "CREATE FUNCTION late() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO t VALUES (3, 0); RETURN NULL; END'; \
         CREATE TRIGGER late AFTER UPDATE ON t EXECUTE FUNCTION late()",
    );

    let missed = table.advance(&data, "id = $2", &[&3_i64], Fence::new(5).unwrap()).await;
    assert!(matches!(missed, Err(Refused::Missing)), "{missed:?}");
    server.sql("postgres", "ALTER TABLE t RENAME fence TO renamed");
    let unchecked = server.try_sql("postgres", "UPDATE t SET renamed = 1").unwrap_err();
    assert!(unchecked.contains("its column fence is gone"), "{unchecked}");
}

/// Two fences from clocks can round to one number, and the older one would pass.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_a_column_that_cannot_hold_a_fence_is_refused() {
    let server = PostgresServer::start();
    let columns =
        "rounds double precision, hidden amount, flag boolean, computed bigint GENERATED ALWAYS AS (id) STORED";
    server.sql(
        "postgres",
        &format!("CREATE DOMAIN amount AS real; CREATE TABLE orders (id bigint PRIMARY KEY, {columns})"),
    );
    // Versions before 15 have no negative scale.
    let coarse =
        "CREATE DOMAIN cents AS numeric(19, -2); ALTER TABLE orders ADD hundreds numeric(19, -2), ADD whole cents";
    let coarse = server.try_sql("postgres", coarse).map_or(&[][..], |_| &["hundreds", "whole"]);
    for &column in ["rounds", "hidden", "flag", "computed"].iter().chain(coarse) {
        let table = FencedTable::new("orders").unwrap().column(column).unwrap();
        let error = fence_table_url(StoreUrl::parse(&server.url("postgres")).unwrap(), &table).await.unwrap_err();
        assert!(error.to_string().contains("make it a bigint"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_a_column_of_text_or_decimals_is_compared_as_a_number() {
    let server = PostgresServer::start();
    server.sql("postgres", "CREATE TABLE t (id bigint, words text, decimals numeric); INSERT INTO t VALUES (1)");
    let data = connected(&server.url("postgres")).await;
    for column in ["words", "decimals"] {
        let table = FencedTable::new("t").unwrap().column(column).unwrap();
        fence_table_url(StoreUrl::parse(&server.url("postgres")).unwrap(), &table).await.unwrap();
        let advance = async |fence| table.advance(&data, "id = 1", &[], Fence::new(fence).unwrap()).await;
        assert!(advance(9).await.is_ok() && advance(10).await.is_ok());
        assert_matches!(advance(9).await, Err(Refused::Stale { seen: 10 }));
        let stale = server.try_sql("postgres", &format!("UPDATE t SET {column} = 9")).unwrap_err();
        assert!(stale.contains("the fence 9 is stale"), "{stale}");
    }
}

/// The type `json` takes a character that `jsonb` does not.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn rows_of_child_tables_and_rows_with_any_value_are_fenced() {
    let server = PostgresServer::start();
    let tables = r#"CREATE TABLE o (body json); CREATE TABLE o26 () INHERITS (o); CREATE TABLE o26_1 () INHERITS (o26);
                    INSERT INTO o26_1 VALUES ('{"a":"\u0000"}')"#;
    server.sql("postgres", tables);
    fence_table_url(StoreUrl::parse(&server.url("postgres")).unwrap(), &FencedTable::new("o").unwrap()).await.unwrap();
    server.sql("postgres", "UPDATE o SET fence = 9");
    let stale = server.try_sql("postgres", "UPDATE o SET fence = 5").unwrap_err();
    assert!(stale.contains("the fence 5 is stale"), "{stale}");
}
