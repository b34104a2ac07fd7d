//! The format of a file that is not a Fencepost history. Its beginning shows the format, so the message can say what to
//! do.

use std::fmt;

use serde::Deserialize;

/// The format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Foreign {
    /// Operations of Jepsen, Knossos, Elle or Maelstrom as EDN.
    JepsenEdn,
    /// The same as JSON.
    JepsenJson,
    /// Jepsen's log, or its `history.txt`: columns with tabs between.
    JepsenText,
    /// Operations or events of Porcupine as JSON.
    Porcupine,
    /// Fencepost events in one JSON array.
    Array,
    /// JSON with values over several lines.
    Indented,
    /// JSON that is none of these.
    Json,
    /// An HTML page.
    Html,
    /// Compressed with gzip or zstd.
    Compressed,
    /// Bytes that are no text.
    Binary,
    /// Text that is none of these.
    Text,
}

impl Foreign {
    /// The format of a file with this first line, which is not empty.
    pub(crate) fn of(line: &[u8]) -> Self {
        if line.starts_with(b"\x1f\x8b") || line.starts_with(b"\x28\xb5\x2f\xfd") {
            return Foreign::Compressed;
        }

        let Ok(text) = std::str::from_utf8(line) else { return Foreign::Binary };
        let text = text.trim();
        let lower = text.to_ascii_lowercase();

        if text.contains(|character: char| character.is_control() && character != '\t') {
            Foreign::Binary
        } else if lower.starts_with("<!doctype") || lower.starts_with("<html") {
            Foreign::Html
        } else if edn(text) {
            Foreign::JepsenEdn
        } else if [":invoke", ":ok", ":fail", ":info"].iter().any(|kind| text.split('\t').any(|word| word == *kind)) {
            Foreign::JepsenText
        } else if text == "{" || text == "[" {
            Foreign::Indented
        } else if let Some(all) = text.strip_prefix('[').and_then(|_| serde_json::from_str::<Vec<Keys>>(text).ok()) {
            // Many tools write their records as one array, so look at its first element.
            match all.first().map(Keys::foreign) {
                None | Some(Foreign::Json) => Foreign::Array,
                Some(other) => other,
            }
        } else if let Some(keys) = text.strip_prefix('{').and_then(|_| serde_json::from_str::<Keys>(text).ok()) {
            keys.foreign()
        } else if text.starts_with(['{', '[']) {
            Foreign::Json
        } else {
            Foreign::Text
        }
    }
}

/// Whether the text begins like an EDN map or vector whose keys are keywords.
fn edn(text: &str) -> bool {
    let inner = text.strip_prefix("#jepsen.history.Op").unwrap_or(text);
    inner.trim_start_matches(['[', '(']).trim_start().starts_with("{:")
}

/// The keys that identify the records of other tools.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Keys {
    f: Option<serde::de::IgnoredAny>,
    process: Option<serde::de::IgnoredAny>,
    #[serde(rename = "ClientId", alias = "client_id", alias = "clientId")]
    client: Option<serde::de::IgnoredAny>,
    #[serde(rename = "Input", alias = "input")]
    input: Option<serde::de::IgnoredAny>,
    #[serde(rename = "Kind", alias = "kind")]
    kind: Option<serde::de::IgnoredAny>,
}

impl Keys {
    fn foreign(&self) -> Foreign {
        if self.f.is_some() && self.process.is_some() {
            Foreign::JepsenJson
        } else if self.client.is_some() && (self.input.is_some() || self.kind.is_some()) {
            Foreign::Porcupine
        } else {
            Foreign::Json
        }
    }
}

impl fmt::Display for Foreign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = match self {
            Foreign::JepsenEdn => "it was saved as EDN by Jepsen, Knossos, Elle or Maelstrom, which record no leases",
            Foreign::JepsenJson => "it was saved as JSON by Jepsen or Elle, which record no leases",
            Foreign::JepsenText => "it was saved as text by Jepsen, which records no leases",
            Foreign::Porcupine => "it was saved as JSON by Porcupine, which records no leases",
            Foreign::Array => "it is a single JSON array, which you can split into lines with `jq -c '.[]'`",
            Foreign::Indented => "its JSON spans several lines, which you can join with `jq -c .`",
            Foreign::Json => "it contains JSON, but no events",
            Foreign::Html => "it is an HTML page; if it is a report, the histories are the .jsonl files beside it",
            Foreign::Compressed => "it is compressed, so decompress it first",
            Foreign::Binary => "it is a binary file",
            Foreign::Text => "it contains text, but no events",
        };

        write!(
            f,
            "{found}. Each line must be a JSON object with \"at\", \"by\" and \"event\", as \
             docs/reference/lock-history-format.md describes"
        )
    }
}
