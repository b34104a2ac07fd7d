//! Servers of MariaDB and of MySQL. With the variable `MYSQLD`, that program of MySQL stands in for MariaDB too. With
//! `MARIADB_BASE`, MariaDB comes from that folder instead of `/usr`.

use std::{
    env, fs, io,
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
};

use rustix::process::geteuid;
use tempfile::TempDir;

use crate::{
    in_memory,
    lan::Place,
    process::{Process, controls, started},
    templates::Templates,
    unprivileged::{give_away, run, unprivileged_program},
    wall_clock::WallClock,
};

/// These make the server fast. They are safe here, since a killed process loses nothing that it has written to the
/// kernel.
const SETTINGS: &[&str] = &[
    "innodb_flush_log_at_trx_commit=2",
    "innodb_buffer_pool_size=16M",
    "loose_innodb_log_file_size=8M", // MySQL has another name for it
    "performance_schema=OFF",
    "max_connections=300",
];

/// A link to the store's own file.
const TABLES: &str = include_str!("mysql_tables.sql");

/// A server with the user `root`, who needs no password, and the database `test` with Fencepost's tables.
#[derive(Debug)]
pub struct MysqlServer {
    /// The program of MySQL, or `None` for MariaDB.
    oracle: Option<PathBuf>,
    address: SocketAddr,
    settings: Vec<String>,
    process: Process,
    data: PathBuf,
    _templates: Arc<Templates>,
    directory: TempDir,
}

impl MysqlServer {
    /// Starts a server.
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    /// Starts a server with additional settings, as `name=value`.
    pub fn start_with(settings: &[&str]) -> Self {
        Self::launched(stand_in(), settings, None)
    }

    /// Starts Oracle's MySQL, whose program the variable `ORACLE_MYSQLD` names.
    pub fn start_oracle(settings: &[&str]) -> Self {
        let program = env::var_os("ORACLE_MYSQLD").expect("ORACLE_MYSQLD must name MySQL's mysqld, as ./check does");
        Self::launched(Some(program.into()), settings, None)
    }

    /// Starts a server on its own wall clock.
    pub fn start_on(clock: &Arc<WallClock>) -> Self {
        Self::start_on_with(clock, &[])
    }

    /// Starts one on a wall clock of its own, with settings as for [`start_with`](Self::start_with).
    pub fn start_on_with(clock: &Arc<WallClock>, settings: &[&str]) -> Self {
        Self::launched(stand_in(), settings, Some(clock))
    }

    fn launched(oracle: Option<PathBuf>, settings: &[&str], clock: Option<&Arc<WallClock>>) -> Self {
        let settings: Vec<String> = SETTINGS.iter().chain(settings).map(|setting| (*setting).to_owned()).collect();
        started("mariadbd", || {
            let directory = in_memory("mysql-");
            give_away(directory.path());
            let data = directory.path().join("data");
            let _templates = Templates::shared();
            let template = if oracle.is_some() { &_templates.oracle_mysql } else { &_templates.mysql };
            template.copy_to(&data, |data| install(oracle.as_deref(), data));
            let place = Place::default();
            let address = place.free_address();
            let process = Process::new(&place, clock);

            let server = Self {
                oracle: oracle.clone(),
                address,
                settings: settings.clone(),
                process,
                data,
                _templates,
                directory,
            };

            let up = server.try_launch();
            assert!(
                up || server.log().contains("Can't start server: Bind"),
                "mariadbd does not start: {}",
                server.log()
            );
            if up && !settings.iter().any(|setting| setting.replace('-', "_") == "innodb_read_only=ON") {
                // A replica has tables of its own, so they stay out of the binary log.
                server.sql(&format!("SET sql_log_bin = 0;\n{TABLES}"));
            }
            up.then_some(server)
        })
    }

    fn try_launch(&self) -> bool {
        let mut mysqld = program(self.oracle.as_deref(), &self.data);
        mysqld.arg(format!("--bind-address={}", self.address.ip())).arg(format!("--port={}", self.address.port()));
        mysqld.args(self.settings.iter().map(|setting| format!("--{setting}")));
        self.process.start(&mut mysqld, self.directory.path(), "mariadb-server");
        let answers = || self.ask(&[], "CREATE DATABASE IF NOT EXISTS test").is_ok();
        self.process.comes_up(|_| TcpStream::connect(self.address).is_ok() && answers()) // a query costs a process
    }

    /// Stops the server briefly, and copies its data.
    pub fn back_up(&self) -> PathBuf {
        let backup = self.data.with_file_name("backup");
        self.kill();
        run(Command::new("cp").arg("-a").arg(&self.data).arg(&backup));
        self.launch();
        backup
    }

