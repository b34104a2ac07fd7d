//! On a PostgreSQL server of Debian's package `postgresql`: from a database without tables to a job under a fence.

use std::{
    process::Command,
    time::{Duration, Instant},
};

use fencepost_servers::{PostgresServer, manual};

use crate::world::{World, finish};

#[test]
#[ignore = "needs PostgreSQL"]
fn a_database_is_migrated_and_jobs_run_under_its_fences() {
    let server = PostgresServer::start();
    let world = World::on(server.url("postgres"));
    let run = ["run", "report", "--", "sh", "-c", "echo $FENCEPOST_FENCE"];

    let missing = world.finish(&run).with_code(78);
    assert!(missing.stderr.contains("fencepost migrate"), "{}", missing.stderr);

    for (wanted, expected) in [(0, "are created"), (0, "are up to date")] {
        let migrated = world.finish(&["migrate"]).with_code(wanted);
        assert!(migrated.stderr.contains(expected), "{}", migrated.stderr);
    }
    let fences: Vec<u64> = (0..3).map(|_| world.finish(&run).stdout.trim().parse().unwrap()).collect();
    assert_eq!(fences, [1, 2, 3]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_second_set_of_locks_in_the_schema_public_is_refused() {
    let server = PostgresServer::start();
    let plain = World::on(server.url("postgres"));
    let prisma = World::on(format!("{}?schema=public", server.url("postgres")));
    let run = ["run", "deploy", "--", "true"];
    plain.finish(&["migrate"]).with_code(0);
    prisma.finish(&["migrate"]).with_code(78);

    server.sql("postgres", &prisma.finish(&["migrate", "--print"]).stdout);
    let refused = prisma.finish(&run).with_code(78).stderr;
    assert!(refused.contains("do not exclude each other"), "{refused}");
    World::on(format!("{}&accept_risk=schemas", prisma.store)).finish(&run).with_code(0);
    prisma.finish(&["ls"]).with_code(0);
    plain.finish(&run).with_code(0);

    server.sql("postgres", &manual::example("stores/postgres.md", "DROP FUNCTION public."));
    assert_eq!(plain.finish(&run).with_code(0).stderr, "");
}

/// Other migration tools get the same tables from the printed SQL.
#[test]
#[ignore = "needs PostgreSQL"]
fn the_printed_tables_work_in_another_schema() {
    let server = PostgresServer::start();
    let world = World::on(format!("{}?schema=locks_of_ours", server.url("postgres")));
    let printed = world.finish(&["migrate", "--print"]).with_code(0);
    assert!(printed.stdout.contains("GRANT"), "it says which permissions are needed");
    server.sql("postgres", &printed.stdout);
    assert_eq!(world.finish(&["run", "x", "--", "true"]).code, 0);
    assert!(world.finish(&["migrate"]).stderr.contains("are up to date"));

    let nowhere = World::new();
    let mut without_store = nowhere.command(&["migrate", "--print"]);
    let without_store = without_store.env_remove("FENCEPOST_STORE").output().unwrap();
    assert!(String::from_utf8_lossy(&without_store.stdout).contains("CREATE TABLE fencepost.locks"));
    let refused = nowhere.finish(&["migrate"]);
    assert_eq!(refused.code, 64);
    assert!(refused.stderr.contains("postgres:"), "{}", refused.stderr);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_fenced_table_refuses_the_fence_of_an_earlier_run() {
    let server = PostgresServer::start();
    server.sql("postgres", "CREATE TABLE orders (id integer, state text); INSERT INTO orders VALUES (1, 'new')");
    let world = World::on(server.url("postgres"));
    assert_eq!(world.finish(&["migrate"]).code, 0);
    assert_eq!(world.finish(&["fence-table", "--strict", "nowhere"]).code, 78);
    assert!(world.finish(&["fence-table", "--strict", "orders"]).stderr.contains("no primary key"));
    server.sql("postgres", "ALTER TABLE orders ADD PRIMARY KEY (id)");
    server.sql("postgres", &world.finish(&["fence-table", "--strict", "orders", "--print"]).stdout);

    let fence =
        || world.finish(&["run", "orders/1", "--", "sh", "-c", "echo $FENCEPOST_FENCE"]).stdout.trim().to_owned();
    let old = fence();
    let new = fence();
    let write = |fence: &str| {
        server.try_sql(
            "postgres",
            &format!("SELECT fencepost_add_fence('orders/1', {fence}); UPDATE orders SET state = 'x'"),
        )
    };
    write(&new).unwrap();
    assert!(write(&old).unwrap_err().contains("stale"));

    let unfenced = || server.try_sql("postgres", "UPDATE orders SET state = 'y'");
    assert!(unfenced().unwrap_err().contains("no fence is set"));
    let message = world.finish(&["fence-table", "--strict", "--remove", "orders"]).with_code(0).stderr;
    assert!(message.contains("no check at all"), "{message}");
    unfenced().unwrap();
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_permissions_that_the_manual_names_are_enough() {
    let server = PostgresServer::start();
    assert_eq!(World::on(server.url("postgres")).finish(&["migrate"]).code, 0);
    let permissions = manual::example("stores/postgres.md", "GRANT USAGE");
    server.sql("postgres", &format!("CREATE ROLE app LOGIN; {permissions}"));
    let app = World::on(format!("postgres://app@{}/postgres", server.address()));

    for work in [
        &["run", "a", "b"][..],
        &["run", "--shared", "a"],
        &["run", "--permits", "1", "--of", "2", "c"],
        &["run", "--once-per", "1h", "d"],
        &["once", "e"],
        &["elect", "--once", "f"],
    ] {
        let finished = app.finish(&[work, &["--", "true"]].concat());
        assert_eq!(finished.code, 0, "{work:?}: {}", finished.stderr);
    }

    let holder = app.hold(&[], "a");
    let waiter = app.start(&["run", "a", "--", "true"]);
    app.await_waiters("a", 1);
    assert_eq!(app.finish(&["break", "a"]).code, 0);
    assert_eq!((waiter.ended().code, holder.ended().code), (0, 76));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_role_that_may_read_locks_alone_is_shown_them() {
    let server = PostgresServer::start();
    let world = World::on(server.url("postgres"));
    assert_eq!(world.finish(&["migrate"]).code, 0);
    server.sql("postgres", "CREATE ROLE looker LOGIN; GRANT USAGE ON SCHEMA fencepost TO looker");
    server.sql("postgres", "GRANT SELECT ON fencepost.state, fencepost.locks, fencepost.claims TO looker");
    let _holder = world.hold(&[], "a");
    let (login, rest) = world.store.split_once('@').unwrap();
    let looker = World::on(format!("{}://looker@{rest}", login.split_once(':').unwrap().0));
    for look in [&["ls"][..], &["who", "a"]] {
        let finished = looker.finish(look).with_code(0);
        assert!(finished.stdout.contains("held"), "{}", finished.stdout);
    }
}

/// Cron sets no user name, and hosting services give URLs with settings of libpq.
#[test]
#[ignore = "needs PostgreSQL"]
fn a_database_is_named_as_for_psql() {
    let server = PostgresServer::start();
    let world = World::on(server.url("postgres"));
    assert_eq!(world.finish(&["migrate"]).code, 0);

    let me = Command::new("id").arg("-un").output().unwrap().stdout;
    let me = String::from_utf8(me).unwrap();
    // The role may exist already.
    let _ = server.try_sql("postgres", &format!("CREATE ROLE \"{}\" SUPERUSER LOGIN", me.trim()));
    let ls = |url: &str, variables: &[(&str, &str)]| {
        let mut command = world.command(&["--store", url, "ls"]);
        let listed = finish(command.env_clear().env("FENCEPOST_CONFIG", "/dev/null").envs(variables.iter().copied()));
        (listed.code, listed.stderr)
    };

    let host = server.address().ip().to_string();
    let port = server.address().port().to_string();
    let variables = [("PGHOST", &*host), ("PGPORT", &*port), ("PGUSER", "postgres"), ("PGDATABASE", "postgres")];
    let hosted = "application_name=x&connect_timeout=3&keepalives=1&gssencmode=disable&channel_binding=prefer";

    for (url, variables) in [
        (format!("postgres://{host}:{port}/postgres"), &[][..]),
        ("postgres:".to_owned(), &variables),
        (format!("{}?sslmode=prefer&{hosted}", world.store), &[]),
    ] {
        let (code, stderr) = ls(&url, variables);
        assert_eq!(code, 0, "{url}: {stderr}");
    }
    let (code, stderr) = ls(&format!("{}?sslmode=verify-ca", world.store), &[]);
    assert!(code == 78 && stderr.contains("does not support TLS"), "{stderr}");
}

/// Other clients may close their connections before the wait timeout ends.
#[test]
#[ignore = "needs PostgreSQL"]
fn a_server_without_a_free_connection_is_asked_until_the_wait_timeout_ends() {
    let server = PostgresServer::start();
    let world = World::on(server.url("postgres"));
    assert_eq!(world.finish(&["migrate"]).code, 0);
    server.sql("postgres", "CREATE ROLE late LOGIN CONNECTION LIMIT 0; GRANT USAGE ON SCHEMA fencepost TO late");
    server.sql("postgres", "GRANT ALL ON ALL TABLES IN SCHEMA fencepost TO late");
    server.sql("postgres", "GRANT ALL ON ALL SEQUENCES IN SCHEMA fencepost TO late");
    let (login, rest) = world.store.split_once('@').unwrap();
    let late = World::on(format!("{}://late@{rest}", login.split_once(':').unwrap().0));
    for subcommand in ["run", "once"] {
        let begun = Instant::now();
        let finished = late.finish(&[subcommand, "x", "--wait", "1s", "--", "true"]);
        let took = begun.elapsed();
        assert_eq!(finished.code, 69, "{subcommand}: {}", finished.stderr);
        assert!(finished.stderr.contains("no free connection"), "{subcommand}: {}", finished.stderr);
        assert!(took > Duration::from_millis(900) && took < Duration::from_millis(2_500), "{subcommand}: {took:?}");

        let waiting = late.start(&[subcommand, "y", "--wait", "20s", "--", "true"]);
        std::thread::sleep(Duration::from_millis(300));
        server.sql("postgres", "ALTER ROLE late CONNECTION LIMIT 50");
        let waited = waiting.ended();
        assert_eq!(waited.code, 0, "{subcommand}: {}", waited.stderr);
        server.sql("postgres", "ALTER ROLE late CONNECTION LIMIT 0");
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn fence_table_neither_tightens_nor_loosens_a_table_unasked() {
    let server = PostgresServer::start();
    server.sql("postgres", "CREATE TABLE orders (id integer PRIMARY KEY); INSERT INTO orders VALUES (1)");
    server.sql("postgres", include_str!("../../../stores/postgres/tests/store/basic_0_1_9.sql"));
    changes_only_what_is_asked(&World::on(server.url("postgres")), "SELECT", |sql| {
        server.try_sql("postgres", sql).map(drop)
    });
}

/// The store has a table `orders` with the row 1 and the weaker trigger of old releases. `call` calls a routine.
pub(crate) fn changes_only_what_is_asked(world: &World, call: &str, sql: impl Fn(&str) -> Result<(), String>) {
    let fence_table = |options: &[&str]| world.finish(&[&["fence-table", "orders"], options].concat());
    for options in [&[][..], &["--print"]] {
        let refused = fence_table(options).with_code(64);
        assert!(refused.stderr.contains("add --strict") && refused.stdout.is_empty(), "{}", refused.stderr);
    }
    sql("UPDATE orders SET fence = 5").expect("its writers go on");
    assert!(sql("UPDATE orders SET fence = 4").unwrap_err().contains("stale"), "its trigger stays");

    let write_under =
        |lock| sql(&format!("BEGIN; {call} fencepost_add_fence('{lock}', 9); UPDATE orders SET id = 1; ROLLBACK"));
    fence_table(&["--strict", "--lock", "orders/{id}"]).with_code(0);
    for options in [&[][..], &["--strict"]] {
        sql(if call == "CALL" { "DROP PROCEDURE fencepost_add_fence" } else { "DROP FUNCTION fencepost_add_fence" })
            .unwrap();
        fence_table(options).with_code(0);
        write_under("orders/1").expect("the table is refreshed");
        assert!(write_under("other").unwrap_err().contains("orders/1"), "{options:?}");
    }
    fence_table(&["--print"]).with_code(64);
    fence_table(&["--column", "second"]).with_code(64);

    fence_table(&["--strict", "--no-lock"]).with_code(0);
    write_under("other").unwrap();
}

#[test]
#[ignore = "needs PostgreSQL"]
fn fence_table_names_a_busy_table_as_the_cause() {
    let server = PostgresServer::start_with(&["max_prepared_transactions=1"]);
    let world = World::on(server.url("postgres") + "?timeout=2s");
    server.sql("postgres", "CREATE TABLE orders (id integer PRIMARY KEY)");
    World::on(server.url("postgres")).finish(&["fence-table", "--strict", "orders"]).with_code(0);
    server.sql("postgres", "BEGIN; TABLE orders; PREPARE TRANSACTION 'reader'");
    world.finish(&["fence-table", "--strict", "orders"]).with_code(0); // it is up to date, and needs no lock
    for options in [&["--strict", "--lock", "orders/{id}"][..], &["--strict", "--remove"]] {
        let message = world.finish(&[&["fence-table", "orders"][..], options].concat()).with_code(69).stderr;
        assert!(message.contains("another transaction uses the table"), "{options:?}: {message}");
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn doctor_advises_no_delete_grant_to_a_role_that_only_reads() {
    let server = PostgresServer::start();
    World::on(server.url("postgres")).finish(&["migrate"]).with_code(0);
    let viewer = "CREATE ROLE viewer LOGIN; GRANT USAGE ON SCHEMA fencepost TO viewer; \
                  GRANT SELECT ON ALL TABLES IN SCHEMA fencepost TO viewer";
    server.sql("postgres", viewer);
    let report = World::on(format!("postgres://viewer@{}/postgres", server.address())).finish(&["doctor"]).stdout;
    assert!(report.contains("leftovers") && !report.contains("DELETE ON fencepost.locks"), "{report}");
}
