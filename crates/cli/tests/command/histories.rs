//! `lab check` and `lab report` on files that users bring.

use std::fs;

use crate::world::{Finished, World};

const A_HOLDS: &str = r#"{"at":1,"by":"a","event":"invoke","verb":"acquire","lock":"x","grant":"a1"}
{"at":2,"by":"a","event":"ok","answer":"granted","fence":1}
"#;

/// The store grants the lock to `b`, while `a` still believes that it holds it.
const B_FOLLOWS: &str = r#"{"at":3,"by":"admin","event":"freed","grant":"a1","why":"break"}
{"at":4,"by":"b","event":"invoke","verb":"acquire","lock":"x","grant":"b1"}
{"at":5,"by":"b","event":"ok","answer":"granted","fence":2}
"#;

const DOUBLE: &str = r#"{"at":1000,"by":"a","event":"invoke","verb":"acquire","lock":"x","grant":"a1"}
{"at":2000,"by":"a","event":"ok","answer":"granted","ttl":9000000000,"until":8000000000}
{"at":3000,"by":"b","event":"invoke","verb":"acquire","lock":"x","grant":"b1"}
{"at":4000,"by":"b","event":"ok","answer":"granted","ttl":9000000000,"until":8000000000}
"#;

fn check(options: &[&str], histories: &[&str]) -> Finished {
    let world = World::new();
    let mut command = world.command(&["lab", "check"]);
    for (number, history) in histories.iter().enumerate() {
        let file = world.directory.path().join(format!("{number}.jsonl"));
        fs::write(&file, history).unwrap();
        command.arg(file);
    }
    crate::world::finish(command.args(options))
}

#[test]
fn a_fence_at_one_lock_does_not_excuse_an_overlap_at_another() {
    let overlap = format!("{A_HOLDS}{B_FOLLOWS}");
    let rejected = r#"{"at":6,"by":"db","event":"write","grant":"a1","fence":1,"basis":0,"version":0,"taken":false}"#;
    check(&[], &[&format!("{overlap}{rejected}")]).with_code(42);
    let other = ["x", "a", "b", "a1", "b1"]
        .iter()
        .fold(overlap.clone(), |text, name| text.replace(&format!("\"{name}\""), &format!("\"other {name}\"")));
    check(&[], &[&format!("{other}{overlap}{rejected}")]).with_code(41);
}

#[test]
fn a_later_format_is_never_ok() {
    check(&["--rest"], &[&format!("{{\"format\":\"fencepost-history\",\"version\":3}}\n{A_HOLDS}")]).with_code(44);
}

#[test]
fn a_misspelt_field_is_named() {
    let checked = check(&[], &[&A_HOLDS.replace("fence", "fense")]).with_code(0);
    assert!(checked.stderr.contains("line 2: the field \"fense\""), "{}", checked.stderr);
}

#[test]
fn several_files_are_judged_each_and_the_worst_decides() {
    let checked = check(&[], &[&format!("{A_HOLDS}{B_FOLLOWS}"), A_HOLDS]).with_code(41);
    assert!(checked.stdout.contains("1.jsonl:\nOK: no two holders"), "{}", checked.stdout);
}

#[test]
fn numbers_in_another_form_are_explained() {
    for two in ["2.0", "\"2\""] {
        let head = format!("{{\"format\":\"fencepost-history\",\"version\":{two}}}");
        let refused = check(&[], &[&head]).with_code(64);
        assert!(refused.stderr.contains("`version` must be a whole number"), "{}", refused.stderr);
    }
}

