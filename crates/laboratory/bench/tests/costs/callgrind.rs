//! Counts the instructions of a server with valgrind's tool callgrind.
//!
//! # Design
//!
//! **A process of the server writes its count when it enters a function that no lock needs.** The test makes it enter
//! that function between two rounds. Rejected: `callgrind_control`, which stops a waiting process with `ptrace`, and
//! can hang there with PostgreSQL.

use std::{
    env,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::Path,
};

use fencepost_servers::{PostgresServer, RedisServer};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::least;

/// A server that runs under callgrind.
pub(crate) struct Callgrind<S> {
    pub(crate) server: S,
    /// Makes the server write its count before it handles another request.
    end_round: Box<dyn Fn(&S)>,
    profiles: TempDir,
}

impl Callgrind<RedisServer> {
    /// The count leaves out `serverCron`, which runs by the clock.
    pub(crate) fn redis(mut server: RedisServer) -> Self {
        let profiles = restart("echoCommand", "serverCron", |wrapper| server.restart_under(wrapper));
        Self { server, end_round: Box::new(|server| drop(server.command(&["ECHO", "round"]))), profiles }
    }
}

impl Callgrind<PostgresServer> {
    /// Counts the processes that serve connections. After `SIGHUP`, each reads the settings again before its next
    /// request. So each round must use all connections that have worked in the one before.
    pub(crate) fn postgres(mut server: PostgresServer) -> Self {
        let profiles = restart("ProcessConfigFile", "ProcessConfigFile", |wrapper| server.restart_under(wrapper));
        let background = children(&server);
        let end_round = move |server: &PostgresServer| {
            for backend in children(server).into_iter().filter(|child| !background.contains(child)) {
                let _ = kill_process(backend, Signal::HUP); // its connection may have ended
            }
        };
        Self { server, end_round: Box::new(end_round), profiles }
    }
}

impl<S> Callgrind<S> {
    /// The thousands of instructions for one of the `operations` in a round: the least of several rounds, and of more
    /// while it is above `limit`.
    ///
    /// If `FENCEPOST_PROFILES` names a folder, the last round's profiles go into its folder `what`, for
    /// `callgrind_annotate`.
    pub(crate) fn thousands(&self, what: &str, operations: u64, limit: u64, mut round: impl FnMut()) -> u64 {
        let copies = env::var_os("FENCEPOST_PROFILES").map(|folder| Path::new(&folder).join(what));
        let mut count_last_round = || {
            (self.end_round)(&self.server);
            round();
            self.take_counts(copies.as_deref())
        };
        count_last_round(); // that of earlier work
        let [thousands] = least(2..=10, [limit], || [count_last_round() / operations / 1000]);
        println!("{what}: {thousands} thousand instructions");
        assert!(thousands > 0, "callgrind has counted nothing");
        thousands
    }

    /// Adds up the profiles that the server has written, and removes them.
    fn take_counts(&self, copies: Option<&Path>) -> u64 {
        if let Some(copies) = copies {
            let _ = fs::remove_dir_all(copies); // there may be none
            fs::create_dir_all(copies).unwrap();
        }
        let files = fs::read_dir(&self.profiles).unwrap().map(|file| file.unwrap().path());
        // These are `PROCESS.PART`. A file without a part has the count at the end of a process.
        let counts = files.filter(|file| file.extension().is_some()).map(|file| {
            let profile = fs::read_to_string(&file).unwrap();
            fs::remove_file(&file).unwrap();
            if let Some(copies) = copies {
                fs::write(copies.join(file.file_name().unwrap()), &profile).unwrap();
            }
            profile.lines().rev().find_map(|line| line.strip_prefix("totals: ")).unwrap().parse::<u64>().unwrap()
        });
        counts.sum()
    }
}

/// Restarts a server under callgrind, and returns the folder for its profiles. It writes one before each call of the
/// function `trigger`, and does not count the function `ignored`.
fn restart(trigger: &str, ignored: &str, restart_under: impl FnOnce(&[&str])) -> TempDir {
    let profiles = tempfile::tempdir_in("/tmp").unwrap();
    fs::set_permissions(&profiles, Permissions::from_mode(0o777)).unwrap(); // the server may run as another user
    restart_under(&[
        "valgrind",
        "--quiet",
        "--tool=callgrind",
        "--vgdb=no",
        &format!("--dump-before={trigger}"),
        &format!("--toggle-collect={ignored}"),
        "--collect-atstart=yes", // the option before it turns this off
        &format!("--callgrind-out-file={}/%p", profiles.path().display()),
    ]);
    profiles
}

fn children(server: &PostgresServer) -> Vec<Pid> {
    let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", server.pid().unwrap())).unwrap();
    children.split_whitespace().filter_map(|child| Pid::from_raw(child.parse().unwrap())).collect()
}
