use fencepost::{
    Correctness, Lease,
    sqlx::{Error, Row, fenced},
};

async fn refund(pool: &sqlx::PgPool, lease: &Lease<Correctness>, order: i64) -> Result<(), Error> {
    fenced(pool, &[Row::new(lease, "orders").key("id", order)], async |db| {
        let read = sqlx::query_scalar("SELECT total FROM orders WHERE id = $1").bind(order);
        let total: i64 = read.fetch_one(&mut *db).await?;
        sqlx::query("INSERT INTO refunds VALUES ($1, $2)").bind(order).bind(total).execute(db).await?;
        Ok(())
    })
    .await
}
