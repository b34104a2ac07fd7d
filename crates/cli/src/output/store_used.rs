//! Which store a subcommand used, for messages and JSON.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Which store a subcommand used, and why.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoreUsed {
    /// The store's URL, without login and options.
    pub(crate) url: String,
    /// What chose the store: `flag`, `variable`, `file`, or `default` for the local directory.
    pub(crate) source: String,
    /// The store's name in the configuration file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    /// The configuration file that has the URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) file: Option<String>,
    /// The line in that file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) line: Option<u64>,
    /// The namespace, if it comes from the configuration file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) namespace: Option<String>,
}

impl fmt::Display for StoreUsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)?;
        if let (Some(name), Some(file), Some(line)) = (&self.name, &self.file, self.line) {
            write!(f, ", named {name} in {file}, line {line}")?;
        }
        f.write_str(match self.source.as_str() {
            "flag" => " (from --store)",
            "variable" => " (from FENCEPOST_STORE)",
            "file" => " (the configured default)",
            _ => " (no store is configured)",
        })?;
        self.namespace.iter().try_for_each(|namespace| write!(f, ", in the configured namespace {namespace}"))
    }
}
