//! Reads the declared lock of a strict table back from the source of its triggers, which is its only record.

use fencepost_core::fence::pattern::LockPattern;

/// What precedes the expression that `Script::lock_of` has written. That expression has one conversion for each part of
/// the pattern.
const DECLARATION: &str = "DECLARE declared LONGBLOB DEFAULT CONCAT(";
const CONVERSION: [&str; 2] = ["CAST(CONVERT(", " USING utf8mb4) AS BINARY)"];

/// The pattern in the body of a trigger. `None` if it has none, or one in a form that we have never written.
pub(super) fn lock_in(body: &str) -> Option<LockPattern> {
    let expression = body.split_once(DECLARATION)?.1.lines().next()?;
    let conversions = expression.split(CONVERSION[0]).skip(1);
    let pattern: Option<String> = conversions.map(|rest| part(rest.split_once(CONVERSION[1])?.0)).collect();
    LockPattern::new(&pattern?).ok()
}

/// The part of the pattern for a value that the expression converts.
fn part(value: &str) -> Option<String> {
    let value = value.trim_start_matches("_utf8mb4").trim();
    let between = |start: &str, end: char| value.strip_prefix(start)?.strip_suffix(end);
    if let Some(column) = between("OLD.`", '`').or_else(|| between("NEW.`", '`')) {
        Some(format!("{{{}}}", column.replace("``", "`")))
    } else if let Some(digits) = between("x'", '\'') {
        String::from_utf8(hex::decode(digits).ok()?).ok()
    } else if value.starts_with("LOWER(HEX(") {
        Some(String::new()) // the binary form of the column that follows
    } else {
        between("'", '\'').map(str::to_owned)
    }
}
