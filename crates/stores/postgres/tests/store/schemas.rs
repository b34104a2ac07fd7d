//! Schemas that exist before `migrate`: an administrator's, or the application's own in a URL that was copied from Prisma.

use fencepost_core::diagnosis::Severity;

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c3_a_second_set_of_locks_in_an_applications_schema_is_reported() {
    let server = migrated(&[]).await;
    let url = |schema: &str| format!("{}?schema={schema}", server.url("postgres"));
    let findings = async |schema| open(&url(schema)).await.unwrap().diagnose().await.unwrap();
    let error = open(&url("public")).await.unwrap_err();
    assert!(error.advice().unwrap().contains("remove `schema=public`"), "{error}");

    crate::migrate(&url("shop")).await.unwrap();
    says(&findings("shop").await, "schemas", Severity::Ok, "`fencepost`");
    server.sql("postgres", "CREATE TABLE shop._prisma_migrations ()");
    says(&findings("shop").await, "schemas", Severity::Risk, "do not exclude each other");
    server.sql("postgres", "DROP SCHEMA shop CASCADE");

    crate::migrate(&url("public")).await.unwrap();
    for schema in ["fencepost", "public"] {
        says(&findings(schema).await, "schemas", Severity::Risk, "do not exclude each other");
    }
    take(&open(&url("public")).await.unwrap(), "x", TTL).await;
    assert_eq!(server.value("postgres", "SELECT name FROM public.locks"), "x", "existing users keep their locks");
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
