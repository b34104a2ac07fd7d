//! The list of the rules.

use std::{collections::BTreeSet, fs, thread};

use fencepost_conformance::rules::{runs_one_that_keeps_to_its_namespace, runs_one_that_stops_the_server};

/// The compiler does not report a public rule that the list lacks, and that rule would never run.
#[test]
fn every_rule_is_in_the_list() {
    let list = fs::read_to_string("src/rules/list.rs").expect("the list");
    let mut names = BTreeSet::new();
    for file in fs::read_dir("src/rules").expect("the folder") {
        let text = fs::read_to_string(file.expect("a file").path()).expect("a file");
        for (name, _) in text.lines().filter_map(|line| line.strip_prefix("pub async fn ")?.split_once('(')) {
            let entry = format!("{name}: ");
            assert!(list.lines().any(|line| line.trim_start().starts_with(&entry)), "add {name} to src/rules/list.rs");
            assert!(names.insert(name.to_owned()), "two rules have the name {name}");
        }
    }
    assert!(names.len() > 100, "only {} rules were found", names.len());
}

#[test]
fn a_site_learns_from_its_thread_what_the_rule_does_to_the_server() {
    let asked = |rule: &str| {
        let thread = thread::Builder::new().name(format!("store::{rule}"));
        let questions = || (runs_one_that_keeps_to_its_namespace(), runs_one_that_stops_the_server());
        thread.spawn(questions).expect("a thread").join().expect("no panic")
    };
    assert_eq!(asked("c3_names_never_collide"), (true, false));
    assert_eq!(asked("c3_namespaces_are_apart"), (false, false));
    assert_eq!(asked("c2_unavailable_is_never_busy"), (false, true));
    assert_eq!(asked("no_rule"), (false, false));
}
