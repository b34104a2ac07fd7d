//! Servers that are known to break locks: what is refused on them, what still works, and how to accept the risk.

use fencepost_servers::{ClusterSet, MysqlServer, RedisServer, SentinelSet, happens_within};
use std::{
    io::{BufRead, BufReader, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    thread,
    time::Duration,
};

use crate::world::{Finished, Running, World, finish};

const REFUSED: &str = "this server is known to break locks";
const VARIABLE: &str = "FENCEPOST_ACCEPT_RISK";
const RUN: &[&str] = &["run", "x", "--", "echo", "ran"];

#[test]
#[ignore = "needs Redis"]
fn a_redis_is_refused_only_if_it_has_a_limit_and_evicts() {
    let (server, world) = World::on_redis(&[]);
    for (limit, policy, code) in
        [("0", "allkeys-lru", 0), ("1gb", "noeviction", 0), ("1gb", "allkeys-lru", 78), ("1gb", "volatile-ttl", 78)]
    {
        server.cli(&["CONFIG", "SET", "maxmemory", limit, "maxmemory-policy", policy]);
        world.finish(RUN).with_code(code);
    }
    assert_refused(&world, "eviction", "set `maxmemory-policy noeviction`");

    server.cli(&["ACL", "SETUSER", "blind", "on", "nopass", "~*", "&*", "+@all", "-info"]);
    let blind = World::on(format!("redis://blind:any@{}", server.address()));
    blind.finish(RUN).with_code(0);
    assert_could_not_check(&blind, "eviction");
}

/// Redis Enterprise reports its policy without the limit, and its older releases neither.
#[test]
#[ignore = "needs Redis"]
fn a_redis_that_hides_its_limit_is_judged_by_its_policy() {
    let server = RedisServer::start();
    let hiding = |field| World::on(format!("redis://{}", relay_hiding(field, server.address())));
    let without_limit = hiding("maxmemory:");
    without_limit.finish(RUN).with_code(0);

    start_evicting(&server);
    assert_refused(&without_limit, "eviction", "use another Redis if this one is a cache");

    let without_policy = hiding("maxmemory");
    without_policy.finish(RUN).with_code(0);
    assert_could_not_check(&without_policy, "eviction");
}

#[test]
#[ignore = "needs Redis"]
fn one_evicting_master_is_enough_in_every_topology() {
    let is_refused_because_of = |url: String, master: &RedisServer| {
        let world = World::on(url);
        start_evicting(master);
        let refused = world.finish(RUN).with_code(78).stderr;
        assert!(refused.contains(REFUSED), "{refused}");
        accepting(&world, "eviction", RUN).with_code(0);
        let report = world.finish(&["doctor"]).with_code(78).stdout;
        assert_eq!(report.matches("this Redis evicts keys").count(), 1, "{report}");
        refused
    };

    let sentinels = SentinelSet::start();
    is_refused_because_of(sentinels.url(), sentinels.master());

    let cluster = ClusterSet::start();
    let master = &cluster.nodes()[2];
    assert!(is_refused_because_of(cluster.url(), master).contains(&master.address().to_string()));

    let servers = [(); 3].map(|()| RedisServer::start());
    let hosts = servers.each_ref().map(|server| server.address().to_string());
    let redlock = format!("redlock://{}?restart_guard=0&node_timeout=5s", hosts.join(","));
    assert!(is_refused_because_of(redlock, &servers[1]).contains(&hosts[1]));
}

#[test]
#[ignore = "needs Redis"]
fn a_refused_server_can_be_the_source_of_a_move_but_not_its_target() {
    let [old, new] = [(); 2].map(|()| RedisServer::start());
    start_evicting(&old);
    let [old, new] = [old.url(), new.url()];
    for url in [format!("{old}?moving_to={new}"), format!("{new}?moving_from={old}")] {
        let warning = World::on(url).finish(RUN).with_code(0).stderr;
        assert!(warning.contains("this Redis evicts keys"), "{warning}");
    }
    for url in [format!("{new}?moving_to={old}"), format!("{old}?moving_from={new}")] {
        assert!(World::on(url).finish(RUN).with_code(78).stderr.contains(REFUSED));
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_misspelt_risk_is_an_error() {
    let (server, world) = World::on_redis(&[]);
    let in_url = World::on(format!("{}?accept_risk=evicton", server.url())).finish(RUN);
    for misspelt in [accepting(&world, "evicton", RUN), in_url] {
        assert!(misspelt.with_code(64).stderr.contains("eviction, replica"));
    }
    accepting(&world, "", RUN).with_code(0);
}

#[test]
#[ignore = "needs Kvrocks"]
fn a_server_whose_set_nx_overwrites_readers_is_refused() {
    let server = RedisServer::start_kvrocks();
    let world = World::on(server.url());
    assert_refused(&world, "incompatible", "use Redis or Valkey");
    let report = accepting(&world, "incompatible", &["doctor"]).with_code(78).stdout;
    assert!(report.contains("a writer got the lock while a reader held it"), "{report}");
}

#[test]
#[ignore = "needs MariaDB"]
fn a_mariadb_is_refused_while_it_replicates_and_takes_writes() {
    let primary = MysqlServer::start_with(&["log-bin=binlog", "server-id=1"]);
    let replica = MysqlServer::start_with(&["server-id=2"]);
    let world = World::on(replica.url());
    world.finish(RUN).with_code(0);
    replica.sql("CREATE USER app; GRANT ALL ON test.* TO app");
    let world = World::on(replica.url().replace("root@", "app@"));

    primary.sql("RESET MASTER");
    let port = primary.address().port();
    replica.sql(&format!("CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {port}, MASTER_USER = 'root'"));
    replica.sql("START SLAVE");
    let await_replication = |state: &str| {
        let has_state = || replica.sql("SHOW GLOBAL STATUS LIKE 'Slave_running'")[0].ends_with(state);
        assert!(happens_within(Duration::from_secs(30), has_state), "the replication is not {state}");
    };
    await_replication("ON");
    assert_refused(&world, "replica", "`read_only = ON`");

    // After a failover, the new primary may still be trying to reach the old one.
    primary.kill();
    await_replication("OFF");
    world.finish(RUN).with_code(0);
}

#[test]
#[ignore = "needs MariaDB"]
fn a_mariadb_is_refused_while_it_receives_changes_that_it_no_longer_applies() {
    let primary = MysqlServer::start_with(&["log-bin=binlog", "server-id=1"]);
    let replica = MysqlServer::start_with(&["server-id=2"]);
    let world = World::on(replica.url());
    world.finish(RUN).with_code(0);
    replica.sql("CREATE USER app; GRANT ALL ON test.* TO app");
    let blind = World::on(replica.url().replace("root@", "app@"));
    let cannot_see = || blind.finish(&["doctor", "--json"]).stdout.contains(r#""cannot_see":["replica"]"#);
    // The tests' servers do not wait for the disk, which would decide the class.
    replica.sql("SET GLOBAL innodb_flush_log_at_trx_commit = 1");
    assert_could_not_check(&blind, "replica");
    blind.finish(&["doctor", "--need", "correctness"]).with_code(0);

    for server in [&primary, &replica] {
        server.sql("CREATE TABLE conflict (id INT PRIMARY KEY)");
    }
    primary.sql("RESET MASTER; INSERT INTO conflict VALUES (1)");
    replica.sql("INSERT INTO conflict VALUES (1)");
    replicate(&replica, "", &primary);
    await_threads(&replica, "Yes\tNo");
    assert_refused(&world, "replica", "`read_only = ON`");
    blind.finish(RUN).with_code(0);
    assert!(cannot_see());
    let report = blind.finish(&["doctor"]).stdout;
    assert!(report.contains("not tried, because a write to a replica"), "{report}");

    replica.sql("STOP SLAVE; RESET SLAVE ALL; DELETE FROM conflict; GRANT SLAVE MONITOR ON *.* TO app");
    blind.finish(RUN).with_code(0);
    assert!(!cannot_see());
    replicate(&replica, "named", &primary);
    await_threads(&replica, "Yes\tYes");
    assert!(blind.finish(RUN).with_code(78).stderr.contains(REFUSED));

    primary.kill();
    await_threads(&replica, "Connecting\tYes");
    world.finish(RUN).with_code(0);
}

#[test]
#[ignore = "needs MariaDB"]
fn the_active_half_of_a_pair_is_told_how_to_go_on() {
    let [active, passive] = ["server-id=1", "server-id=2"].map(|id| MysqlServer::start_with(&["log-bin=binlog", id]));
    passive.sql("RESET MASTER; SET GLOBAL read_only = ON");
    active.sql("RESET MASTER");
    for (server, source) in [(&active, &passive), (&passive, &active)] {
        replicate(server, "", source);
        await_threads(server, "Yes\tYes");
    }

    let refused = World::on(active.url()).finish(RUN).with_code(78).stderr;
    let advice_for = |case| refused.split("; ").find(|step| step.contains(case)).unwrap_or_else(|| panic!("{refused}"));
    assert!(advice_for("read_only = ON").contains("if the application writes to another server"), "{refused}");
    assert!(advice_for("active half of a pair").contains("`accept_risk=replica`"), "{refused}");
    World::on(active.url() + "?accept_risk=replica").finish(RUN).with_code(0);
}

#[test]
#[ignore = "needs MySQL"]
fn a_mysql_replica_is_refused_if_it_shows_its_replication() {
    let [primary, replica] = MysqlServer::start_pair(&[]);
    primary.sql("CREATE USER app; GRANT ALL ON test.* TO app");
    World::on(primary.url()).finish(RUN).with_code(0);
    replica.make_writable(&primary.sql("SELECT @@gtid_executed").remove(0));

    assert!(World::on(replica.url()).finish(RUN).with_code(78).stderr.contains(REFUSED));
    World::on(replica.url().replace("root@", "app@")).finish(RUN).with_code(0);
    replica.sql("STOP REPLICA");
    World::on(replica.url()).finish(RUN).with_code(0);
}

/// Checks all that holds on a refused server. `fix` is a part of the advice.
fn assert_refused(world: &World, risk: &str, fix: &str) {
    let acceptance = format!("{VARIABLE}={risk}");
    let locking: [&[&str]; 5] = [
        RUN,
        &["acquire", "--no-keep", "x"],
        &["once", "x", "--", "true"],
        &["serve", "--listen", "127.0.0.1:0"],
        &["elect", "x", "--", "true"],
    ];
    for arguments in locking {
        let refused = world.finish(arguments).with_code(78);
        assert_eq!(refused.stdout, "");
        assert!([REFUSED, fix, &acceptance].iter().all(|part| refused.stderr.contains(part)), "{}", refused.stderr);
    }
    let report = world.finish(&["doctor"]).with_code(78).stdout;
    assert!(["cannot take locks", fix, &acceptance].iter().all(|part| report.contains(part)), "{report}");

    let other_risk = if risk == "replica" { "eviction" } else { "replica" };
    accepting(world, other_risk, RUN).with_code(78);
    assert_eq!(accepting(world, &format!("{other_risk},{risk}"), RUN).with_code(0).stderr, "");
    World::on(format!("{}?accept_risk={risk}", world.store)).finish(RUN).with_code(0);

    let hold = ["run", "held", "--", "sh", "-c", "echo held; exec sleep 1000"];
    let mut holder = Running::of(world.command(&hold).env(VARIABLE, risk));
    assert_eq!(holder.line(), "held");
    assert!(world.finish(&["ls"]).with_code(0).stdout.contains("held"));
    assert_eq!(world.who("held")["holders"].as_array().map(Vec::len), Some(1));
    world.finish(&["jobs"]).with_code(0);
    world.finish(&["break", "held"]).with_code(0);
    holder.ended().with_code(76);
}

fn assert_could_not_check(world: &World, check: &str) {
    let report = world.finish(&["doctor"]).with_code(0).stdout;
    let is_about_check = |line: &str| line.split_whitespace().take(3).eq(["cannot", "see", check]);
    assert!(report.lines().any(|line| is_about_check(line) && line.contains("could not")), "{report}");
}

/// Starts the replication through the connection of this name, which is empty for the default one.
fn replicate(replica: &MysqlServer, connection: &str, primary: &MysqlServer) {
    let source = format!("MASTER_HOST = '127.0.0.1', MASTER_PORT = {}, MASTER_USER = 'root'", primary.address().port());
    replica.sql(&format!("CHANGE MASTER '{connection}' TO {source}; START SLAVE '{connection}'"));
}

/// `states` are those of the I/O thread and the SQL thread, with a tab between them.
fn await_threads(replica: &MysqlServer, states: &str) {
    let status = || replica.sql("SHOW ALL SLAVES STATUS").concat();
    let have_states = || status().split('\t').skip(12).take(2).eq(states.split('\t'));
    assert!(happens_within(Duration::from_secs(30), have_states), "{}", status());
}

/// Starts a relay to a Redis, which garbles the names of the fields of `INFO` that begin with `start`.
fn relay_hiding(start: &'static str, redis: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for mut client in listener.incoming().map_while(Result::ok) {
            let Ok(server) = TcpStream::connect(redis) else { return };
            let (mut requests, mut to_server) = (client.try_clone().unwrap(), server.try_clone().unwrap());
            thread::spawn(move || {
                let _ = std::io::copy(&mut requests, &mut to_server);
                to_server.shutdown(Shutdown::Both)
            });
            thread::spawn(move || {
                BufReader::new(server).split(b'\n').try_for_each(|line| {
                    let mut line = line?;
                    if line.starts_with(start.as_bytes()) {
                        line[0] = b'_'; // the reply keeps its length
                    }
                    line.push(b'\n');
                    client.write_all(&line)
                })
            });
        }
    });
    address
}

fn accepting(world: &World, risks: &str, arguments: &[&str]) -> Finished {
    finish(world.command(arguments).env(VARIABLE, risks))
}

fn start_evicting(server: &RedisServer) {
    assert_eq!(server.cli(&["CONFIG", "SET", "maxmemory", "1gb", "maxmemory-policy", "volatile-lru"]), "OK");
}
