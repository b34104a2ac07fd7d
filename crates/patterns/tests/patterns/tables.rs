//! The patterns on tables that were not made for them: they work, or fail with the cure and change nothing.

use std::{error::Error, fmt::Debug, time::Duration};

use fencepost_patterns::{
    atomic::postgres::{Amounts, PgResult, Versioned},
    claims::{Worker, postgres::Tickets},
    rate::{Rate, postgres::Rates},
    requests::{Begun, Requests},
    update::{CompareAndSet, Edit, Update},
};
use fencepost_servers::ClientLog;
use tokio_postgres::Client;

use crate::database::{Database, client};

const MINUTE: Duration = Duration::from_secs(60);
const BALANCES: &str = "SELECT string_agg(balance::text, ' ' ORDER BY id) FROM wallets";

/// Bob has two rows.
async fn wallets() -> (Database, Client) {
    let database = Database::new();
    database.sql(
        "CREATE TABLE wallets (id serial, owner text, currency text, balance integer, version bigint DEFAULT 0);
         INSERT INTO wallets (owner, currency, balance) VALUES ('alice', 'EUR', 100), ('bob', 'EUR', 50), ('bob', 'USD', 10)",
    );
    let client = client(&database.url()).await;
    (database, client)
}

#[track_caller]
fn fails_with(result: PgResult<impl Debug>, cure: &str) {
    let error = result.unwrap_err();
    assert!(error.source().is_some_and(|cause| cause.to_string().contains(cure)), "{error:?}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_key_of_several_rows_changes_no_amount() {
    let (database, mut client) = wallets().await;
    let amounts = Amounts::of("wallets", "owner", "balance");
    for (from, to) in [("alice", "bob"), ("bob", "alice")] {
        let transaction = client.transaction().await.unwrap();
        fails_with(amounts.transfer(&transaction, &from, &to, 30).await, "a view");
        transaction.commit().await.unwrap();
    }
    fails_with(amounts.take(&client, &"bob", 5).await, "a view");
    assert_eq!(database.value(BALANCES), "100 50 10");

    database.sql("CREATE VIEW euros AS SELECT * FROM wallets WHERE currency = 'EUR'");
    let euros = Amounts::of("euros", "owner", "balance");
    let log = ClientLog::begin();
    let transaction = client.transaction().await.unwrap();
    assert_eq!(euros.transfer(&transaction, &"alice", &"bob", 30).await.unwrap(), Ok((70, 80)));
    assert_eq!(euros.take(&transaction, &"bob", 5).await.unwrap(), Ok(75));
    assert_eq!(log.warnings("a view"), 0);

    assert_eq!(amounts.take(&transaction, &"bob", 20).await.unwrap(), Ok(55), "only one row has enough");
    assert_eq!(log.warnings("a view"), 1);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_key_of_several_rows_changes_no_version() {
    let (database, client) = wallets().await;
    let versioned = Versioned::of("wallets", "owner", "balance", "version");
    for new in [Some(&1), None] {
        fails_with(versioned.row(&client, &"bob").set(Some(0), new).await, "more than one row");
    }
    fails_with(versioned.update(&client, &"bob", |_| Edit::Write(1)).await, "a view");
    assert_eq!(database.value(BALANCES), "100 50 10");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_key_of_several_rows_claims_no_ticket() {
    let (database, client) = wallets().await;
    let worker = Worker::new().unwrap();
    let tickets = Tickets::of("wallets", "owner");
    database.sql(&tickets.script());
    fails_with(tickets.take::<_, String>(&client, &worker, 2, MINUTE).await, "a view");
    assert_eq!(database.value("SELECT sum(claims) FROM wallets"), "0");

    database.sql("CREATE VIEW euros AS SELECT * FROM wallets WHERE currency = 'EUR'");
    assert_eq!(Tickets::of("euros", "owner").take::<_, String>(&client, &worker, 5, MINUTE).await.unwrap().len(), 2);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_key_of_several_rows_is_no_rate_and_no_request() {
    let (database, mut client) = wallets().await;
    database.sql(
        "CREATE TABLE twice AS SELECT owner AS key, ''::bytea AS fingerprint, ''::bytea AS result,
             now() + '1 day' AS kept_until, now() AS due FROM wallets",
    );
    fails_with(Rates::of("twice").ask(&client, "bob", Rate::new(1, MINUTE, 1).unwrap(), 1).await, "no unique");
    fails_with(Requests::of("twice").begin(&client.transaction().await.unwrap(), "bob", None).await, "unique");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_short_version_serves_present_rows() {
    let (database, client) = wallets().await;
    let versioned = Versioned::of("wallets", "id", "balance", "version");
    for (id, width) in [(1, "integer"), (2, "smallint")] {
        database.sql(&format!("ALTER TABLE wallets ALTER version TYPE {width}"));
        let update = async |edit: Edit<i32>| versioned.update(&client, &id, |_| edit.clone()).await;
        assert_eq!(update(Edit::Write(7)).await.unwrap(), Update::Written { value: 7, conflicts: 0 });
        assert_eq!(update(Edit::Remove).await.unwrap(), Update::Removed { conflicts: 0 });
        fails_with(update(Edit::Write(7)).await, "insert the row yourself");
    }

    database.sql("UPDATE wallets SET version = NULL");
    fails_with(versioned.update(&client, &3, |_| Edit::Write(7)).await, "NOT NULL");
    assert_eq!(database.value(BALANCES), "10");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_key_of_another_type_claims_no_ticket() {
    let (database, client) = wallets().await;
    let worker = Worker::new().unwrap();
    let tickets = Tickets::of("wallets", "id");
    database.sql(&tickets.script());

    fails_with(tickets.take::<_, i64>(&client, &worker, 5, MINUTE).await, "i32 for serial");
    assert_eq!(tickets.take::<_, i32>(&client, &worker, 5, MINUTE).await.unwrap().len(), 3);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_null_or_numeric_amount_names_the_cure() {
    let (database, mut client) = wallets().await;
    let amounts = Amounts::of("wallets", "id", "balance");
    for (change, cure) in [
        ("UPDATE wallets SET balance = NULL WHERE id = 2", "NOT NULL"),
        ("ALTER TABLE wallets ALTER balance TYPE numeric(18, 2) USING 12.5", "use the SQL"),
    ] {
        database.sql(change);
        let before = database.value(BALANCES);
        fails_with(amounts.take(&client, &2, 1).await, cure);
        for (from, to) in [(1, 2), (2, 1)] {
            let transaction = client.transaction().await.unwrap();
            fails_with(amounts.transfer(&transaction, &from, &to, 1).await, cure);
            transaction.commit().await.unwrap();
        }
        assert_eq!(database.value(BALANCES), before);
    }
    fails_with(amounts.prepare(&client).await, "use the SQL");
}

/// Any role that may create objects in `public` can add a function or an operator that fits better than the server's.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn no_pattern_calls_an_overload_in_the_search_path() {
    let (database, mut client) = wallets().await;
    let tickets = Tickets::of("wallets", "id");
    let requests = Requests::of("requests");
    let rates = Rates::of("rates");
    database.sql(&(tickets.script() + &requests.script() + &rates.script()));
    let overload = |name: &str, takes: &str| {
        format!("CREATE FUNCTION {name}({takes}) RETURNS int LANGUAGE plpgsql AS 'BEGIN RAISE ''an overload''; END';")
    };
    for (operator, left, right) in [
        ("*", "bigint", "interval"),
        ("*", "interval", "interval"),
        ("*", "numeric", "integer"),
        ("=", "regtype", "regtype"),
    ] {
        let create = format!("CREATE OPERATOR {operator} (LEFTARG = {left}, RIGHTARG = {right}, FUNCTION = planted)");
        database.sql(&(overload("planted", &format!("{left}, {right}")) + &create));
    }
    database.sql(&(overload("pg_typeof", "bigint") + &overload("sha256", "text")));

    for _allowed_and_denied in 0..2 {
        _ = rates.ask(&client, "bob", Rate::new(1, MINUTE, 1).unwrap(), 1).await.unwrap();
    }
    assert_eq!(tickets.take::<_, i32>(&client, &Worker::new().unwrap(), 5, MINUTE).await.unwrap().len(), 3);
    _ = Amounts::of("wallets", "id", "balance").take(&client, &1, 1).await.unwrap();
    let versioned = Versioned::of("rates", "key", "due", "version");
    database.sql("ALTER TABLE rates ADD version bigint");
    _ = versioned.update(&client, &"ann".to_owned(), |_| Edit::Write(std::time::UNIX_EPOCH)).await.unwrap();
    let transaction = client.transaction().await.unwrap();
    let Begun::Ours(ours) = requests.begin(&transaction, "bob", Some(b"payload")).await.unwrap() else { panic!() };
    requests.keep(&transaction, ours, b"result", MINUTE).await.unwrap().unwrap();
}