    /// Replaces the data of a killed server with a copy.
    pub fn restore(&self, backup: &Path) -> io::Result<()> {
        fs::remove_dir_all(&self.data)?;
        fs::rename(backup, &self.data)
    }

    /// Creates another database with Fencepost's tables.
    pub fn create_database(&self, name: &str) {
        self.sql(&format!("CREATE DATABASE {name}; USE {name};\n{TABLES}"));
    }

    controls!();

    /// The URL of its database for clients.
    pub fn url(&self) -> String {
        format!("mysql://root@{}/test", self.address)
    }

    /// Starts it again on the same address with the data it had.
    pub fn launch(&self) {
        assert!(self.try_launch(), "mariadbd does not answer: {}", self.log());
    }

    /// Sends statements as `root`. Returns the rows, with a tab between columns.
    pub fn sql(&self, text: &str) -> Vec<String> {
        self.try_sql(text).unwrap_or_else(|why| panic!("{text}: {why}"))
    }

    /// Sends statements as `root`. Returns the rows, with a tab between columns.
    pub fn try_sql(&self, text: &str) -> Result<Vec<String>, String> {
        self.ask(&["--database=test"], text)
    }

    fn ask(&self, options: &[&str], text: &str) -> Result<Vec<String>, String> {
        let mut client = Command::new("mariadb");
        client.args(["--no-defaults", "--protocol=tcp", "--skip-ssl", "--batch", "--skip-column-names", "--user=root"]);
        client.arg(format!("--host={}", self.address.ip())).arg(format!("--port={}", self.address.port()));
        let output = client.args(options).args(["--execute", text]).output().map_err(|error| error.to_string())?;
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()),
            false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        }
    }

    /// The server's program: that of MariaDB, or what the variable `MYSQLD` names.
    pub fn program() -> PathBuf {
        stand_in().unwrap_or_else(mariadbd)
    }
}

fn stand_in() -> Option<PathBuf> {
    env::var_os("MYSQLD").map(PathBuf::from)
}

fn other_mariadb() -> Option<PathBuf> {
    env::var_os("MARIADB_BASE").map(PathBuf::from)
}

/// Systems differ in the server's folder, and only root's `PATH` may name it.
fn mariadbd() -> PathBuf {
    match other_mariadb() {
        Some(base) => base.join("sbin/mariadbd"),
        None if Path::new("/usr/bin/mariadbd").exists() => "/usr/bin/mariadbd".into(),
        None => "/usr/sbin/mariadbd".into(),
    }
}

/// Returns the command for a program of MariaDB, with its first options.
fn mariadb_program(path: &Path) -> Command {
    let Some(base) = other_mariadb() else {
        let mut program = unprivileged_program(path);
        program.arg("--no-defaults");
        return program;
    };
    // That folder may be one that `nobody` cannot read.
    let mut program = Command::new(path);
    program.arg("--no-defaults").arg(format!("--basedir={}", base.display()));
    program.args(geteuid().is_root().then_some("--user=root"));
    program
}

/// Returns the command that runs the server on this data directory.
fn program(oracle: Option<&Path>, data: &Path) -> Command {
    let mut program = oracle.map_or_else(|| mariadb_program(&mariadbd()), Command::new);
    if oracle.is_some() {
        // The plugins may be in a folder that `nobody` cannot read. Unless root starts the server, it ignores `--user`.
        program.args(["--no-defaults", "--user=root", "--mysqlx=OFF", "--innodb-redo-log-capacity=8M"]);
    }
    program.arg(format!("--datadir={}", data.display()));
    program.env("TMPDIR", own_temporary_directory(data));
    // No client uses the socket, but its default path belongs to the system's own server.
    program.arg(format!("--socket={}", data.join("socket").display()));
    program
}

/// Creates the initial data that each server copies.
fn install(oracle: Option<&Path>, data: &Path) {
    if oracle.is_some() {
        run(program(oracle, data).arg("--initialize-insecure"));
        fs::remove_file(data.join("auto.cnf")).expect("the server wrote its UUID"); // a replica needs one of its own
    } else {
        let folder = other_mariadb().map(|base| base.join("bin")).unwrap_or_default();
        let mut install = mariadb_program(&folder.join("mariadb-install-db"));
        install.arg(format!("--datadir={}", data.display()));
        install.args(["--auth-root-authentication-method=normal", "--skip-test-db", "--innodb-log-file-size=8M"]);
        run(install.arg("--skip-name-resolve").env("TMPDIR", own_temporary_directory(data)));
    }
}

/// A server that starts deletes all temporary tables in its temporary directory, also those that another server uses.
fn own_temporary_directory(data: &Path) -> &Path {
    data.parent().expect("the data are in a directory of their own")
}
