//! A wait outlasts a store that is read-only or unreachable for a while, and says why it waits.

use fencepost_servers::{DenoKvServer, MysqlServer, PostgresServer};

use crate::world::{World, nobodys_address};

#[test]
#[ignore = "needs Redis"]
fn a_redis_replica_is_promoted() {
    let (server, world) = World::on_redis(&[]);
    let (master, _reserved) = nobodys_address();
    server.cli(&["REPLICAOF", "127.0.0.1", &master.port().to_string()]);
    waits_until_writable(&world, "READONLY", || _ = server.cli(&["REPLICAOF", "NO", "ONE"]));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_postgres_standby_is_promoted() {
    let primary = PostgresServer::start();
    World::on(primary.url("postgres")).finish(&["migrate"]).with_code(0);
    let standby = primary.standby("standby");
    waits_until_writable(&World::on(standby.url("postgres")), "standby", || standby.promote());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_postgres_database_becomes_writable() {
    let server = PostgresServer::start();
    World::on(server.url("postgres")).finish(&["migrate"]).with_code(0);
    let alter = |how| _ = server.sql("template1", &format!("ALTER DATABASE postgres {how}"));
    for mode in ["lease", "session"] {
        alter("SET default_transaction_read_only = on");
        let world = World::on(format!("{}?mode={mode}", server.url("postgres")));
        waits_until_writable(&world, "default_transaction_read_only", || alter("RESET ALL"));
    }
}

#[test]
#[ignore = "needs MariaDB"]
fn mysql_becomes_writable() {
    let server = MysqlServer::start();
    server.sql("SET GLOBAL read_only = ON");
    waits_until_writable(&World::on(server.url()), "read-only", || _ = server.sql("SET GLOBAL read_only = OFF"));
}

#[test]
#[ignore = "needs Deno KV"]
fn deno_kv_becomes_writable() {
    let server = DenoKvServer::start();
    server.kill();
    server.launch_with(&["--read-only"]);
    waits_until_writable(&World::on(server.url()), "read only", || {
        server.kill();
        server.launch();
    });
}

#[test]
#[ignore = "needs Redis"]
fn a_wait_for_an_unreachable_store_says_why() {
    let (server, world) = World::on_redis(&[]);
    server.kill();
    let mut job = world.run(&["--wait", "1m"], "a", "echo ran");
    let warning = job.error_with("still waiting");
    assert!(warning.contains(&server.address().to_string()), "{warning}");
    server.launch();
    assert_eq!(job.line(), "ran");
}

#[test]
#[ignore = "needs Redis"]
fn only_a_url_that_has_never_worked_is_doubted() {
    let (server, world) = World::on_redis(&[]);
    let _holder = world.hold(&[], "a");
    let mut waiter = world.run(&["--wait", "1m"], "a", "true");
    world.await_waiters("a", 1);
    server.kill();

    let warning = waiter.error_with("still waiting");
    assert!(warning.contains("check that the server is running") && !warning.contains("URL"), "{warning}");
    let newcomer = world.finish(&["run", "--wait", "0s", "a", "--", "true"]).with_code(69);
    assert!(newcomer.stderr.contains("correct the host and port in the URL"), "{}", newcomer.stderr);
}

#[test]
#[ignore = "needs Redis"]
fn once_says_that_its_result_waits_for_the_store() {
    let (server, world) = World::on_redis(&[]);
    let done = world.directory.path().join("done");
    let script = format!("echo started; until test -e {}; do sleep 0.1; done; exit 3", done.display());
    let mut once = world.start(&["once", "--ttl=5m", "b", "--", "sh", "-c", &script]);
    assert_eq!(once.line(), "started");
    server.cli(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    std::fs::write(done, "").unwrap();
    once.error_with("still waiting for the store");

    server.cli(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    assert_eq!(once.ended().code, 3);
}

fn waits_until_writable(world: &World, cause: &str, make_writable: impl FnOnce()) {
    let impatient = ["0s", "3s"].map(|wait| world.run(&["--wait", wait], "a", "true"));
    let key = world.directory.path().display();
    let mut patient = [
        "run --wait 1m b",
        "run c",
        &format!("run --wait 1m --once-per 1h {key}"),
        "elect --wait 1m d",
        &format!("once --wait 1m {key}"),
    ]
    .map(|call| world.start(&call.split(' ').chain(["--", "echo", "ran"]).collect::<Vec<_>>()));

    for job in &mut patient {
        let warning = job.error_with("still waiting");
        assert!(warning.contains("read-only"), "{warning}");
    }

    for job in impatient {
        let messages = job.ended().with_code(78).stderr;
        assert!(messages.lines().last().unwrap().contains(cause), "{messages}");
    }
    make_writable();
    for job in &mut patient {
        assert_eq!(job.line(), "ran");
    }
}
