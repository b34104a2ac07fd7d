//! The tables of subcommands and exit codes for docs/reference/command.md.

use std::fmt::Write as _;

use clap::{Command, CommandFactory};

use crate::{commands::Arguments, output::exit};

/// A row for each subcommand.
pub(super) fn subcommands() -> String {
    let mut table = "| subcommand | what it does |\n|---|---|\n".to_owned();
    for mut subcommand in all_subcommands() {
        let usage = subcommand.render_usage().to_string().replace("Usage: fencepost ", "").replace("[OPTIONS] ", "");
        let usage = usage.trim_end_matches(" [OPTIONS]").replace('|', "\\|");
        let about = subcommand.get_about().unwrap().to_string();
        writeln!(table, "| `{usage}` | {} |", marked(&about)).unwrap();
    }
    table
}

/// What each exit code means.
pub(super) fn exit_codes() -> String {
    let rows = exit::CODES.map(|(code, meaning)| format!("| {code} | {} |\n", marked(meaning)));
    format!("| code | meaning |\n|---|---|\n{}", rows.concat())
}

fn all_subcommands() -> Vec<Command> {
    let mut whole = Arguments::command();
    // This completes the usage line of each subcommand.
    whole.build();
    whole.get_subcommands().filter(|subcommand| subcommand.get_name() != "help").cloned().collect()
}

/// A text of the help as Markdown, with flags, variables and URLs as code.
fn marked(text: &str) -> String {
    let mut in_code = false;
    let words = text.split(' ').map(|word| {
        let bare = word.trim_matches([',', ';', '.', ':', '(', ')']);
        let is_code =
            bare.starts_with('-') && bare.len() > 2 || ["_", ":/", ":…"].iter().any(|part| bare.contains(part));
        let marked = if is_code && !in_code && !word.contains('`') {
            word.replace(bare, &format!("`{bare}`"))
        } else {
            word.to_owned()
        };
        in_code ^= word.matches('`').count() % 2 == 1;
        marked.replace('|', "\\|")
    });
    words.collect::<Vec<_>>().join(" ")
}
