//! Finds the provider of cryptography that rustls uses.
//!
//! # Design
//!
//! **The stores use the provider that the program has enabled.** The features `ring` and `aws-lc-rs` of `fencepost`
//! enable one, and the CLI and the Python package have `ring`. Neither is a default, because Cargo merges features. In
//! a program with both, rustls cannot choose, and the program's own `ClientConfig::builder()` panics:
//! <https://docs.rs/rustls/0.23/rustls/crypto/struct.CryptoProvider.html#using-the-per-process-default-cryptoprovider>
//!
//! **Without a provider, a store that may use TLS does not open.** That includes `sslmode=prefer`, where a forgotten
//! feature would otherwise send the password in plain text to a server that offers encryption.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

use crate::error::{Error, ErrorKind, Operation};

pub(super) const ENABLE_ONE: &str =
    "enable the feature `ring` of the crate `fencepost`, or `aws-lc-rs` if your program already uses that provider";

/// Returns the provider that is built into rustls, or else the one that the program has installed as its default.
///
/// # Errors
/// [`ErrorKind::Misconfigured`] if there is neither.
pub fn provider() -> Result<Arc<CryptoProvider>, Error> {
    let found = built_in().map(Arc::new).or_else(|| CryptoProvider::get_default().cloned());
    #[cfg(debug_assertions)]
    let found = found.filter(|_| !HIDES_PROVIDERS.get());
    found.ok_or_else(|| {
        let message = "this program was built without a provider of cryptography, so it cannot use TLS";
        Error::new(ErrorKind::Misconfigured, Operation::Open, message).not_applied().advise(ENABLE_ONE)
    })
}

#[cfg(debug_assertions)]
thread_local! {
    /// Makes this thread find no provider. A test cannot be built without one, because its servers enable `ring`.
    #[doc(hidden)]
    pub static HIDES_PROVIDERS: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// The provider that a feature of rustls has built in, whichever crate has enabled it.
#[allow(clippy::useless_conversion)] // only the stand-ins return an `Option`
#[allow(deprecated)] // since rustls 0.23.48, because `ring` has no post-quantum algorithms
fn built_in() -> Option<CryptoProvider> {
    // No `cfg` shows the features of another crate. If rustls has one of these modules, this import hides its stand-in.
    #[allow(unused_imports)]
    use rustls::crypto::*;

    Option::<CryptoProvider>::from(ring::default_provider()).or_else(|| aws_lc_rs::default_provider().into())
}

#[allow(unused_imports)] // where rustls has the real modules
use self::{stand_in as aws_lc_rs, stand_in as ring};

#[allow(dead_code)] // where rustls has both real modules
mod stand_in {
    pub(super) fn default_provider() -> Option<super::CryptoProvider> {
        None
    }
}
