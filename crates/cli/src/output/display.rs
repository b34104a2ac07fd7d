//! Formats holders, spans, instants and tables for people.

use std::time::Duration;

use fencepost::{
    claim::{Claimant, Holder},
    clock::{self, BootClock},
};
use fencepost_core::secret::masked;
use unicode_width::UnicodeWidthStr;

pub(crate) use fencepost::clock::instant;

/// The label in which `fencepost serve` names its client.
const CLIENT: &str = "client";
/// The label of a lease from `acquire --no-keep`, which only `renew` extends. It is not shown.
pub(crate) const MANUAL_RENEWAL: (&str, &str) = ("fencepost.renewal", "manual");

/// One phrase that names the holder, the time of the grant, and the time until the lease ends.
pub(crate) fn holder(holder: &Holder) -> String {
    let mut description = claimant(&holder.claimant);
    if let Some(since) = holder.since_unix_ms {
        description.push_str(&format!(" since {} ({} ago)", instant(since), age(since)));
    }
    match holder.expires_in {
        Some(left) => description.push_str(&format!("; the lease ends in {} unless it is renewed", span(left))),
        None => description.push_str(", until it is released"),
    }
    description
}

/// Describes a client, without characters that could control a terminal.
///
/// The name of a service's client comes first, because the process is then the service, which all its clients share.
pub(crate) fn claimant(claimant: &Claimant) -> String {
    let mut shown = claimant.clone();
    shown.labels.retain(|(key, _)| key != CLIENT && key != MANUAL_RENEWAL.0);
    let description = match claimant.label(CLIENT) {
        Some(client) => format!("{client} via {shown}"),
        None => shown.to_string(),
    };

    // The library does not limit labels, so the text is cut here.
    let mut text = harmless(&description);
    if let Some((end, _)) = text.char_indices().nth(2000) {
        text.replace_range(end.., "…");
    }
    text
}

/// How long ago a wall-clock instant was, by this host's clock.
pub(crate) fn age(unix_ms: u64) -> String {
    let now = clock::wall_unix_ms(&BootClock);
    span(Duration::from_millis(now.saturating_sub(unix_ms)))
}

/// A span in its two largest units.
pub(crate) fn span(span: Duration) -> String {
    let millis = span.as_millis();
    let seconds = span.as_secs();
    match seconds {
        0 => format!("{millis} ms"),
        1..=9 => format!("{:.1} s", span.as_secs_f64()),
        10..=59 => format!("{seconds} s"),
        60..=3599 => format!("{} min {} s", seconds / 60, seconds % 60),
        3600..=86_399 => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{} d {} h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}

/// Makes a text from a store [`printable`], and masks the password of a URL in it.
pub(crate) fn harmless(text: &str) -> String {
    printable(&masked(text))
}

/// Makes a text from a store safe for a terminal, since any client can have written it. It replaces control characters,
/// line breaks, invisible characters, and characters that change the direction of the text ("Trojan Source",
/// CVE-2021-42574).
pub(crate) fn printable(text: &str) -> String {
    let obeyed = |c: char| {
        c.is_control()
            || matches!(c, '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}')
    };
    text.chars().map(|c| if obeyed(c) { '\u{fffd}' } else { c }).collect()
}

/// Lays out the rows as a table, by the width that each cell has on a terminal.
pub(crate) fn aligned<const N: usize>(rows: &[[String; N]]) -> String {
    let width = |column: usize| rows.iter().map(|row| row[column].width()).max().unwrap_or(0);
    let widths: Vec<_> = (0..N).map(width).collect();
    let mut text = String::new();
    for row in rows {
        // `format!` panics at a width above 65,535.
        let cells = row.iter().zip(&widths).map(|(cell, width)| cell.clone() + &" ".repeat(width - cell.width()));
        text.push_str(cells.collect::<Vec<_>>().join("  ").trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_read_as_people_write_them() {
        for (seconds, text) in [(0.25, "250 ms"), (9.5, "9.5 s"), (61.0, "1 min 1 s"), (90_000.0, "1 d 1 h")] {
            assert_eq!(span(Duration::from_secs_f64(seconds)), text);
        }
    }

    #[test]
    fn a_korean_letter_takes_two_columns_and_an_accent_none() {
        let rows = [["백업", "1"], ["e\u{301}", "2"], ["abc", "3"]].map(|row| row.map(str::to_owned));
        assert_eq!(aligned(&rows), "백업  1\ne\u{301}     2\nabc   3\n");
    }

    #[test]
    fn text_from_a_store_cannot_control_the_terminal() {
        assert_eq!(harmless("a\u{1b}[2Jb\n"), "a\u{fffd}[2Jb\u{fffd}");
        assert_eq!(harmless("a\u{202e}b\u{2028}c\u{200b}é한"), "a\u{fffd}b\u{fffd}c\u{fffd}é한");
    }
}
