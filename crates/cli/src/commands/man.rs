//! `man`: the manual pages, made of the same definitions as the help.

use std::io::{self, Write};

use clap::Command;
use clap_mangen::Man;

use crate::output::{exit::Ending, stdout};

/// Prints the page of `program`, or of one subcommand, as roff.
pub(crate) fn man(program: Command, subcommand: Option<&str>) -> Ending {
    page(program, subcommand).map_or_else(|ending| ending, |text| stdout::print(&text))
}

fn page(program: Command, subcommand: Option<&str>) -> Result<String, Ending> {
    // The packages have no page about `help`, so no page may refer to it.
    let mut whole = program.disable_help_subcommand(subcommand != Some("help"));
    // This copies the global flags into each subcommand.
    whole.build();
    let command = match subcommand {
        None => Some(&whole),
        Some(subcommand) => whole.find_subcommand(subcommand),
    };
    let command = command.ok_or_else(|| Ending::usage("this subcommand does not exist; see `fencepost --help`"))?;
    let mut text = Vec::new();
    render(command, &mut text).map_err(|error| Ending::internal(error.to_string()))?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

fn render(command: &Command, out: &mut Vec<u8>) -> io::Result<()> {
    let page = Man::new(command.clone()).source(concat!("fencepost ", env!("CARGO_PKG_VERSION")));
    page.render_title(out)?;
    page.render_name_section(out)?;
    page.render_synopsis_section(out)?;
    page.render_description_section(out)?;
    page.render_options_section(out)?;
    if command.has_subcommands() {
        page.render_subcommands_section(out)?;
    }

    // Examples and exit codes must keep their line breaks.
    for section in command.get_after_help().map(ToString::to_string).iter().flat_map(|text| text.split("\n\n")) {
        let (heading, lines) = section.split_once(':').unwrap_or(("", section));
        writeln!(out, ".SH {}\n.nf", heading.to_uppercase())?;
        for line in lines.trim_matches('\n').lines() {
            // roff would take a line that begins with a dot or a quote for a request.
            let line = line.strip_prefix("  ").unwrap_or(line.trim_start());
            writeln!(out, "\\&{}", line.replace('\\', "\\e").replace('-', "\\-"))?;
        }
        writeln!(out, ".fi")?;
    }
    Ok(())
}
