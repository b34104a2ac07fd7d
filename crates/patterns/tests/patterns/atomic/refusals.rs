//! Changes of amounts that Redis or PostgreSQL refuses or cuts short. None leaves a part behind.

use std::assert_matches;

use fencepost_patterns::{
    atomic::{
        Refusal, postgres,
        redis::{Amounts, Scripted, Watching},
    },
    update::{CompareAndSet, Update},
};
use fencepost_servers::{RedisServer, Reply};

use super::{accounts, database, number_in};
use crate::{
    database::{Database, client},
    fenced::connection,
};

fn missing<T>(what: &str) -> Result<T, Refusal> {
    Err(Refusal::Missing { what: what.into() })
}

fn no_number<T>(what: &str) -> Result<T, Refusal> {
    Err(Refusal::NotANumber { what: what.into() })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn what_redis_refuses_is_told_by_type_and_changes_nothing() {
    let server = RedisServer::start();
    let most = i64::MAX.to_string();
    for (key, value) in
        [("a", "5"), ("full", most.as_str()), ("text", "five"), ("below", "-3"), ("long", "99999999999999999999")]
    {
        server.command(&["SET", key, value]);
    }
    server.command(&["RPUSH", "list", "1"]);
    let mut redis = connection(&server.url()).await;
    let mut amounts = Amounts::on(&mut redis);
    assert_eq!(amounts.take("a", 3).await.unwrap(), Ok(2));
    assert_eq!(amounts.take("a", 3).await.unwrap(), Err(Refusal::Insufficient { has: 2 }));
    assert_eq!(amounts.take("a", i64::MAX).await.unwrap(), Err(Refusal::Insufficient { has: 2 }));
    assert_eq!(amounts.take("below", i64::MAX).await.unwrap(), Err(Refusal::Insufficient { has: -3 }));
    assert_eq!(amounts.take("full", i64::MAX - 1).await.unwrap(), Ok(1), "beyond 53 bits");
    server.command(&["SET", "full", &most]);
    assert_eq!(amounts.take("none", 3).await.unwrap(), missing("none"));
    for key in ["text", "list", "long"] {
        assert_eq!(amounts.take(key, 3).await.unwrap(), no_number(key));
        assert_eq!(amounts.transfer("a", key, 1).await.unwrap(), no_number(key));
        assert_eq!(amounts.transfer(key, "a", 1).await.unwrap(), no_number(key));
    }
    for amount in [0, -1, i64::MIN] {
        assert_eq!(amounts.take("a", amount).await.unwrap(), Err(Refusal::NotPositive { amount }));
        assert_eq!(amounts.transfer("a", "full", amount).await.unwrap(), Err(Refusal::NotPositive { amount }));
    }
    assert_eq!(amounts.transfer("a", "a", 1).await.unwrap(), Err(Refusal::SameAccount));
    assert_eq!(amounts.transfer("a", "none", 1).await.unwrap(), missing("none"));
    assert_eq!(amounts.transfer("none", "a", 1).await.unwrap(), missing("none"));
    assert_eq!(amounts.transfer("a", "full", 1).await.unwrap(), Err(Refusal::Overflow { has: i64::MAX }));
    assert_eq!(amounts.transfer("a", "below", 3).await.unwrap(), Err(Refusal::Insufficient { has: 2 }));
    assert_eq!(amounts.transfer("a", "below", 2).await.unwrap(), Ok((0, -1)));

    assert_eq!(amounts.reserve("full", "order", 7).await.unwrap(), Ok(i64::MAX - 7));
    let other = Refusal::OtherOrder { amount: 7, state: "reserved".into() };
    assert_eq!(amounts.reserve("full", "order", 8).await.unwrap(), Err(other));
    assert_eq!(amounts.confirm("full", "none").await.unwrap(), missing("none"));
    for _ in 0..2 {
        assert_eq!(amounts.cancel("full", "order").await.unwrap(), Ok(()));
        assert_eq!(number_in(&server, "full"), i64::MAX, "given back once");
    }
    let cancelled = Refusal::OtherOrder { amount: 7, state: "cancelled".into() };
    assert_eq!(amounts.confirm("full", "order").await.unwrap(), Err(cancelled.clone()));
    assert_eq!(amounts.reserve("full", "order", 7).await.unwrap(), Err(cancelled));

    // SET would write over it.
    let wrong = Refusal::WrongType { what: "list".into(), holds: "list".into() };
    let list = Scripted::on(&mut redis).key("list").update(|_| panic!("it was shown")).await.unwrap();
    assert_eq!(list.written(), Err(wrong.clone()));
    let mut watching = Watching::open(&redis::Client::open(server.url()).unwrap()).await.unwrap();
    assert_eq!(watching.update(&["a", "list"], |_| panic!("it was shown")).await.unwrap().written(), Err(wrong));
    assert_eq!(server.command(&["LLEN", "list"]), Reply::Number(1));

    let mut amounts = Amounts::on(&mut redis).in_a_cluster();
    let apart = amounts.transfer("a", "b", 1).await.unwrap().unwrap_err();
    assert!(apart.to_string().contains("give both the same hash tag, as in {shop}:a"), "{apart}");
    let apart = Scripted::on(&mut redis).in_a_cluster().update(&["a", "b"], |_| panic!("it was read")).await.unwrap();
    assert_matches!(apart, Update::Refused(Refusal::OtherSlot { .. }));
}

/// "No number" is a result that a shop acts on. A server that takes no writes must not cause it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn what_a_server_refuses_for_its_own_state_is_an_error_and_no_refusal_of_the_number() {
    let master = RedisServer::start();
    let server = RedisServer::start();
    master.kill(); // a replica that finds nobody keeps what it has
    let mut redis = connection(&server.url()).await;
    server.command(&["MSET", "stock", "99", "other", "5"]);
    let mut amounts = Amounts::on(&mut redis);
    assert_eq!(amounts.reserve("stock", "order", 1).await.unwrap(), Ok(98));

    let port = master.address().port().to_string();
    let states: [(&str, &[&str], &[&str]); 3] = [
        ("OOM", &["CONFIG", "SET", "maxmemory", "1"], &["CONFIG", "SET", "maxmemory", "0"]),
        (
            "NOREPLICAS",
            &["CONFIG", "SET", "min-replicas-to-write", "1"],
            &["CONFIG", "SET", "min-replicas-to-write", "0"],
        ),
        ("READONLY", &["REPLICAOF", "127.0.0.1", &port], &["REPLICAOF", "NO", "ONE"]),
    ];

    for (code, begin, end) in states {
        server.command(begin);
        let outcomes = [
            amounts.take("stock", 1).await.map(|outcome| format!("{outcome:?}")),
            amounts.transfer("stock", "other", 1).await.map(|outcome| format!("{outcome:?}")),
            amounts.reserve("stock", "next", 1).await.map(|outcome| format!("{outcome:?}")),
            amounts.cancel("stock", "order").await.map(|outcome| format!("{outcome:?}")),
        ];
        server.command(end);

        for outcome in outcomes {
            assert_eq!(outcome.map_err(|error| error.code().map(str::to_owned)), Err(Some(code.to_owned())));
        }
        assert_eq!((number_in(&server, "stock"), number_in(&server, "other")), (98, 5), "{code}");
    }
}

