//! Groups the subcommands in the help by task. clap has only one heading for all of them.

use crate::commands::HEADING;

/// Each heading with its subcommands. A build can lack some of them.
const GROUPS: &[(&str, &[&str])] = &[
    ("Run a command under a lock", &["run", "cron", "once", "elect"]),
    ("Hold a lock in a script", &["acquire", "renew", "check", "release"]),
    ("Inspect locks and jobs", &["ls", "who", "watch", "observe", "jobs", "breaks"]),
    ("Repair and clean up", &["break", "pause-job", "resume-job", "rerun-job", "forget-job", "prune"]),
    ("Set up", &["advise", "doctor", "migrate", "fence-table", "serve"]),
    ("Measure and test", &["bench", "lab"]),
];

/// Splits the list of subcommands in `help` into groups. The help of a subcommand stays as it is.
pub(super) fn grouped(help: String) -> String {
    let Some((before, rest)) = help.split_once(&format!("\n{HEADING}:\n")) else { return help };
    let (list, after) = rest.split_once("\n\n").unwrap_or((rest, ""));
    let mut text = before.to_owned();
    let mut current = None;
    for line in list.lines() {
        // The further lines of a long description are indented more.
        if !line.starts_with("   ") {
            let heading = heading_of(line.split_whitespace().next().unwrap_or_default());
            if current.replace(heading) != Some(heading) {
                text.push_str(&format!("\n{heading}:\n"));
            }
        }
        text.extend([line, "\n"]);
    }
    format!("{text}\n{after}")
}

fn heading_of(subcommand: &str) -> &'static str {
    GROUPS.iter().find(|(_, members)| members.contains(&subcommand)).map_or("Get help", |(heading, _)| heading)
}

#[cfg(test)]
mod tests {
    use clap::{Command, CommandFactory};

    use crate::commands::Arguments;

    fn with_all_below(command: &Command) -> Vec<Command> {
        [command.clone()].into_iter().chain(command.get_subcommands().flat_map(with_all_below)).collect()
    }

    #[test]
    fn each_flag_has_one_line_of_short_help_and_an_explanation() {
        let mut whole = Arguments::command().term_width(100);
        whole.build();
        let mut mistakes = Vec::new();

        for mut command in with_all_below(&whole) {
            let name = command.get_name().to_owned();
            let short = command.render_help().to_string();
            let lists = short.split("\n\n").filter(|part| part.contains(":\n  -") || part.contains(":\n      --"));
            let wrapped = lists.flat_map(str::lines).filter(|line| line.starts_with("       "));
            // The flags of `advise` are whole questions, with their possible answers.
            mistakes.extend(wrapped.filter(|_| name != "advise").map(|line| format!("{name}: {}", line.trim())));

            let flags = command.get_arguments().filter(|flag| !flag.is_positional() && flag.get_id() != "version");
            let unexplained = flags.filter(|flag| flag.get_id() != "help" && flag.get_long_help().is_none());
            mistakes.extend(unexplained.map(|flag| format!("{name}: {flag} has no long help")));
        }
        assert!(mistakes.is_empty(), "{}", mistakes.join("\n"));
    }
}
