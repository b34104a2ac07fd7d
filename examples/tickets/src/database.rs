//! Connects to PostgreSQL, and sets up the tables. Every instance does so at every start.

use std::time::Duration;

use fencepost::{
    sqlx::{create_once_table, transaction_lock},
    stores::postgres::{fenced::FencedTable, migrate_url},
    url::StoreUrl,
};
use sqlx::{PgPool, postgres::PgConnectOptions};

/// Adds the shows that are missing. The two statements run as one transaction.
const SEED: &str = "
    SELECT fencepost_bypass_fence();
    INSERT INTO shows (id, free_seats)
    SELECT id, 100 FROM generate_series(1, 2) AS id
    WHERE id NOT IN (SELECT id FROM shows)
    ON CONFLICT DO NOTHING";

pub async fn open(database_url: &str, store_url: &str) -> anyhow::Result<PgPool> {
    // The server ends the transaction of a frozen instance, which frees its rows and locks.
    let idle_timeout = ("idle_in_transaction_session_timeout", "10s");
    let options = database_url.parse::<PgConnectOptions>()?.options([idle_timeout]);
    let pool = PgPool::connect_with(options).await?;

    set_up(&pool, database_url, store_url).await?;
    Ok(pool)
}

async fn set_up(pool: &PgPool, database_url: &str, store_url: &str) -> anyhow::Result<()> {
    // Redis needs no migration. A store in MySQL would need `stores::mysql::migrate_url`.
    let store = StoreUrl::parse(store_url)?;
    if store.scheme().starts_with("postgres") {
        migrate_url(store).await?;
    }

    create_tables(pool).await?;
    let shows = FencedTable::new("shows")?.strict().lock("shows/{id}")?;
    shows.install(StoreUrl::parse(database_url)?).await?;
    sqlx::raw_sql(SEED).execute(pool).await?;
    Ok(())
}

/// Stands for your own migrations.
async fn create_tables(pool: &PgPool) -> anyhow::Result<()> {
    let mut transaction = pool.begin().await?;
    transaction_lock(&mut transaction, "schema", Duration::from_secs(60)).await?;

    let exists = "SELECT EXISTS (SELECT FROM pg_tables WHERE schemaname = current_schema AND tablename = 'shows')";
    if !sqlx::query_scalar::<_, bool>(exists).fetch_one(&mut *transaction).await? {
        sqlx::raw_sql(include_str!("schema.sql")).execute(&mut *transaction).await?;
        create_once_table(&mut *transaction).await?;
    }

    Ok(transaction.commit().await?)
}
