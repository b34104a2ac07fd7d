//! Reading a history that may be broken.

use std::{
    borrow::Cow,
    fmt,
    io::{self, BufRead, Read},
};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{
    event::Event,
    foreign::Foreign,
    history::History,
    line::{Line, NUMBERS, OTHERS, Text},
};

/// The version of the format that this crate writes. It also reads all earlier ones.
pub const VERSION: u32 = 2;

/// The most bytes of a line. Without a limit, the reader would load a file without line breaks as one line.
const LONGEST: u64 = 1 << 20;

/// After this many broken lines without a good one, the reader stops.
const ENOUGH: usize = 1000;

/// A line that could not be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokenLine {
    /// The line number, counted from 1.
    pub line: u32,
    /// What is wrong with it.
    pub why: String,
}

/// Some lines could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct BrokenLines(pub Vec<BrokenLine>);

/// The result of reading a history.
#[derive(Clone, Debug)]
pub struct Reading {
    /// The events of the readable lines.
    pub history: History,
    /// The lines that could not be read.
    pub broken: Vec<BrokenLine>,
    /// The format of the file, if it is not empty and no line could be read.
    pub foreign: Option<Foreign>,
}

impl Reading {
    /// The history, if all of it could be read.
    ///
    /// # Errors
    /// The lines that could not be read. [`Reading::history`] has the rest.
    pub fn whole(self) -> Result<History, BrokenLines> {
        if self.broken.is_empty() { Ok(self.history) } else { Err(BrokenLines(self.broken)) }
    }
}

/// The line that states the version of the format. A file without it has version 1.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Head<'a> {
    format: Cow<'a, str>,
    version: u32,
}

impl Default for Head<'_> {
    fn default() -> Self {
        Self { format: Cow::Borrowed(Self::FORMAT), version: VERSION }
    }
}

impl Head<'_> {
    const FORMAT: &'static str = "fencepost-history";

    fn checked(&self) -> Result<(), String> {
        if self.format != Self::FORMAT {
            return Err(format!("it begins a file of the format {:?}", self.format));
        }
        if self.version > VERSION {
            let Self { version, .. } = self;
            return Err(format!(
                "it is written in version {version} of the format, and this build reads up to {VERSION}: a newer one is needed"
            ));
        }
        Ok(())
    }
}

/// Reads JSON lines in any order, and skips empty ones.
pub fn read(from: impl BufRead) -> Reading {
    let mut history = History::default();
    let mut broken = Vec::new();
    let mut foreign = None;
    let mut lines = Lines { from, text: Vec::new(), cut: false };
    let mut read = false;

    for line in 1.. {
        let outcome = match lines.next() {
            Ok(false) => break,
            Ok(true) if lines.text.trim_ascii().is_empty() => continue,
            Ok(true) if lines.cut => Err(format!("it is longer than {LONGEST} bytes")),
            Ok(true) => parse(lines.text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&lines.text), line, &mut history),
            Err(error) => {
                broken.push(BrokenLine { line, why: format!("cannot be read: {error}") });
                break;
            }
        };

        match outcome {
            Ok(()) => read = true,
            Err(why) => {
                foreign.get_or_insert_with(|| Foreign::of(&lines.text));
                broken.push(BrokenLine { line, why });
                if !read && (broken.len() >= ENOUGH || lines.cut) {
                    break;
                }
            }
        }
    }

    history.sort();
    Reading { history, broken, foreign: foreign.filter(|_| !read) }
}

/// Reads a file line by line.
struct Lines<R> {
    from: R,
    text: Vec<u8>,
    /// Whether the line is longer than `text`. The reader must still skip the rest of the line.
    cut: bool,
}

impl<R: BufRead> Lines<R> {
    /// Reads the next line. Returns `false` at the end of the file.
    fn next(&mut self) -> io::Result<bool> {
        while self.cut && self.piece()? {}
        self.piece()
    }

    fn piece(&mut self) -> io::Result<bool> {
        self.text.clear();
        let length = self.from.by_ref().take(LONGEST).read_until(b'\n', &mut self.text)?;
        self.cut = length as u64 == LONGEST && !self.text.ends_with(b"\n");
        Ok(length > 0)
    }
}

/// Parses a line, and adds its event to the history.
fn parse(text: &[u8], line: u32, history: &mut History) -> Result<(), String> {
    if let Some(event) = serde_json::from_slice::<Line<'_>>(text).ok().and_then(Line::event) {
        history.push(event, line);
        return Ok(());
    }
    if let Ok(head) = serde_json::from_slice::<Head<'_>>(text) {
        history.has_later_version |= head.version > VERSION;
        return head.checked();
    }

    let fields: Map<String, Value> = serde_json::from_slice(text).map_err(|error| describe(&error))?;
    let event = serde_json::from_slice::<Event<Text<'_>>>(text);
    history.push(event.map_err(|error| wrong_number(&fields).unwrap_or_else(|| describe(&error)))?, line);
    for name in fields.keys().filter(|name| !NUMBERS.iter().chain(OTHERS).any(|known| known == name)) {
        let noted = &mut history.unknown_fields;
        if noted.len() < LISTED && noted.iter().all(|(_, other)| other != name) {
            noted.push((line, name.clone()));
        }
    }
    Ok(())
}

fn wrong_number(fields: &Map<String, Value>) -> Option<String> {
    let name =
        NUMBERS.iter().find(|name| fields.get(**name).is_some_and(|value| !value.is_u64() && !value.is_null()))?;
    Some(format!("`{name}` must be a whole number without a sign, quotes or a decimal point, such as 2"))
}

fn describe(error: &serde_json::Error) -> String {
    if error.is_eof() {
        "it ends in the middle: the file was truncated, or is still being written".to_owned()
    } else if error.is_syntax() {
        format!("it is not JSON: {error}")
    } else {
        format!("it is not an event of a history: {error}")
    }
}

/// How many broken lines or unknown fields a message lists.
const LISTED: usize = 5;

impl fmt::Display for BrokenLines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(lines) = self;
        for (index, broken) in lines.iter().take(LISTED).enumerate() {
            let between = if index == 0 { "" } else { "; " };
            write!(f, "{between}line {}: {}", broken.line, broken.why)?;
        }
        if lines.len() > LISTED { write!(f, "; and {} more", lines.len() - LISTED) } else { Ok(()) }
    }
}
