//! Calls of `fencepost::sqlx::fenced` that overlap under one lease.

use std::assert_matches;

use fencepost::{
    sqlx::{Error, Row, fenced},
    stores::mysql::fenced::FencedTable,
    url::StoreUrl,
};
use fencepost_servers::MysqlServer;
use futures_util::future::try_join_all;
use sqlx::{Executor, Pool, query_scalar};
use tokio::time::timeout;

use crate::{
    open,
    table_faults::{PATIENCE, TABLES, shop},
    tables::{static_sql, take},
};

/// `$other` is the URL of a second database with the same tables.
macro_rules! loses_no_update {
    ($db:ty, $url:expr, $other:expr) => {
        let pool = Pool::<$db>::connect(&$url).await.unwrap();
        let lease = take(&open(&format!("turns{}", <$db as sqlx::Database>::NAME)).await, "items").await;
        let rows = [Row::new(&lease, "items").key("id", 1)];
        let read = || query_scalar::<$db, i64>("SELECT sold FROM items WHERE id = 1");
        let sell = async |pool: &Pool<$db>| {
            fenced(pool, &rows, async |db| {
                let sold = read().fetch_one(&mut *db).await?;
                Ok::<_, Error>(db.execute(static_sql(format!("UPDATE items SET sold = {sold} + 1 WHERE id = 1"))).await?)
            })
            .await
        };
        try_join_all((0..30).map(|_| sell(&pool))).await.unwrap();
        assert_eq!(read().fetch_one(&pool).await.unwrap(), 30);

        let other = Pool::<$db>::connect(&$other).await.unwrap();
        let nested = fenced(&pool, &rows, async |_| {
            assert_matches!(sell(&pool.clone()).await, Err(Error::Invalid(advice)) if advice.contains("inside the work"));
            try_join_all((0..5).map(|_| sell(&other))).await
        });
        timeout(PATIENCE, nested).await.unwrap().unwrap();
        assert_eq!(read().fetch_one(&other).await.unwrap(), 5);
    };
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn calls_under_one_lease_lose_no_update_on_postgres() {
    let (server, other) = (shop().await, shop().await);
    loses_no_update!(sqlx::Postgres, server.url("postgres"), other.url("postgres"));
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn calls_under_one_lease_lose_no_update_on_mariadb() {
    let servers = [MysqlServer::start(), MysqlServer::start()];
    for server in &servers {
        server.sql(TABLES);
        let table = FencedTable::new("items").unwrap().strict();
        table.install(StoreUrl::parse(&format!("{}?timeout=1m", server.url())).unwrap()).await.unwrap();
    }
    loses_no_update!(sqlx::MySql, servers[0].url(), servers[1].url());
}