/// The permissions on the store's page are enough here, also after the server forgot its scripts.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_script_that_the_server_forgot_needs_no_further_right() {
    let server = RedisServer::start();
    let rules = "on >s3cret ~* -@all +eval +evalsha +get +exists +incrby +decrby";
    server.command(&["ACL SETUSER shop", rules].join(" ").split(' ').collect::<Vec<_>>());
    server.command(&["SET", "stock", "3"]);
    let mut redis = connection(&format!("redis://shop:s3cret@{}", server.address())).await;
    for left in [2, 1] {
        assert_eq!(Amounts::on(&mut redis).take("stock", 1).await.unwrap(), Ok(left));
        server.command(&["SCRIPT", "FLUSH"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn what_postgres_refuses_is_told_by_type_and_changes_nothing() {
    let server = database();
    server.sql(&format!("INSERT INTO accounts VALUES ('a', 5), ('b', 0), ('full', {})", i64::MAX));
    let mut client = client(&server.url()).await;
    let accounts = accounts();
    assert_eq!(accounts.take(&client, &"a", 3).await.unwrap(), Ok(2));
    assert_eq!(accounts.take(&client, &"a", 3).await.unwrap(), Err(Refusal::Insufficient { has: 2 }));
    assert_eq!(accounts.take(&client, &"a", 0).await.unwrap(), Err(Refusal::NotPositive { amount: 0 }));
    assert_matches!(accounts.take(&client, &"none", 1).await.unwrap(), Err(Refusal::Missing { .. }));

    let transaction = client.transaction().await.unwrap();
    let transfer = async |from, to, amount| accounts.transfer(&transaction, &from, &to, amount).await.unwrap();
    assert_eq!(transfer("a", "full", 1).await, Err(Refusal::Overflow { has: i64::MAX }));
    assert_eq!(transfer("a", "full", 3).await, Err(Refusal::Insufficient { has: 2 }));
    assert_eq!(transfer("a", "full", -3).await, Err(Refusal::NotPositive { amount: -3 }));
    assert_eq!(transfer("a", "a", 1).await, Err(Refusal::SameAccount));
    assert_matches!(transfer("a", "none", 1).await, Err(Refusal::Missing { .. }));
    assert_matches!(transfer("none", "a", 1).await, Err(Refusal::Missing { .. }));
    assert_eq!(transfer("full", "a", 1).await, Ok((i64::MAX - 1, 3)));

    let both: [_; 2] = tokio::join!(transfer("a", "b", 3), transfer("a", "b", 3)).into();
    assert!(both.contains(&Ok((0, 3))) && both.contains(&Err(Refusal::Insufficient { has: 0 })), "{both:?}");
    transaction.rollback().await.unwrap();
    assert_eq!(server.value("SELECT balance FROM accounts WHERE name = 'a'"), "2");
    // A trigger that skips each change looks like endless conflicts.
    server.sql("CREATE FUNCTION no() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$");
    server.sql("CREATE TRIGGER no BEFORE UPDATE ON accounts FOR EACH ROW EXECUTE FUNCTION no()");
    assert_matches!(accounts.take(&client, &"a", 1).await.unwrap(), Err(Refusal::Contended { conflicts: 1.. }));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn an_order_is_of_one_stock() {
    let server = RedisServer::start();
    let mut redis = connection(&server.url()).await;
    server.command(&["MSET", "apples", "5", "pears", "0"]);
    // An older order names no stock.
    server.command(&["HSET", "older", "amount", "2", "state", "reserved"]);
    let mut amounts = Amounts::on(&mut redis);
    assert_eq!(amounts.reserve("apples", "order", 1).await.unwrap(), Ok(4));
    let other = Refusal::OtherOrder { amount: 1, state: "reserved".into() };
    assert_eq!(amounts.reserve("pears", "order", 1).await.unwrap(), Err(other.clone()));
    assert_eq!(amounts.cancel("pears", "order").await.unwrap(), Err(other));
    assert_eq!(amounts.reserve("apples", "older", 2).await.unwrap(), Ok(4));
    assert_eq!(amounts.cancel("apples", "older").await.unwrap(), Ok(()));
    server.command(&["HSET", "the application's", "amount", "2"]);
    let other = Refusal::OtherOrder { amount: 2, state: String::new() };
    assert_eq!(amounts.reserve("pears", "the application's", 2).await.unwrap(), Err(other));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_cancelled_order_does_not_bring_back_a_stock_that_is_gone() {
    let server = RedisServer::start();
    let mut redis = connection(&server.url()).await;
    let mut amounts = Amounts::on(&mut redis);
    server.command(&["SET", "sale", "5"]);
    assert_eq!(amounts.reserve("sale", "order", 2).await.unwrap(), Ok(3));
    server.command(&["DEL", "sale"]);
    assert_eq!(amounts.cancel("sale", "order").await.unwrap(), missing("sale"));
    assert_eq!(amounts.take("sale", 1).await.unwrap(), missing("sale"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn every_type_of_integer_is_an_amount_and_another_type_loses_nothing() {
    let database = Database::new();
    database.sql(
        "CREATE TABLE stock (item text PRIMARY KEY, small smallint, usual integer, price numeric);
         INSERT INTO stock VALUES ('a', 5, 5, 5), ('b', 0, 0, 0)",
    );
    let mut client = client(&database.url()).await;
    for column in ["small", "usual"] {
        let stock = postgres::Amounts::of("stock", "item", column);
        let transaction = client.transaction().await.unwrap();
        assert_eq!(stock.take(&transaction, &"a", 1).await.unwrap(), Ok(4));
        assert_eq!(stock.take(&transaction, &"a", 5).await.unwrap(), Err(Refusal::Insufficient { has: 4 }));
        assert_eq!(stock.transfer(&transaction, &"a", &"b", 3).await.unwrap(), Ok((1, 3)));
    }
    postgres::Amounts::of("stock", "item", "price").take(&client, &"a", 1).await.unwrap_err();
    assert_eq!(database.value("SELECT price FROM stock WHERE item = 'a'"), "5");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn c1_a_transfer_that_is_cancelled_is_whole_or_not_at_all() {
    let database = database();
    database.sql(
        "INSERT INTO accounts VALUES ('a', 10), ('b', 0);
         CREATE FUNCTION slowly() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(1); RETURN NEW; END';
         CREATE TRIGGER slowly BEFORE UPDATE ON accounts FOR EACH ROW EXECUTE FUNCTION slowly()",
    );
    let mut client = client(&database.url()).await;
    let accounts = accounts();
    let transaction = client.transaction().await.unwrap();
    let transfer = accounts.transfer(&transaction, &"a", &"b", 3);
    tokio::time::timeout(std::time::Duration::from_millis(500), transfer).await.unwrap_err();
    transaction.commit().await.unwrap();
    assert_eq!(database.value("SELECT sum(balance) FROM accounts"), "10");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn half_a_transfer_cannot_be_committed() {
    let database = database();
    database.sql(
        "INSERT INTO accounts VALUES ('frozen', 10), ('b', 0);
         CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
         CREATE TRIGGER skip BEFORE UPDATE ON accounts FOR EACH ROW WHEN (OLD.name = 'frozen') EXECUTE FUNCTION skip()",
    );
    let mut client = client(&database.url()).await;
    let transaction = client.transaction().await.unwrap();
    let error = accounts().transfer(&transaction, &"frozen", &"b", 3).await.unwrap_err();
    assert!(error.as_db_error().unwrap().message().contains("one of the two rows"), "{error:?}");
    transaction.commit().await.unwrap();
    assert_eq!(database.value("SELECT sum(balance) FROM accounts"), "10");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_reservation_overwrites_no_foreign_field() {
    let server = RedisServer::start();
    let mut redis = connection(&server.url()).await;
    server.command(&["SET", "apples", "5"]);
    for field in ["state", "stock", "amount"] {
        let order = format!("order with {field}");
        server.command(&["HSET", &order, field, "TX"]);
        let error = Amounts::on(&mut redis).reserve("apples", &order, 1).await.unwrap_err();
        assert!(error.to_string().contains("a key of its own"), "{error}");
        assert_eq!(server.command(&["HVALS", &order]), Reply::List(vec![Reply::Text("TX".into())]));
    }

    server.command(&["HSET", "order", "city", "Austin"]);
    assert_eq!(Amounts::on(&mut redis).reserve("apples", "order", 1).await.unwrap(), Ok(4));
}
