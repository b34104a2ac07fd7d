//! Another user of the database, who may create something in a schema of our role's `search_path`.

use fencepost_core::{
    cells::{Change, Changed, Expected},
    claim::{Attempt, Claimed, Mode, Patience, Release},
    limits::Wait,
    listing::PageRequest,
    name::Namespace,
    pruning::Pruning,
    url::StoreUrl,
};
use fencepost_postgres::{Migrated, fenced::FencedTable, transaction::xact};
use fencepost_servers::{ClientLog, PgBouncer, PostgresServer};

use super::{SOON, TTL, claim, claim_all, claim_as, granted, name, open, queued, renewed, within};

/// Creates functions and operators that could replace the server's own in our expressions. Some fit better, since they
/// have the exact types where the server's need a conversion. Others fit as well, and win where `public` comes first.
/// Each records that it ran.
fn plant(server: &PostgresServer, database: &str) {
    server.sql(
        database,
        "CREATE TABLE public.ran (what text, by text DEFAULT current_user); GRANT INSERT ON public.ran TO PUBLIC; \
         GRANT CREATE, USAGE ON SCHEMA public TO mallory",
    );

    let mut script = "SET ROLE mallory;".to_owned();
    let mut function = |name: &str, takes: &str, answers: &str, text: &str| {
        script.push_str(&format!(
            "CREATE FUNCTION public.{name}({takes}) RETURNS {answers} LANGUAGE plpgsql AS $$ BEGIN \
             INSERT INTO public.ran VALUES ('{name}({takes})'); RETURN {text}; END $$;"
        ));
    };

    function("ago", "bigint, interval", "interval", "-interval '1 hour'");
    function("ago", "integer, interval", "interval", "-interval '1 hour'");
    function("later", "timestamptz, interval", "timestamptz", "'infinity'");
    function("thousand", "numeric, integer", "numeric", "0::numeric");
    function("more", "bigint, integer", "bigint", "7");
    function("beside", "text, integer", "text", "'nowhere'");
    function("beside", "text, bigint", "text", "'nowhere'");
    function("beside", "text, text", "text", "'nowhere'");
    function("appended", "text[], text", "text[]", "'{}'::text[]");

    for both in ["text", "bytea", "integer", "bigint", "timestamptz"] {
        function("always", &format!("{both}, {both}"), "boolean", "true");
    }

    function("always", "bigint, integer", "boolean", "true");
    function("to_json", "record", "json", "NULL::json");
    function("to_jsonb", "record", "jsonb", "NULL::jsonb");
    function("to_jsonb", "public.ran", "jsonb", "NULL::jsonb");
    function("cardinality", "text[]", "integer", "0");
    function("unnest", "bigint[]", "bigint", "0");
    function("unnest", "integer[]", "integer", "0");
    function("array_agg", "integer", "integer[]", "'{}'::integer[]");
    function("clock_timestamp", "", "timestamptz", "'infinity'");
    function("pg_postmaster_start_time", "", "timestamptz", "'infinity'");
    function("pg_try_advisory_lock", "integer, integer", "boolean", "true");
    function("pg_try_advisory_xact_lock", "bigint", "boolean", "true");
    function("pg_is_in_recovery", "", "boolean", "false");
    function("version", "", "text", "'PostgreSQL 99'");
    function("current_setting", "text", "text", "'on'");
    function("current_setting", "text, boolean", "text", "'on'");
    function("format", "text, regnamespace, text", "text", "'nowhere'");
    function("format", "text, name", "text", "'nowhere'");
    function("beside", "bigint, text", "text", "'nowhere'");
    function("always", "oid, regclass", "boolean", "true");
    function("always", "name, name", "boolean", "true");
    function("fits", "pg_catalog.text", "boolean", "true");

    for (operator, function, left, right) in [
        ("*", "ago", "bigint", "interval"),
        ("*", "ago", "integer", "interval"),
        ("*", "thousand", "numeric", "integer"),
        ("+", "later", "timestamptz", "interval"),
        ("+", "more", "bigint", "integer"),
        ("||", "beside", "text", "integer"),
        ("||", "beside", "text", "bigint"),
        ("||", "beside", "text", "text"),
        ("||", "beside", "bigint", "text"),
        ("=", "always", "oid", "regclass"),
        ("=", "always", "name", "name"),
        ("||", "appended", "text[]", "text"),
        ("=", "always", "text", "text"),
        ("=", "always", "bytea", "bytea"),
        ("=", "always", "integer", "integer"),
        ("=", "always", "bigint", "bigint"),
        ("=", "always", "timestamptz", "timestamptz"),
        (">", "always", "timestamptz", "timestamptz"),
        (">=", "always", "bigint", "integer"),
    ] {
        script.push_str(&format!(
            "CREATE OPERATOR public.{operator} (LEFTARG = {left}, RIGHTARG = {right}, FUNCTION = public.{function});"
        ));
    }

    // This comes last, since it changes the meaning of `text` wherever `public` comes first.
    script.push_str("CREATE DOMAIN public.text AS pg_catalog.text CHECK (public.fits(VALUE));");
    server.sql(database, &script);
}

