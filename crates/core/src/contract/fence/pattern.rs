//! Parses the pattern that says which lock protects a row of a strict table. The SQL stores turn its parts into an
//! expression for the table's triggers.

use crate::error::{Error, ErrorKind, Operation};

/// The name of a row's lock, with the names of columns in braces: `accounts/{id}`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockPattern {
    /// Texts and names of columns in turn. The first and the last are texts, which can be empty.
    parts: Vec<String>,
}

impl LockPattern {
    /// Reads a pattern.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] unless it has 1 to 512 bytes, no control characters, and a name in each pair of
    /// braces.
    pub fn new(pattern: &str) -> Result<Self, Error> {
        let parts: Vec<String> = pattern.split(['{', '}']).map(str::to_owned).collect();
        let braces: String = pattern.matches(['{', '}']).collect();
        let braces_are_paired = braces == "{}".repeat(parts.len() / 2);
        let has_empty_column = parts.iter().skip(1).step_by(2).any(String::is_empty);
        let is_valid_text = (1..=512).contains(&pattern.len()) && !pattern.contains(char::is_control);
        if !braces_are_paired || has_empty_column || !is_valid_text {
            return Err(Error::new(ErrorKind::InvalidInput, Operation::Parse, "the lock of the rows is not valid")
                .not_applied()
                .advise("write its name with columns in braces, such as accounts/{id}, in at most 512 bytes"));
        }
        Ok(Self { parts })
    }

    /// The parts of the name in their order, each as `text` or `column` writes it.
    pub fn parts(&self, text: impl Fn(&str) -> String, column: impl Fn(&str) -> String) -> Vec<String> {
        let parts = self.parts.iter().enumerate().filter(|(_, part)| !part.is_empty());
        parts.map(|(place, part)| if place % 2 == 0 { text(part) } else { column(part) }).collect()
    }
}
