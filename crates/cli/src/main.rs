//! The `fencepost` CLI: runs jobs under a lock, takes locks for scripts, shows and breaks them.
//!
//! Its interface is the command line. No Rust item in this crate is a public API.
//!
//! Each module uses only those after it in this list, which a test enforces:
//!
//! 1. `command_line` reads the arguments, and `commands` has a module for each subcommand.
//! 2. `running` runs the user's command under a lease, `listing` reads locks without holding them, and `database` finds
//!    the PostgreSQL database to change.
//! 3. `acquiring` opens the store and acquires the locks, and `runtime` runs such asynchronous work.
//! 4. `arguments` has the flags that several subcommands share.
//! 5. `output` has the exit codes, results, messages and the log.
//! 6. `os` has the processes, signals and terminal.

mod acquiring;
mod arguments;
mod command_line;
mod commands;
#[cfg(any(feature = "postgres", feature = "mysql"))]
mod database;
mod listing;
mod os;
mod output;
#[cfg(all(test, has_lab, feature = "serve"))]
mod pages;
mod running;
mod runtime;

use std::{
    io::{IsTerminal, Write},
    panic::{AssertUnwindSafe, catch_unwind},
};

use crate::{
    command_line::NotRun,
    commands::Arguments,
    os::signals,
    output::{
        exit::{self, Ending},
        stderr::Stderr,
        stdout,
    },
};

fn main() {
    let (ending, json, quiet) = match command_line::read() {
        Ok(Arguments { global, subcommand }) => {
            let is_watched = global.verbose > 0 || std::io::stderr().is_terminal();
            let mut ending = unless_it_panics(|| subcommand.run(&global));
            if global.uses_local_directory() && ending.outcome == "permission_denied" {
                ending = ending.adding("name another directory with --store file:/PATH");
            }
            ending.store_used = global.store_used().map(Box::new);
            let quiet = global.quiet || (ending.usual && !is_watched);
            (ending, global.json, quiet)
        }
        Err(NotRun::Help(text)) => (stdout::print(&text), false, false),
        Err(NotRun::Empty(help)) => {
            let _ = Stderr::AtTheEnd.write_all(help.as_bytes()); // a closed stderr is not an error
            (Ending::coded("usage", exit::USAGE), false, false)
        }
        Err(NotRun::Wrong(line)) => (Ending::usage(line), command_line::asks_for_json(), false),
    };

    let code = ending.report(json, quiet);
    if ending.by_interrupt_key {
        signals::die_of_interrupt();
    }

    // Exit instead of returning: a runtime thread that waits for a name server must not delay the end.
    std::process::exit(i32::from(code))
}

/// Turns a panic into an ending with a documented exit code. Tokio panics if the system gives it no thread or file.
fn unless_it_panics(work: impl FnOnce() -> Ending) -> Ending {
    let first = std::process::id();
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| {
        if std::process::id() != first {
            std::process::exit(exit::INTERNAL.into()); // a guardian or renewer, whose parent prints the result
        }
        Ending::internal("a panic has ended the work; check `ulimit -n` and `ulimit -u`, or else report the text above")
    })
}
