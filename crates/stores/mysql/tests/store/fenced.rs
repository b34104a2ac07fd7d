//! Tables that cannot be strict, and the names of tables.

use fencepost_mysql::fenced::FencedTable;
use fencepost_servers::{MysqlServer, manual};

#[test]
#[ignore = "needs MariaDB"]
fn the_documented_condition_rejects_an_older_fence() {
    let example = manual::example("guides/fence-a-resource.md", "UPDATE invoices SET state");
    let update = example.lines().last().unwrap().trim_end_matches(';');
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
    let script = FencedTable::new("a`b").unwrap().column("c`d").unwrap().strict().install_statements().concat();
    assert!(script.contains("ALTER TABLE `a``b` ADD COLUMN `c``d`"), "{script}");
    assert!(FencedTable::new("shop.orders").is_err());
}
