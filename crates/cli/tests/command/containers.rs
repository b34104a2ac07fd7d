//! The command in a pid namespace of its own, as in a container.

use std::{
    net::{Ipv6Addr, TcpListener},
    time::Duration,
};

use fencepost_servers::{Condition, MysqlServer, Network, PostgresServer, ZooKeeperServer};

use crate::world::{Finished, World, finish};

/// Runs `program` as process 1.
fn as_process_1(world: &World, program: &[&str]) -> Finished {
    let root = rustix::process::getuid().is_root();
    let permissions: &[&str] = if root { &[] } else { &["--user", "--map-root-user"] };
    finish(&mut world.program("unshare", &[permissions, &["--pid", "--fork", "--mount-proc"], program].concat()))
}

/// Process 1 of most containers is the application, which never reaps a process that it did not start.
#[test]
#[ignore = "needs user namespaces, procps"]
fn nothing_is_left_behind_for_a_process_1_that_waits_for_nobody() {
    let world = World::new();
    let script = r#"for (1..5) { system($ENV{FENCEPOST}, "run", "a", "--", "true") == 0 or die } exec "ps", "-eo", "stat=,comm=""#;
    let finished = as_process_1(&world, &["perl", "-e", script]);
    assert_eq!(finished.code, 0, "{}", finished.stderr);
    let dead = finished.stdout.lines().filter(|process| process.starts_with('Z')).count();
    assert!(dead == 0 && finished.stdout.contains("ps"), "{}", finished.stdout);
}

/// It reaps orphans that ended before it started, and those that end while the command runs.
#[test]
#[ignore = "needs user namespaces"]
fn as_process_1_it_reaps_orphans() {
    let world = World::new();
    let look =
        "for try in $(seq 500); do [ -e /proc/$ORPHAN ] || exec echo cleared; sleep 0.01; done; cat /proc/$ORPHAN/stat";
    let script = format!("sleep 0.3 & export ORPHAN=$!; exec $FENCEPOST run a -- sh -c '{look}'");
    let finished = as_process_1(&world, &["sh", "-c", &script]);
    assert_eq!((finished.code, finished.stdout.as_str()), (0, "cleared\n"), "{}", finished.stderr);
}

/// With `PrivatePIDs=`, systemd names the service by its pid outside the namespace.
#[test]
#[ignore = "needs user namespaces, Python"]
fn as_process_1_the_service_reports_that_it_is_ready() {
    let systemd = r#"import os, socket, subprocess
systemd = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
systemd.bind(os.environ["NOTIFY_SOCKET"])
systemd.settimeout(20)
subprocess.Popen("exec unshare --pid --fork --mount-proc $FENCEPOST serve --listen 127.0.0.1:0", shell=True)
print(systemd.recv(99).decode())"#;
    let world = World::new();
    let socket = format!("NOTIFY_SOCKET={}/systemd", world.directory.path().display());
    let finished = as_process_1(&world, &["env", &socket, "SYSTEMD_EXEC_PID=4711", "python3", "-c", systemd]);
    assert_eq!(finished.with_code(0).stdout, "READY=1\n");
}

/// The second case is that of systemd's `ProcSubset=pid`.
#[test]
#[ignore = "needs user namespaces"]
fn without_proc_or_the_id_of_the_boot_it_says_what_is_missing() {
    for (hidden, code, expected) in [("/proc", 70, "/proc is not mounted"), ("/proc/sys", 78, "mount all of /proc")] {
        let script = format!("mount -t tmpfs none {hidden} && exec $FENCEPOST run a -- true");
        let finished = as_process_1(&World::new(), &["sh", "-c", &script]);
        assert_eq!(finished.code, code, "{}", finished.stderr);
        assert!(finished.stderr.contains(expected), "{}", finished.stderr);
    }
}

/// The job's process group has no number there.
#[test]
#[ignore = "needs user namespaces"]
fn it_runs_on_a_terminal_of_another_namespace() {
    let inner = "unshare --pid --fork --mount-proc $FENCEPOST run a -- true; exit $?";
    let finished = as_process_1(&World::new(), &["script", "-qec", inner, "/dev/null"]);
    assert_eq!(finished.code, 0, "{}", finished.stdout);
}

