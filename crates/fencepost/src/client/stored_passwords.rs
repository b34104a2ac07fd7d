//! Warns, once for each client, of a password in a lock's name or label. Messages mask it, but the store keeps it.

use std::{borrow::Cow, sync::OnceLock};

use fencepost_core::{claim::Claim, secret::masked};

#[derive(Debug, Default)]
pub(crate) struct StoredPasswords {
    has_warned: OnceLock<()>,
}

impl StoredPasswords {
    pub(crate) fn check(&self, claim: &Claim) {
        let names = claim.holding.wants().iter().map(|want| ("name", want.name.as_str()));
        let labels = claim.claimant.own_labels().map(|(_, value)| ("label", value.as_str()));

        for (what, text) in names.chain(labels) {
            if let Cow::Owned(shown) = masked(text)
                && self.has_warned.set(()).is_ok()
            {
                tracing::warn!(
                    "the {what} {shown:?} contains a password, and is stored as it is, so anyone who can read the \
                     store or list its locks can see it; leave the password out of the {what}, and change it"
                );
            }
        }
    }
}
