//! Turns the errors of clap into one line that says what is wrong.

use std::iter::successors;

use clap::{
    CommandFactory,
    error::{ContextKind, ContextValue, ErrorKind},
};

use super::help;
use crate::{
    arguments::secrets::{has_owner_token, without_secrets},
    commands::Arguments,
};

/// Whether the command line has `--json`. This also works for a command line that clap rejects.
pub(crate) fn asks_for_json() -> bool {
    std::env::args_os().skip(1).take_while(|argument| argument != "--").any(|argument| argument == "--json")
}

/// Why the program runs no subcommand for a command line.
#[derive(Debug)]
pub(crate) enum NotRun {
    /// The user asked for help or the version.
    Help(String),
    /// The command line has no argument. The text is the short help.
    Empty(String),
    /// The command line is wrong.
    Wrong(String),
}

impl NotRun {
    pub(super) fn of(error: &clap::Error) -> Self {
        let text = without_secrets(error);
        match error.kind() {
            ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => NotRun::Help(help::grouped(text)),
            ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
                NotRun::Wrong(format!("the command line has no subcommand; see `{} --help`", called()))
            }
            _ => {
                if let Some(message) = left_out(error) {
                    return NotRun::Wrong(message);
                }

                // The first paragraph describes the mistake, sometimes on several lines. The rest shows the usage.
                let mistake = text.strip_prefix("error: ").unwrap_or(&text);
                let mistake: Vec<_> = mistake.lines().take_while(|line| !line.is_empty()).map(str::trim).collect();
                let similar = text
                    .lines()
                    .filter_map(|line| line.trim().strip_prefix("tip: "))
                    .find(|tip| tip.contains("similar"));
                let similar = similar.map(|tip| format!("; {tip}")).unwrap_or_default();

                // If the user forgot `--`, clap reads the command as a second name, or as an unexpected argument.
                let is_about_it = |line: &&str| line.contains("<COMMAND>") || line.starts_with("unexpected argument");
                let meant = meant(error, &text);
                let behind = if is_negative_number(error) {
                    "; a time or a count cannot be negative"
                } else if meant.is_none() && takes_command(&text) && mistake.iter().any(is_about_it) {
                    "; write the lock's name, then `--`, then the command"
                } else {
                    ""
                };

                let similar = meant.unwrap_or(similar);
                NotRun::Wrong(format!("{}{similar}{behind}; see `{} --help`", mistake.join(" "), called()))
            }
        }
    }
}

/// A hint for a user who wrote a subcommand or flag of another program, or omitted a flag: it names the right one.
fn meant(error: &clap::Error, text: &str) -> Option<String> {
    let wrong = error.get(ContextKind::InvalidSubcommand).or(error.get(ContextKind::InvalidArg))?;
    let has_dashes = std::env::args_os().any(|argument| argument == "--");
    let right = match wrong.to_string().as_str() {
        "status" | "show" | "info" => "`who` shows one lock, and `ls` lists them all",
        "lock" | "exec" | "take" => {
            "use `run` to hold a lock while a command runs, or `acquire` to take one in a script"
        }
        "unlock" => "use `release` for a lock that you hold, or `break` for someone else's",
        url if url.contains("://") => "name the store with `--store`",
        owner if has_owner_token(owner) => "write `--owner` before an owner token",
        "--port" | "-p" | "--bind" if called() == "fencepost serve" => "write `--listen 127.0.0.1:PORT`",
        // Without `--`, the flag may belong to the command.
        "--url" | "--uri" | "--dsn" if has_dashes || !takes_command(text) => "name the store with `--store`",
        _ if !has_dashes => return None,
        "--timeout" | "-w" => {
            "`--wait` limits how long you wait for the lock, and `--max-hold` limits how long you hold it"
        }
        "--nonblock" | "--no-wait" | "--nowait" | "-n" => "use `--wait 0s` to give up at once if the lock is busy",
        _ => return None,
    };
    Some(format!("; {right}"))
}

/// Whether the usage in an error has a command of the user. clap calls a subcommand `<COMMAND>` too.
fn takes_command(text: &str) -> bool {
    text.contains("-- <COMMAND>")
}

/// Whether the parser took the beginning of a value such as `-1s` for an option.
fn is_negative_number(error: &clap::Error) -> bool {
    let argument = error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
    argument.strip_prefix('-').is_some_and(|rest| rest.starts_with(|first: char| first.is_ascii_digit()))
}

/// The program and the subcommands that come before the mistake, such as `fencepost lab storm`.
///
/// An error about a value does not name them, so this parses the command line again, and ignores the mistake.
fn called() -> String {
    let matches = Arguments::command().ignore_errors(true).try_get_matches().unwrap_or_default();
    let subcommands = successors(matches.subcommand(), |(_, matches)| matches.subcommand());
    subcommands.fold("fencepost".into(), |called, (name, _)| format!("{called} {name}"))
}

/// The message for a subcommand that this build does not include.
fn left_out(error: &clap::Error) -> Option<String> {
    let Some(ContextValue::String(subcommand)) = error.get(ContextKind::InvalidSubcommand) else { return None };
    let add = |feature| format!("add `{feature}` to cargo's `--features`, or to pip's `--config-settings features=…`");
    let advice = match subcommand.as_str() {
        "fence-table" | "migrate" => add("postgres"),
        feature @ ("bench" | "serve") => add(feature),
        "lab" => "on Linux, `cargo install` with the default features has it".to_owned(),
        _ => return None,
    };
    Some(format!("this build does not include `{subcommand}`; {advice}"))
}
