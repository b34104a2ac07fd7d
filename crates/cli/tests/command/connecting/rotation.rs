//! Passwords that change while clients run, and the files that contain them.

use std::{
    assert_matches, fs,
    process::Command,
    sync::{Arc, Mutex},
};

use fencepost::{Acquired, ErrorKind, Locks, Secret};
use fencepost_servers::{DenoKvServer, EtcdCluster, MysqlServer, RedisServer};
use tempfile::NamedTempFile;

use super::{assert_stderr_has, migrated_postgres, try_lock};
use crate::{
    serve::Service,
    world::{World, eventually, nobodys_address},
};

/// `url` ends with the option for the file, in which the password follows `prefix`. The server's password is `one`;
/// `rotate` sets another, and ends the user's connections.
fn clients_outlive_rotations(url: &str, prefix: &str, rotate: impl Fn(&str)) {
    let file = NamedTempFile::new().unwrap();
    let write = |password: &str| fs::write(&file, format!("{prefix}{password}\n")).unwrap();
    write("one");
    let world = World::on(format!("{url}={}", file.path().display()));
    let stop = world.directory.path().join("stop");
    let mut holder = world.run(&[], "x", &format!("echo held; until [ -e {} ]; do sleep 0.1; done", stop.display()));
    assert_eq!(holder.line(), "held");
    let mut candidate = world.start(&["elect", "x", "--", "sh", "-c", "echo leads; exec sleep 1000"]);
    world.await_waiters("x", 1);
    let service = Service::start(World::on(world.store.clone()), &[]);
    let status = || {
        let mut curl = Command::new("curl");
        curl.args(["-so", "/dev/null", "--noproxy", "*", "-w", "%{http_code}"]);
        String::from_utf8(curl.arg(format!("http://{}/v1/locks/x", service.address)).output().unwrap().stdout).unwrap()
    };

    // The server changes first. Clients treat that as an outage, and not as a final error.
    rotate("two");
    eventually(|| status() == "503");
    write("two");
    eventually(|| status() == "200");
    // The file changes first, and the connections break before the server follows.
    write("three");
    rotate("two");
    eventually(|| status() == "200");
    rotate("three");
    eventually(|| status() == "200");

    fs::write(stop, "").unwrap();
    let finished = holder.ended().with_code(0);
    assert!(!finished.stderr.contains("SUBSCRIBE") && !finished.stderr.contains("release"), "{}", finished.stderr);
    assert_eq!(candidate.line(), "leads");
}

fn rotate_redis(server: &RedisServer, password: &str) {
    server.command(&["ACL", "SETUSER", "app", "on", "resetpass", &format!(">{password}"), "~*", "&*", "+@all"]);
    server.command(&["CLIENT", "KILL", "USER", "app"]);
}

#[test]
#[ignore = "needs Redis, curl"]
fn a_password_of_redis_rotates() {
    let server = RedisServer::start();
    rotate_redis(&server, "one");
    let url = format!("redis://app@{}?password_file", server.address());
    clients_outlive_rotations(&url, "", |password| rotate_redis(&server, password));
}

#[test]
#[ignore = "needs PostgreSQL, curl"]
fn a_password_in_a_pgpass_rotates() {
    let server = migrated_postgres();
    server.demand_passwords_of("app");
    server.sql("postgres", "CREATE ROLE app SUPERUSER LOGIN PASSWORD 'one'");
    clients_outlive_rotations(
        &format!("postgres://app@{}/postgres?passfile", server.address()),
        "*:*:*:app:",
        |password| {
            server.sql("postgres", &format!("ALTER ROLE app PASSWORD '{password}'"));
            server
                .sql("postgres", "SELECT pg_terminate_backend(pid, 9000) FROM pg_stat_activity WHERE usename = 'app'");
        },
    );
}