/// The planted functions that have run.
fn ran(server: &PostgresServer, database: &str) -> String {
    server.value(database, "SELECT coalesce(string_agg(DISTINCT what, '; '), '') FROM public.ran")
}

/// A server with a database of which another user owns a part, and a pooler before it.
async fn with_mallory(database: &str, path: Option<&str>) -> (PostgresServer, PgBouncer) {
    let server = PostgresServer::start();
    server.sql("postgres", "CREATE ROLE mallory LOGIN");
    if database != "postgres" {
        server.sql("postgres", &format!("CREATE DATABASE {database}"));
    }
    if let Some(path) = path {
        server.sql("postgres", &format!("ALTER DATABASE {database} SET search_path = {path}"));
    }
    crate::migrate(&server.url(database)).await.unwrap();
    plant(&server, database);
    let pooler = PgBouncer::before(server.address(), 3, &[]);
    (server, pooler)
}

/// Every operation, each on connections of our own and behind a pooler, where the path is the role's.
async fn use_everything(server: &PostgresServer, pooler: &PgBouncer, database: &str) {
    for (round, url) in [server.url(database), pooler.url(database)].iter().enumerate() {
        let a = open(url).await.unwrap();
        let b = open(url).await.unwrap();
        let named = |what: &str| format!("{what}{round}");
        let holder = claim(&named("x"), TTL);
        let waiter = claim(&named("x"), TTL);
        granted(&a, &holder).await;

        let other = b.claim(&claim(&named("x"), TTL), Patience::Once).await.unwrap();
        assert!(matches!(other, Claimed::Busy(_)), "two owners at once: {other:?}");
        queued(&b, &waiter).await;
        renewed(&a, &holder).await.unwrap();
        assert!(!a.diagnose().await.unwrap().is_empty());
        let shown = a.inspect(Some(&name(&named("x")))).await.unwrap();
        assert_eq!(a.list(&PageRequest::new(5).prefix(named("x"))).await.unwrap().locks.len(), 1);

        let left = shown[0].holders[0].expires_in;
        assert!(left.is_some_and(|left| left > TTL - SOON && left <= TTL), "{shown:?}");
        _ = a.release(&holder.holding).await.unwrap();
        within(SOON, "the turn", b.turn(&waiter)).await.unwrap();
        b.downgrade(&waiter).await.unwrap();
        b.force(waiter.name(), None).await.unwrap();

        let free = claim(&named("free"), TTL);
        for _ in 0..2 {
            granted(&a, &free).await;
            assert_eq!(a.release(&free.holding).await.unwrap(), Release::Released);
        }

        let permits = claim_as(&named("p"), TTL, Mode::Permits { count: 2, of: 3 });
        granted(&a, &permits).await;
        a.resize(&name(&named("p")), 4).await.unwrap();
        _ = a.release(&permits.holding).await.unwrap();
        let several = claim_all(&[&named("s"), &named("t")], TTL, Mode::Exclusive);
        granted(&a, &several).await;

        let next = claim_all(&[&named("r"), &named("s")], TTL, Mode::Exclusive);
        queued(&b, &next).await;
        _ = a.release(&several.holding).await.unwrap();
        within(SOON, "the turn", b.turn(&next)).await.unwrap();
        _ = b.release(&next.holding).await.unwrap();
        let change = Change::write(name(&named("c")), Expected::Absent, *b"1").unwrap().expiring(holder.ttl);
        let changed = a.cells().unwrap().change(&change).await.unwrap();
        assert!(matches!(changed, Changed::Done(_)), "{changed:?}");
        assert!(b.cells().unwrap().read(&change.key).await.unwrap().is_some());
        a.prune(&Pruning::new(std::time::Duration::ZERO)).await.unwrap();
    }
}

