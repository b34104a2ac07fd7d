use fencepost::{Correctness, Lease};

async fn refund(
    db: &mut tokio_postgres::Client,
    lease: &Lease<Correctness>,
    order: i64,
) -> Result<(), Box<dyn std::error::Error>> {
    let lock = lease.name().as_str();
    let fence = i64::from(lease.fence());

    let advance = db.transaction().await?;
    advance.execute("SELECT fencepost_advance($1, $2)", &[&lock, &fence]).await?;
    let touch = "UPDATE orders SET fence = fence WHERE id = $1 RETURNING xmin::text";
    let version: String = advance.query_one(touch, &[&order]).await?.get(0);
    advance.commit().await?;

    let work = db.transaction().await?;
    work.execute("SELECT fencepost_add_fence($1, $2)", &[&lock, &fence]).await?;
    let total: i64 = work.query_one("SELECT total FROM orders WHERE id = $1", &[&order]).await?.get(0);
    work.execute("INSERT INTO refunds VALUES ($1, $2)", &[&order, &total]).await?;
    let check = "SELECT FROM orders WHERE id = $1 AND xmin::text = $2 FOR NO KEY UPDATE";
    work.query_opt(check, &[&order, &version]).await?.ok_or("a newer holder has reached the order")?;
    Ok(work.commit().await?)
}
