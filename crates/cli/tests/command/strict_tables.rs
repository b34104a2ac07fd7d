//! `doctor` lists the strict tables that need a refresh, with commands that work as they are printed.

use fencepost_servers::{MysqlServer, PostgresServer};

use crate::world::{World, finish};

const POSTGRES_0_2_0: &str = include_str!("../../../stores/postgres/tests/store/strict_0_2_0.sql");
const POSTGRES_0_1_2: &str = include_str!("../../../stores/postgres/tests/store/strict_0_1_2.sql");
const MYSQL_0_1_2: &str = include_str!("../../../stores/mysql/tests/store/strict_0_1_2.sql");

#[test]
#[ignore = "needs PostgreSQL"]
fn the_tables_of_older_releases_are_listed_until_their_commands_have_run() {
    let server = PostgresServer::start();
    let sql = |text: &str| server.sql("postgres", text);
    sql(r#"CREATE TABLE orders (id int PRIMARY KEY) PARTITION BY HASH (id);
        CREATE TABLE all_orders PARTITION OF orders FOR VALUES WITH (MODULUS 1, REMAINDER 0);
        CREATE TABLE accounts (id int PRIMARY KEY); CREATE TABLE children () INHERITS (accounts);
        CREATE SCHEMA "Sales"; CREATE TABLE "Sales"."Ann's $items" (id int PRIMARY KEY);
        CREATE ROLE viewer LOGIN"#);
    sql(POSTGRES_0_1_2);
    sql(POSTGRES_0_2_0);
    let items = POSTGRES_0_2_0.replace(r#"E'"orders"'"#, r#"E'"Sales"."Ann''s $items"'"#);
    sql(&items.replace("E'fence'", "E'Last Fence'"));

    // The locks are in another store, so this database has no tables for them.
    let world = World::on(server.url("postgres"));
    let report = world.finish(&["doctor"]).with_code(78).stdout;
    assert_eq!(listed(&report), ["Sales.Ann's $items", "public.accounts", "public.orders"], "{report}");
    assert!(report.contains("fencepost migrate") && report.contains("as the role postgres"), "{report}");

    let viewer = World::on(server.url("postgres").replace("postgres@", "viewer@"));
    let partial = viewer.finish(&["doctor"]).stdout;
    assert_eq!(listed(&partial), ["public.accounts", "public.orders"], "{partial}");
    assert!(partial.contains("could not check Sales.Ann's $items"), "{partial}");

    world.finish(&["migrate"]).with_code(0);
    let report = world.finish(&["doctor", "--need", "efficiency"]).with_code(0).stdout;
    assert_eq!(listed(&report).len(), 3, "`doctor` changes no table: {report}");
    world.shell(&commands(&report)).with_code(0);
    assert_up_to_date(&world, 3);
    let for_viewer = viewer.finish(&["doctor"]).stdout;
    assert!(listed(&for_viewer).is_empty(), "{for_viewer}");

    world.finish(&["fence-table", "--strict", "--lock", "orders/{id}", "orders"]).with_code(0);
    assert_up_to_date(&world, 3);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_command_names_the_store_of_the_flag_without_its_password() {
    let server = PostgresServer::start_with(&["max_prepared_transactions=1"]);
    server.sql("postgres", &format!("CREATE TABLE orders (id int PRIMARY KEY); {POSTGRES_0_2_0}"));
    let world = World::new();
    let plain = server.url("postgres") + "?timeout=20s&pool_max_conns=4";
    let with_password = plain.replace("postgres@", "postgres:tulip77@");

    for (url, variable) in [(&plain, ""), (&with_password, with_password.as_str())] {
        // A busy table does not hold `doctor` up.
        server.sql("postgres", "BEGIN; LOCK TABLE orders; PREPARE TRANSACTION 'busy'");
        let report = world.finish(&["--store", url, "doctor"]).stdout;
        server.sql("postgres", "ROLLBACK PREPARED 'busy'");
        assert!(listed(&report) == ["public.orders"] && !report.contains("tulip77"), "{report}");

        finish(world.program("sh", &["-c", &commands(&report)]).env("DATABASE_URL", variable)).with_code(0);
        assert_up_to_date(&World::on(plain.clone()), 1);
        server.sql("postgres", "DROP TRIGGER fencepost_after ON orders");
    }
}

#[test]
#[ignore = "needs MariaDB"]
fn an_old_table_on_mariadb_is_listed_until_its_command_has_run() {
    lists_old_and_damaged_tables(&MysqlServer::start());
}

#[test]
#[ignore = "needs MySQL"]
fn an_old_table_on_mysql_is_listed_until_its_command_has_run() {
    lists_old_and_damaged_tables(&MysqlServer::start_oracle(&["performance_schema=ON"]));
}

fn lists_old_and_damaged_tables(server: &MysqlServer) {
    server.sql(&format!("CREATE TABLE accounts (id INT PRIMARY KEY);\n{MYSQL_0_1_2}"));
    server.sql("CREATE TABLE `-Ann's` (shop BIGINT, number INT, PRIMARY KEY (shop, number))");
    server.sql("CREATE USER app; GRANT SELECT, INSERT, UPDATE ON test.* TO app");
    let world = World::on(server.url() + "?timeout=1m");
    world.finish(&["fence-table", "--strict", "--column", "seen", "--lock", "s/{shop}", "--", "-Ann's"]).with_code(0);
    assert_eq!(listed(&world.finish(&["doctor"]).with_code(0).stdout), ["accounts"]);

    let hidden = World::on(server.url().replace("root@", "app@")).finish(&["doctor"]).with_code(0).stdout;
    assert!(hidden.contains("could not check the table that fencepost_accounts_deleted belongs to"), "{hidden}");

    let triggers = "SELECT trigger_name FROM information_schema.triggers WHERE trigger_name LIKE 'fencepost_nns%ed'";
    server.sql(&format!("DROP TRIGGER {}", server.sql(triggers)[0]));
    let report = world.finish(&["doctor"]).with_code(0).stdout;
    assert_eq!(listed(&report), ["-Ann's", "accounts"], "{report}");
    world.shell(&commands(&report)).with_code(0);
    assert_up_to_date(&world, 2);
}

/// The tables that need a refresh, in alphabetical order.
fn listed(report: &str) -> Vec<&str> {
    let rows = report.lines().filter_map(|line| line.split_once(" strict-tables ")?.1.strip_suffix(" needs a refresh"));
    let mut tables: Vec<_> = rows.map(str::trim).collect();
    tables.sort_unstable();
    tables
}

/// The printed commands, as a script that stops at the first failure.
fn commands(report: &str) -> String {
    let changes = report.lines().filter_map(|line| line.strip_prefix("  change:"));
    changes.filter(|change| change.contains("fence-table")).collect::<Vec<_>>().join(" && ")
}

fn assert_up_to_date(world: &World, count: usize) {
    let report = world.finish(&["doctor"]).stdout;
    let rows: Vec<_> = report.lines().filter(|line| line.contains("strict-tables")).collect();
    assert!(rows.len() == 1 && rows[0].ends_with(&format!(" {count} up to date")), "{report}");
}
