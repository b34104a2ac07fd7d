//! Faults of the set-up. Each causes a clear error at once.

use std::{assert_matches, net::TcpListener, sync::Arc};

use fencepost_core::{
    cells::{Change, Expected},
    claim::{Claimant, Claimed, Mode, Patience},
    error::{Applied, Error, ErrorKind, Retry},
    name::{LockName, MAX_NAME_BYTES, Namespace},
    url::StoreUrl,
};
use fencepost_postgres::{Migrated, fenced::FencedTable};
use fencepost_servers::{PostgresServer, free_address};

use super::{SOON, TTL, claim, claim_as, connected, granted, migrated, open, within};

async fn refused(url: &str) -> Error {
    let error = within(SOON, "an answer at once", open(url)).await.expect_err("it must be refused");
    assert_eq!(error.applied(), Applied::No, "{error}");
    error
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn without_tables_the_message_names_the_command_that_makes_them() {
    let server = PostgresServer::start();
    let url = server.url("postgres");
    let error = refused(&url).await;
    assert_eq!(error.kind(), ErrorKind::Misconfigured);
    assert!(error.to_string().contains("fencepost migrate"), "{error}");
    let (a, b) = tokio::join!(crate::migrate(&url), crate::migrate(&url));
    let mut both = [a.unwrap(), b.unwrap()];
    both.sort_by_key(|done| *done == Migrated::UpToDate);
    assert_eq!(both, [Migrated::Created, Migrated::UpToDate], "two at once do it once");
    granted(&open(&url).await.unwrap(), &claim("x", TTL)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn tables_of_another_version_are_refused() {
    let server = migrated(&[]).await;
    let url = server.url("postgres");
    let early = open(&url).await.unwrap();
    server.sql("postgres", "UPDATE fencepost.state SET version = 7, oldest = 5");
    let error = refused(&url).await;
    assert_eq!(error.kind(), ErrorKind::Misconfigured);
    assert!(error.to_string().contains("version 7") && error.advice().unwrap().contains("newer"), "{error}");
    assert_eq!(crate::migrate(&url).await.unwrap_err().kind(), ErrorKind::Misconfigured);
    server.sql("postgres", "UPDATE fencepost.state SET version = 7, oldest = 1");
    open(&url).await.expect("a newer version that still serves this one");
    server.sql("postgres", "UPDATE fencepost.state SET version = 0, oldest = 0");
    assert!(refused(&url).await.to_string().contains("fencepost migrate"));
    // A client that was connected meanwhile finds the functions missing, and reports that too.
    server.sql("postgres", "DROP FUNCTION fencepost.claim");
    let error = early.claim(&claim("x", TTL), Patience::Once).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Misconfigured, Applied::No), "{error}");
}

/// The holders and waiters of version 1 stay, and the schema equals a new one.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn tables_of_version_1_are_brought_to_this_one() {
    let server = PostgresServer::start();
    let fresh = migrated(&[]).await;
    server.sql("postgres", include_str!("version_1.sql"));
    let url = server.url("postgres");
    let error = refused(&url).await;
    assert!(error.to_string().contains("old version 1") && error.advice().unwrap().contains("migrate"), "{error}");
    let held = |lock: &str, how: &str, owner: &str| {
        format!(
            "SELECT fencepost.claim('fencepost', '{lock}', '{owner}', 60000, '{{}}', 7, 'queue', false, false, {how}, NULL, NULL)"
        )
    };
    for (lock, how, owner) in [("x", "false", "a"), ("r", "true", "b"), ("r", "true", "c")] {
        server.sql("postgres", &held(lock, how, &owner.repeat(20)));
    }
    let (a, b) = tokio::join!(crate::migrate(&url), crate::migrate(&url));
    let mut both = [a.unwrap(), b.unwrap()];
    both.sort_by_key(|done| *done == Migrated::UpToDate);
    assert_eq!(both, [Migrated::Upgraded, Migrated::UpToDate], "two at once do it once");

    let checks = "SELECT count(*) FROM pg_constraint WHERE contype = 'c' AND conrelid::regclass::text ~ 'locks|claims'";
    assert_eq!(server.value("postgres", checks), "0");

    let store = open(&url).await.unwrap();
    assert_eq!(store.inspect(None).await.unwrap().iter().map(|lock| lock.holders.len()).sum::<usize>(), 3);
    assert_matches!(store.claim(&claim("x", TTL), Patience::Once).await, Ok(Claimed::Busy(_)));
    let reader = claim_as("r", TTL, Mode::Shared);
    let writer = claim("r", TTL);
    granted(&store, &reader).await;
    super::queued(&store, &writer).await;
    _ = store.release(&reader.holding).await.unwrap();
    for owner in ["b", "c"] {
        server.sql("postgres", &format!("SELECT fencepost.release('fencepost', 'r', '{}')", owner.repeat(20)));
    }
    within(SOON, "the writer's turn", store.turn(&writer)).await.unwrap();

    // An upgrade drops no function, since an older client may still call it.
    server.sql("postgres", "DROP FUNCTION fencepost.tidy");
    for made in [
        "SELECT string_agg(concat_ws(' ', proname, pg_get_function_arguments(oid), prosrc, proconfig::text, provolatile), '|' \
         ORDER BY proname, pg_get_function_arguments(oid)) FROM pg_proc WHERE pronamespace = 'fencepost'::regnamespace",
        "SELECT string_agg(concat_ws(' ', table_name, column_name, data_type, is_nullable, column_default), '|' \
         ORDER BY table_name, ordinal_position) FROM information_schema.columns WHERE table_schema = 'fencepost'",
        "SELECT string_agg(pg_get_triggerdef(oid), '|' ORDER BY tgname) FROM pg_trigger WHERE NOT tgisinternal",
        "SELECT version || ' ' || oldest FROM fencepost.state",
    ] {
        assert_eq!(server.value("postgres", made), fresh.value("postgres", made));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn the_documented_permissions_are_enough_and_missing_ones_are_named() {
    let server = migrated(&[]).await;
    server.sql("postgres", "CREATE ROLE app LOGIN; CREATE ROLE viewer LOGIN; CREATE ROLE nobody LOGIN");
    let script = fencepost_postgres::script(StoreUrl::parse(&server.url("postgres")).unwrap()).unwrap();
    let grants: Vec<_> =
        script.lines().filter_map(|line| line.trim_start_matches("--").trim().strip_prefix("GRANT ")).collect();
    assert_eq!(grants.len(), 6, "{grants:?}");
    for (role, granted) in [("app", &grants[..4]), ("viewer", &grants[4..])] {
        for grant in granted {
            server.sql("postgres", &format!("GRANT {}", grant.replace("TO role", &format!("TO {role}"))));
        }
    }
    let of = |role: &str| format!("postgres://{role}@{}/postgres", server.address());
    let app = open(&of("app")).await.unwrap();
    let holder = claim("x", TTL);
    let waiter = claim("x", TTL);
    granted(&app, &holder).await;
    super::queued(&app, &waiter).await;
    assert!(super::renewed(&app, &holder).await.is_ok());
    _ = app.release(&holder.holding).await.unwrap();
    within(SOON, "the turn", app.turn(&waiter)).await.unwrap();
    let session = open(&format!("{}?mode=session", of("app"))).await.unwrap();
    granted(&session, &super::claim_all(&["new", "newer"], TTL, Mode::Exclusive)).await;

    let viewer = open(&of("viewer")).await.unwrap();
    assert_eq!(viewer.inspect(None).await.unwrap().len(), 3);
    assert_eq!(viewer.cells().unwrap().read(&super::name("groups")).await.unwrap(), None);
    let change = Change::write(super::name("groups"), Expected::Absent, *b"1").unwrap();
    let error = viewer.cells().unwrap().change(&change).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::PermissionDenied, Applied::No), "{error}");
    let error = viewer.claim(&claim("y", TTL), Patience::Once).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::PermissionDenied, Applied::No), "{error}");
    assert!(
        error.to_string().contains("permission denied") && error.advice().unwrap().contains("permissions"),
        "{error}"
    );
    assert_eq!(refused(&of("nobody")).await.kind(), ErrorKind::PermissionDenied);
    let error = crate::migrate(&format!("{}?schema=other", of("nobody"))).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
    server.sql("postgres", "DROP FUNCTION fencepost.batch");
    let error = crate::migrate(&of("app")).await.unwrap_err();
    assert!(error.advice().unwrap().contains("the role that owns"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_role_may_call_the_functions_that_an_upgrade_adds() {
    let server = PostgresServer::start();
    server.sql("postgres", "CREATE ROLE app; ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC");
    server.sql("postgres", include_str!("version_1.sql"));
    server.sql("postgres", "GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA fencepost TO app");
    server.sql("postgres", "REVOKE EXECUTE ON FUNCTION fencepost.force FROM app");
    crate::migrate(&server.url("postgres")).await.unwrap();
    let denied = "SELECT string_agg(proname, ' ') FROM pg_proc \
                  WHERE pronamespace = 'fencepost'::regnamespace AND NOT has_function_privilege('app', oid, 'EXECUTE')";
    assert_eq!(server.value("postgres", denied), "force");
}

/// The server keeps no text of such a function.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_function_of_the_user_in_the_schema_needs_no_upgrade() {
    let server = migrated(&[]).await;
    server.sql("postgres", "CREATE FUNCTION fencepost.one() RETURNS integer RETURN 1");
    assert_eq!(crate::migrate(&server.url("postgres")).await.unwrap(), Migrated::UpToDate);
}

/// A read-only role, or a database that was switched to read-only. The server is no standby.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_read_only_client_lists_locks_and_takes_none() {
    let server = migrated(&[]).await;
    let before = super::client(&server).await;
    granted(&before, &claim("x", TTL)).await;
    server.sql("postgres", "ALTER DATABASE postgres SET default_transaction_read_only = on");

    for mode in ["lease", "session"] {
        let store = open(&format!("{}?mode={mode}", server.url("postgres"))).await.unwrap();
        assert!(!store.inspect(None).await.unwrap().is_empty());
        assert_eq!(store.cells().unwrap().read(&super::name("c")).await.unwrap(), None);

        let claimed = within(SOON, "an answer at once", store.claim(&claim("y", TTL), Patience::Once)).await;
        let change = Change::write(super::name("c"), Expected::Absent, *b"1").unwrap();
        let changed = store.cells().unwrap().change(&change).await;
        for error in [claimed.unwrap_err(), changed.unwrap_err()] {
            assert_eq!((error.kind(), error.applied()), (ErrorKind::Misconfigured, Applied::No), "{error}");
            assert!(error.to_string().contains("default_transaction_read_only"), "{error}");
        }

        if mode == "lease" {
            // The same client gets locks once it may write again.
            server.sql("template1", "ALTER DATABASE postgres RESET ALL");
            granted(&store, &claim("y", TTL)).await;
            server.sql("template1", "ALTER DATABASE postgres SET default_transaction_read_only = on");
        }
    }
}

