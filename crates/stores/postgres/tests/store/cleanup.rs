//! Clients remove old rows by themselves.

use fencepost_core::{
    cells::{Change, Expected},
    diagnosis::Severity,
    limits::Ttl,
    store::Store,
};

use super::*;

/// 600 names that are unused for 31 days, each with an expired cell. Beside them are rows that must stay.
const ROWS: &str = "INSERT INTO fencepost.locks (namespace, name, fence, since) \
    SELECT 'fencepost', 'old/' || n, n, now() - interval '31 days' FROM generate_series(1, 600) AS n; \
    INSERT INTO fencepost.cells SELECT namespace, name, '', 1, repeat('o', 20)::bytea, now() FROM fencepost.locks; \
    INSERT INTO fencepost.locks (namespace, name, fence, since) \
    VALUES ('fencepost', 'young', 1, now() - interval '29 days'), ('other', 'foreign', 1, 'epoch'); \
    INSERT INTO fencepost.cells VALUES ('fencepost', 'lasting', '', 1, repeat('o', 20)::bytea, NULL), \
    ('fencepost', 'unexpired', '', 1, repeat('o', 20)::bytea, now() + interval '1 hour')";

fn old_rows(server: &PostgresServer) -> u32 {
    let query = "SELECT (SELECT count(*) FROM fencepost.locks WHERE name LIKE 'old/%') \
                      + (SELECT count(*) FROM fencepost.cells WHERE key LIKE 'old/%')";
    server.value("postgres", query).parse().unwrap()
}

/// Writes so many new cells that expire at once, each under a new lock, as `once` does.
async fn new_keys(store: &Arc<dyn Store>, prefix: &str, count: u32) {
    for number in 0..count {
        let key = format!("{prefix}/{number}");
        passed(store, &claim(&key, TTL)).await;
        let change = Change::write(name(&key), Expected::Absent, *b"result").unwrap();
        store.cells().unwrap().change(&change.expiring(Ttl::new(Ttl::MIN).unwrap())).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f4_old_rows_leave_if_the_role_may_delete_and_the_user_wants_it() {
    let server = migrated(&[]).await;
    server.sql("postgres", ROWS);
    server.sql(
        "postgres",
        "CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA fencepost TO app; GRANT DELETE ON fencepost.claims TO app; \
         GRANT SELECT, INSERT, UPDATE ON ALL TABLES IN SCHEMA fencepost TO app",
    );
    let url = format!("postgres://app@{}/postgres?timeout=60s", server.address());
    let denied = open(&url).await.unwrap();
    let findings = denied.diagnose().await.unwrap();
    says(&findings, "leftovers", Severity::Risk, "600 of 601 locks are unused for 30 days, and 600 of 602 cells");
    let disabled = open(&format!("{}?cleanup=no", server.url("postgres"))).await.unwrap();
    for (store, prefix) in [(denied, "new/denied"), (disabled, "new/disabled")] {
        new_keys(&store, prefix, 150).await;
        store.close().await;
    }
    assert_eq!(old_rows(&server), 1200);

    let grant = findings.into_iter().find(|finding| finding.check == "leftovers").unwrap().change.unwrap();
    server.sql("postgres", grant.trim_matches('`'));
    let holder = claim("held", 10 * TTL);
    let keeper = open(&url).await.unwrap();
    granted(&keeper, &holder).await;
    server.sql("postgres", "UPDATE fencepost.locks SET since = 'epoch' WHERE name = 'held'");
    // No client makes enough requests for a step in the background.
    for round in 0.. {
        assert!(round < 50, "{} old rows", old_rows(&server));
        let store = open(&url).await.unwrap();
        new_keys(&store, "new/short", 100).await;
        store.close().await;
        if old_rows(&server) == 0 {
            break;
        }
    }
    let names = "SELECT string_agg(name, ' ' ORDER BY name) FROM (SELECT name FROM fencepost.locks \
                 UNION SELECT key FROM fencepost.cells WHERE namespace <> '') AS rows WHERE name NOT LIKE 'new/%'";
    assert_eq!(server.value("postgres", names), "foreign held lasting unexpired young");
    assert!(is_renewed(&renewed(&keeper, &holder).await));
    assert!(passed(&keeper, &claim("old/600", TTL)).await.unwrap().get() > 600);
    says(&keeper.diagnose().await.unwrap(), "leftovers", Severity::Ok, "clients remove them");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn rows_level_off_under_a_stream_of_new_keys() {
    let server = migrated(&[]).await;
    let store = open(&format!("{}?timeout=60s", server.url("postgres"))).await.unwrap();
    let mut counts = Vec::new();
    for round in 0..10 {
        new_keys(&store, &round.to_string(), 150).await;
        let month_passes = "WITH locks AS (UPDATE fencepost.locks SET since = 'epoch' WHERE since > 'epoch') \
                            UPDATE fencepost.cells SET expires_at = 'epoch' WHERE expires_at > 'epoch'";
        server.sql("postgres", month_passes);
        let rows = "SELECT greatest((SELECT count(*) FROM fencepost.locks), (SELECT count(*) FROM fencepost.cells))";
        counts.push(server.value("postgres", rows).parse::<u32>().unwrap());
    }
    assert!(counts[6..].iter().min() < Some(&600), "{counts:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_step_is_bounded_and_waits_for_no_row_and_no_pass_begins_beside_an_older_snapshot() {
    let server = migrated(&["autovacuum=off"]).await;
    server.sql("postgres", ROWS);
    let step = || {
        let step = "SELECT concat_ws(' ', outcome, examined) FROM fencepost.clean_up('fencepost', 'locks', 250, 0)";
        server.value("postgres", step)
    };
    let other = connected(&server.url("postgres")).await;
    other.batch_execute("BEGIN; SELECT FROM fencepost.state FOR UPDATE").await.unwrap();
    assert_eq!(step(), "busy 0");
    other.batch_execute("COMMIT; BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE fencepost.state").await.unwrap();
    assert_eq!([step(), step(), step()], ["more 250", "more 250", "done 101"]);
    server.sql("postgres", "INSERT INTO fencepost.locks (namespace, name, fence) VALUES ('fencepost', 'a', 0)");
    assert_eq!(step(), "done 0");
    other.batch_execute("COMMIT").await.unwrap();
    assert_eq!(step(), "done 1");
}
