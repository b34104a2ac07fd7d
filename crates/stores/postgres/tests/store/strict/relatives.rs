//! What is done to a partition, a child or a parent must not weaken the other tables.

use fencepost_core::{
    error::{Error, ErrorKind},
    url::StoreUrl,
};
use fencepost_postgres::fenced::{FencedTable, NO_FENCE, STALE_FENCE, StrictTable, WRONG_LOCK};
use fencepost_servers::PostgresServer;
use tokio_postgres::Client;

use super::{ACCEPTED, connected, outcome};

const PARTITIONS: &str = "CREATE TABLE orders (id int PRIMARY KEY) PARTITION BY LIST (id); \
    CREATE TABLE one PARTITION OF orders FOR VALUES IN (1); CREATE TABLE rest PARTITION OF orders DEFAULT";
const NESTED: &str = "CREATE TABLE orders (id int PRIMARY KEY) PARTITION BY RANGE (id); \
    CREATE TABLE low PARTITION OF orders FOR VALUES FROM (0) TO (10) PARTITION BY LIST (id); \
    CREATE TABLE one PARTITION OF low FOR VALUES IN (1); CREATE TABLE rest PARTITION OF low DEFAULT";
const CHILD: &str = "CREATE TABLE orders (id int PRIMARY KEY); CREATE TABLE one (PRIMARY KEY (id)) INHERITS (orders)";
const DETACH: &str = "ALTER TABLE orders DETACH PARTITION one";
const DISINHERIT: &str = "ALTER TABLE one NO INHERIT orders";

/// The manual asks for the removal before a table is dropped, so people will also run it for an old partition.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_partition_or_child_cannot_change_the_checks_of_its_parent() {
    for schema in [PARTITIONS, NESTED, CHILD] {
        let shop = Shop::new(schema).await;
        shop.fence("orders").await;
        assert_refused(table("one").remove(shop.url()).await, "is part of public.orders");
        assert_refused(table("one").without_lock().install(shop.url()).await, "is part of public.orders");
        shop.assert_intact("orders").await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_new_child_is_fenced_through_its_parent() {
    let shop = Shop::new(CHILD).await;
    shop.fence("orders").await;
    shop.sql("CREATE TABLE keyed (PRIMARY KEY (id)) INHERITS (orders); CREATE TABLE keyless () INHERITS (orders)");
    assert_refused(table("keyed").install(shop.url()).await, "is part of public.orders");
    assert_refused(table("keyless").install(shop.url()).await, "fence its parent");

    table("orders").install(shop.url()).await.unwrap();
    assert_eq!(outcome(&shop.client, "INSERT INTO keyless VALUES (3)").await, NO_FENCE);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_parent_cannot_replace_the_checks_of_its_child() {
    let shop = Shop::new(CHILD).await;
    shop.fence("one").await;
    assert_refused(table("orders").install(shop.url()).await, "its child public.one has other checks");
    shop.assert_intact("one").await;

    table("one").remove(shop.url()).await.unwrap();
    shop.fence("orders").await;
    shop.sql("CREATE TABLE other (id int PRIMARY KEY); ALTER TABLE one INHERIT other");
    assert_refused(table("other").install(shop.url()).await, "its child public.one has other checks");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_detached_table_leaves_its_former_parent_intact() {
    for (schema, detach) in [(PARTITIONS, DETACH), (CHILD, DISINHERIT)] {
        let shop = Shop::new(schema).await;
        shop.fence("orders").await;
        shop.sql(detach);
        shop.sql("SELECT fencepost_bypass_fence(); TRUNCATE one");
        shop.assert_intact("orders").await;

        table("one").remove(shop.url()).await.unwrap();
        assert_eq!(outcome(&shop.client, "INSERT INTO one VALUES (3); TRUNCATE one").await, ACCEPTED);
        table("one").install(shop.url()).await.unwrap();
        shop.assert_intact("orders").await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn only_the_parent_can_change_the_checks_that_it_shares_with_a_former_child() {
    let shop = Shop::new(CHILD).await;
    shop.fence("orders").await;
    shop.sql(DISINHERIT);
    assert_refused(table("one").without_lock().install(shop.url()).await, "shares its checks with public.orders");
    shop.sql("DROP TRIGGER fencepost_after ON orders");
    table("orders").install(shop.url()).await.unwrap();
    shop.assert_intact("orders").await;

    table("orders").remove(shop.url()).await.unwrap();
    shop.assert_intact("one").await;
    assert_refused(table("orders").install(shop.url()).await, "public.one, a renamed table or a former child");

    table("one").remove(shop.url()).await.unwrap();
    let left = "SELECT concat(to_regproc('fencepost_deleted_orders'), to_regclass('fencepost_deleted_orders'), \
        to_regclass('fencepost_former_orders'))";
    assert_eq!(shop.server.value("postgres", left), "");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_removal_sees_a_parent_that_the_table_gets_while_it_waits() {
    let shop = Shop::new(CHILD).await;
    shop.fence("orders").await;
    shop.sql(DISINHERIT);
    shop.client.batch_execute("BEGIN; ALTER TABLE one INHERIT orders").await.unwrap();

    let url = StoreUrl::parse(&format!("{}?timeout=20s", shop.server.url("postgres"))).unwrap();
    let is_waiting = async || shop.server.value("postgres", "SELECT count(*) FROM pg_locks WHERE NOT granted") == "1";
    let commit = async {
        crate::eventually(crate::TTL, "the removal waits", is_waiting).await;
        shop.client.batch_execute("COMMIT").await.unwrap();
    };
    let child = table("one");
    assert_refused(tokio::join!(child.remove(url), commit).0, "is part of public.orders");
}

struct Shop {
    server: PostgresServer,
    client: Client,
}

impl Shop {
    async fn new(schema: &str) -> Self {
        let server = PostgresServer::start();
        server.sql("postgres", schema);
        Self { client: connected(&server.url("postgres")).await, server }
    }

    fn url(&self) -> StoreUrl {
        StoreUrl::parse(&self.server.url("postgres")).unwrap()
    }

    fn sql(&self, text: &str) {
        self.server.sql("postgres", text);
    }

    /// Makes a table strict with a declared lock, and leaves a tombstone with the fence 10 for the key 2.
    async fn fence(&self, name: &str) {
        table(name).lock("sales").unwrap().install(self.url()).await.unwrap();
        self.sql(&format!(
            "SELECT fencepost_add_fence('sales', 10); INSERT INTO {name} VALUES (2); DELETE FROM {name}"
        ));
    }

    /// Asserts that the table still has all that [`fence`](Self::fence) gave it.
    async fn assert_intact(&self, name: &str) {
        let insert = |lease, id| format!("SELECT fencepost_add_fence({lease}); INSERT INTO {name} VALUES ({id})");
        let foreign_delete = format!("{}; DELETE FROM {name}", insert("'other', 99", 3));
        assert_eq!(outcome(&self.client, &format!("INSERT INTO {name} VALUES (3)")).await, NO_FENCE);
        assert_eq!(outcome(&self.client, &insert("'sales', 9", 2)).await, STALE_FENCE);
        assert_eq!(outcome(&self.client, &foreign_delete).await, WRONG_LOCK);
    }
}

fn table(name: &str) -> StrictTable {
    FencedTable::new(name).unwrap().strict()
}

#[track_caller]
fn assert_refused(result: Result<(), Error>, reason: &str) {
    let error = result.expect_err(reason);
    assert!(error.kind() == ErrorKind::Misconfigured && error.to_string().contains(reason), "{error}");
}
