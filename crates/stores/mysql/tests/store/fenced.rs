//! Tables that reject old fences.

use fencepost_core::url::StoreUrl;
use fencepost_mysql::fenced::{FencedTable, fence_table_url};
use fencepost_servers::MysqlServer;

use super::{TTL, claim, client, granted, release};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn a_fenced_table_rejects_an_older_fence() {
    let server = MysqlServer::start();
    server
        .sql("CREATE TABLE `the orders` (id INT PRIMARY KEY, state TEXT); INSERT INTO `the orders` VALUES (1, 'new')");
    let table = FencedTable::new("the orders").unwrap();
    for _ in 0..2 {
        fence_table_url(StoreUrl::parse(&server.url()).unwrap(), &table).await.unwrap(); // it can be repeated
    }

    fence_table_url(StoreUrl::parse(&server.url()).unwrap(), &table.clone().column("second").unwrap()).await.unwrap();
    let store = client(&server).await;
    let mut fences = Vec::new();
    for _ in 0..2 {
        let claim = claim("x", TTL);
        fences.push(granted(&store, &claim).await.fence.unwrap());
        _ = release(&store, &claim).await;
    }

    let write =
        |fence| server.try_sql(&format!("UPDATE `the orders` SET state = 'sent', fence = {fence} WHERE id = 1"));
    write(fences[1]).unwrap();
    let refused = write(fences[0]).unwrap_err();
    assert!(refused.contains("45FP2") && refused.contains("stale"), "{refused}");
    server.sql("UPDATE `the orders` SET state = 'seen'"); // keeps the fence
    assert!(write(fences[0]).is_err());
    assert!(
        fence_table_url(StoreUrl::parse(&server.url()).unwrap(), &FencedTable::new("nowhere").unwrap()).await.is_err()
    );

    let of_text = fence_table_url(StoreUrl::parse(&server.url()).unwrap(), &table.clone().column("state").unwrap())
        .await
        .unwrap_err();
    assert!(of_text.to_string().contains("cannot compare fences"), "{of_text}");
    server.sql("RENAME TABLE `the orders` TO archive; CREATE TABLE `the orders` (id INT PRIMARY KEY)");
    let error = fence_table_url(StoreUrl::parse(&server.url()).unwrap(), &table).await.unwrap_err();
    assert!(error.to_string().contains("on another table"), "{error}");
}

#[test]
#[ignore = "needs MariaDB"]
fn the_documented_condition_rejects_an_older_fence() {
    let page =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/guides/fence-a-resource.md"))
            .unwrap();
    let (_, section) = page.split_once("### Tables without triggers").unwrap();
    let update = section.split('`').find(|code| code.starts_with("UPDATE invoices")).unwrap();
    let server = MysqlServer::start();
    server.sql("CREATE TABLE invoices (id INT PRIMARY KEY, state TEXT, fence BIGINT NOT NULL DEFAULT 0)");
    let seen = 1_u64 << 62; // a double cannot tell it from its neighbours
    for (fence, changed, state) in [(seen - 1, 0, "new"), (seen, 1, "settled"), (seen + 1, 1, "settled")] {
        let rows = server.sql(&format!(
            "REPLACE INTO invoices VALUES (1, 'new', {seen}); PREPARE settle FROM \"{update}\"; SET @id = 1, @fence = {fence}; \
             EXECUTE settle USING @fence, @id, @fence; SELECT ROW_COUNT(), state, fence FROM invoices"
        ));
        assert_eq!(rows, [format!("{changed}\t{state}\t{}", fence.max(seen))]);
    }
}

#[test]
fn names_are_quoted() {
    let script = FencedTable::new("a`b").unwrap().column("c`d").unwrap().script();
    assert!(script.contains("ALTER TABLE `a``b` ADD COLUMN `c``d`"), "{script}");
    assert!(FencedTable::new("shop.orders").is_err());
}
