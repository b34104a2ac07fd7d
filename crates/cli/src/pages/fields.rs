//! The tables of JSON fields for docs/reference/command.md, from the declarations of the printed types.

use std::fmt::Write as _;

const SOURCE: &str = concat!(
    include_str!("../output/exit.rs"),
    include_str!("../output/log_line.rs"),
    include_str!("../output/store_used.rs"),
    include_str!("../listing/view.rs"),
    include_str!("../listing/person.rs"),
    include_str!("../commands/watch/changes.rs"),
    include_str!("../commands/observe.rs"),
    include_str!("../commands/doctor.rs"),
    include_str!("../commands/jobs.rs"),
    include_str!("../listing/runs.rs"),
    include_str!("../commands/cron/check.rs"),
    include_str!("../commands/breaks.rs"),
    include_str!("../../../core/src/contract/diagnosis.rs")
);

/// The title of each table, and the type that the program prints.
const PRINTED: [(&str, &str); 17] = [
    ("The last line on stderr", "LastLine"),
    ("The field `store_used`", "StoreUsed"),
    ("A lock; `who` prints one, `ls` a list of them", "Lock"),
    ("A process", "Person"),
    ("A holder or a waiter: the fields of a process, and", "Party"),
    ("A member of a group: the fields of a process, and", "Member"),
    ("An event of `watch`: the fields of the holder or waiter, and", "Change"),
    ("An event of `observe`", "News"),
    ("A leader: the fields of a process, and", "Leading"),
    ("A job; `jobs NAME` prints one, `jobs` a list of them", "Job"),
    ("A run: the fields of a process, and", "Run"),
    ("A pause: the fields of a process, and", "Pause"),
    ("A job of a crontab; `cron --check` prints a list of them", "CrontabJob"),
    ("A message of `cron`, on stderr", "LogLine"),
    ("A break; `breaks` prints a list of them", "Break"),
    ("The output of `doctor`", "Diagnosis"),
    ("A finding of `doctor`", "Finding"),
];

/// A table for each type. It leaves out flattened types that have a table of their own.
pub(super) fn tables() -> String {
    let table =
        |(title, name): (&str, &str)| format!("{title}:\n\n| field | value | meaning |\n|---|---|---|\n{}", rows(name));
    PRINTED.map(table).join("\n")
}

/// A row for each field of a type.
fn rows(name: &str) -> String {
    let (before, body) = declared(name);
    let mut rows = tag(&before, &body);
    let mut meaning = String::new();
    let mut serde = "";

    for line in body {
        if let Some(text) = line.strip_prefix("/// ") {
            meaning = format!("{meaning} {text}");
        } else if line.starts_with("#[serde") {
            serde = line;
        } else if let Some((field, of)) = line.trim_end_matches(',').split_once(": ") {
            let field = field.rsplit(' ').next().unwrap(); // without its visibility
            let inner = of.split('<').next().unwrap();
            if !serde.contains("flatten") && !serde.contains("(skip)") {
                assert!(!meaning.is_empty(), "{name}.{field} has no documentation");
                let value = value(of, serde.contains("skip_serializing_if"));
                let meaning = meaning.trim_end_matches('.');
                writeln!(rows, "| `{field}` | {value} |{meaning} |").unwrap();
            } else if serde.contains("flatten") && PRINTED.iter().all(|(_, printed)| *printed != inner) {
                rows.push_str(&self::rows(inner));
            }
            (meaning, serde) = (String::new(), "");
        }
    }

    rows
}

/// The source lines before the declaration of a type, and the lines of its body.
fn declared(name: &str) -> (Vec<&'static str>, Vec<&'static str>) {
    let declares = |line: &str| {
        let mut words = line.split([' ', '<']);
        words.any(|word| word == "struct" || word == "enum") && words.next() == Some(name)
    };
    let place = SOURCE.lines().position(declares).unwrap_or_else(|| panic!("no type {name}"));
    let body = SOURCE.lines().skip(place + 1).take_while(|line| *line != "}").map(str::trim);
    (SOURCE.lines().take(place).collect(), body.collect())
}

/// The row for the field that names the variant of an enumeration. Empty for a structure.
fn tag(before: &[&str], body: &[&str]) -> String {
    let variants = body.iter().filter(|line| line.starts_with(|first: char| first.is_ascii_uppercase()));
    let words: Vec<_> =
        variants.map(|line| format!("`{}`", line.trim_end_matches([',', ' ', '{']).to_lowercase())).collect();
    let tag = before.iter().rev().find_map(|line| line.split_once("tag = \"")?.1.split('"').next());
    if words.is_empty() { String::new() } else { format!("| `{}` | string | {} |\n", tag.unwrap(), words.join(", ")) }
}

/// The kind of value in JSON.
fn value(of: &str, can_be_missing: bool) -> String {
    let inner = of.strip_prefix("Option<").map(|inner| inner.trim_end_matches('>'));
    let kind = match inner.unwrap_or(of) {
        text if text.ends_with("str") || ["String", "Class", "Severity"].contains(&text) => "string",
        list if list.starts_with("Vec<") || list.ends_with(']') => "list",
        number if ["u8", "u16", "u32", "u64", "u128"].contains(&number) => "number",
        _ => "object",
    };
    match (can_be_missing, inner) {
        (true, _) => format!("{kind}, optional"),
        (false, Some(_)) => format!("{kind} or `null`"),
        (false, None) => kind.to_owned(),
    }
}