/// If a server is read-only for a while, a holder can release afterwards, and the error says so.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c2_a_release_while_nothing_can_be_written_is_worth_another_try() {
    let server = migrated(&[]).await;
    let store = super::client(&server).await;
    let holder = claim("x", TTL);
    granted(&store, &holder).await;
    let switch = async |to: &str| {
        server.sql("postgres", &format!("ALTER SYSTEM SET default_transaction_read_only = {to}"));
        server.sql("postgres", "SELECT pg_reload_conf()");
        server.wait_for(&format!("SELECT current_setting('default_transaction_read_only') = '{to}'"));
    };
    switch("on").await;

    let mut refusal = None;
    super::eventually(SOON, "our session has the new setting", async || {
        refusal = store.release(&holder.holding).await.err();
        if refusal.is_none() {
            granted(&store, &holder).await; // the session did not have the setting yet
        }
        refusal.is_some()
    })
    .await;

    let error = refusal.unwrap();
    assert_eq!((error.kind(), error.applied(), error.retry()), (ErrorKind::Unavailable, Applied::No, Retry::Later));
    assert!(error.to_string().contains("default_transaction_read_only"), "{error}");
    switch("off").await;
    super::eventually(SOON, "the lock is released", async || store.release(&holder.holding).await.is_ok()).await;
    assert_eq!(server.value("postgres", "SELECT count(*) FROM fencepost.locks WHERE owner IS NOT NULL"), "0");
}

