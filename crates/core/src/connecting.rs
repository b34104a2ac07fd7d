//! From a URL to a connection: settings, secrets, TLS and failover.

pub mod addresses;
pub mod failure;
pub mod files;
#[cfg(feature = "http")]
pub mod http;
pub mod invisible;
#[cfg(feature = "http")]
pub mod issued;
mod masking;
#[cfg(feature = "http")]
pub mod plugin;
pub mod primary;
pub mod scheme;
pub mod secret;
pub mod single_flight;
#[cfg(feature = "tls")]
pub mod tls;
pub mod url;
