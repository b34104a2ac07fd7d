//! Behind Pgpool-II, which sends queries to a standby if it takes them for reads.

use std::{
    fs,
    net::TcpListener,
    process::{Child, Command, Stdio},
};

use fencepost_core::{
    cells::{Change, Expected},
    claim::{Claimed, Patience},
    diagnosis::Severity,
    listing::PageRequest,
};

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, Pgpool"]
async fn every_statement_reaches_the_primary() {
    let primary = migrated(&[]).await;
    let standby = primary.standby("standby");
    standby.sql("postgres", "SELECT pg_wal_replay_pause()");
    let direct = client(&primary).await;
    take(&direct, "held", TTL).await;
    let change = Change::write(name("cell"), Expected::Absent, *b"x").unwrap();
    direct.cells().unwrap().change(&change).await.unwrap();

    // By default, Pgpool takes every volatile function for a write. With a list, it takes only those in the list.
    for setting in ["", "write_function_list = 'nextval,setval'"] {
        let pgpool = Pgpool::before(&primary, &standby, setting);
        eventually(SOON * 4, "Pgpool sends reads to the standby", async || pgpool.reads_from_standby().await).await;
        let store = open(&pgpool.url).await.expect(setting);

        // The third use of a statement is a prepared one.
        for _ in 0..3 {
            assert_eq!(store.inspect(None).await.unwrap().len(), 1, "{setting}");
            assert_eq!(store.list(&PageRequest::default()).await.unwrap().locks.len(), 1, "{setting}");
            assert!(store.cells().unwrap().read(&name("cell")).await.unwrap().is_some(), "{setting}");
            let busy = store.claim(&claim("held", TTL), Patience::Once).await.expect(setting);
            assert!(matches!(busy, Claimed::Busy(_)), "{busy:?}");
            let free = take(&store, "free", TTL).await;
            _ = store.release(&free.holding).await.unwrap();
        }
        says(&store.diagnose().await.unwrap(), "pooler", Severity::Ok, "Pgpool-II");
    }
    says(&direct.diagnose().await.unwrap(), "pooler", Severity::Ok, "none");
}

/// A Pgpool that sends all reads to the standby. It ends when dropped.
struct Pgpool {
    url: String,
    process: Child,
    _directory: tempfile::TempDir,
}

impl Pgpool {
    fn before(primary: &PostgresServer, standby: &PostgresServer, setting: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let folder = directory.path().display();
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [port, control_port] = listeners.map(|listener| listener.local_addr().unwrap().port());
        let backends = [primary, standby].into_iter().enumerate().map(|(n, server)| {
            let (host, port) = (server.address().ip(), server.address().port());
            format!("backend_hostname{n} = '{host}'\nbackend_port{n} = {port}\nbackend_weight{n} = {n}")
        });
        let settings = format!(
            "backend_clustering_mode = 'streaming_replication'\nload_balance_mode = on\nnum_init_children = 4\n\
             listen_addresses = '127.0.0.1'\nport = {port}\npcp_listen_addresses = ''\npcp_port = {control_port}\n\
             socket_dir = '{folder}'\npcp_socket_dir = '{folder}'\nlogdir = '{folder}'\npid_file_name = '{folder}/pid'\n\
             sr_check_user = 'postgres'\npool_passwd = ''\n{}\n{setting}\n",
            backends.collect::<Vec<_>>().join("\n")
        );
        let file = directory.path().join("pgpool.conf");
        fs::write(&file, settings).unwrap();

        let mut command = Command::new("/usr/sbin/pgpool");
        let process = command.arg("--dont-detach").arg("-f").arg(&file).stderr(Stdio::null()).spawn().unwrap();
        Self { url: format!("postgres://postgres@127.0.0.1:{port}/postgres"), process, _directory: directory }
    }

    async fn reads_from_standby(&self) -> bool {
        let Ok((client, connection)) = tokio_postgres::connect(&self.url, tokio_postgres::NoTls).await else {
            return false;
        };
        tokio::spawn(connection);
        client.query_opt("SELECT FROM fencepost.locks WHERE name = 'held'", &[]).await.is_ok_and(|row| row.is_none())
    }
}

impl Drop for Pgpool {
    fn drop(&mut self) {
        // Only an orderly stop ends its children and frees its shared memory.
        let _ = Command::new("kill").args(["-INT", &self.process.id().to_string()]).status();
        let _ = self.process.wait();
    }
}
