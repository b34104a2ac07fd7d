//! Test servers of PostgreSQL.

mod protocol;

use std::{
    fs,
    net::SocketAddr,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, OnceLock},
    time::Duration,
};

use rustix::process::Signal;
use tempfile::TempDir;

pub use self::protocol::Rows;
use crate::{
    in_memory,
    lan::Place,
    patience::happens_within,
    process::{Process, controls, started},
    small_disk::SmallDisk,
    templates::Templates,
    unprivileged::{give_away, run, unprivileged_program},
    wall_clock::WallClock,
};

/// These make the server fast. They are safe here, since a killed process loses nothing that it has written to the
/// kernel.
const SETTINGS: &[&str] = &["fsync=off", "full_page_writes=off", "shared_buffers=16MB", "max_connections=200"];

/// A server with the database `postgres` and the superuser `postgres`, who needs no password.
#[derive(Debug)]
pub struct PostgresServer {
    address: SocketAddr,
    settings: Vec<String>,
    process: Process,
    data: PathBuf,
    _templates: Arc<Templates>,
    directory: TempDir,
    /// The small disk with the data, if the server uses one.
    _disk: Option<Arc<SmallDisk>>,
}

/// The superuser, with a connection of its own for each statement.
#[derive(Clone, Copy, Debug)]
pub struct Administrator(SocketAddr);

impl Administrator {
    /// Sends one statement or several, and returns the rows of the last one.
    pub fn sql(self, database: &str, text: &str) -> Rows {
        self.try_sql(database, text).unwrap_or_else(|why| panic!("{text}: {why}"))
    }

    /// Sends one statement or several, and returns the rows of the last one.
    pub fn try_sql(self, database: &str, text: &str) -> Result<Rows, String> {
        protocol::query(self.0, database, text)
    }
}

impl PostgresServer {
    /// Starts a server.
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    /// Starts a server with additional settings, as `name=value`.
    pub fn start_with(settings: &[&str]) -> Self {
        Self::on_new_data(settings, None, &Place::default(), None, copied)
    }

    /// Starts a server with its own system identifier. The other test servers share one, as a server and its backups
    /// do.
    pub fn start_unrelated() -> Self {
        Self::on_new_data(&[], None, &Place::default(), None, initialized)
    }

    /// Starts a server on its own wall clock.
    pub fn start_on(clock: &Arc<WallClock>) -> Self {
        Self::on_new_data(&[], Some(clock), &Place::default(), None, copied)
    }

    /// Starts a server on a host of a network that can be cut.
    pub fn start_in(place: &Place) -> Self {
        Self::on_new_data(&[], None, place, None, |data| {
            copied(data);
            if place.host().is_some() {
                let file = data.join("pg_hba.conf");
                let others = fs::read_to_string(&file).expect("the server's data");
                let everybody = "host all,replication all 10.0.0.0/8 trust";
                fs::write(&file, format!("{everybody}\n{others}")).expect("the server's data");
            }
        })
    }

    /// Starts a server whose data is on this disk.
    pub fn start_on_disk(disk: &Arc<SmallDisk>) -> Self {
        give_away(disk.path());
        // Keep few spare WAL files, since the disk is small.
        let settings = ["min_wal_size=2MB", "max_wal_size=4MB"];
        Self::on_new_data(&settings, None, &Place::default(), Some(disk), copied)
    }

    /// Starts a standby that streams from this server. `name` is its name in `synchronous_standby_names`.
    pub fn standby(&self, name: &str) -> Self {
        self.standby_in(name, &Place::default())
    }

    /// The same on a host of a network that can be cut.
    pub fn standby_in(&self, name: &str, place: &Place) -> Self {
        let primary = self.address;
        let ip = self.address.ip().to_string();
        let standby = Self::on_new_data(&[], None, place, None, |data| {
            run(base_backup(primary, data).arg("--write-recovery-conf"));
            let port = primary.port();
            let connection =
                format!("primary_conninfo = 'host={ip} port={port} user=postgres application_name={name}'");
            fs::write(data.join("postgresql.auto.conf"), connection).expect("the standby's directory");
        });
        standby.wait_for("SELECT count(*) = 1 FROM pg_stat_wal_receiver WHERE status = 'streaming'");
        standby
    }

    /// Turns a standby into a primary, and waits until it is one.
    pub fn promote(&self) {
        self.sql("postgres", "SELECT pg_promote()");
        self.wait_for("SELECT NOT pg_is_in_recovery()");
    }

