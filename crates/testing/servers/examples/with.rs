//! Starts the servers of a set-up, runs a command with their URL in `FENCEPOST_STORE`, and ends them when it ends:
//!
//! ```text
//! cargo run -p fencepost-servers --example with -- cluster target/release/fencepost bench --only handover
//! ```
//!
//! `SERVER_SETTINGS` has further settings for a single server, separated by spaces. A database of PostgreSQL is empty, so
//! run `sh -c 'fencepost migrate && …'` there.
#![allow(clippy::print_stderr)] // it is a command itself

use std::{
    env,
    process::{Command, ExitCode},
};

use fencepost_servers::set_up::{self, SetUp};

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
    match Command::new(&program).args(words).env("FENCEPOST_STORE", set_up.url(servers.store_url())).status() {
        Ok(status) => ExitCode::from(status.code().and_then(|code| code.try_into().ok()).unwrap_or(1)),
        Err(error) => {
            eprintln!("{program}: {error}");
            ExitCode::from(127)
        }
    }
}
