//! Checks that docs/reference/environment.md lists every environment variable that the program reads or sets.
//! docs/contributing/testing.md has those that the laboratory sets for its servers.

use std::{collections::BTreeSet, fs};

use super::{root, sources_without};

/// Crates whose programs only tests run.
const TEST_CRATES: [&str; 2] = ["conformance", "sim"];

#[test]
fn the_page_of_the_environment_has_every_variable() {
    let read = |path| fs::read_to_string(root().join(path)).unwrap();
    let testing = read("docs/contributing/testing.md");
    let of_laboratory = testing.split("\n\n").find(|text| text.starts_with("`lab` and `bench` set")).unwrap();
    let page = read("docs/reference/environment.md") + of_laboratory;
    let listed: BTreeSet<_> = page.split('`').skip(1).step_by(2).map(|code| code.split('=').next().unwrap()).collect();
    let mut found = BTreeSet::new();
    for file in sources_without(&TEST_CRATES) {
        fs::read_to_string(file).unwrap().lines().for_each(|line| found.extend(variables(line)));
    }
    let missing: Vec<_> = found.iter().filter(|variable| !listed.contains(variable.as_str())).collect();
    assert!(missing.is_empty(), "docs/reference/environment.md lacks {missing:?}");
    assert!(["FENCEPOST_STORE", "PGHOST", "LOGNAME"].iter().all(|known| found.contains(*known)), "{found:?}");
}

/// The variables in a line of source: strings in capitals, if the line is about the environment or the string has the
/// prefix of a variable.
fn variables(line: &str) -> Vec<String> {
    let about_environment = ["env", "stated("].iter().any(|word| line.contains(word));
    let mut before = "";
    let mut found = Vec::new();

    for (number, part) in line.split('"').enumerate() {
        let is_name = part.len() > 1
            && part.starts_with(|first: char| first.is_ascii_uppercase())
            && part.chars().all(|c| matches!(c, 'A'..='Z' | '0'..='9' | '_'));
        let has_prefix = ["FENCEPOST_", "PG", "XDG_"].iter().any(|prefix| part.starts_with(prefix));

        // The name of a flag's value in the help, a variable that Cargo sets for the compiler, or only a prefix.
        let is_other = ["value_name = ", "env!(", "starts_with("].iter().any(|code| before.ends_with(code));
        if number % 2 == 1
            && is_name
            && (about_environment || has_prefix)
            && !is_other
            && !line.trim().starts_with("//")
        {
            found.push(part.to_owned());
        }
        before = part;
    }

    found
}
