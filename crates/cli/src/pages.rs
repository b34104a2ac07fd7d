//! Writes the generated parts of the manual from the program's own definitions.
//!
//! `./fix` writes them, and `./check` compares them. To add a part, add a line to [`parts`], and put the marks
//! `<!-- NAME: begin -->` and `<!-- NAME: end -->` into a page, each on a line of its own. Several pages can have the
//! same part.

#![allow(clippy::unwrap_used)] // this module is a test

mod command;
mod environment;
mod faults;
mod fields;
mod overview;
mod stores;
mod troubleshooting;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use clap::CommandFactory;
use fencepost::patterns::choosing;
use fencepost_lab::matrix;

use crate::commands::Arguments;

/// The generated parts of pages, by the name in their marks.
fn parts() -> BTreeMap<&'static str, String> {
    let mut parts = BTreeMap::from([
        ("promises", stores::promises()),
        ("stores", overview::english()),
        ("stores in Korean", overview::korean()),
        ("primitives", stores::primitives()),
        ("tree", choosing::markdown(choosing::TREE)),
        ("subcommands", command::subcommands()),
        ("exit codes", command::exit_codes()),
        ("fields", fields::tables()),
        ("main faults", faults::main_faults()),
        ("metrics", metrics()),
        ("problems", problems()),
    ]);

    // The answers of `fencepost advise`: `no-lock`, `once`, `rate` and so on.
    parts.extend(choosing::TREE.answers().into_iter().map(|answer| (answer.word, choosing::section(answer))));
    parts
}

/// A row for each kind of problem that `fencepost serve` can return.
fn problems() -> String {
    let rows = fencepost_serve::problems().map(|(kind, title, status)| format!("| `{kind}` | {status} | {title} |\n"));
    format!("| type | status | meaning |\n|---|---|---|\n{}", rows.collect::<String>())
}

#[test]
fn pages_say_what_the_program_does() {
    let parts = parts();
    let mut unused: BTreeSet<_> = parts.keys().copied().collect();
    let mut stale = Vec::new();
    let mut compare = |path: &Path, text: &str, fresh: &str| {
        if text != fresh && std::env::var_os("FENCEPOST_UPDATE").is_some() {
            fs::write(path, fresh).unwrap();
        } else if text != fresh {
            stale.push(path.to_owned());
        }
    };

    let path = root().join("docs/reference/fault-results.md"); // generated as a whole
    compare(&path, &fs::read_to_string(&path).unwrap_or_default(), &matrix::guarantees(&matrix::expected_cells()));
    for page in files_in(&root(), "md").into_iter().chain(files_below(&root().join("docs"), "md")) {
        let text = fs::read_to_string(&page).unwrap();
        compare(&page, &text, &with_fresh_parts(&text, &parts, &mut unused));
    }
    assert!(stale.is_empty(), "these pages are out of date; ./fix writes them anew: {stale:?}");
    assert!(unused.is_empty(), "no page has the marks of these parts: {unused:?}");
}

/// A finding of `doctor` names the scenario that shows it, and so an anchor of the page about faults.
#[test]
fn each_scenario_of_a_finding_is_an_anchor() {
    let page = fs::read_to_string(root().join("docs/reference/fault-results.md")).unwrap();
    let mut seen = 0;
    for file in files_below(&root().join("crates"), "rs") {
        for part in fs::read_to_string(&file).unwrap().split(".shown_by(\"").skip(1) {
            let scenario = part.split('"').next().unwrap();
            let known = scenario.is_empty() || page.contains(&format!("\n### {scenario}\n"));
            assert!(known, "{}: docs/reference/fault-results.md has no {scenario:?}", file.display());
            seen += 1;
        }
    }
    assert!(seen > 10);
}

#[test]
fn no_scenario_has_two_verdicts_for_the_others() {
    let page = fs::read_to_string(root().join("docs/reference/fault-results.md")).unwrap();
    for scenario in page.split("\n### ") {
        assert!(scenario.matches("** on the others:").count() <= 1, "{scenario}");
    }
}

#[test]
fn the_version_names_the_newest_section_of_the_changelog() {
    let changelog = fs::read_to_string(root().join("CHANGELOG.md")).unwrap();
    let release = changelog.lines().find_map(|line| line.strip_prefix("## ")).unwrap();
    assert_eq!(Arguments::command().render_long_version(), format!("fencepost {release}\n"));
}

/// The text of a page with a new text between each pair of marks.
fn with_fresh_parts(text: &str, parts: &BTreeMap<&str, String>, unused: &mut BTreeSet<&str>) -> String {
    let mut fresh = String::new();
    let mut lines = text.split_inclusive('\n');
    while let Some(line) = lines.next() {
        fresh.push_str(line);
        let Some(name) = line.strip_prefix("<!-- ").and_then(|line| line.strip_suffix(": begin -->\n")) else {
            continue;
        };
        let end = format!("<!-- {name}: end -->");
        let end = lines.find(|line| line.trim_end() == end).unwrap_or_else(|| panic!("{name:?} has no end"));
        fresh.push_str(parts.get(name).unwrap_or_else(|| panic!("no part is called {name:?}")));
        fresh.push_str(end);
        unused.remove(name);
    }
    fresh
}

/// The files in `folder` with this extension.
fn files_in(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let all = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    all.filter(|path| path.extension().is_some_and(|its| its == extension)).collect()
}

/// The files in `folder` and in all folders below it with this extension.
fn files_below(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let folders = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_dir());
    folders.flat_map(|folder| files_below(&folder, extension)).chain(files_in(folder, extension)).collect()
}

/// The source files of all crates but these. The checks below this module are left out.
fn sources_without(crates: &[&str]) -> Vec<PathBuf> {
    let is_wanted = |file: &PathBuf| {
        let folder = file.ancestors().find(|folder| folder.join("Cargo.toml").exists()).unwrap();
        file.starts_with(folder.join("src"))
            && !crates.iter().chain(&["compare", "outside"]).any(|name| folder.ends_with(name))
            && !file.iter().any(|part| part == "pages" || part == "pages.rs" || part == "tests.rs")
    };
    files_below(&root().join("crates"), "rs").into_iter().filter(is_wanted).collect()
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The table of metrics in the documentation of `fencepost::observe`.
fn metrics() -> String {
    let source = include_str!("../../fencepost/src/observe.rs");
    let table: String =
        source.lines().filter_map(|line| line.strip_prefix("//! |")).map(|row| format!("|{row}\n")).collect();
    for name in source.split('"').skip(1).step_by(2).filter(|name| name.starts_with("fencepost_")) {
        assert!(table.contains(&format!("`{name}`")), "the documentation of `observe` lacks {name}");
    }
    table
}