    /// A database as SQL, as `pg_dump` writes it.
    pub fn dump(&self, database: &str) -> String {
        let mut dump = unprivileged("pg_dump");
        dump.args(["-h", "127.0.0.1", "-p", &self.address.port().to_string(), "-U", "postgres", "--inserts"]);
        let text = String::from_utf8(run(dump.arg(database))).expect("a database in UTF-8");
        // Omits the backslash commands, which only psql understands.
        text.lines().filter(|line| !line.starts_with('\\')).map(|line| format!("{line}\n")).collect()
    }

    /// Demands a password of this role from now on.
    pub fn demand_passwords_of(&self, role: &str) {
        self.demand(&format!("host all {role} 127.0.0.1/32 scram-sha-256"));
    }

    /// Adds login rules, in the format of `pg_hba.conf`, before the rule that trusts all users.
    pub fn demand(&self, rules: &str) {
        let file = self.data.join("pg_hba.conf");
        let others = fs::read_to_string(&file).expect("the server's data");
        // The server reloads the rules without a login, since the new rules may forbid that login.
        fs::write(&file, format!("{rules}\n{others}")).expect("the server's data");
        self.process.signal(Signal::HUP);
    }

    /// Offers TLS from now on.
    pub fn encrypt(&self, certificate: &Path, key: &Path, ca: &Path) {
        for (from, name) in [(certificate, "server.crt"), (key, "server.key"), (ca, "root.crt")] {
            let to = self.data.join(name);
            fs::copy(from, &to).expect("a certificate");
            fs::set_permissions(&to, fs::Permissions::from_mode(0o600)).expect("our file");
            give_away(&to);
        }
        let settings = "ALTER SYSTEM SET ssl = on";
        self.sql("postgres", settings);
        self.sql("postgres", "ALTER SYSTEM SET ssl_ca_file = 'root.crt'");
        self.sql("postgres", "SELECT pg_reload_conf()");
        self.wait_for("SELECT current_setting('ssl') = 'on'");
    }

    controls!();

    /// The URL of a database for clients.
    pub fn url(&self, database: &str) -> String {
        format!("postgres://postgres@{}/{database}", self.address)
    }

    /// Copies its data with `pg_basebackup`.
    pub fn back_up(&self) -> PathBuf {
        let backup = self.data.with_file_name("backup");
        run(&mut base_backup(self.address, &backup));
        backup
    }

    /// Replaces the data of a killed server with a copy.
    pub fn restore(&self, backup: &Path) -> std::io::Result<()> {
        fs::remove_dir_all(&self.data)?;
        fs::rename(backup, &self.data)
    }

    /// Replaces the data of a killed server with that of a new one.
    pub fn forget(&self) -> std::io::Result<()> {
        fs::remove_dir_all(&self.data)?;
        initialized(&self.data);
        Ok(())
    }

    /// Starts it again on the same address with the data it had.
    pub fn launch(&self) {
        assert!(self.try_launch(), "postgres does not answer: {}", self.log());
    }

    /// Kills it, and starts it again under another program, such as valgrind. `wrapper` is that program with its
    /// options.
    pub fn restart_under(&mut self, wrapper: &[&str]) {
        self.process.wrap(wrapper);
        self.launch();
    }

    /// A superuser that can send statements from another thread.
    pub fn administrator(&self) -> Administrator {
        Administrator(self.address)
    }

    /// As [`Administrator::sql`].
    pub fn sql(&self, database: &str, text: &str) -> Rows {
        self.administrator().sql(database, text)
    }

    /// As [`Administrator::try_sql`].
    pub fn try_sql(&self, database: &str, text: &str) -> Result<Rows, String> {
        self.administrator().try_sql(database, text)
    }

    /// The first column of the first row.
    pub fn value(&self, database: &str, text: &str) -> String {
        let first = self.sql(database, text).into_iter().next().and_then(|row| row.into_iter().next());
        first.flatten().unwrap_or_else(|| panic!("{text}: no value"))
    }

    /// Makes each commit that changes a table of this database take so much longer. Zero ends the delay.
    pub fn delay_commits(&self, database: &str, delay: std::time::Duration) {
        // Later calls replace only the function, since dropping a trigger would lock its table.
        let function = format!(
            "CREATE OR REPLACE FUNCTION public.delay_commit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
             IF current_setting('slow.slept', true) IS DISTINCT FROM 'yes' THEN \
             PERFORM set_config('slow.slept', 'yes', true), pg_sleep({}); END IF; RETURN NULL; END $$",
            delay.as_secs_f64()
        );
        self.sql(database, &function);
        let tables = "SELECT relid::regclass FROM pg_stat_user_tables \
            WHERE relid NOT IN (SELECT tgrelid FROM pg_trigger WHERE tgname = 'delay_commit')";
        for table in self.sql(database, tables).into_iter().flatten().flatten() {
            let trigger = format!(
                "CREATE CONSTRAINT TRIGGER delay_commit AFTER INSERT OR UPDATE OR DELETE ON {table} \
                 INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION public.delay_commit()"
            );
            self.sql(database, &trigger);
        }
    }

