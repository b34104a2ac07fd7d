//! The compiler does not report a public rule that the list lacks, and that rule would never run.

use std::fs;

#[test]
fn every_rule_is_in_the_list() {
    let list = fs::read_to_string("src/rules/list.rs").expect("the list");
    let mut count = 0;
    for file in fs::read_dir("src/rules").expect("the folder") {
        let text = fs::read_to_string(file.expect("a file").path()).expect("a file");
        for (name, _) in text.lines().filter_map(|line| line.strip_prefix("pub async fn ")?.split_once('(')) {
            assert!(list.contains(&format!(" {name}: ")), "add {name} to src/rules/list.rs");
            count += 1;
        }
    }
    assert!(count > 100, "only {count} rules were found");
}
