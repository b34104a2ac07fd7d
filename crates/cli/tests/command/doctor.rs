//! `doctor`: the table, the JSON and the exit code. What each store finds is tested with the store.

use fencepost_servers::PostgresServer;
use serde_json::Value;

use crate::world::{World, nobodys_address};

#[test]
#[ignore = "needs Redis"]
fn the_class_decides_the_exit_code() {
    let (server, _) = World::on_redis(&["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"]);
    let world = World::on(format!("{}?accept_risk=eviction", server.url()));
    for (need, code) in [(&[][..], 0), (&["--need", "efficiency"], 0), (&["--need", "correctness"], 78)] {
        let output = world.finish(&[&["doctor"], need].concat());
        assert_eq!(output.code, code, "{need:?}: {}", output.stderr);
        assert_eq!(output.stderr.is_empty(), code == 0, "the warnings at opening are findings too: {}", output.stderr);
        for part in [
            "Redis: good for efficiency, not for correctness\n",
            "\nrisk    eviction",
            "\neviction: this Redis evicts keys when its memory is full, including locks and the results of `once`, whose work then runs again\n  change:   set `maxmemory-policy noeviction`",
            "docs/reference/fault-results.md#restart-without-data",
        ] {
            assert!(output.stdout.contains(part), "{part:?} is not in {}", output.stdout);
        }
    }

    let output = world.finish(&["doctor", "--json", "--need", "correctness"]);
    let diagnosis: Value = serde_json::from_str(&output.stdout).unwrap();
    assert_eq!((output.code, &diagnosis["store"], &diagnosis["class"]), (78, &"Redis".into(), &"efficiency".into()));
    let findings = diagnosis["findings"].as_array().unwrap();
    let eviction = findings.iter().find(|finding| finding["check"] == "eviction").unwrap();
    assert_eq!((&eviction["severity"], &eviction["found"]), (&"risk".into(), &"`maxmemory-policy allkeys-lru`".into()));
}

#[test]
fn a_store_without_a_server_and_an_unreachable_one() {
    let world = World::new();
    let output = world.finish(&["doctor"]);
    assert!(
        output.code == 0 && output.stdout.starts_with("directory: good for "),
        "{} {}",
        output.stdout,
        output.stderr
    );

    let memory = World::on("memory:x".into()).finish(&["doctor", "--quiet", "--need", "correctness"]);
    assert!(
        memory.code == 0 && memory.stdout.contains("has taken and released"),
        "{} {}",
        memory.stdout,
        memory.stderr
    );
    let (nobody, _socket) = nobodys_address();
    let unreachable = World::on(format!("redis://{nobody}")).finish(&["doctor", "--need", "efficiency"]);
    assert_eq!((unreachable.code, &*unreachable.stdout), (69, ""), "{}", unreachable.stderr);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_client_that_cannot_lock_fails_without_a_flag() {
    let server = PostgresServer::start();
    let world = World::on(server.url("postgres"));
    world.finish(&["migrate"]).with_code(0);
    world.finish(&["doctor"]).with_code(0);
    assert_eq!(server.value("postgres", "SELECT count(*) FROM fencepost.locks WHERE owner IS NULL"), "1");
    // No setting reveals this constraint, so only the trial finds it.
    server.sql("postgres", "ALTER TABLE fencepost.locks ADD CHECK (owner IS NULL)");
    let report = world.finish(&["doctor"]).with_code(78).stdout;
    assert!(report.contains("cannot take locks") && report.contains("\ntrial: "), "{report}");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn clients_warn_of_older_functions_and_migrate_keeps_newer_ones() {
    let server = PostgresServer::start();
    let world = World::on(server.url("postgres"));
    let stamp = |line: &str| {
        let source = format!(
            "regexp_replace(pg_get_functiondef('fencepost.find_epoch'::regproc), '-- Functions of release[ -~]*', '{line}')"
        );
        server.sql("postgres", &format!("DO $$ BEGIN EXECUTE {source}; END $$"));
    };

    let warnings = || world.finish(&["run", "x", "--", "true"]).with_code(0).stderr;
    let migrate = || world.finish(&["migrate"]).with_code(0).stderr;
    migrate();
    assert_eq!(warnings(), "");

    // An earlier release with other functions, and one without a stamp.
    for line in ["-- Functions of release 0.1.2 0", ""] {
        stamp(line);
        assert_eq!(warnings().matches("run `fencepost migrate`").count(), 1);
        assert!(migrate().contains("upgraded"));
        assert_eq!(warnings(), "");
    }
    stamp("-- Functions of release 99.0.0 0");
    assert!(migrate().contains("up to date"));
    assert_eq!(warnings(), "");
}

#[test]
#[ignore = "needs Redis"]
fn a_user_who_may_lock_only_some_names_passes_and_can_try_one() {
    let (server, _) = World::on_redis(&[]);
    server.cli(&["ACL", "SETUSER", "billing", "on", "nopass", "~*billing*", "&*", "+@all"]);
    let world = World::on(format!("redis://billing:any@{}", server.address()));
    world.finish(&["run", "billing", "--", "true"]).with_code(0);
    let report = world.finish(&["doctor"]).with_code(0).stdout;
    assert!(report.starts_with("Redis: this client cannot take all locks; try one"), "{report}");
    world.finish(&["doctor", "--need", "efficiency"]).with_code(78);
    let report = world.finish(&["doctor", "--need", "efficiency", "--lock", "billing"]).with_code(0).stdout;
    assert!(report.contains("handed it over"), "{report}");
    world.finish(&["doctor", "--lock", "payroll"]).with_code(78);
    server.cli(&["ACL", "SETUSER", "billing", "-set"]);
    world.finish(&["doctor"]).with_code(78);
}
