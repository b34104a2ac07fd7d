//! Runs the Rust examples of the manual, on the data of an existing application. Their text is in `snippets`.

use std::{fs, path::Path};

use fencepost_servers::{RedisServer, Reply, manual};

use crate::{
    database::{Database, client},
    fenced::connection,
};

const BANK: &str = "CREATE TABLE accounts (name varchar(40) PRIMARY KEY, balance integer);
                    INSERT INTO accounts VALUES ('alice', 100), ('bob', 0)";
const BALANCES: &str = "SELECT string_agg(balance::text, ' ' ORDER BY name) FROM accounts";

#[test]
fn the_manual_prints_each_snippet() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let pages = ["guides/patterns-without-a-lock.md", "reference/advice.md", "languages/rust.md"];
    let blocks: Vec<_> = pages.into_iter().flat_map(|page| manual::blocks(&manual::page(page))).collect();
    for file in fs::read_dir(root.join("snippets")).unwrap() {
        let path = file.unwrap().path();
        let snippet = fs::read_to_string(&path).unwrap();
        assert!(blocks.iter().any(|block| block.text == snippet), "the manual differs from {}", path.display());
    }
}

mod take {
    use super::*;
    include!("../../snippets/take.rs");

    #[tokio::test]
    #[ignore = "needs PostgreSQL, Redis"]
    async fn sells_the_last_item_once_and_transfers() {
        let server = RedisServer::start();
        server.command(&["SET", "stock:4711", "1"]);
        let mut redis = connection(&server.url()).await;
        let locks = Locks::open("memory:guide").await.unwrap();
        locks.cell::<u32>("stock/4711").unwrap().update(|_| Edit::Write(1)).await.unwrap().into_result().unwrap();
        for is_sold in [true, false] {
            assert_eq!(sell(&mut redis).await.unwrap(), is_sold);
            assert_eq!(sell_from_a_cell(&locks).await.unwrap(), is_sold);
        }

        let database = Database::new();
        database.sql(BANK);
        transfer(&mut client(&database.url()).await).await.unwrap();
        assert_eq!(database.value(BALANCES), "70 30");
    }
}

mod watch {
    use super::*;
    include!("../../snippets/watch.rs");

    #[tokio::test]
    #[ignore = "needs Redis"]
    async fn concurrent_transfers_keep_the_total() {
        let server = RedisServer::start();
        server.command(&["MSET", ACCOUNTS[0], "100", ACCOUNTS[1], "0"]);
        let client = redis::Client::open(server.url()).unwrap();
        let mut redis = connection(&server.url()).await;

        tokio::try_join!(transfer_by_watch(&client), transfer_by_watch(&client), transfer_by_script(&mut redis))
            .unwrap();
        assert!(transfer_by_watch(&client).await.unwrap_err().to_string().contains("only 10"));
        assert_eq!(server.command(&["GET", ACCOUNTS[1]]), Reply::Text("90".into()));
    }
}

mod version {
    use super::*;
    include!("../../snippets/version.rs");

    #[tokio::test]
    #[ignore = "needs PostgreSQL"]
    async fn concurrent_edits_both_stay() {
        let database = Database::new();
        database.sql(
            "CREATE TABLE documents (id serial PRIMARY KEY, body text, lock_version integer NOT NULL DEFAULT 0);
             INSERT INTO documents (body) VALUES ('draft')",
        );
        let client = client(&database.url()).await;

        tokio::try_join!(sign(&client, 1), sign(&client, 1)).unwrap();
        assert_eq!(database.value("SELECT body || ' ' || lock_version FROM documents"), "draft, signed, signed 2");
        assert!(sign(&client, 2).await.unwrap_err().to_string().contains("does not exist"));
    }
}

mod shadow {
    use super::*;
    include!("../../snippets/shadow.rs");

    #[tokio::test]
    #[ignore = "needs Redis"]
    async fn the_cache_has_a_ttl_and_loses_its_last_member() {
        let server = RedisServer::start();
        server.command(&["SADD", "admins", "alice"]);
        let mut redis = connection(&server.url()).await;

        cache_admins(&mut redis, &["bob"]).await.unwrap();
        assert_eq!(server.command(&["SMEMBERS", "admins"]), Reply::List(vec![Reply::Text("bob".into())]));
        assert!(matches!(server.command(&["TTL", "admins"]), Reply::Number(1..=300)));

        cache_admins(&mut redis, &[]).await.unwrap();
        assert_eq!(server.command(&["DBSIZE"]), Reply::Number(0));
    }
}

mod once {
    include!("../../snippets/once.rs");

