//! Keeps passwords out of the store, where everybody who can list the locks would see them.
//!
//! # Design
//!
//! **Only `user:password@` in a name is refused.** A label, an option such as `?token=`, or a login that may be a website
//! and an e-mail address gets a warning once for each client, because correct names have those too. Rejected: storing a
//! digest of the name, which would be another lock than the one that older clients take.

use std::{borrow::Cow, sync::OnceLock};

use fencepost_core::{claim::Claim, error::Error, secret::masked};

#[derive(Debug, Default)]
pub(crate) struct StoredPasswords {
    has_warned: OnceLock<()>,
}

impl StoredPasswords {
    pub(crate) fn check(&self, claim: &Claim) -> Result<(), Error> {
        claim.holding.wants().iter().try_for_each(|want| want.name.refuse_password())?;

        let names = claim.holding.wants().iter().map(|want| ("name", want.name.as_str()));
        let labels = claim.claimant.own_labels().map(|(_, value)| ("label", value.as_str()));

        for (what, text) in names.chain(labels) {
            if let Cow::Owned(shown) = masked(text)
                && self.has_warned.set(()).is_ok()
            {
                tracing::warn!(
                    "the {what} {shown:?} may contain a password, and is stored as it is, so anyone who can read the \
                     store or list its locks can see it; if it does, leave the password out of the {what}, and change it"
                );
            }
        }
        Ok(())
    }
}