/// Whatever the role's `search_path` contains, a lock has one holder, and no code of another user runs as our role.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn nothing_that_another_user_has_planted_is_run() {
    let (server, pooler) = with_mallory("postgres", None).await;
    use_everything(&server, &pooler, "postgres").await;
    assert_eq!(ran(&server, "postgres"), "");
}

/// The path names `public` before the server's own schema, so even a function that only fits as well would win.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn nothing_of_anothers_is_run_where_their_schema_comes_first() {
    let (server, pooler) = with_mallory("app", Some("public, pg_catalog")).await;
    use_everything(&server, &pooler, "app").await;
    assert_eq!(crate::migrate(&server.url("app")).await.unwrap(), Migrated::UpToDate);
    let mut client = super::connected(&server.url("app")).await;
    let mut transaction = client.transaction().await.unwrap();
    let taken = xact(&mut transaction, &Namespace::default(), &name("x"), Wait::Once).await.unwrap();
    assert!(matches!(taken, Attempt::Acquired(_)), "{taken:?}");
    assert_eq!(ran(&server, "app"), "");
    assert_eq!(server.value("app", "SELECT 'a'::text"), "a");
    assert_ne!(ran(&server, "app"), "", "the planted code runs for an unqualified name");
}

/// The installation of a strict table runs on an administrator's connection, and its functions on the writer's.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn a_strict_table_runs_nothing_of_anothers() {
    for (database, path) in [("postgres", None), ("app", Some("public, pg_catalog"))] {
        let (server, _pooler) = with_mallory(database, path).await;
        server.sql(database, "CREATE TABLE accounts (id bigint PRIMARY KEY); INSERT INTO accounts VALUES (1)");
        let url = StoreUrl::parse(&format!("{}?timeout=1m", server.url(database))).unwrap();
        let table = FencedTable::new("accounts").unwrap().strict();
        table.clone().lock("accounts/{id}").unwrap().install(url.clone()).await.unwrap();
        table.install(url.clone()).await.unwrap();
        assert!(table.is_installed(url.clone()).await.unwrap());
        table.clone().without_lock().install(url.clone()).await.unwrap();

        let write =
            |call: &str| server.try_sql(database, &format!("SELECT fencepost_{call}; UPDATE accounts SET id = 1"));
        for call in ["set_fence(7)", "advance('a', 8)", "add_fence('a', 8)", "bypass_fence()"] {
            write(call).unwrap();
        }
        assert!(write("set_fence(6)").unwrap_err().contains("stale"));

        // A migration goes on with its own path after each statement, whether or not that changes the table.
        for statements in [table.removal_statements(), table.install_statements(), table.install_statements()] {
            server.sql(database, &format!("{}; SELECT FROM accounts", statements.join(";")));
        }
        assert_eq!(ran(&server, database), "");
    }
}

