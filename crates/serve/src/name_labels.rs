//! Names as the values of Prometheus's labels.

use std::collections::{BTreeMap, HashMap};

use fencepost_core::secret::masked;

/// The label of each name in one scrape: without passwords, and escaped for the text format.
pub(crate) struct NameLabels<'a>(BTreeMap<&'a str, String>);

impl<'a> NameLabels<'a> {
    pub(crate) fn new(names: impl IntoIterator<Item = &'a str>) -> Self {
        let mut labels: BTreeMap<_, _> = names.into_iter().map(|name| (name, String::new())).collect();
        let mut uses = HashMap::new();

        for (&name, label) in &mut labels {
            let shown = masked(name);
            *label = shown.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n");
            // Names can differ only in their passwords. Prometheus would drop a second series with the same label.
            let count = uses.entry(shown).and_modify(|count| *count += 1).or_insert(1);
            if *count > 1 {
                *label += &format!(" ({count})");
            }
        }
        Self(labels)
    }

    /// The label of one of the names that [`new`](Self::new) was given.
    pub(crate) fn of(&self, name: &str) -> &str {
        &self.0[name]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_has_a_label_of_its_own_without_its_password() {
        let names = ["pg://app:old@db", "pg://app:tulip77@db", "say \"a\\b\""];
        let labels = NameLabels::new(names);
        assert_eq!(names.map(|name| labels.of(name)), ["pg://app:***@db", "pg://app:***@db (2)", r#"say \"a\\b\""#]);
    }
}