    fn on_new_data(
        settings: &[&str],
        clock: Option<&Arc<WallClock>>,
        place: &Place,
        disk: Option<&Arc<SmallDisk>>,
        make: impl Fn(&Path),
    ) -> Self {
        let settings: Vec<String> = SETTINGS.iter().chain(settings).map(|setting| (*setting).to_owned()).collect();
        started("postgres", || {
            let directory = in_memory("postgres-");
            give_away(directory.path());
            let data = disk.map_or(directory.path(), |disk| disk.path()).join("data");
            let _ = fs::remove_dir_all(&data); // an earlier try may have left it
            let _templates = Templates::shared();
            make(&data);

            let address = place.free_address();
            let settings = settings.clone();
            let _disk = disk.cloned();
            let process = Process::new(place, clock).with_children();
            let server = Self { address, settings, process, data, _templates, directory, _disk };
            let up = server.try_launch();
            assert!(up || server.log().contains("could not bind"), "postgres does not start: {}", server.log());
            up.then_some(server)
        })
    }

    fn try_launch(&self) -> bool {
        let mut postgres = self.process.command(Self::program("postgres"), unprivileged_program);
        postgres.arg("-D").arg(&self.data).args(["-p", &self.address.port().to_string()]);
        // No socket file: the directory's name may be too long for one.
        let listens = format!("listen_addresses={}", self.address.ip());
        for setting in self.settings.iter().map(String::as_str).chain([&*listens, "unix_socket_directories="]) {
            postgres.args(["-c", setting]);
        }
        self.process.start(&mut postgres, self.directory.path(), "postgresql");
        self.process.comes_up(|_| self.try_sql("postgres", "SELECT 1").is_ok())
    }

    /// Polls until this SQL condition is true.
    pub fn wait_for(&self, condition: &str) {
        let is_true = |rows: Rows| rows.first().and_then(|row| row[0].as_deref()) == Some("t");
        let came_true =
            happens_within(Duration::from_secs(30), || self.try_sql("postgres", condition).is_ok_and(is_true));
        assert!(came_true, "{condition} did not come true: {}", self.log());
    }

    /// A program of PostgreSQL. It is in the folder `POSTGRES_BIN`, or of Debian's newest version.
    pub fn program(name: &str) -> PathBuf {
        static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();
        let directory = DIRECTORY.get_or_init(|| {
            if let Some(directory) = std::env::var_os("POSTGRES_BIN") {
                return directory.into();
            }
            let installed = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
            let newest = installed.filter_map(|entry| entry.file_name().to_string_lossy().parse::<u32>().ok()).max();
            newest.map_or_else(PathBuf::new, |version| format!("/usr/lib/postgresql/{version}/bin").into())
        });
        directory.join(name)
    }
}

/// A program of PostgreSQL, run as a user that PostgreSQL accepts.
fn unprivileged(program: &str) -> Command {
    unprivileged_program(PostgresServer::program(program))
}

/// Fills the directory with a copy of the data that new servers share.
fn copied(data: &Path) {
    Templates::shared().postgres.copy_to(data, initialized);
}

/// Fills the directory with new data, which has its own system identifier.
fn initialized(data: &Path) {
    let mut initdb = unprivileged("initdb");
    initdb.arg("-D").arg(data).args(["-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C"]);
    run(initdb.args(["--no-sync", "--wal-segsize=1"]));
}

/// Copies a running server's data to `to`.
fn base_backup(server: SocketAddr, to: &Path) -> Command {
    let mut copy = unprivileged("pg_basebackup");
    copy.args(["-h", &server.ip().to_string(), "-p", &server.port().to_string(), "-U", "postgres", "-c", "fast"]);
    copy.arg("-D").arg(to).args(["--no-sync", "--wal-method=stream"]);
    copy
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs PostgreSQL"]
    fn a_frozen_server_ends() {
        let server = PostgresServer::start();
        server.freeze();
        let (ended, end) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            drop(server);
            ended.send(())
        });
        end.recv_timeout(Duration::from_secs(60)).expect("its end");
    }
}
