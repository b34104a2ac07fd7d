//! Checks that docs/operations/troubleshooting.md quotes messages as the program prints them, since users search the
//! page for them.

use std::fs;

use super::{root, sources_without};

#[test]
fn the_source_has_every_message_that_the_page_quotes() {
    let mut source = Vec::new();
    for file in sources_without(&[]) {
        read_code(&fs::read_to_string(file).unwrap(), &mut source);
    }
    let page = fs::read_to_string(root().join("docs/operations/troubleshooting.md")).unwrap();
    let quoted = page.lines().filter_map(|line| line.strip_prefix("### `")?.strip_suffix('`'));
    let (known, gone): (Vec<_>, Vec<_>) = quoted.partition(|message| is_printed(message, &source));
    assert!(gone.is_empty(), "docs/operations/troubleshooting.md quotes what no message says any more: {gone:#?}");
    assert!(known.len() >= 20, "only {} headings quote a message: {known:?}", known.len());
    assert!(!is_printed("busy: … is held by nobody", &source));
}

/// Whether one line of source has all parts of the message, in this order. `…` stands for text that the program
/// inserts.
fn is_printed(message: &str, source: &[String]) -> bool {
    let has_all = |line: &String| {
        let mut rest = line.as_str();
        message.split('…').map(str::trim).all(|part| match rest.split_once(part) {
            Some((_, after)) => {
                rest = after;
                true
            }
            None => false,
        })
    };
    source.iter().any(has_all)
}

/// Adds the code of a file, line by line and without comments and tests. A string that spans several lines becomes one
/// line.
fn read_code(text: &str, source: &mut Vec<String>) {
    let code = text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
    let mut whole = String::new();
    for line in code.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
        match line.strip_suffix('\\') {
            Some(begun) => whole.push_str(begun),
            None => source.push(std::mem::take(&mut whole) + line),
        }
    }
}
