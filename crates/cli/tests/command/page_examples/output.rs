//! What counts as the same output on a page and in a test.

/// The words of each line, with placeholders for times, people and process ids.
pub(super) fn with_placeholders(output: &str) -> Vec<Vec<&str>> {
    let line = |line| {
        let words: Vec<&str> = str::split_whitespace(line).collect();
        let number = |word: &str| word.trim_start_matches('(').parse::<f64>().is_ok();
        let of = |at: usize| match words[at] {
            word if word.contains('@') => "USER@HOST",
            word if word.starts_with("20") && word.ends_with('Z') => "TIME",
            word if number(word) && at > 0 && words[at - 1] == "pid" => "PID",
            word if number(word) && words.get(at + 1).is_some_and(|unit| ["ms", "s"].contains(unit)) => "SPAN",
            "ms" | "s" => "UNIT",
            word if word.starts_with("time.") => word.split('=').next().unwrap_or_default(),
            // The last fields of a line of JSON.
            word => word.split("\"waited_ms\":").next().unwrap_or_default(),
        };
        (0..words.len()).map(of).collect()
    };
    output.lines().map(line).collect()
}
