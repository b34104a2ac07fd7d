//! `fencepost doctor` on servers that are set wrongly, and on some that are not.

use std::sync::Arc;

use fencepost_core::{
    cells::{Change, Expected},
    claim::Patience,
    diagnosis::{Finding, Severity},
};
use fencepost_servers::{PgBouncer, PostgresServer, WallClock};

use super::{TTL, claim, granted, migrated, name, open, says};

async fn findings(url: &str) -> Vec<Finding> {
    open(url).await.unwrap().diagnose().await.unwrap()
}

fn set(server: &PostgresServer, setting: &str, to: &str) {
    server.sql("postgres", &format!("ALTER SYSTEM SET {setting} = '{to}'"));
    server.sql("postgres", "SELECT pg_reload_conf()");
    server.wait_for(&format!("SELECT current_setting('{setting}') = '{to}'"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn standbys_and_permissions_are_reported() {
    let server = migrated(&["fsync=on"]).await;
    let url = server.url("postgres");
    let good = findings(&url).await;
    assert!(good.iter().all(|finding| finding.severity == Severity::Ok), "{good:?}");

    // This standby is not connected, and each commit would wait for it.
    set(&server, "synchronous_standby_names", "s1");
    says(&findings(&url).await, "standbys", Severity::Unusable, "that is not connected");
    set(&server, "synchronous_standby_names", "");
    let _standby = server.standby("s1");
    says(&findings(&url).await, "standbys", Severity::Efficiency, "may lack a grant");
    set(&server, "synchronous_standby_names", "s1");
    server.wait_for("SELECT count(*) = 1 FROM pg_stat_replication WHERE sync_state = 'sync'");
    says(&findings(&url).await, "standbys", Severity::Ok, "1 connected");
    let unnamed = server.standby("s2");
    says(&findings(&url).await, "standbys", Severity::Risk, "does not wait for 1 of them");
    for (names, severity) in
        [("s1, s2", Severity::Risk), ("ANY 1 (s1, s2)", Severity::Risk), ("2 (s1, s2)", Severity::Ok)]
    {
        set(&server, "synchronous_standby_names", names);
        server.wait_for("SELECT count(*) = 2 FROM pg_stat_replication WHERE sync_state <> 'async'");
        if severity == Severity::Ok {
            server.wait_for("SELECT count(*) = 2 FROM pg_stat_replication WHERE sync_state = 'sync'");
        }
        says(&findings(&url).await, "standbys", severity, "2 connected");
    }
    set(&server, "synchronous_standby_names", "s1");
    drop(unnamed);
    server.wait_for("SELECT count(*) = 1 FROM pg_stat_replication");
    server.sql("postgres", "ALTER ROLE postgres SET synchronous_commit = local");
    says(&findings(&url).await, "standbys", Severity::Efficiency, "set `synchronous_commit = on`");
    server.sql("postgres", "ALTER ROLE postgres SET synchronous_commit = remote_write");
    says(&findings(&url).await, "standbys", Severity::Risk, "if both hosts crash");
    server.sql(
        "postgres",
        "ALTER ROLE postgres RESET ALL; CREATE ROLE viewer LOGIN; GRANT USAGE ON SCHEMA fencepost TO viewer; \
                            GRANT SELECT ON ALL TABLES IN SCHEMA fencepost TO viewer",
    );
    let viewer = findings(&format!("postgres://viewer@{}/postgres", server.address())).await;
    says(&viewer, "rights", Severity::Unusable, "UPDATE ON fencepost.locks");
    says(&viewer, "standbys", Severity::Unseen, "pg_read_all_stats");
    set(&server, "synchronous_standby_names", "s10");
    says(
        &findings(&format!("postgres://viewer@{}/postgres", server.address())).await,
        "standbys",
        Severity::Unusable,
        "not connected",
    );
    set(&server, "synchronous_standby_names", "s1");
    server.sql("postgres", "ALTER ROLE viewer SET default_transaction_read_only = on");
    let reader = findings(&format!("postgres://viewer@{}/postgres", server.address())).await;
    says(&reader, "rights", Severity::Unusable, "`default_transaction_read_only` is on");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn what_an_administrator_did_to_the_tables_is_reported() {
    let server = migrated(&["fsync=on"]).await;
    let sql = |text| server.sql("postgres", text);
    let url = format!("postgres://app@{}/postgres", server.address());
    sql(
        "CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA fencepost TO app; GRANT ALL ON ALL TABLES IN SCHEMA fencepost TO app",
    );
    sql("ALTER TABLE fencepost.cells SET UNLOGGED");
    says(&findings(&url).await, "fsync", Severity::Efficiency, "UNLOGGED");
    sql("ALTER TABLE fencepost.locks ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON fencepost.locks USING (true)");
    says(&findings(&url).await, "rights", Severity::Risk, "row-level security");

    // The claim would find no row, and could make none.
    granted(&open(&server.url("postgres")).await.unwrap(), &claim("x", TTL)).await;
    sql("ALTER POLICY p ON fencepost.locks USING (fence = 0) WITH CHECK (true)");
    let error = open(&url).await.unwrap().claim(&claim("x", TTL), Patience::Once).await.unwrap_err();
    assert!(error.to_string().contains("hides the row"), "{error}");

    let change = Change::write(name("x"), Expected::Absent, *b"x").unwrap();
    open(&server.url("postgres")).await.unwrap().cells().unwrap().change(&change).await.unwrap();
    sql(
        "ALTER TABLE fencepost.cells ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON fencepost.cells USING (version = 0) WITH CHECK (true)",
    );
    let error = open(&url).await.unwrap().cells().unwrap().change(&change).await.unwrap_err();
    assert!(error.to_string().contains("hides the row"), "{error}");

    // As after an upgrade that has added the function. Claims need it only after a restart.
    sql("REVOKE EXECUTE ON FUNCTION fencepost.now_us, fencepost.follow_clock FROM PUBLIC");
    says(&findings(&url).await, "rights", Severity::Unusable, "EXECUTE");
    let error = open(&format!("{url}?fence=clock")).await.unwrap_err();
    assert!(error.to_string().contains("follow_clock"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn clocks_that_are_apart_are_reported() {
    let clock = Arc::new(WallClock::new().unwrap());
    let server = PostgresServer::start_on(&clock);
    crate::migrate(&server.url("postgres")).await.unwrap();
    clock.stand_apart(90).unwrap();
    says(&findings(&server.url("postgres")).await, "clock", Severity::Risk, "leases end early or late");
}

/// Our own connections override the role's settings, so these matter only behind a pooler.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn fsync_a_pooler_and_the_roles_settings_behind_it_are_reported() {
    let server = migrated(&["wal_level=logical"]).await;
    // A subscriber is no standby.
    let connection = format!("host=127.0.0.1 port={} user=postgres dbname=postgres", server.address().port());
    server.sql("postgres", "CREATE PUBLICATION p");
    server.sql("postgres", "SELECT pg_create_logical_replication_slot('s', 'pgoutput')");
    server.sql(
        "template1",
        &format!("CREATE SUBSCRIPTION s CONNECTION '{connection}' PUBLICATION p WITH (create_slot = false, copy_data = false)"),
    );
    server.wait_for("SELECT count(*) = 1 FROM pg_stat_replication");
    says(&findings(&server.url("postgres")).await, "standbys", Severity::Ok, "none");
    // But commits can wait for it.
    set(&server, "synchronous_standby_names", "s");
    server.wait_for("SELECT count(*) = 1 FROM pg_stat_replication WHERE sync_state = 'sync'");
    says(&findings(&server.url("postgres")).await, "standbys", Severity::Ok, "0 connected");
    let _standby = server.standby("s1");
    says(&findings(&server.url("postgres")).await, "standbys", Severity::Efficiency, "only for a subscriber");
    set(&server, "synchronous_standby_names", "");

    server.sql("postgres", "ALTER ROLE postgres SET statement_timeout = '200ms'");
    server.sql("postgres", "ALTER ROLE postgres SET default_transaction_isolation = 'serializable'");
    let direct = findings(&server.url("postgres")).await;
    says(&direct, "fsync", Severity::Efficiency, "fences repeat"); // the harness turns it off
    for check in ["pooler", "time-limits", "isolation"] {
        says(&direct, check, Severity::Ok, "");
    }
    let pooler = PgBouncer::before(server.address(), 2, &[]);
    let pooled = findings(&pooler.url("postgres")).await;
    says(&pooled, "pooler", Severity::Risk, "waiters poll every 200ms");
    says(&pooled, "time-limits", Severity::Risk, "`statement_timeout 200ms`");
    says(&pooled, "isolation", Severity::Risk, "`serializable`");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn other_functions_are_reported_and_much_older_ones_are_refused() {
    let server = migrated(&[]).await;
    let url = server.url("postgres");
    server.sql("postgres", "DROP FUNCTION fencepost.force");
    says(&findings(&url).await, "tables", Severity::Risk, "fencepost migrate");
    server.sql("postgres", "DROP FUNCTION fencepost.queue_several");
    let error = open(&url).await.unwrap_err();
    assert!(error.advice().unwrap().contains("fencepost migrate"), "{error}");
    crate::migrate(&url).await.unwrap();
    open(&url).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_standby_that_is_unreachable_and_one_that_was_promoted_are_reported() {
    let server = migrated(&[]).await;
    let standby = server.standby("barman_receive_wal");
    let url = format!("postgres://postgres@{0},{0},{1}/postgres", server.address(), standby.address());
    let found = findings(&url).await;
    says(&found, "standbys", Severity::Ok, "none");
    assert!(found.iter().all(|finding| finding.check != "primaries"), "{found:?}");
    standby.promote();
    server.sql("postgres", "SELECT pg_create_physical_replication_slot('away')");
    let found = findings(&url).await;
    says(&findings(&server.url("postgres")).await, "standbys", Severity::Risk, "slots are not in use");
    says(&found, "primaries", Severity::Efficiency, "several servers take writes");
}