/// A dump reads each table until it ends. Claims would wait behind a migration that waits for it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn an_upgrade_does_not_wait_for_a_dump() {
    let server = migrated(&[]).await;
    let url = server.url("postgres");
    let dump = connected(&url).await;
    server.sql("postgres", "DROP FUNCTION fencepost.batch");
    dump.batch_execute("BEGIN; LOCK fencepost.state IN ACCESS SHARE MODE").await.unwrap();
    assert_eq!(within(SOON, "it needs no new column", crate::migrate(&url)).await.unwrap(), Migrated::Upgraded);

    dump.batch_execute("ALTER TABLE fencepost.state DROP table_oid; COMMIT").await.unwrap();
    dump.batch_execute("BEGIN; LOCK fencepost.state IN ACCESS SHARE MODE").await.unwrap();
    let error = within(SOON, "it gives up", crate::migrate(&url)).await.unwrap_err();
    assert!(error.kind() == ErrorKind::Unavailable && error.to_string().contains("a dump"), "{error}");
    dump.batch_execute("COMMIT").await.unwrap();
    assert_eq!(crate::migrate(&url).await.unwrap(), Migrated::Upgraded);
    granted(&super::client(&server).await, &claim("x", TTL)).await;
}

/// The server's text can say more than its code. A replaced `take` raises the errors that are hard to cause.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c4_the_message_of_the_server_is_passed_on() {
    let server = migrated(&[]).await;
    server.sql("postgres", "CREATE ROLE app LOGIN CONNECTION LIMIT 0");
    let error = refused(&format!("postgres://app@{}/postgres", server.address())).await;
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(error.to_string().contains("role \"app\""), "{error}");

    let store = super::client(&server).await;
    for (code, message, hint, applied) in [
        ("25P03", "terminating connection due to idle-in-transaction timeout", "", Applied::Unknown),
        ("25P04", "terminating connection due to transaction timeout", "", Applied::Unknown),
        ("54000", "too many notifications in the NOTIFY queue", "", Applied::No),
        ("53200", "out of shared memory", "You might need to increase max_locks_per_transaction.", Applied::No),
        ("58030", "could not fsync file", "", Applied::Unknown),
        ("XX000", "no valid backend", "", Applied::Unknown),
        ("53400", "no more", "Raise it.", Applied::No),
    ] {
        let take = "CREATE OR REPLACE FUNCTION fencepost.take(a_namespace text, a_name text, a_owner bytea, a_ttl bigint, \
                    a_claimant text, a_client integer, a_patience text, a_hears boolean, a_in_session boolean) \
                    RETURNS text LANGUAGE plpgsql AS";
        server.sql(
            "postgres",
            &format!("{take} $$ BEGIN RAISE '{message}' USING ERRCODE = '{code}', HINT = '{hint}'; END $$"),
        );
        let error = store.claim(&claim("x", TTL), Patience::Once).await.unwrap_err();
        assert_eq!((error.kind(), error.applied(), error.retry()), (ErrorKind::Unavailable, applied, Retry::Later));
        assert!(error.to_string().contains(message) && error.to_string().contains(hint), "{error}");
    }

    // `migrate` restores a function that somebody has changed.
    let url = server.url("postgres");
    assert_eq!(crate::migrate(&url).await.unwrap(), Migrated::Upgraded);
    assert_eq!(crate::migrate(&url).await.unwrap(), Migrated::UpToDate);
    granted(&store, &claim("x", TTL)).await;
}