#[test]
fn a_history_beyond_the_limit_is_refused() {
    let world = World::new();
    let file = world.directory.path().join("large");
    fs::File::create(&file).unwrap().set_len(100 << 20).unwrap();
    let limited = world.shell(&format!("ulimit -v 1000000; \"$FENCEPOST\" lab check {}", file.display())).with_code(64);
    assert!(limited.stderr.contains("larger than 61 MiB"), "{}", limited.stderr);
    let endless = world.shell(r#"yes '{"at":1,"by":"a","event":"died"}' | "$FENCEPOST" lab check --max-mib 1 -"#);
    assert!(endless.with_code(64).stderr.contains("larger than 1 MiB"));
}

#[test]
fn a_history_is_judged_and_broken_lines_are_named() {
    let world = World::new();
    let file = world.directory.path().join("history.jsonl");
    let name = file.to_str().unwrap();
    fs::write(&file, DOUBLE).unwrap();
    let judged = world.finish(&["lab", "check", name]).with_code(40);
    assert!(judged.stdout.starts_with("lines 2 and 4: "), "{}", judged.stdout);

    fs::write(&file, format!("{DOUBLE}{{\"at\":5000,\"by\":\"b\"")).unwrap();
    let refused = world.finish(&["lab", "check", name]);
    assert_eq!(refused.code, 64);
    assert!(refused.stderr.contains("line 5: it ends in the middle"), "{}", refused.stderr);
    assert_eq!(world.finish(&["lab", "check", "--rest", name]).code, 40);

    world.finish(&["lab", "check", "/no/such/file"]).with_code(64);
}

#[test]
fn neither_a_missing_request_nor_a_late_write_makes_a_history_better() {
    let world = World::new();
    let file = world.directory.path().join("history.jsonl");
    let code = |lines: &[&str]| {
        fs::write(&file, lines.join("\n")).unwrap();
        world.finish(&["lab", "check", file.to_str().unwrap()]).code
    };
    let lines: Vec<_> = DOUBLE.lines().collect();
    assert_eq!(code(&[lines[0], lines[1], lines[3]]), 44);
    assert_eq!(code(&[lines[0], lines[1], lines[2], &lines[3].replace("granted", "renewed")]), 44);
    let freed = r#"{"at":2500,"by":"admin","event":"freed","grant":"a1","why":"by hand"}"#;
    let late = r#"{"at":5000,"by":"ledger","event":"write","grant":"a1","basis":0,"version":1,"taken":true}"#;
    assert_eq!((code(&[DOUBLE.trim(), freed]), code(&[DOUBLE.trim(), freed, late])), (41, 41));
}

#[test]
fn histories_of_other_tools_are_named_as_such_and_an_empty_one_proves_nothing() {
    let world = World::new();
    let file = world.directory.path().join("history");
    let name = file.to_str().unwrap();
    let jepsen = "{:process 0, :type :invoke, :f :acquire, :value nil}\n";
    let trace = "{\"type\":\"invoke\",\"f\":\"acquire\",\"process\":0}\n";
    let porcupine = "{\"ClientId\":0,\"Input\":1,\"Call\":3,\"Output\":2,\"Return\":5}\n";
    let pictures = "\u{1}\u{2}PNG\n";

    for (foreign, called) in
        [(jepsen, "as EDN"), (trace, "as JSON"), (porcupine, "Porcupine"), (pictures, "binary file")]
    {
        fs::write(&file, foreign.repeat(3)).unwrap();
        for subcommand in ["check", "report"] {
            let refused = world.finish(&["lab", subcommand, "--rest", name]);
            assert_eq!(refused.code, 64);
            let stderr = refused.stderr;
            assert!(stderr.contains(called) && stderr.contains("line 1: ") && stderr.contains("\"event\""), "{stderr}");
        }
    }

    fs::write(&file, "").unwrap();
    assert_eq!(world.finish(&["lab", "check", name]).code, 45);
    let directory = world.finish(&["lab", "check", world.directory.path().to_str().unwrap()]);
    assert_eq!((directory.code, directory.stderr.contains("is a directory")), (64, true), "{}", directory.stderr);
}

#[test]
fn a_history_is_checked_with_the_idle_limit_of_its_scenario() {
    let world = World::new();
    let file = world.directory.path().join("history.jsonl");
    let slow = r#"{"at":0,"by":"a","event":"invoke","verb":"acquire","lock":"x","grant":"a1"}
{"at":1000000000,"by":"a","event":"ok","answer":"granted"}
{"at":1000000000,"by":"lab","event":"note","text":"idle limit in ms: 3000"}"#;
    fs::write(&file, slow).unwrap();
    let checked = world.finish(&["lab", "check", file.to_str().unwrap()]).with_code(0);
    assert!(checked.stdout.contains("no second holder; the data was not tested"), "{}", checked.stdout);
    world.finish(&["lab", "check", "--longest-idle", "600ms", file.to_str().unwrap()]).with_code(43);
}

#[test]
fn limits_on_ones_own_history_are_kept_to() {
    let world = World::new();
    let file = world.directory.path().join("history.jsonl");
    let name = file.to_str().unwrap();
    let second = r#"{"at":1,"by":"a","event":"invoke","verb":"acquire","lock":"x","grant":"a1"}
{"at":2,"by":"a","event":"ok","answer":"granted","ttl":100000000,"until":90000000}
{"at":3,"by":"b","event":"invoke","verb":"acquire","lock":"x","grant":"b1"}
{"at":4,"by":"a","event":"died"}
{"at":300000000,"by":"b","event":"ok","answer":"granted","ttl":1000000000,"until":900000000}
"#;
    fs::write(&file, second).unwrap();
    assert_eq!(world.finish(&["lab", "check", name]).code, 0);
    for limit in [["--slowest-recovery", "200ms"], ["--longest-idle", "200ms"]] {
        assert_eq!(world.finish(&["lab", "check", name, limit[0], limit[1]]).code, 43, "{limit:?}");
    }
}

#[test]
fn somebodys_own_history_becomes_a_page() {
    let world = World::new();
    let file = world.directory.path().join("mine.jsonl");
    let name = file.to_str().unwrap();
    fs::write(&file, DOUBLE.replace("\"by\":\"a\"", "\"by\":\"<script>\"")).unwrap();
    world.finish(&["lab", "report", name]).with_code(0);
    let page = fs::read_to_string(format!("{name}.html")).unwrap();
    assert!(page.contains("DOUBLE-GRANT") && page.contains("lines 2 and 4: ") && page.contains("<svg"), "{page}");
    assert!(!page.contains("<script"), "names are text");
    let elsewhere = world.directory.path().join("page.html");
    assert_eq!(world.finish(&["lab", "report", name, "--out", elsewhere.to_str().unwrap()]).code, 0);
    assert_eq!(fs::read_to_string(elsewhere).unwrap(), page);
    world.finish(&["lab", "report", name, "--out", "/no/such/directory/page.html"]).with_code(70);
}