#[test]
#[ignore = "needs user namespaces"]
fn it_warns_of_the_proc_of_another_namespace() {
    let world = World::new();
    let finished = as_process_1(&world, &["sh", "-c", "unshare --pid --fork $FENCEPOST run a -- true"]);
    assert_eq!(finished.code, 0, "{}", finished.stderr);
    assert!(finished.stderr.contains("/proc belongs to another pid namespace"), "{}", finished.stderr);
}

/// The clock of a time namespace has an offset. In the second run there, the cell has an older format, with
/// the host's boot id, and an expiry that has passed by the host's clock.
#[test]
#[ignore = "needs user namespaces"]
fn a_result_is_kept_for_a_process_in_another_time_namespace() {
    let world = World::new();
    let once = "$FENCEPOST once k -- sh -c 'echo ran >&2'";
    let shifted = format!("unshare --time --boottime 100000 --fork {once}");
    let age = r#"find "${FENCEPOST_STORE#file:}" -type f -path '*/.cells/*' -exec sed -Ei '1s/^(fencepost-cell 1( \w+){3}) [0-9]+/\1 1/' {} +"#;
    // On the host, that cell has expired.
    let script = format!("{once}; {shifted}; {age}; {shifted}; echo aged >&2; {once}");
    let finished = as_process_1(&world, &["sh", "-c", &script]);
    let lines: Vec<_> = finished.stderr.lines().filter(|line| ["ran", "aged"].contains(line)).collect();
    assert_eq!((finished.code, lines), (0, vec!["ran", "aged", "ran"]), "{}", finished.stderr);
}

/// Imitates a host whose route for IPv6 is broken. The resolver puts `::1` first. The first connection there gets no
/// reply, as from a frozen server. It also fills the backlog, so that the next connection is dropped.
#[test]
#[ignore = "needs user namespaces, MariaDB, PostgreSQL, ZooKeeper"]
fn a_host_name_leads_past_an_address_that_is_silent() {
    let postgres = PostgresServer::start();
    let mysql = MysqlServer::start();
    let zookeeper = ZooKeeperServer::start();
    assert_eq!(World::on(postgres.url("postgres")).finish(&["migrate"]).code, 0);

    let hosts = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&hosts, "::1 locks.test\n127.0.0.1 locks.test\n").unwrap();
    let script =
        format!("mount --bind {} /etc/hosts && $FENCEPOST ls && $FENCEPOST run a -- true", hosts.path().display());

    for (url, server) in [
        (postgres.url("postgres"), postgres.address()),
        (mysql.url(), mysql.address()),
        (zookeeper.url(), zookeeper.address()),
    ] {
        let silent = TcpListener::bind((Ipv6Addr::LOCALHOST, server.port())).expect("IPv6 on loopback");
        rustix::net::listen(&silent, 0).unwrap();
        let world = World::on(url.replace("127.0.0.1", "locks.test"));
        let finished = as_process_1(&world, &["sh", "-c", &script]);
        assert_eq!(finished.code, 0, "{url}: {}", finished.stderr);
    }
}

/// A try at a frozen server would use up the rest of a short session.
#[tokio::test]
#[ignore = "needs user namespaces, ZooKeeper"]
async fn a_session_of_zookeeper_goes_on_at_another_address_of_its_host() {
    let server = ZooKeeperServer::start();
    let first =
        Network::before_all_at(Ipv6Addr::LOCALHOST.into(), &[server.address()]).await.expect("IPv6 on loopback");
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("hosts"), "::1 locks.test\n127.0.0.1 locks.test\n").unwrap();

    // The client sets a watch shortly after the grant, and then sends nothing for minutes.
    let work = "sleep 1; touch held; until [ -e broken ]; do sleep 0.05; done";
    let script = format!(
        "cd {} && mount --bind hosts /etc/hosts && $FENCEPOST run --ttl 10m a -- sh -c '{work}'",
        folder.path().display()
    );
    let world = World::on(server.url().replace("127.0.0.1", "locks.test"));
    let running = tokio::task::spawn_blocking(move || as_process_1(&world, &["sh", "-c", &script]));
    while !folder.path().join("held").exists() && !running.is_finished() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    let arrived = first.arrived();
    first.set(Condition::LostReplies);
    first.break_connections();
    std::fs::write(folder.path().join("broken"), "").unwrap();
    let finished = running.await.unwrap();
    assert_eq!(finished.code, 0, "{}", finished.stderr);
    assert!(arrived > 0, "the session began at the first address");
    assert_eq!(first.arrived(), arrived, "the client has greeted the failed address again");
}
