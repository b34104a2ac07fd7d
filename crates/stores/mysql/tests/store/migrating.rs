//! Only a migration creates the tables.

use fencepost_core::{claim::Patience, error::ErrorKind, url::StoreUrl};
use fencepost_mysql::{Migrated, migrate_url};
use fencepost_servers::MysqlServer;

use super::{Start, TTL, claim, client, open, take};

on_both_servers!(c3_no_client_replaces_dropped_tables);

async fn c3_no_client_replaces_dropped_tables(start: Start) {
    let server = start(&[]);
    let running = client(&server).await;
    take(&running, "x", TTL).await;
    server.sql("DROP TABLE fencepost_locks, fencepost_cells");

    let of_claim = running.claim(&claim("x", TTL), Patience::Once).await.unwrap_err();
    for error in [of_claim, open(&server.url()).await.unwrap_err()] {
        assert_eq!(error.kind(), ErrorKind::Misconfigured, "{error}");
        assert!(error.to_string().contains("fencepost migrate"), "{error}");
    }
    assert_eq!(server.sql("SHOW TABLES"), [""; 0]);

    assert_eq!(migrate_url(StoreUrl::parse(&server.url()).unwrap()).await.unwrap(), Migrated::Created);
    take(&running, "x", TTL).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn a_migration_needs_the_permission_to_create_only_what_is_missing() {
    let server = MysqlServer::start();
    server.sql("CREATE USER app; GRANT SELECT, INSERT, UPDATE ON test.* TO app");
    let migrate = |user| migrate_url(StoreUrl::parse(&server.url().replace("root", user)).unwrap());
    assert_eq!(migrate("app").await.unwrap(), Migrated::UpToDate);

    server.sql("DROP TABLE fencepost_cells"); // as after a migration that was interrupted
    let error = migrate("app").await.unwrap_err();
    assert!(error.kind() == ErrorKind::PermissionDenied && error.to_string().contains("may create"), "{error}");
    assert_eq!(migrate("root").await.unwrap(), Migrated::Created);

    server.sql("RENAME TABLE fencepost_locks TO elsewhere");
    let error = migrate("root").await.unwrap_err();
    assert!(error.to_string().contains("rename it back"), "{error}");
}