/// Labels can have any characters, whatever the encoding of the database.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn labels_fit_into_a_database_of_any_encoding() {
    let server = PostgresServer::start();
    server.sql("postgres", "CREATE DATABASE latin ENCODING LATIN1 TEMPLATE template0");
    let url = server.url("latin");
    crate::migrate(&url).await.unwrap();
    let store = open(&url).await.unwrap();
    let mut labelled = (*claim("x", TTL)).clone();
    let labels = vec![("job".to_owned(), "정산 𝄞".to_owned())];
    labelled.claimant = Arc::new(Claimant { labels: labels.clone(), ..Claimant::here() });
    granted(&store, &labelled).await;
    assert_eq!(store.inspect(None).await.unwrap()[0].holders[0].claimant.labels, labels);
    let error = store.claim(&claim("정산", TTL), Patience::Once).await.unwrap_err();
    assert!(error.kind() == ErrorKind::InvalidInput && error.to_string().contains("name"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn passwords_databases_and_addresses_that_are_wrong() {
    let server = migrated(&["password_encryption=scram-sha-256"]).await;
    server.sql("postgres", "CREATE ROLE bob LOGIN PASSWORD 'hunter2'");
    server.demand_passwords_of("bob");
    let bob = |password: &str| format!("postgres://bob{password}@{}/postgres", server.address());
    for wrong in ["", ":hunter3"] {
        let error = refused(&bob(wrong)).await;
        assert_eq!((error.kind(), error.retry()), (ErrorKind::PermissionDenied, Retry::AfterChange), "{error}");
        assert!(!error.to_string().contains("hunter"), "{error}");
    }
    assert!(refused(&bob("")).await.advice().unwrap().contains("?host=/var/run/postgresql"));
    // The right password gets as far as the permissions.
    assert!(refused(&bob(":hunter2")).await.to_string().contains("schema"));
    let error = refused(&server.url("nowhere")).await;
    assert!(error.kind() == ErrorKind::Misconfigured && error.to_string().contains("nowhere"), "{error}");

    let closed = free_address();
    let error = refused(&format!("postgres://postgres@{closed}/postgres")).await;
    assert_eq!((error.kind(), error.retry()), (ErrorKind::Unavailable, Retry::Later), "{error}");
    // A server that accepts connections and never replies, and then one without TLS.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("postgres://postgres@{}/postgres?connect_timeout=300ms", silent.local_addr().unwrap());
    assert_eq!(refused(&url).await.kind(), ErrorKind::Unavailable);
    let error = refused(&format!("postgres://postgres@{}/postgres?sslmode=verify-full", server.address())).await;
    assert!(error.kind() == ErrorKind::Misconfigured && error.to_string().contains("TLS"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_standby_is_refused_and_the_message_says_what_to_name() {
    let server = migrated(&[]).await;
    let standby = server.standby("s1");
    for mode in ["lease", "session"] {
        let error = refused(&format!("{}?mode={mode}", standby.url("postgres"))).await;
        assert_eq!(error.kind(), ErrorKind::Misconfigured, "{error}");
        assert!(error.to_string().contains("standby") && error.advice().unwrap().contains("primary"), "{error}");
    }
}

/// The longest names fit into every row, index and message. A name of 10 kB never reaches a server.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c3_the_longest_names_work_and_longer_ones_are_refused_at_the_edge() {
    let server = migrated(&[]).await;
    let longest = "이".repeat(MAX_NAME_BYTES / 3) + &"x".repeat(MAX_NAME_BYTES % 3);
    let longer = "x".repeat(10 * 1024);
    let namespace = Namespace::new(&longest).unwrap();
    let url = StoreUrl::parse(&server.url("postgres")).unwrap();
    let opening = fencepost_core::scheme::Opening { url, namespace, clock: super::clock() };
    let store = (fencepost_postgres::SCHEME.open)(opening).await.unwrap();
    let holder = super::claim_all(&[&longest, "y"], TTL, Mode::Exclusive);
    granted(&store, &holder).await;
    super::queued(&store, &claim(&longest, TTL)).await;
    assert_eq!(store.inspect(Some(&super::name(&longest))).await.unwrap()[0].waiters.len(), 1);
    _ = store.release(&holder.holding).await.unwrap();
    for error in [LockName::new(&longer).unwrap_err(), Namespace::new(&longer).unwrap_err()] {
        assert_eq!((error.kind(), error.applied()), (ErrorKind::InvalidInput, Applied::No));
        let message = error.to_string();
        assert!(message.contains("512") && message.len() < 300, "it says the limit, and not the name: {message}");
    }
    let error = FencedTable::new(&longer).unwrap_err();
    assert!(error.kind() == ErrorKind::InvalidInput && error.advice().unwrap().contains("63"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn no_free_connection_is_unavailable() {
    let server = migrated(&["max_connections=6", "superuser_reserved_connections=2", "max_wal_senders=0"]).await;
    server.sql("postgres", "CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA fencepost TO app");
    server.sql("postgres", "GRANT ALL ON ALL TABLES IN SCHEMA fencepost TO app");

    let url = format!("postgres://app@{}/postgres", server.address());
    let mut stores = Vec::new();
    let error = loop {
        match within(SOON, "an answer at once", open(&url)).await {
            Ok(store) => stores.push(store),
            Err(error) => break error,
        }
        assert!(stores.len() < 6);
    };
    assert_eq!((error.kind(), error.retry()), (ErrorKind::Unavailable, Retry::Later), "{error}");
    assert!(error.to_string().contains("max_connections"), "{error}");

    // A waiter needs no further connection.
    let holder = claim("x", TTL);
    let waiter = claim("x", TTL);
    granted(&stores[0], &holder).await;
    super::queued(&stores[1], &waiter).await;

    let turn = tokio::spawn({
        let store = stores[1].clone();
        let waiter = waiter.clone();
        async move { store.turn(&waiter).await }
    });
    _ = stores[0].release(&holder.holding).await.unwrap();
    within(SOON * 2, "its turn comes", turn).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c2_a_database_that_is_closed_for_maintenance_is_unavailable() {
    let server = migrated(&[]).await;
    server.sql("postgres", "CREATE DATABASE closed ALLOW_CONNECTIONS false");
    let error = open(&server.url("closed")).await.unwrap_err();
    assert!(error.kind() == ErrorKind::Unavailable && error.to_string().contains("ALLOW_CONNECTIONS"), "{error}");
}
