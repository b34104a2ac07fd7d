//! The recipes of the Rust page that move money, under ordinary trouble. Their text is in `recipes`.

use fencepost::{stores::postgres::fenced::FencedTable, url::StoreUrl};
use fencepost_servers::{PostgresServer, manual};
use futures_util::future::try_join_all;
use sqlx::{Executor, PgPool, postgres::PgPoolOptions};

const BALANCES: &str = "SELECT string_agg(balance::text, ' ' ORDER BY id) FROM accounts";

#[test]
fn the_page_prints_each_recipe() {
    for recipe in [
        include_str!("recipes/blocking_invitation.rs"),
        include_str!("recipes/fenced_transfer.rs"),
        include_str!("recipes/locked_transfer.rs"),
    ] {
        assert_eq!(manual::example("languages/rust.md", recipe), recipe);
    }
}

/// Two accounts with 100 each, and a pool with fewer connections than there are callers.
async fn bank() -> (PostgresServer, PgPool) {
    let server = PostgresServer::start();
    server.sql("postgres", "CREATE TABLE accounts (id bigint PRIMARY KEY, balance bigint NOT NULL)");
    server.sql("postgres", "INSERT INTO accounts VALUES (1, 100), (2, 100)");
    let pool = PgPoolOptions::new().max_connections(2).connect(&server.url("postgres")).await.unwrap();
    (server, pool)
}

/// Leaves balances of 10 and 190.
async fn keeps_the_total(server: &PostgresServer, transfer: impl AsyncFn(i64, i64, i64) -> Result<bool, String>) {
    assert_eq!(transfer(1, 2, -500).await, Ok(false));
    assert!(transfer(1, 7, 30).await.is_err(), "there is no account 7");
    let moved = try_join_all([30; 5].map(|amount| transfer(1, 2, amount))).await.unwrap();
    assert_eq!(moved.into_iter().filter(|moved| *moved).count(), 3);
    assert_eq!(server.value("postgres", BALANCES), "10 190");
}

mod locked_transfer {
    use super::*;
    include!("recipes/locked_transfer.rs");

    #[tokio::test]
    #[ignore = "needs PostgreSQL"]
    async fn neither_makes_nor_loses_money() {
        let (server, pool) = bank().await;
        let transfer = async |from, to, amount| transfer(&pool, from, to, amount).await.map_err(|why| why.to_string());
        keeps_the_total(&server, transfer).await;
    }
}

mod fenced_transfer {
    use super::*;
    include!("recipes/fenced_transfer.rs");

    /// A commit then waits for the advisory lock 1.
    const GATE: &str = "CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql \
        AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END'; \
        CREATE CONSTRAINT TRIGGER gate AFTER UPDATE OF balance ON accounts INITIALLY DEFERRED \
        FOR EACH ROW EXECUTE FUNCTION gate()";

    #[tokio::test]
    #[ignore = "needs PostgreSQL"]
    async fn keeps_the_total_and_reports_a_commit_that_has_lost_its_lock() {
        let (server, pool) = bank().await;
        let url = StoreUrl::parse(&format!("{}?timeout=1m", server.url("postgres"))).unwrap();
        FencedTable::new("accounts").unwrap().strict().install(url).await.unwrap();
        let locks = crate::open("recipe-transfer").await;
        let transfer =
            async |from, to, amount| transfer(&locks, &pool, from, to, amount).await.map_err(|why| why.to_string());
        keeps_the_total(&server, transfer).await;

        server.sql("postgres", GATE);
        let mut gate = pool.begin().await.unwrap();
        gate.execute("SELECT pg_advisory_xact_lock(1)").await.unwrap();
        let lose_the_lock = async {
            while gate.fetch_all("SELECT FROM pg_locks WHERE NOT granted").await.unwrap().is_empty() {}
            locks.store().force(&fencepost::LockName::new("accounts/1").unwrap(), None).await.unwrap();
            gate.rollback().await.unwrap();
        };
        let raced = async { tokio::join!(transfer(2, 1, 90), lose_the_lock).0 };
        let outcome = tokio::time::timeout(Duration::from_secs(60), raced).await.unwrap();
        assert_eq!(outcome, Ok(true), "an error would make the caller transfer again");
        assert_eq!(server.value("postgres", BALANCES), "100 100");
    }
}

mod blocking_invitation {
    include!("recipes/blocking_invitation.rs");

    #[test]
    fn each_customer_gets_their_own_receipt_and_a_reused_key_is_refused() {
        let locks = Locks::open("memory:recipe-invitation").unwrap().for_efficiency();
        let first = invite(&locks, 1, "invite-1", "to ann").unwrap();
        let second = invite(&locks, 2, "invite-1", "to ann").unwrap();
        assert_eq!((first.0, second.0), (200, 200));
        assert_ne!(first.1, second.1);

        assert_eq!(invite(&locks, 1, "invite-1", "to ann").unwrap(), first);
        assert_eq!(invite(&locks, 1, "invite-1", "to bob").unwrap().0, 422);
        assert_eq!(invite(&locks, 1, "", "to ann").unwrap().0, 400);
        assert_eq!(invite(&locks, 1, "a\tb", "to ann").unwrap().0, 400);
    }
}
