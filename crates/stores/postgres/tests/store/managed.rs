//! Stand-ins for managed services: a real server that refuses or reports what they do.

use fencepost_core::diagnosis::Severity;
use fencepost_postgres::Migrated;

use super::*;

/// Makes a function of the server fail with this SQLSTATE.
fn refuse(server: &PostgresServer, function: &str, signature: &str, code: &str) {
    server.sql(
        "postgres",
        &format!(
            "ALTER FUNCTION pg_catalog.{function} RENAME TO real_{function}; \
             CREATE FUNCTION pg_catalog.{function}{signature} LANGUAGE plpgsql \
             AS $$ BEGIN RAISE 'not on this service' USING ERRCODE = '{code}'; END $$"
        ),
    );
}

/// Migrates as a role that is no superuser, and takes the first fence.
async fn set_up(server: &PostgresServer) -> String {
    server.sql("postgres", "CREATE ROLE app LOGIN; GRANT CREATE ON DATABASE postgres TO app");
    let url = format!("postgres://app@{}/postgres", server.address());
    assert_eq!(crate::migrate(&url).await.unwrap(), Migrated::Created);
    assert_eq!(crate::migrate(&url).await.unwrap(), Migrated::UpToDate);
    fence(&url).await;
    url
}

async fn fence(url: &str) -> u64 {
    passed(&open(url).await.unwrap(), &claim("x", TTL)).await.unwrap().get()
}

/// The rows go back to an earlier time and the server restarts, with the same timeline, identifier and tables.
async fn fences_rise_over_restores(server: &PostgresServer, url: &str) {
    let earlier = server.value("postgres", "SELECT fence FROM fencepost.locks");
    server.sql("postgres", "CREATE TABLE saved AS TABLE fencepost.state");
    for _ in 0..2 {
        let before = fence(url).await;
        server.sql(
            "postgres",
            &format!(
                "UPDATE fencepost.locks SET fence = {earlier}; UPDATE fencepost.state \
                 SET (started, timeline, epoch) = (SELECT started - interval '1 s', timeline, epoch FROM saved)"
            ),
        );
        let after = fence(url).await;
        assert!(after > before, "fence {after} after {before}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_a_server_that_hides_its_timeline_grants_rising_fences() {
    let refusals: [fn(&PostgresServer); 4] = [
        |aurora| refuse(aurora, "pg_current_wal_lsn", "() RETURNS pg_lsn", "55000"),
        |aurora| refuse(aurora, "pg_walfile_name", "(pg_lsn) RETURNS text", "0A000"),
        |server| drop(server.sql("postgres", "REVOKE ALL ON FUNCTION pg_control_system FROM PUBLIC")),
        // With `wal_level = logical`, Aurora refuses nothing.
        |aurora| {
            drop(aurora.sql(
                "postgres",
                "CREATE FUNCTION pg_catalog.aurora_version() RETURNS text AS 'SELECT 1::text' LANGUAGE sql",
            ))
        },
    ];

    for refusal in refusals {
        let server = PostgresServer::start_with(&["fsync=on"]);
        refusal(&server);
        let url = set_up(&server).await;
        fences_rise_over_restores(&server, &url).await;
        let findings = open(&url).await.unwrap().diagnose().await.unwrap();
        assert!(findings.iter().all(|finding| finding.severity == Severity::Ok), "{findings:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_fences_rise_over_a_restore_on_neon() {
    let server = PostgresServer::start_with(&["neon.timeline_id=4b4541ad", "fsync=off"]);
    let url = set_up(&server).await;
    fences_rise_over_restores(&server, &url).await;
    says(&open(&url).await.unwrap().diagnose().await.unwrap(), "fsync", Severity::Ok, "Neon");
}