#[test]
#[ignore = "needs MariaDB, curl"]
fn a_password_of_mysql_rotates() {
    let server = MysqlServer::start();
    server.sql("CREATE USER app@'127.0.0.1' IDENTIFIED BY 'one'; GRANT ALL ON test.* TO app@'127.0.0.1'");
    clients_outlive_rotations(&format!("mysql://app@{}/test?password_file", server.address()), "", |password| {
        server.sql(&format!("ALTER USER app@'127.0.0.1' IDENTIFIED BY '{password}'"));
        for id in server.sql("SELECT id FROM information_schema.processlist WHERE user = 'app'") {
            let _ = server.try_sql(&format!("KILL {id}")); // the connection may have ended
        }
    });
}

#[test]
#[ignore = "needs etcd, curl"]
fn a_password_of_etcd_rotates() {
    let cluster = EtcdCluster::start_with(1, &["--bcrypt-cost", "4"]);
    for step in ["user add root:pw", "user add app:one", "user grant-role app root", "auth enable"] {
        cluster.etcdctl(&step.split(' ').collect::<Vec<_>>());
    }
    clients_outlive_rotations(&format!("etcd://app@{}?password_file", cluster.address(0)), "", |password| {
        let input = NamedTempFile::new().unwrap();
        fs::write(&input, format!("{password}\n")).unwrap();
        let mut change = cluster.etcdctl_command(&["--user=root:pw", "user", "passwd", "app", "--interactive=false"]);
        assert!(change.stdin(input.reopen().unwrap()).output().unwrap().status.success());
    });
}

#[test]
#[ignore = "needs Deno KV"]
fn a_token_of_deno_kv_rotates() {
    const PREFIX: &str = "a-long-access-token-";
    let server = DenoKvServer::start();
    let rotate = |token: &str| {
        server.kill();
        server.launch_with(&["--access-token", &format!("{PREFIX}{token}")]);
    };
    rotate("one");
    clients_outlive_rotations(&format!("denokv://{}?token_file", server.address()), PREFIX, rotate);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_function_supplies_the_password_of_each_login() {
    let server = RedisServer::start();
    let url = format!("redis://app:stale@{}", server.address());
    let vault = Arc::new(Mutex::new(Err("the vault is sealed")));
    let open = || {
        let vault = vault.clone();
        Locks::builder(&url).password(Secret::from_blocking_fn(move || vault.lock().unwrap().map(str::to_owned))).open()
    };
    let error = open().await.unwrap_err();
    assert!(error.kind() == ErrorKind::Unavailable && error.to_string().contains("the vault is sealed"), "{error}");
    *vault.lock().unwrap() = Ok("one");
    assert_eq!(open().await.unwrap_err().kind(), ErrorKind::PermissionDenied);

    rotate_redis(&server, "one");
    let locks = open().await.unwrap().for_efficiency();
    for (name, supplied) in [("x", Ok("two")), ("y", Err("the vault is sealed"))] {
        *vault.lock().unwrap() = supplied;
        rotate_redis(&server, "two");
        assert_matches!(locks.lock(name).wait(crate::world::LONG).attempt().await.unwrap(), Acquired(_));
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_password_from_a_pipe_is_read_once() {
    let server = RedisServer::start();
    rotate_redis(&server, "one");
    let world = World::on(format!("redis://app@{}?password_file=/dev/stdin", server.address()));
    let finished = world.shell(r#"echo one | "$FENCEPOST" ls"#).with_code(0);
    assert!(!finished.stderr.contains("password"), "{}", finished.stderr);
}

#[test]
fn files_of_secrets_and_settings_have_a_size_limit() {
    let (nobody, _socket) = nobodys_address();
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, "x".repeat((1 << 20) + 1)).unwrap();
    let path = file.path().to_str().unwrap();
    let postgres = format!("postgres://app@{nobody}/db");
    for finished in [
        try_lock(&format!("redis://{nobody}?password_file={path}"), &[]).with_code(64),
        try_lock(&postgres, &[("PGSERVICEFILE", path), ("PGSERVICE", "shop")]).with_code(64),
        try_lock(&postgres, &[("PGPASSFILE", path)]),
        World::new().finish(&["serve", "--listen", "127.0.0.1:0", "--tokens", path]).with_code(64),
    ] {
        assert_stderr_has(&finished, "the limit of 1 MiB");
    }
}
