use sqlx::{PgPool, postgres::PgConnectOptions};

async fn connect(pgbouncer_url: &str) -> sqlx::Result<PgPool> {
    let options = pgbouncer_url.parse::<PgConnectOptions>()?;
    let options = options.statement_cache_capacity(0); // each transaction can get another session
    let options = options.extra_float_digits(None); // PgBouncer refuses this parameter
    PgPool::connect_with(options).await
}
