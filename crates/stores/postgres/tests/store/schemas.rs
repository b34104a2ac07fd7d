//! Schemas that exist before `migrate`: an administrator's, or the application's own in a URL that was copied from Prisma.

use fencepost_core::diagnosis::Severity;

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c3_migrate_makes_no_second_set_of_locks_in_an_applications_schema() {
    let server = migrated(&[]).await;
    let url = |schema: &str| format!("{}?schema={schema}", server.url("postgres"));
    server.sql("postgres", "CREATE SCHEMA shop; CREATE TABLE shop._prisma_migrations ()");
    for schema in ["public", "shop"] {
        for error in [crate::migrate(&url(schema)).await.unwrap_err(), open(&url(schema)).await.unwrap_err()] {
            assert!(error.advice().unwrap().contains(&format!("remove `schema={schema}`")), "{error}");
        }
    }

    crate::migrate(&url("made_for_locks")).await.unwrap();
    let store = open(&url("made_for_locks")).await.unwrap();
    assert!(store.known_risks().is_empty());
    says(&store.diagnose().await.unwrap(), "schemas", Severity::Ok, "`fencepost`");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c3_the_only_set_of_locks_may_be_in_an_applications_schema() {
    let server = PostgresServer::start();
    let url = |schema: &str| format!("{}?schema={schema}", server.url("postgres"));
    let has_risk = async |schema| !open(&url(schema)).await.unwrap().known_risks().is_empty();
    for _ in 0..2 {
        crate::migrate(&url("public")).await.unwrap();
    }
    take(&open(&url("public")).await.unwrap(), "x", TTL).await;
    let error = crate::migrate(&server.url("postgres")).await.unwrap_err();
    assert!(error.advice().unwrap().contains("add `schema=public`"), "{error}");
    crate::migrate(&url("made_for_locks")).await.unwrap();
    assert!(!has_risk("public").await);

    // Older releases made the second set, and so does the printed SQL.
    server.sql("postgres", &fencepost_postgres::script(StoreUrl::parse(&server.url("postgres")).unwrap()).unwrap());
    assert!(has_risk("public").await && !has_risk("fencepost").await);
    for schema in ["fencepost", "public"] {
        let findings = open(&url(schema)).await.unwrap().diagnose().await.unwrap();
        says(&findings, "schemas", Severity::Risk, "do not exclude each other");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c4_an_applications_own_table_is_not_taken_for_ours() {
    let server = PostgresServer::start();
    server.sql("postgres", "CREATE TABLE public.state (name text)");
    let url = format!("{}?schema=public", server.url("postgres"));
    for error in [open(&url).await.unwrap_err(), crate::migrate(&url).await.unwrap_err()] {
        assert!(error.advice().is_some_and(|advice| advice.contains("remove `schema=public`")), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c4_the_owner_of_a_schema_migrates_without_the_permission_to_create_one() {
    let server = PostgresServer::start();
    server.sql("postgres", "CREATE ROLE shop LOGIN; CREATE SCHEMA locks AUTHORIZATION shop");
    server.sql("postgres", "CREATE SCHEMA others; GRANT USAGE ON SCHEMA others TO shop");
    let url = |schema: &str| format!("postgres://shop@{}/postgres?schema={schema}", server.address());
    crate::migrate(&url("locks")).await.unwrap();
    take(&open(&url("locks")).await.unwrap(), "x", TTL).await;

    for schema in ["missing", "others"] {
        let error = crate::migrate(&url(schema)).await.unwrap_err();
        assert!(error.advice().unwrap().contains("owns the schema"), "{error}");
    }
}
