//! Chooses the part of a failed run's stderr that its record keeps.

const MAX_LINES: usize = 20;
const MAX_BYTES: usize = 2048;
/// How much is kept of the line that heads a long stack trace.
const MAX_HEAD_BYTES: usize = 500;
/// Stands for the lines that are left out after it.
const GAP: &str = "    …";

/// The end of `text`. If that is only a part of a stack trace, whose lines are indented, the error above it is kept too.
pub(super) fn last_lines(text: &str) -> Option<String> {
    // JSON would make a control character six times as long.
    let plain = |line: &str| without_colours(&line.replace(|c: char| c.is_control() && c != '\t', "\u{fffd}"));
    let lines: Vec<_> = text.split(['\n', '\r']).map(plain).filter(|line| !line.trim().is_empty()).collect();

    let error_index = lines.iter().rposition(|line| !line.starts_with([' ', '\t']));
    if let Some(block @ [error, trace @ ..]) = error_index.map(|index| &lines[index..])
        && !trace.is_empty()
        && (block.len() > MAX_LINES || block.join("\n").len() > MAX_BYTES)
    {
        let prefix = format!("{}\n{GAP}\n", &error[..error.floor_char_boundary(MAX_HEAD_BYTES)]);
        let end = end_of(trace, MAX_LINES - 2, MAX_BYTES - prefix.len());
        // The cut can be within a line, whose rest would pass for the error.
        let whole_lines = end.split('\n').skip_while(|line| !line.starts_with([' ', '\t']));
        return Some((prefix + &Vec::from_iter(whole_lines).join("\n")).trim_end().to_owned());
    }
    Some(end_of(&lines, MAX_LINES, MAX_BYTES)).filter(|end| !end.is_empty())
}

/// The beginning of an error's text, which has its point there.
pub(super) fn first_lines(text: &str) -> Option<String> {
    let lines = text[..text.floor_char_boundary(MAX_BYTES)].lines().filter(|line| !line.trim().is_empty());
    last_lines(&Vec::from_iter(lines.take(MAX_LINES)).join("\n"))
}

fn end_of(lines: &[String], max_lines: usize, max_bytes: usize) -> String {
    let text = lines[lines.len().saturating_sub(max_lines)..].join("\n");
    text[text.ceil_char_boundary(text.len().saturating_sub(max_bytes))..].to_owned()
}

/// Removes the colour codes of a terminal from a text whose escape characters have been replaced.
pub(super) fn without_colours(text: &str) -> String {
    const START: &str = "\u{fffd}[";
    let mut parts = text.split(START);
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        // GCC and grep follow each colour with `K`, which clears the rest of the line.
        match part.trim_start_matches(|c| matches!(c, '0'..='9' | ';' | ':')).strip_prefix(['m', 'K']) {
            Some(rest) => plain += rest,
            None => plain.extend([START, part]),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_stack_trace_keeps_its_error() {
        let error = "Caused by: java.net.ConnectException: refused";
        for (frames, width) in [(60, 10), (15, 200), (1, 5000)] {
            let trace = format!("\tat {}\n", "é".repeat(width)).repeat(frames);
            let kept = last_lines(&format!("starting\n{error}\n{trace}\t... 12 more\n")).unwrap();
            let unindented = Vec::from_iter(kept.lines().filter(|line| !line.starts_with([' ', '\t'])));
            assert_eq!(unindented, [error]);
            assert!(
                kept.ends_with("12 more") && kept.len() <= MAX_BYTES && kept.lines().count() <= MAX_LINES,
                "{kept}"
            );
        }
    }

    #[test]
    fn colours_go_and_other_control_characters_are_replaced() {
        let kept = last_lines("\x1b[1;31m\x1b[Kerror\x1b[0m: [1m] \x1b[2J\n\x1b[0m\n");
        assert_eq!(kept.as_deref(), Some("error: [1m] \u{fffd}[2J"));
        assert_eq!(last_lines("\x1b[0m\n"), None);
    }
}
