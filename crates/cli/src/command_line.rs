//! Reads the command line.

mod errors;
mod help;
mod password;

use std::ffi::OsString;

use clap::{CommandFactory, FromArgMatches};

pub(crate) use self::errors::{NotRun, asks_for_json};
use crate::{arguments::values, commands::Arguments};

/// Reads the command line of this process.
///
/// # Errors
/// The help, the version, or one line that describes the mistake.
pub(crate) fn read() -> Result<Arguments, NotRun> {
    let words: Vec<_> = std::env::args_os().collect();
    if words.len() < 2 {
        return Err(NotRun::Empty(help::grouped(Arguments::command().render_help().to_string())));
    }
    password::restart_without_it(&words).map_err(|error| {
        NotRun::Wrong(format!("cannot hide the password in --store: {error}; put the URL into FENCEPOST_STORE instead"))
    })?;
    let mut arguments = parse(&words)
        .or_else(|error| names_between_dashes(words).and_then(|marked| parse(&marked).ok()).ok_or(error))
        .map_err(|error| NotRun::of(&error))?;
    arguments.subcommand.validate().map_err(NotRun::Wrong)?;
    Ok(arguments)
}

fn parse(words: &[OsString]) -> Result<Arguments, clap::Error> {
    let matches = Arguments::command().try_get_matches_from(words)?;
    let mut arguments = Arguments::from_arg_matches(&matches)?;
    arguments.global.note_sources(&matches);
    Ok(arguments)
}

/// Rewrites `run -- -x -- COMMAND` so that clap can read it. Names that begin with a dash stand between two `--`.
/// Without this step, clap would read all arguments after the first `--` as the command.
fn names_between_dashes(mut arguments: Vec<OsString>) -> Option<Vec<OsString>> {
    let first = arguments.iter().position(|argument| argument == "--")?;
    let names = arguments[first + 1..].iter().position(|argument| argument == "--")?;
    let names = &mut arguments[first + 1..][..names];
    // The user may have forgotten the lock's name, as in `run -- git checkout -- FILE`. Do not read that command as
    // names.
    names.first().filter(|name| name.as_encoded_bytes().starts_with(b"-"))?;
    for name in names {
        let mut marked = OsString::from(values::NOT_A_FLAG);
        marked.push(&*name);
        *name = marked;
    }
    arguments.remove(first);
    Some(arguments)
}
