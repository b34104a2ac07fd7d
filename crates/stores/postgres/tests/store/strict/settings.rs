//! Databases with an unusual encoding, or in which a backslash begins an escape.

use std::{fs, path::Path};

use fencepost_core::url::StoreUrl;
use fencepost_postgres::fenced::{FencedTable, STALE_FENCE};
use fencepost_servers::PostgresServer;

use super::{ACCEPTED, connected, outcome};

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_table_can_be_strict_in_any_encoding_and_without_standard_strings() {
    let server = PostgresServer::start();
    // PostgreSQL 19 has only standard strings.
    let has_old_strings = server.value("postgres", "SELECT current_setting('server_version_num')::int < 190000") == "t";
    let old_strings = if has_old_strings { "off" } else { "on" };

    for (database, encoding, strings) in
        [("latin", "LATIN1", "on"), ("ascii", "SQL_ASCII", "on"), ("escapes", "UTF8", old_strings)]
    {
        server.sql(
            "postgres",
            &format!("CREATE DATABASE {database} ENCODING '{encoding}' LOCALE 'C' TEMPLATE template0"),
        );
        server.sql("postgres", &format!("ALTER DATABASE {database} SET standard_conforming_strings = {strings}"));
        let client = connected(&server.url(database)).await;
        let schema = r#"CREATE TABLE "café" (id text PRIMARY KEY); INSERT INTO "café" VALUES ('é'), ('ü')"#;
        client.batch_execute(schema).await.unwrap();

        let url = StoreUrl::parse(&format!("{}?timeout=1m", server.url(database))).unwrap();
        let table = FencedTable::new("café").unwrap().strict();
        table.clone().lock("café/{id}").unwrap().install(url.clone()).await.expect(database);
        let refresh = format!("SET TRANSACTION READ ONLY; {}", table.install_statements().join(";"));
        assert_eq!(outcome(&client, &refresh).await, ACCEPTED, "{database} is up to date");

        let both = r#"SELECT fencepost_add_fence('café/é', 7); SELECT fencepost_add_fence('café/ü', 3);
            UPDATE "café" SET fence = fence"#;
        assert_eq!(outcome(&client, both).await, ACCEPTED, "{database}");
        for (fence, expected) in [(6, STALE_FENCE), (8, ACCEPTED)] {
            let call = format!(r#"'[{{"lock": "café/é", "fence": {fence}, "table": "café", "key": {{"id": "é"}}}}]'"#);
            let steps = format!(
                "SELECT fencepost_begin_work({call}); SELECT fencepost_check_rows(fencepost_advance_rows({call}))"
            );
            assert_eq!(outcome(&client, &steps).await, expected, "{database}");
        }

        table.remove(url).await.expect(database);
        assert_eq!(server.value(database, "SELECT count(*) FROM pg_class WHERE relname LIKE 'fencepost%'"), "0");
    }
}

/// The server converts a whole request, comments included, and fails at a character that its encoding lacks.
#[test]
fn all_shipped_sql_is_ascii() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut paths = ["patterns/src", "stores/mysql/src", "stores/postgres/src"].map(|path| crates.join(path)).to_vec();
    let mut files = 0;
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "sql") {
            assert!(fs::read(&path).unwrap().is_ascii(), "{}", path.display());
            files += 1;
        }
    }
    assert!(files > 0);
}
