//! The recipes that run PostgreSQL's own programs: the nightly backup, and the scripts that write under a fence.

use std::{fs, process::Command};

use fencepost_servers::PostgresServer;
use rustix::process::Signal;

use super::{example, install, shell};
use crate::world::{Finished, Running, World, finish};

#[test]
#[ignore = "needs PostgreSQL"]
fn a_backup_that_fails_or_is_stopped_leaves_the_earlier_one_alone() {
    let (server, world) = (shop(), World::new());
    let backups = world.directory.path().join("backups");
    fs::create_dir(&backups).unwrap();
    let crontab =
        example("guides/scheduled-jobs.md", "pg_dump shop").replace("/mnt/backups", backups.to_str().unwrap());
    fs::write(world.directory.path().join("crontab"), crontab).unwrap();
    let backup = || client(&world, &server, "exec fencepost cron crontab --no-prefix --run backup");
    let files = || Vec::from_iter(fs::read_dir(&backups).unwrap().map(|file| fs::read(file.unwrap().path()).unwrap()));

    finish(&mut backup()).with_code(0);
    assert!(finish(&mut shell(&world, "zcat backups/shop-*.gz")).with_code(0).stdout.contains("1001\tnew"));
    let good = files();
    finish(backup().env("PGUSER", "nobody")).with_code(1);
    assert!(files() == good, "the failed run has changed the backups");

    install(&world, "pg_dump", "echo dumping >&2; exec sleep 1000");
    let mut stopped = Running::of(&mut backup());
    stopped.error_with("dumping");
    stopped.signal(Signal::TERM);
    stopped.ended().with_code(143);
    assert!(files().contains(&good[0]), "the stopped run has changed the backup");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_script_for_a_strict_table_succeeds_only_if_the_order_is_settled() {
    let (server, world) = (shop(), World::new());
    let home = world.directory.path();
    fs::write(home.join("settle.sh"), example("guides/fence-a-resource.md", "sql fencepost_advance")).unwrap();
    world.finish(&["--store", &server.url("shop"), "fence-table", "--strict", "orders"]).with_code(0);
    let settle = |fence: &str| -> Finished {
        finish(client(&world, &server, "sh settle.sh").env("DATABASE", "shop").env("FENCEPOST_FENCE", fence))
    };
    let state = || server.value("shop", "SELECT state FROM orders");

    server.sql("shop", "CREATE TABLE states (state text PRIMARY KEY); INSERT INTO states VALUES ('new')");
    server.sql("shop", "ALTER TABLE orders ADD FOREIGN KEY (state) REFERENCES states INITIALLY DEFERRED");
    assert_ne!(settle("5").code, 0, "the commit has failed");
    server.sql("shop", "INSERT INTO states VALUES ('settled')");
    assert_ne!(settle("4").code, 0, "the fence is stale");
    assert_eq!(state(), "new");

    fs::write(home.join(".psqlrc"), "\\timing on\n").unwrap();
    assert_eq!(settle("6").with_code(0).stdout, "settled\n");
    assert_eq!(state(), "settled");
    assert_eq!(settle("7").with_code(0).stdout, "");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_script_for_other_drivers_commits_no_refund_that_rests_on_a_stale_read() {
    let (server, world) = (shop(), World::new());
    let script = example("guides/fence-a-resource.md", "fencepost_advance_rows");
    fs::write(world.directory.path().join("refund.sql"), script).unwrap();
    // An insert waits after its read, for as long as the gate is closed.
    server.sql(
        "shop",
        "UPDATE orders SET state = 'settled'; CREATE TABLE refunds (id bigint PRIMARY KEY); CREATE TABLE closed_gate (); \
         CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
         WHILE EXISTS (TABLE closed_gate) LOOP PERFORM pg_sleep(0.02); END LOOP; RETURN NEW; END $$; \
         CREATE TRIGGER pass BEFORE INSERT ON refunds FOR EACH ROW EXECUTE FUNCTION pass()",
    );
    world.finish(&["--store", &server.url("shop"), "fence-table", "--strict", "orders"]).with_code(0);
    let refund = |fence: &str| {
        let mut psql = client(&world, &server, "exec psql -qAtX -v VERBOSITY=sqlstate -f refund.sql shop");
        Running::of(psql.env("FENCEPOST_FENCE", fence))
    };
    let paused = |fence| {
        server.sql("shop", "INSERT INTO closed_gate DEFAULT VALUES");
        let running = refund(fence);
        server.wait_for("SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep')");
        running
    };
    let open_gate = || server.sql("shop", "DELETE FROM closed_gate");

    let mut late = paused("5");
    server.sql("shop", "SELECT fencepost_advance('settle', 6); UPDATE orders SET fence = fence");
    open_gate();
    late.error_with("FP002");
    late.ended().with_code(3);

    let killed = paused("7");
    killed.signal(Signal::KILL);
    open_gate();
    assert_eq!(refund("8").ended().with_code(0).stdout.trim(), "1001", "neither earlier run has refunded");
    assert_eq!(refund("9").ended().with_code(0).stdout.trim(), "");
    refund("8").ended().with_code(3);
}

/// A server with the database and the order of the examples.
fn shop() -> PostgresServer {
    let server = PostgresServer::start();
    server.sql("postgres", "CREATE ROLE admin LOGIN SUPERUSER");
    server.sql("postgres", "CREATE DATABASE shop");
    server.sql(
        "shop",
        "CREATE TABLE orders (id bigint PRIMARY KEY, state text); INSERT INTO orders VALUES (1001, 'new')",
    );
    server
}

/// A shell in which `psql` and `pg_dump` connect to this server.
fn client(world: &World, server: &PostgresServer, script: &str) -> Command {
    let address = server.address();
    let mut command = shell(world, script);
    command.env("PGHOST", address.ip().to_string()).env("PGPORT", address.port().to_string()).env("PGUSER", "admin");
    command
}