    #[tokio::test]
    async fn each_customer_gets_their_own_receipt_and_a_reused_key_is_refused() {
        let locks = Locks::open("memory:guide-once").await.unwrap().for_efficiency();
        let first = invite(&locks, 1, "invite-1", "to ann").await.unwrap();
        let second = invite(&locks, 2, "invite-1", "to ann").await.unwrap();
        assert_eq!((first.0, second.0), (200, 200));
        assert_ne!(first.1, second.1);

        assert_eq!(invite(&locks, 1, "invite-1", "to ann").await.unwrap(), first);
        assert_eq!(invite(&locks, 1, "invite-1", "to bob").await.unwrap().0, 422);
        assert_eq!(invite(&locks, 1, "", "to ann").await.unwrap().0, 400);
        assert_eq!(invite(&locks, 1, "a\tb", "to ann").await.unwrap().0, 400);

        let _sending = locks.once("invitations/1/invite-2").begin::<String>().await.unwrap();
        assert_eq!(invite(&locks, 1, "invite-2", "to ann").await.unwrap().0, 409);
    }
}

mod requests {
    use super::*;
    include!("../../snippets/requests.rs");

    #[tokio::test]
    #[ignore = "needs PostgreSQL"]
    async fn each_customer_pays_once_and_only_what_they_have() {
        let database = Database::new();
        database.sql("CREATE TABLE accounts (id bigint PRIMARY KEY, name text, balance bigint)");
        database.sql("INSERT INTO accounts VALUES (1, 'alice', 100), (2, 'bob', 100)");
        let pool = sqlx::PgPool::connect(&database.url()).await.unwrap();
        fencepost::sqlx::create_once_table(&pool).await.unwrap();
        for (account, key, amount, status) in [
            (1, "order-1", 30, 200),
            (1, "order-1", 30, 200),
            (2, "order-1", 30, 200),
            (1, "order-1", 40, 422),
            (1, "", 30, 400),
            (1, "order-2", -500, 400),
            (1, "order-2", 71, 402),
            (7, "order-2", 30, 402),
        ] {
            assert_eq!(charge(&pool, account, key, amount).await.unwrap(), status, "{account} {key} {amount}");
        }
        assert_eq!(database.value(BALANCES), "70 70");

        let both = tokio::try_join!(charge(&pool, 1, "order-3", 30), charge(&pool, 1, "order-3", 30));
        assert_eq!(both.unwrap(), (200, 200));
        assert_eq!(database.value(BALANCES), "40 70");
    }
}

mod tickets {
    use super::*;
    include!("../../snippets/tickets.rs");

    #[tokio::test]
    #[ignore = "needs PostgreSQL"]
    async fn old_mails_are_not_sent_again() {
        let database = Database::new();
        database.sql(
            "CREATE TABLE mails (id bigserial PRIMARY KEY, sent_at timestamp);
             INSERT INTO mails (sent_at) SELECT CASE WHEN n <= 1000 THEN now() END FROM generate_series(1, 1003) AS n",
        );
        let client = client(&database.url()).await;

        for _ in 0..2 {
            migrate(&client).await.unwrap();
            send_all(&client, &Worker::new().unwrap()).await.unwrap();
        }
        assert_eq!(
            database.value("SELECT sum(claims) || ' from ' || min(id) FROM mails WHERE claims > 0"),
            "3 from 1001"
        );
        assert_eq!(database.value("SELECT count(done_at) FROM mails"), "1003");
        assert_eq!(database.value("SELECT count(sent_at) FROM mails"), "1003", "the old sender would repeat some");
    }

    #[tokio::test]
    #[ignore = "needs PostgreSQL"]
    async fn a_mail_that_always_fails_holds_up_no_other_and_is_given_up() {
        let database = Database::new();
        database.sql(
            "CREATE TABLE mails (id bigserial PRIMARY KEY, sent_at timestamp CHECK (id <> 2 OR sent_at IS NULL));
             INSERT INTO mails (sent_at) SELECT NULL FROM generate_series(1, 4)",
        );
        let client = client(&database.url()).await;
        migrate(&client).await.unwrap();
        let run_worker = async || send_all(&client, &Worker::new().unwrap()).await;

        for _ in 0..5 {
            run_worker().await.unwrap_err();
            run_worker().await.unwrap();
            assert_eq!(database.value("SELECT count(sent_at) FROM mails"), "3");
            database.sql("UPDATE mails SET claimed_until = now()"); // as after the timeout
        }
        run_worker().await.unwrap();
        assert_eq!(database.value("SELECT count(done_at) FROM mails"), "4");
    }
}

mod rates {
    use super::*;
    include!("../../snippets/rates.rs");

    #[tokio::test]
    #[ignore = "needs Redis"]
    async fn a_day_admits_no_more_than_its_hundred_mails() {
        let server = RedisServer::start();
        server.command(&["SET", "user:7", "41"]);
        let mut redis = connection(&server.url()).await;

        let mut sent = 0;
        for _hour in 0..=24 {
            while may_send(&mut redis, "user:7").await.unwrap() {
                sent += 1;
                server.command(&["DEL", "rate:mails:second:user:7"]); // as after a second
            }
            server.command(&["DEL", "rate:mails:second:user:7"]);
            server.command(&["DECRBY", "rate:mails:day:user:7", "3600000000"]); // as after an hour
        }
        assert_eq!(sent, 100);
        assert_eq!(server.command(&["GET", "user:7"]), Reply::Text("41".into()));
    }
}