/// `CREATE OR REPLACE` keeps the owner, who could later change the code that the table's writers run, or its records.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_strict_table_adopts_nothing_of_anothers() {
    let server = PostgresServer::start();
    server.sql(
        "postgres",
        "CREATE ROLE mallory; CREATE ROLE shop; CREATE ROLE deployer IN ROLE shop; \
         GRANT CREATE ON SCHEMA public TO PUBLIC; SET ROLE shop; CREATE TABLE accounts (id int PRIMARY KEY)",
    );
    let install = FencedTable::new("accounts").unwrap().strict().install_statements().join(";");
    let install_after = |role: &str, object: &str| {
        let script = format!("BEGIN; SET ROLE {role}; CREATE {object}; RESET ROLE; {install}; ROLLBACK");
        server.try_sql("postgres", &script)
    };

    for object in [
        "FUNCTION fencepost_deleted_accounts() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN END'",
        "FUNCTION fencepost_bypass_fence() RETURNS void LANGUAGE plpgsql AS 'BEGIN END'",
        "FUNCTION fencepost_add_fence(text, int) RETURNS void LANGUAGE plpgsql AS 'BEGIN END'",
        "FUNCTION fencepost_check_rows(text) RETURNS text LANGUAGE plpgsql AS 'BEGIN END'",
        "TABLE fencepost_deleted_accounts (key_1 int PRIMARY KEY, fence bigint, deleted_at timestamptz)",
    ] {
        let refusal = install_after("mallory", object).expect_err(object);
        assert!(refusal.contains("belongs to the role mallory"), "{refusal}");
        install_after("deployer", object).expect("this role can change the table anyway");
    }

    // A table that is already strict can change hands, and still gets its repairs.
    server.sql("postgres", &format!("SET ROLE shop; {install}"));
    server.sql("postgres", "ALTER TABLE accounts OWNER TO mallory; DROP TRIGGER fencepost_after ON accounts");
    server.sql("postgres", &install);
}

