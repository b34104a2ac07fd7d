//! Adds a caller's labels to the client's claimant, and keeps the last result.
//!
//! A private service gives all its claims the same labels. They then share one claimant, which the store formats only
//! once.

use std::sync::Arc;

use fencepost_core::{claim::Claimant, mutex::Mutex};

#[derive(Debug, Default)]
pub(super) struct LabelledClaimant(Mutex<Option<Last>>);

#[derive(Debug)]
struct Last {
    plain: Arc<Claimant>,
    labels: Vec<(String, String)>,
    labelled: Arc<Claimant>,
}

impl LabelledClaimant {
    pub(super) fn of(&self, plain: &Arc<Claimant>, labels: Vec<(String, String)>) -> Arc<Claimant> {
        if let Some(last) = &*self.0.lock()
            && Arc::ptr_eq(&last.plain, plain)
            && last.labels == labels
        {
            return last.labelled.clone();
        }

        // A label that the caller has copied from a listing must not tie this claim to another process or session (O5).
        let mut labelled = Claimant { labels: labels.clone(), ..(**plain).clone() }.without_process();
        labelled.labels.extend_from_slice(&plain.labels);
        let labelled = Arc::new(labelled);
        *self.0.lock() = Some(Last { plain: plain.clone(), labels, labelled: labelled.clone() });
        labelled
    }
}

#[cfg(test)]
mod tests {
    use fencepost_core::process::Process;

    use super::*;

    #[test]
    fn claims_share_a_claimant_only_if_their_labels_and_their_process_are_the_same() {
        let cache = LabelledClaimant::default();
        let labels = |value: &str| vec![("client".to_owned(), value.to_owned())];
        let plain = Arc::new(Claimant::here());
        let with_process = Arc::new(Claimant::here().ending_with(&Process::from("this")));

        let first = cache.of(&with_process, labels("a"));
        assert!(Arc::ptr_eq(&first, &cache.of(&with_process, labels("a"))));
        assert_eq!(cache.of(&plain, labels("a")).process(), None);
        assert_eq!(cache.of(&plain, labels("b")).label("client"), Some("b"));
    }
}
