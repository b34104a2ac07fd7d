//! Starts the servers of a set-up, runs a command with their URL in `FENCEPOST_STORE`, and ends them when it ends:
//!
//! ```text
//! cargo run -p fencepost-servers --example with -- cluster target/release/fencepost bench --only handover
//! ```
//!
//! `SERVER_SETTINGS` has further settings for a single server, separated by spaces. A database of PostgreSQL is empty, so
//! run `sh -c 'fencepost migrate && …'` there.
//!
//! `POOLER_SETTINGS` puts a PgBouncer with these settings before a single PostgreSQL server. If the command exits with the
//! code in `RESTART_AFTER_EXIT`, the servers are killed and started again, and so is the command.
#![allow(clippy::print_stderr)] // it is a command itself

use std::{
    any::Any,
    env,
    process::{Command, ExitCode},
    thread,
    time::Duration,
};

use fencepost_servers::{
    PgBouncer, PostgresServer,
    set_up::{self, SetUp},
};

/// How long a server is down in a restart.
const DOWN_FOR: Duration = Duration::from_secs(2);

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    // This thread drives the relays that some set-ups have.
    tokio::task::spawn_blocking(run).await.unwrap_or(ExitCode::FAILURE)
}

fn run() -> ExitCode {
    let mut words = env::args().skip(1);
    let (Some(set_up), Some(program)) = (words.next().and_then(|name| SetUp::named(&name)), words.next()) else {
        let names: Vec<_> = set_up::ALL.iter().map(|set_up| set_up.name).collect();
        eprintln!("usage: with SET-UP COMMAND [ARGUMENT]…\nthe set-ups are: {}", names.join(", "));
        return ExitCode::from(2);
    };
    if let Some(advice) = set_up.missing() {
        eprintln!("{advice}");
        return ExitCode::FAILURE;
    }
    let settings = env::var("SERVER_SETTINGS").unwrap_or_default();
    let servers = set_up.start(&settings.split_whitespace().collect::<Vec<_>>());
    let single: &dyn Any = &*servers;
    let pooler = env::var("POOLER_SETTINGS").ok().zip(single.downcast_ref::<PostgresServer>());
    let pooler = pooler.map(|(settings, server)| {
        PgBouncer::before(server.address(), 20, &settings.split_whitespace().collect::<Vec<_>>())
    });
    let url = set_up.url(pooler.as_ref().map_or_else(|| servers.store_url(), |pooler| pooler.url("postgres")));
    let restart_after: Option<u8> = env::var("RESTART_AFTER_EXIT").ok().and_then(|code| code.parse().ok());
    let mut command = Command::new(&program);
    command.args(words).env("FENCEPOST_STORE", url);
    loop {
        let code = match command.status() {
            Ok(status) => status.code().and_then(|code| code.try_into().ok()).unwrap_or(1),
            Err(error) => {
                eprintln!("{program}: {error}");
                127
            }
        };
        if Some(code) != restart_after {
            return ExitCode::from(code);
        }
        servers.kill_all();
        thread::sleep(DOWN_FOR);
        servers.launch_all();
    }
}