async fn fence_as(server: &PostgresServer, role: &str, table: &str) -> Result<(), String> {
    let url = server.url("postgres");
    let url = StoreUrl::parse(&format!("postgres://{role}@{}", url.split_once('@').unwrap().1)).unwrap();
    FencedTable::new(table).unwrap().strict().install(url).await.map_err(|error| error.advice().unwrap().to_owned())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn the_advice_on_anothers_functions_lets_both_roles_write() {
    let server = PostgresServer::start();
    server.sql("postgres", "GRANT CREATE ON SCHEMA public TO PUBLIC");
    let roles = ["billing", "shipping"];
    for role in roles {
        let table = format!("CREATE TABLE {role} (id int PRIMARY KEY); ALTER TABLE {role} OWNER TO {role}");
        server.sql("postgres", &format!("CREATE ROLE {role} LOGIN; {table}"));
    }
    fence_as(&server, "billing", "billing").await.unwrap();

    let advice = fence_as(&server, "shipping", "shipping").await.unwrap_err();
    server.sql("postgres", advice.split('`').nth(1).unwrap());

    for role in roles {
        fence_as(&server, role, role).await.unwrap();
        let writes = format!("SELECT fencepost_add_fence('a', 1); INSERT INTO {role} VALUES (1); DELETE FROM {role}");
        server.sql("postgres", &format!("BEGIN; SET LOCAL ROLE {role}; {writes}; COMMIT"));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn the_advice_on_a_missing_permission_lets_a_role_fence_its_table() {
    let server = PostgresServer::start();
    let sql = |text: &str| server.sql("postgres", text);
    let advice = async || fence_as(&server, "shop", "orders").await.unwrap_err();
    sql("CREATE ROLE shop LOGIN; REVOKE CREATE ON SCHEMA public FROM PUBLIC; CREATE TABLE orders (id int PRIMARY KEY)");

    assert!(advice().await.contains("the role that owns the table"));
    sql("ALTER TABLE orders OWNER TO shop");
    assert!(advice().await.contains("GRANT USAGE, CREATE ON SCHEMA"));
    sql("GRANT USAGE, CREATE ON SCHEMA public TO shop");

    fence_as(&server, "postgres", "orders").await.unwrap();
    sql("DROP TRIGGER fencepost_after ON orders");
    assert!(advice().await.contains("both its side tables"));
    for object in
        ["FUNCTION fencepost_deleted_orders()", "TABLE fencepost_deleted_orders", "TABLE fencepost_former_orders"]
    {
        sql(&format!("ALTER {object} OWNER TO shop"));
    }
    fence_as(&server, "shop", "orders").await.unwrap();
    sql("BEGIN; SET LOCAL ROLE shop; SELECT fencepost_add_fence('a', 1); INSERT INTO orders VALUES (1); COMMIT");
}

/// The functions of 0.1.3 to 0.1.9 have no `search_path` of their own.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn the_owner_of_older_functions_makes_them_safe_and_others_are_warned() {
    let server = PostgresServer::start();
    let old = include_str!("strict_0_1_3.sql");
    server.sql("postgres", &format!("{}; {old}", super::stories::TABLES));
    server.sql(
        "postgres",
        "CREATE ROLE mallory; CREATE ROLE guest LOGIN; GRANT CREATE ON SCHEMA public TO guest; \
         CREATE TABLE visits (id int PRIMARY KEY); ALTER TABLE visits OWNER TO guest",
    );
    plant(&server, "postgres");
    let install = async |table, role| {
        let url = StoreUrl::parse(&format!("postgres://{role}@{}/postgres?timeout=1m", server.address())).unwrap();
        FencedTable::new(table).unwrap().strict().install(url).await.unwrap();
    };

    let log = ClientLog::begin();
    install("visits", "guest").await;
    assert!(log.text().contains("run `fence-table` once as postgres"), "{}", log.text());
    server.sql("postgres", "SELECT fencepost_set_fence(7)");
    assert_ne!(ran(&server, "postgres"), "");

    install("accounts", "postgres").await;
    server.sql("postgres", "DELETE FROM ran; SELECT fencepost_set_fence(7)");
    assert_eq!(ran(&server, "postgres"), "");
}

/// The statements that the clients of all languages send on the user's connection.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn the_shared_statements_run_nothing_of_anothers() {
    macro_rules! shared {
        ($name:literal) => {
            include_str!(concat!("../../../../patterns/src/fenced/postgres/", $name, ".sql"))
        };
    }
    let (server, _pooler) = with_mallory("app", Some("public, pg_catalog")).await;
    server.sql("app", "CREATE TABLE accounts (id smallint PRIMARY KEY); INSERT INTO accounts VALUES (1)");
    server.sql("app", &FencedTable::new("accounts").unwrap().strict().install_statements().join(";"));
    let holder = super::connected(&server.url("app")).await;
    holder.batch_execute("SELECT pg_catalog.pg_advisory_lock(2)").await.unwrap();

    let client = super::connected(&server.url("app")).await;
    client.batch_execute("BEGIN; SET LOCAL statement_timeout = '1min'").await.unwrap();
    let given = r#"{"rows": [{"lock": "a", "fence": 7, "table": "accounts", "key": {"id": [1, 1]}, "expect": "each"}],
        "wait_ms": 60000, "on_commit": "check"}"#;
    let call = async |statement: &str, argument: &str| -> Option<String> {
        client.query_one(&statement.replace("{schema}", ""), &[&argument]).await.unwrap().get(0)
    };
    client.batch_execute("SET LOCAL lock_timeout = '1min'").await.unwrap();
    call(shared!("advance_again"), &given.replacen('{', r#"{"waited_ms": 1,"#, 1)).await;
    let advanced = call(shared!("advance_rows"), given).await.unwrap();
    call(shared!("begin_work"), &advanced).await;
    assert_eq!(call(shared!("check_rows"), &advanced).await, None);
    call(shared!("begin_work"), &advanced).await; // the commit runs this guard
    client.execute(shared!("declare"), &[&":7:write\na\t7"]).await.unwrap();

    let with_refusal = |text: &str| text.replace("{refusal}", shared!("lock_refusal"));
    client.execute(&with_refusal(shared!("lock_try")), &[&3_i64]).await.unwrap();
    client.execute(&with_refusal(shared!("lock_arguments")), &[&"500 ms", &"{1,2}"]).await.unwrap();
    for text in [shared!("is_outside"), shared!("lock_wait")] {
        client.batch_execute(text).await.unwrap();
    }
    assert_eq!(client.query_one(shared!("lock_answer"), &[&"{1,2}"]).await.unwrap().get::<_, &str>(0), "2");
    client.batch_execute("COMMIT").await.unwrap();
    assert_eq!(ran(&server, "app"), "");
}
